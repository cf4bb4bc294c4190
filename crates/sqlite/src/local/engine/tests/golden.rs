//! Golden tests: files of every released format version still open, with the same contents.
//!
//! `HIGHWATER_GOLDEN=write` creates the files of a new version. Existing files are never rewritten.

use super::host::*;
use crate::formats::batch::{Claim, StreamReader, encode_claim, encode_compressed_data};
use crate::local::bind::Restoring;
use crate::local::engine::{ClaimWon, Layout};
use highwater_base::Offset;
use highwater_disk::{Disk, OpenMode, SimDisk};
use std::path::{Path, PathBuf};

fn golden_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("golden").join(name)
}

fn should_write(path: &Path) -> bool {
    std::env::var("HIGHWATER_GOLDEN").is_ok_and(|value| value == "write") && !path.exists()
}

/// A crashed database: its checkpoint lags its log, a batch is in flight, and a record is partly acknowledged.
fn workload() -> (SimDisk, Vec<u8>) {
    let disk = disk(1);
    bind_new(&disk);
    let mut host = Host::fresh(&disk, 1);
    host.edits = true;
    let claim = ClaimWon { epoch: 3, stream_end: Offset(100), resume: Default::default(), next_seq: 1 };
    host.engine.save_epoch(claim).expect("claim");
    let database = host.engine.database();
    host.commit(3, &[1, 2, 3], true).expect("commit");
    host.checkpoint(&*database).expect("checkpoint");
    host.commit(8, &[1, 4, 5, 6, 7, 8], true).expect("grow");
    host.replicate(true).expect("acknowledge");
    host.replicate(false).expect("in flight");
    host.commit(5, &[1, 2], true).expect("shrink");
    host.commit(6, &[1, 6], false).expect("grow by one");
    let expected = bytes_of(host.guarantees.latest());
    assert_eq!(host.engine.log.tail_for_test(), Default::default(), "a golden log has one segment");
    disk.crash_process();
    (disk, expected)
}

fn names() -> [(&'static str, PathBuf); 3] {
    let layout = Layout::of(Path::new(PATH));
    [("app.db", PathBuf::from(PATH)), ("meta", layout.meta.clone()), ("0.log", layout.segment(Default::default()))]
}

#[test]
fn version_1_opens_and_recovers() {
    opens_and_recovers("commit-log-1");
}

#[test]
fn version_3_opens_and_recovers() {
    opens_and_recovers("commit-log-3");
}

/// A claim, a compressed batch of a version 1 record and version 3 records, and then the database that they give.
#[test]
fn a_compressed_batch_of_mixed_records_restores() {
    let stream_path = golden_path("batch-v2.bin");
    let expected_path = golden_path("batch-v2.db");
    if should_write(&stream_path) {
        let disk = disk(1);
        bind_new(&disk);
        let mut host = Host::fresh(&disk, 1);
        host.edits = true;
        for pages in [2, 3, 3, 3, 1, 3, 3, 3, 3] {
            host.commit(pages, &[1, 2, 3], false).expect("commit");
        }
        let mut records = Vec::new();
        host.engine.read_log(Default::default(), host.engine.confirmed_end().0 as usize, &mut records).expect("read");
        let claim = encode_claim(&Claim { epoch: 1, nonce: [1; 16], lineage: [2; 16], base_lsn: 0 });
        let batch = encode_compressed_data(1, 1, 0, &records).expect("a compressor").expect("it compresses");
        std::fs::write(&stream_path, [claim, batch].concat()).expect("write");
        std::fs::write(&expected_path, bytes_of(host.guarantees.latest())).expect("write");
    }
    let disk = disk(2);
    let mut restoring = Restoring::begin(&dyn_disk(&disk), Path::new(PATH)).expect("a free path");
    StreamReader::new().push(&std::fs::read(stream_path).expect("read"), &mut restoring).expect("a valid stream");
    assert_eq!(restoring.lsn(), 10);
    restoring.finish_detached().expect("a database");
    assert!(read_file(&disk, Path::new(PATH)) == std::fs::read(expected_path).expect("read"));
}

fn opens_and_recovers(name: &str) {
    let folder = || golden_path(name);
    if should_write(&folder()) {
        let (disk, expected) = workload();
        std::fs::create_dir_all(folder()).expect("create");
        for (name, path) in names() {
            std::fs::write(folder().join(name), read_file(&disk, &path)).expect("write");
        }
        std::fs::write(folder().join("expected.db"), expected).expect("write");
    }
    let golden = |name: &str| std::fs::read(folder().join(name)).expect("the golden file is there");
    let disk = disk(2);
    disk.create_directory(&Layout::of(Path::new(PATH)).log).expect("create");
    for (name, path) in names() {
        disk.open(&path, OpenMode::CreateNew).expect("create").write_at(&golden(name), 0).expect("write");
    }
    let engine = open(&disk).expect("a golden database opens");
    assert!(read_file(&disk, Path::new(PATH)) == golden("expected.db"));
    let progress = engine.progress();
    assert_eq!((progress.last_lsn, progress.epoch, progress.next_seq), (5, 3, 2));
    let batch = progress.in_flight.expect("a batch in flight");
    assert_eq!((batch.from, batch.epoch, batch.seq), (progress.acknowledged, 3, 2));
    assert_eq!(engine.binding().url, stream().url);
    assert_eq!(engine.binding().page_size, PAGE as u32);
}
