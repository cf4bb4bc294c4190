//! Tests writes and commits on whole repositories.

use crate::repository::{Repository, create, path, record};
use highwater_repo::Tree;
use highwater_repo::mst::{Step, TreeError, Walk};
use highwater_repo::write::{Change, Write, WriteError};
use proptest::prelude::*;
use std::collections::BTreeMap;

#[test]
fn empty_repository_has_the_well_known_root() {
    let mut tree = Tree::new();
    assert_eq!(tree.seal().0.to_string(), "bafyreie5737gdxlw5i64vzichcalba3z2v5n6icifvx5xytvske7mr3hpm");
}

#[test]
fn invalid_writes_change_nothing() {
    let mut repository = Repository::new();
    repository.write(&[create(1, record(1))]).expect("a commit");
    let root = repository.tree.name();
    let delete = |number| Write { path: path(number), change: Change::Delete };
    let update = |number| Write { path: path(number), change: Change::Update(record(5)) };
    for (writes, error) in [
        (vec![create(2, record(2)), create(1, record(2))], WriteError::Exists(path(1))),
        (vec![create(2, record(2)), delete(3)], WriteError::Absent(path(3))),
        (vec![update(3)], WriteError::Absent(path(3))),
        (vec![delete(1), create(1, record(2))], WriteError::Twice(path(1))),
    ] {
        assert_eq!(repository.write(&writes).err(), Some(error));
        assert_eq!(repository.tree.name(), root);
    }
    for bad in
        ["", "com.example.kind", "com.example.kind/", "com.example.kind/a/b", "kind/a", "com.example.kind/..", "/a"]
    {
        let write = Write { path: bad.into(), change: Change::Delete };
        assert_eq!(repository.write(&[write]).err(), Some(WriteError::Key(bad.into())));
    }
}

#[test]
fn pruned_tree_loads_on_demand_and_reports_missing_blocks() {
    let mut repository = Repository::new();
    for batch in 0..10 {
        repository
            .write(&(batch * 100..batch * 100 + 100).map(|n| create(n, record(n))).collect::<Vec<_>>())
            .expect("a commit");
        repository.tree.keep_layers(1);
    }
    for (path, cid) in &repository.records {
        assert_eq!(repository.tree.get(path, &repository.blocks), Ok(Some(*cid)));
    }
    repository.tree.keep_layers(0);
    let root = repository.tree.name().expect("sealed");
    let missing = repository.tree.get(&path(3), &BTreeMap::new());
    assert_eq!(missing, Err(TreeError::Missing(root)));
    let mut tree = repository.tree.clone();
    assert!(tree.remove(&path(3), &BTreeMap::new()).is_err());
    assert_eq!(tree.name(), Some(root));
}

#[derive(Debug, Clone)]
enum Edit {
    Put(u64, u64),
    Delete(u64),
}

fn steps() -> impl Strategy<Value = Vec<Vec<Edit>>> {
    let step = prop_oneof![
        3 => (0u64..60, 0u64..5).prop_map(|(key, value)| Edit::Put(key, value)),
        2 => (0u64..60).prop_map(Edit::Delete),
    ];
    prop::collection::vec(prop::collection::vec(step, 1..8), 1..25)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]
    #[test]
    fn commits_are_invertible_and_trees_are_canonical(batches in steps()) {
        let mut repository = Repository::new();
        for batch in batches {
            let mut writes = BTreeMap::new();
            for step in batch {
                let (number, value) = match step { Edit::Put(key, value) => (key, Some(value)), Edit::Delete(key) => (key, None) };
                let exists = repository.records.contains_key(&path(number));
                let change = match (value, exists) {
                    (Some(value), true) => Change::Update(record(value)),
                    (Some(value), false) => Change::Create(record(value)),
                    (None, true) => Change::Delete,
                    (None, false) => continue,
                };
                writes.insert(number, Write { path: path(number), change });
            }
            if writes.is_empty() {
                continue;
            }
            let before = repository.tree.name().expect("sealed");
            let prepared = repository.write(&writes.into_values().collect::<Vec<_>>()).expect("a commit");
            repository.read(&prepared, before);
            repository.tree.keep_layers(1);
        }
        let mut rebuilt = Tree::new();
        for (path, cid) in repository.records.iter().rev() {
            rebuilt.put(path, *cid, &BTreeMap::new()).expect("in memory");
        }
        prop_assert_eq!(Some(rebuilt.seal().0), repository.tree.name());
        let (mut walk, mut found) = (Walk::new(&repository.tree), Vec::new());
        while let Some(step) = walk.next(&repository.blocks).expect("intact") {
            if let Step::Record(path, cid) = step {
                found.push((path.to_string(), cid));
            }
        }
        prop_assert_eq!(found, repository.records.into_iter().collect::<Vec<_>>());
    }
}
