//! Checks trees, exports and proofs against `atrium-repo`, an independent implementation, and against `reference_tree`.

use crate::reference_tree;
use crate::repository::{Repository, record};
use atrium_repo::Repository as AtriumRepository;
use atrium_repo::blockstore::{CarStore, MemoryBlockStore};
use atrium_repo::mst::Tree as AtriumTree;
use highwater_repo::export::{self, Export};
use highwater_repo::mst::layer_of;
use highwater_repo::write::{Change, Write};
use highwater_repo::{Cid, Codec, Tree};
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::Cursor;
use std::pin::pin;
use std::str::FromStr;
use std::task::{Context, Poll, Waker};

/// Runs a future that never waits, as with in-memory storage.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => value,
        Poll::Pending => panic!("memory does not wait"),
    }
}

/// Converts a CID between the two libraries' types.
fn convert_cid<T: FromStr>(cid: impl Display) -> T {
    cid.to_string().parse().ok().expect("a CID")
}

/// A small set of keys from layers 0 to 5, so that trees are deep and have empty intermediate nodes.
fn keys() -> Vec<String> {
    let mut wanted_per_layer = [40usize, 20, 10, 6, 3, 2];
    let take = |key: &String| {
        let wanted = wanted_per_layer.get_mut(layer_of(key) as usize)?;
        *wanted = wanted.checked_sub(1)?;
        Some(())
    };
    let mut take = take;
    let mut keys: Vec<_> = (0u64..12_000).map(|n| format!("com.example.kind/{n:07}")).collect();
    keys.retain(|key| take(key).is_some());
    keys
}

fn value(number: u64) -> Cid {
    Cid::of(Codec::DagCbor, &record(number))
}

/// A put or a delete of one key.
#[derive(Debug, Clone)]
struct Edit {
    key: prop::sample::Index,
    value: u64,
    delete: bool,
}

fn edits() -> impl Strategy<Value = Vec<Edit>> {
    let edit = (any::<prop::sample::Index>(), 0u64..4, prop::bool::weighted(0.4));
    prop::collection::vec(edit.prop_map(|(key, value, delete)| Edit { key, value, delete }), 1..120)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    #[test]
    fn tree_matches_the_reference_after_every_operation(edits in edits()) {
        let (keys, no_blocks) = (keys(), BTreeMap::new());
        let (mut ours, mut model) = (Tree::new(), BTreeMap::new());
        for edit in edits {
            let key = edit.key.get(&keys).as_str();
            let value = value(edit.value);
            if edit.delete {
                prop_assert_eq!(ours.remove(key, &no_blocks), Ok(model.remove(key)));
            } else {
                prop_assert_eq!(ours.put(key, value, &no_blocks), Ok(model.insert(key.to_owned(), value)));
            }
            prop_assert_eq!(ours.seal().0, reference_tree::root(&model));
        }
    }

    /// `atrium-repo` 0.2.0 gets the keys sorted, because it misplaces a high-layer key that is inserted late. The
    /// reference tree above agrees with ours in that case.
    #[test]
    fn atrium_computes_the_same_root(
        order in Just((0..81usize).collect::<Vec<_>>()).prop_shuffle(), count in 0..81usize
    ) {
        let keys = keys();
        let mut sorted = order[..count].to_vec();
        sorted.sort_unstable();
        let mut theirs = block_on(AtriumTree::create(MemoryBlockStore::new())).expect("an empty tree");
        let mut ours = Tree::new();
        for at in &order[..count] {
            ours.put(&keys[*at], value(*at as u64), &BTreeMap::new()).expect("in memory");
        }
        for at in sorted {
            block_on(theirs.add(&keys[at], convert_cid(value(at as u64)))).expect("it fits");
        }
        prop_assert_eq!(ours.seal().0.to_string(), theirs.root().to_string());
    }
}

/// A repository over all those keys, with some of them deleted again.
fn repository() -> Repository {
    let mut repository = Repository::new();
    let writes: Vec<_> = (0..).zip(keys()).collect();
    for some in writes.chunks(7) {
        let create = |(n, path): &(u64, String)| Write { path: path.clone(), change: Change::Create(record(*n)) };
        let before = repository.tree.name().expect("sealed");
        let prepared = repository.write(&some.iter().map(create).collect::<Vec<_>>()).expect("a commit");
        repository.read(&prepared, before);
    }
    for some in writes.chunks(4).step_by(3) {
        let delete = |(_, path): &(u64, String)| Write { path: path.clone(), change: Change::Delete };
        let before = repository.tree.name().expect("sealed");
        let prepared = repository.write(&some.iter().map(delete).collect::<Vec<_>>()).expect("a commit");
        repository.read(&prepared, before);
    }
    repository
}

#[test]
fn atrium_reads_every_record_of_an_export() {
    let repository = repository();
    let (cid, block) = repository.commit.clone().expect("a commit");
    let mut archive = Vec::new();
    let more = Export::new(&cid, &block, &repository.tree).fill(&mut archive, usize::MAX, &repository.blocks);
    assert_eq!(more, Ok(false));
    let store = block_on(CarStore::open(Cursor::new(archive))).expect("an archive");
    assert_eq!(store.roots().map(|root| root.to_string()).collect::<Vec<_>>(), [cid.to_string()]);
    let mut theirs = block_on(AtriumRepository::open(store, convert_cid(cid))).expect("a repository");
    assert_eq!(theirs.commit().data().to_string(), repository.tree.name().expect("sealed").to_string());
    for key in keys() {
        let found = block_on(theirs.tree().get(&key)).expect("intact");
        assert_eq!(found.map(convert_cid), repository.records.get(&key).copied(), "{key}");
    }
    let blocks: std::collections::BTreeSet<String> =
        block_on(theirs.export()).expect("intact").map(|cid| cid.to_string()).collect();
    let reachable = export::reachable(&repository.tree, &repository.blocks).expect("intact");
    let ours = reachable.keys().chain([&cid]).map(Cid::to_string).collect();
    assert_eq!(blocks, ours);
}

#[test]
fn atrium_verifies_presence_and_absence_proofs() {
    let repository = repository();
    let (cid, block) = repository.commit.clone().expect("a commit");
    for key in keys() {
        let archive = export::record(&cid, &block, &repository.tree, &key, &repository.blocks).expect("intact");
        let store = block_on(CarStore::open(Cursor::new(archive))).expect("an archive");
        let mut theirs = block_on(AtriumRepository::open(store, convert_cid(cid))).expect("a repository");
        let found = block_on(theirs.tree().get(&key)).expect("the proof suffices");
        assert_eq!(found.map(convert_cid), repository.records.get(&key).copied(), "{key}");
    }
}
