//! Tests writing and recovering index files whose checkpoints span several blocks.
//!
//! An index is a *base* that lists all objects, followed by one *delta* per checkpoint. A *fold* merges them into a new
//! base.

use super::*;
use crate::extent::FileExtent;
use bytes::Bytes;
use highwater_base::GroupId;
use highwater_disk::SimDisk;
use highwater_disk::sim::{ENOSPC, Operation};
use std::collections::BTreeMap;

fn owner() -> OwnerId {
    OwnerId::group(GroupId(0))
}

fn directory() -> &'static Path {
    Path::new("/s")
}

fn head(applied: u64) -> Head {
    Head { applied, meta: Bytes::from_static(b"meta"), file_next: 7 }
}

/// A record with a 300 kB state, so that four of them fill a block.
fn record(key: u64, fill: u8) -> Record {
    let extent = FileExtent { start: key, length: 10, file: 1, position: 4096 };
    Record::Object { key, state: Some(vec![fill; 300_000].into()), start_offset: 0, added: vec![extent] }
}

fn new_index(disk: &SimDisk, records: &[Record]) -> Position {
    disk.create_directory(directory()).expect("create");
    let base = write_base(disk, directory(), owner(), (1, 0), BLOCK_BYTES, |emit| {
        records.iter().try_for_each(emit)?;
        Ok(head(1))
    });
    disk.rename(&temporary_path(directory(), 1), &path(directory(), 1)).expect("rename");
    Position::of(base.expect("written"), Vec::new())
}

const BLOCK_BYTES: usize = 1 << 20;

/// What an index file holds.
struct Contents {
    head: Head,
    loaded: Loaded,
    objects: BTreeMap<u64, ObjectEntry>,
}

fn open(disk: &SimDisk, generation: u64) -> Contents {
    let path = path(directory(), generation);
    let file = disk.open(&path, OpenMode::Write).expect("open");
    let opened = super::open(file, path, owner(), generation).expect("valid");
    let (head, mut objects) = (opened.head.clone(), BTreeMap::new());
    let loaded = opened.read(&mut |key, entry| {
        objects.insert(key, entry);
        Ok(())
    });
    Contents { head, loaded: loaded.expect("valid"), objects }
}

/// The same index on another disk.
fn position_on(disk: &SimDisk, position: &Position) -> Position {
    let file = disk.open(&position.view.path, OpenMode::Write).expect("open");
    Position { view: Arc::new(View { file, ..(*position.view).clone() }), ..position.clone() }
}

#[test]
fn multi_block_checkpoint_is_atomic() {
    let disk = SimDisk::new(1);
    let base: Vec<_> = (0..10).map(|key| record(key, 1)).collect();
    let position = new_index(&disk, &base);
    let delta: Vec<_> = [Record::Removed { key: 0 }].into_iter().chain((5..15).map(|key| record(key, 2))).collect();
    let end = append_delta(&disk, directory(), &position, &delta, &head(2), BLOCK_BYTES).expect("written").end;
    let whole = open(&disk, 1);
    assert_eq!((whole.head.applied, whole.loaded.position.end, whole.loaded.torn_bytes), (2, end, 0));
    assert_eq!(whole.objects.len(), 14);
    let start = position.end.next_multiple_of(ALIGNMENT);
    for cut in (start..end).step_by(100_003).chain([start, start + 1, end - 1]) {
        let disk = disk.fork(cut);
        disk.open(&path(directory(), 1), OpenMode::Write).and_then(|file| file.set_length(cut)).expect("cut");
        let torn = open(&disk, 1);
        assert_eq!((torn.head.applied, torn.loaded.position.end), (1, position.end), "cut at {cut}");
        assert!(torn.objects.values().all(|entry| entry.state[0] == 1), "no part of the torn delta should be applied");
        torn.loaded.repair_tail().expect("cut");
        assert_eq!(torn.loaded.position.view.file.length().expect("length"), position.end);
    }
}

#[test]
fn fold_merges_base_and_deltas_in_key_order() {
    let disk = SimDisk::new(1);
    let base: Vec<_> = (10..14).map(|key| record(key, 1)).collect();
    let mut position = new_index(&disk, &base);
    let delta = [record(3, 2), record(12, 2), Record::Removed { key: 13 }, record(99, 2)];
    position = append_delta(&disk, directory(), &position, &delta, &head(2), BLOCK_BYTES).expect("written");
    let last = vec![Record::Removed { key: 3 }, record(13, 3), record(50, 3)];
    let base = rewrite_base(&disk, directory(), owner(), &position, (2, BLOCK_BYTES), last, &head(3)).expect("folded");
    disk.rename(&temporary_path(directory(), 2), &path(directory(), 2)).expect("rename");
    let folded = open(&disk, 2);
    let position = &folded.loaded.position;
    assert_eq!((&folded.head, position.checkpoint, position.end), (&head(3), 2, base.base_bytes));
    assert_eq!(position.view.layers, base.layers, "writing and reading a base build the same table");
    let found: Vec<_> = folded.objects.iter().map(|(key, entry)| (*key, entry.state[0])).collect();
    assert_eq!(found, [(10, 1), (11, 1), (12, 2), (13, 3), (50, 3), (99, 2)]);
}

#[test]
fn fold_of_corrupt_index_reports_the_position() {
    let disk = SimDisk::new(1);
    let mut position = new_index(&disk, &[record(1, 1)]);
    let start = position.end.next_multiple_of(ALIGNMENT);
    position = append_delta(&disk, directory(), &position, &[record(2, 2)], &head(2), BLOCK_BYTES).expect("written");
    for offset in [100, start + 100] {
        let disk = disk.fork(offset);
        disk.flip_bit(&path(directory(), 1), offset).expect("a byte");
        let position = position_on(&disk, &position);
        let folded = rewrite_base(&disk, directory(), owner(), &position, (2, BLOCK_BYTES), Vec::new(), &head(3));
        let error = folded.expect_err("a bad block");
        assert!(matches!(error, ScanError::Corrupt { .. }), "{error}");
    }
}

#[test]
fn index_file_names_are_parsed_strictly() {
    assert_eq!(name("index-00000000000000ff"), Name::Generation(255));
    assert_eq!(name("index-00000000000000ff.tmp"), Name::Temporary);
    for other in ["index-ff", "index-00000000000000FF", "index-00000000000000ff.bak", "data-00000001"] {
        assert_eq!(name(other), Name::Other, "{other}");
    }
}

/// A failed write may have written the whole delta, which would reference payload that is then removed.
#[test]
fn failed_delta_write_is_truncated_durably() {
    for seed in 0..64 {
        let disk = SimDisk::new(seed);
        disk.create_directory(directory()).expect("create");
        disk.sync_directory(Path::new("/")).expect("sync");
        let position = new_index(&disk, &[record(1, 1)]);
        disk.sync_directory(directory()).expect("sync");
        disk.fail(Operation::Write, "index-", 0, 1, ENOSPC);
        let result = append_delta(&disk, directory(), &position, &[Record::Removed { key: 1 }], &head(2), BLOCK_BYTES);
        assert!(matches!(result, Err(AppendFault::Clean(_))), "{result:?}");
        disk.power_loss();
        let Contents { loaded, .. } = open(&disk, 1);
        assert_eq!((loaded.position.checkpoint, loaded.torn_bytes), (0, 0));
        assert_eq!(loaded.position.view.file.length().expect("length"), position.end);
    }
}
