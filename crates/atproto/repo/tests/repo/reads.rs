//! Tests reads of the Merkle search tree: range scans, collection lists, exports and proofs.

use crate::repository::{Repository, create, record};
use bytes::Bytes;
use highwater_repo::car::Reader;
use highwater_repo::export::{self, Export};
use highwater_repo::mst::{Blocks, ENTRIES_MAX, Order, Step, TreeError, Walk, layer_of};
use highwater_repo::write::{Change, Write, WriteError};
use highwater_repo::{Cid, Codec, Commit, Tree};
use proptest::prelude::*;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// A block source that records each request.
struct Counted<'a> {
    blocks: &'a BTreeMap<Cid, Bytes>,
    requested: RefCell<Vec<Cid>>,
}

impl<'a> Counted<'a> {
    fn new(blocks: &'a BTreeMap<Cid, Bytes>) -> Self {
        Self { blocks, requested: RefCell::default() }
    }
}

impl Blocks for Counted<'_> {
    fn block(&self, cid: &Cid) -> Option<Bytes> {
        self.requested.borrow_mut().push(*cid);
        self.blocks.block(cid)
    }
}

/// A block source that fails the first request for each block.
struct FailOnce<'a> {
    blocks: &'a BTreeMap<Cid, Bytes>,
    requested: RefCell<BTreeSet<Cid>>,
}

impl Blocks for FailOnce<'_> {
    fn block(&self, cid: &Cid) -> Option<Bytes> {
        let first = self.requested.borrow_mut().insert(*cid);
        if first { None } else { self.blocks.block(cid) }
    }
}

fn tree_of(keys: impl Iterator<Item = String>) -> (Tree, BTreeMap<Cid, Bytes>, BTreeMap<String, Cid>) {
    let (mut tree, mut records, mut blocks) = (Tree::new(), BTreeMap::new(), BTreeMap::new());
    for (number, key) in keys.enumerate() {
        let record = record(number as u64);
        let cid = Cid::of(Codec::DagCbor, &record);
        tree.put(&key, cid, &BTreeMap::new()).expect("in memory");
        records.insert(key, cid);
        blocks.insert(cid, record);
    }
    blocks.extend(tree.seal().1);
    tree.keep_layers(0);
    (tree, blocks, records)
}

/// Keys of several collections, some sharing a prefix.
fn key(number: u64) -> String {
    let collection = ["com.example.a", "com.example.ab", "com.example.a-b.c", "com.example.b"][number as usize % 4];
    format!("{collection}/{:05}", number * 7_919 % 10_000)
}

fn bounds() -> impl Strategy<Value = Bound<String>> {
    prop_oneof![
        Just(Bound::Unbounded),
        (0u64..400).prop_map(|n| Bound::Included(key(n))),
        (0u64..400).prop_map(|n| Bound::Excluded(key(n))),
        "com.example.[ab/]{0,3}".prop_map(Bound::Included),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]
    #[test]
    fn range_scan_is_ordered(
        numbers in prop::collection::btree_set(0u64..400, 0..200), low in bounds(), high in bounds(), descending: bool
    ) {
        let (tree, blocks, records) = tree_of(numbers.into_iter().map(key));
        let order = if descending { Order::Descending } else { Order::Ascending };
        let found = tree
            .records(low.as_ref().map(String::as_str), high.as_ref().map(String::as_str), order)
            .page(usize::MAX, &blocks)
            .expect("intact");
        let inside = |key: &String| {
            let above = match &low { Bound::Included(low) => key >= low, Bound::Excluded(low) => key > low, Bound::Unbounded => true };
            let below = match &high { Bound::Included(high) => key <= high, Bound::Excluded(high) => key < high, Bound::Unbounded => true };
            above && below
        };
        let mut expected: Vec<_> = records.into_iter().filter(|(key, _)| inside(key)).collect();
        if descending {
            expected.reverse();
        }
        let found: Vec<_> = found.into_iter().map(|(key, cid)| (key.to_string(), cid)).collect();
        prop_assert_eq!(found, expected);
    }
}

#[test]
fn paging_works_both_ways_and_loads_few_nodes() {
    let (tree, blocks, records) = tree_of((0..8_000).map(key));
    let of = |collection: &str| {
        let prefix = format!("{collection}/");
        records.keys().filter_map(|key| key.strip_prefix(&prefix)).map(str::to_owned).collect::<Vec<_>>()
    };
    for order in [Order::Ascending, Order::Descending] {
        let (mut found, mut beyond) = (Vec::new(), None::<String>);
        loop {
            let counted = Counted::new(&blocks);
            let page = tree.records_of("com.example.a", beyond.as_deref(), order).page(50, &counted).expect("intact");
            // At about four keys per node, a page needs a dozen nodes and two paths.
            let requested = counted.requested.borrow().len();
            assert!(requested <= 60, "{requested} nodes were loaded for one page");
            let Some((last, _)) = page.last() else { break };
            beyond = Some(last["com.example.a/".len()..].to_owned());
            found.extend(page.iter().map(|(key, _)| key["com.example.a/".len()..].to_owned()));
        }
        let mut expected = of("com.example.a");
        if order == Order::Descending {
            expected.reverse();
        }
        assert_eq!(found, expected);
    }
    let counted = Counted::new(&blocks);
    let collections = tree.collections(100, &counted).expect("intact");
    // Key order puts a hyphen before a slash.
    assert_eq!(collections, ["com.example.a-b.c", "com.example.a", "com.example.ab", "com.example.b"]);
    assert!(
        counted.requested.borrow().len() <= 120,
        "collections are skipped, not read: {}",
        counted.requested.borrow().len()
    );
    assert_eq!(tree.collections(2, &blocks).expect("intact"), collections[..2]);
    assert_eq!(tree.records_of("com.example", None, Order::Ascending).page(1, &blocks), Ok(Vec::new()));
}

#[test]
fn an_empty_tree_has_nothing_to_list() {
    let (tree, blocks, _) = tree_of(std::iter::empty());
    assert_eq!(tree.collections(100, &blocks), Ok(Vec::new()));
    assert_eq!(tree.records(Bound::Unbounded, Bound::Unbounded, Order::Descending).next(&blocks), Ok(None));
    assert_eq!(tree.prove("com.example.a/1", &blocks).map(|proof| (proof.value, proof.nodes.len())), Ok((None, 1)));
}

fn repository(count: u64) -> Repository {
    let mut repository = Repository::new();
    for batch in 0..count / 100 {
        let writes: Vec<_> = (batch * 100..batch * 100 + 100).map(|n| create(n, record(n % 1_000))).collect();
        repository.write(&writes).expect("a commit");
        repository.tree.keep_layers(1);
    }
    repository
}

fn read(archive: &[u8]) -> Vec<(Cid, Bytes)> {
    let (mut reader, mut found) = (Reader::new(), Vec::new());
    reader.push(archive);
    while let Some(block) = reader.block().expect("an archive") {
        found.push(block);
    }
    assert_eq!(reader.finish(), Ok(vec![found[0].0]));
    found
}

#[test]
fn export_is_pre_order_and_retries_missing_blocks() {
    let repository = repository(2_000);
    let (cid, block) = repository.commit.clone().expect("a commit");
    let mut export = Export::new(&cid, &block, &repository.tree);
    let (mut archive_bytes, mut chunks) = (Vec::new(), 0);
    loop {
        let mut chunk = Vec::new();
        let more = export.fill(&mut chunk, 1_000, &repository.blocks).expect("intact");
        archive_bytes.extend(chunk);
        chunks += 1;
        if !more {
            break;
        }
    }
    assert!(chunks > 50, "{chunks} chunks");

    let late = FailOnce { blocks: &repository.blocks, requested: RefCell::default() };
    let (mut export, mut again, mut failures) = (Export::new(&cid, &block, &repository.tree), Vec::new(), 0);
    loop {
        match export.fill(&mut again, usize::MAX, &late) {
            Ok(more) => break assert!(!more),
            Err(TreeError::Missing(_)) => failures += 1,
            Err(error) => panic!("{error}"),
        }
    }
    assert!(failures > 1_000 && again == archive_bytes, "{failures} failures");

    // A reader learns each block's CID before the block arrives.
    let blocks = read(&archive_bytes);
    let commit = Commit::decode(blocks[0].1.clone()).expect("a commit");
    let read: BTreeMap<_, _> = blocks.iter().cloned().collect();
    let mut walk = Walk::new(&Tree::open(commit.data, &read).expect("a root"));
    let (mut order, mut pending_max) = (vec![cid], 0);
    while let Some(step) = walk.next(&read).expect("intact") {
        pending_max = pending_max.max(walk.pending());
        order.push(match step {
            Step::Node(cid, _) | Step::Record(_, cid) => cid,
        });
    }
    assert_eq!(order, blocks.iter().map(|(cid, _)| *cid).collect::<Vec<_>>());
    assert!(pending_max < 150, "{pending_max} items are pending at once");

    let mut reachable = export::reachable(&repository.tree, &repository.blocks).expect("intact");
    reachable.insert(cid, block.len());
    assert_eq!(reachable, read.iter().map(|(cid, block)| (*cid, block.len())).collect());
}

#[test]
fn proofs_show_presence_and_absence() {
    let repository = repository(1_000);
    let (cid, block) = repository.commit.clone().expect("a commit");
    let absent = (0..200).map(|n| format!("com.example.kind/absent{n}"));
    let present = repository.records.keys().step_by(7).cloned();
    for key in present.chain(absent) {
        let archive = export::record(&cid, &block, &repository.tree, &key, &repository.blocks).expect("intact");
        let blocks = read(&archive);
        assert!(blocks.len() < 20, "a proof should hold one path, not the whole tree");
        let commit = Commit::decode(blocks[0].1.clone()).expect("a commit");
        let known: BTreeMap<_, _> = blocks.iter().cloned().collect();
        let lookup = Tree::open(commit.data, &known).and_then(|tree| tree.get(&key, &known));
        assert_eq!(lookup, Ok(repository.records.get(&key).copied()), "{key}");
        if let Some(cid) = repository.records.get(&key) {
            assert_eq!(known[cid], repository.blocks[cid]);
        }
    }
}

#[test]
fn overfull_node_is_rejected_before_signing() {
    let mut repository = Repository::new();
    let mut keys = (0u64..).map(|n| format!("com.example.kind/{n:08}")).filter(|key| layer_of(key) == 0);
    let mut writes = |count: usize| -> Vec<Write> {
        keys.by_ref().take(count).map(|path| Write { path, change: Change::Create(record(1)) }).collect()
    };
    for count in [200, 200, 200, 200, 200, ENTRIES_MAX - 1_000] {
        repository.write(&writes(count)).expect("a commit");
        repository.tree.keep_layers(0);
    }
    assert_eq!(repository.write(&writes(1)).err(), Some(WriteError::Crowded));
    let root = repository.tree.name().expect("sealed");
    assert!(Tree::open(root, &repository.blocks).is_ok(), "what was written can be read");
    // A higher-layer key splits the node.
    let above =
        (0u64..).map(|n| format!("com.example.kind/{n:08}")).find(|key| layer_of(key) == 1).expect("one in four");
    repository.write(&[Write { path: above, change: Change::Create(record(1)) }]).expect("a commit");
}
