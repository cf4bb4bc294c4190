//! Tests that the PDS refuses to open, and deletes no file, if its latest checkpoint is corrupt.

use crate::support::{DATA, ManualClock, Server, try_open_standalone};
use highwater_disk::{Disk, SimDisk};
use highwater_host::layout::Paths;
use highwater_host::{OpenError, Options};
use std::path::{Path, PathBuf};
use std::sync::Arc;

fn checkpoint(server: &mut Server) {
    server.host.checkpoint_soon();
    server.worker.run_once();
    server.worker.run_once();
}

/// The path and size of the store's index.
fn index(disk: &SimDisk) -> (PathBuf, u64) {
    let store = Paths::new(Path::new(DATA)).store();
    let found = disk
        .files()
        .into_iter()
        .filter(|(path, _)| path.starts_with(&store) && path.to_string_lossy().contains("index"));
    let found: Vec<_> = found.collect();
    assert_eq!(found.len(), 1, "{found:?} of {:?}", disk.files());
    let path = found[0].0.clone();
    let bytes = disk.open(&path, highwater_disk::OpenMode::Read).expect("opened").length().expect("a length");
    (path, bytes)
}

fn log_segments(disk: &SimDisk) -> usize {
    let log = Paths::new(Path::new(DATA)).log();
    disk.list(&log).expect("listed").iter().filter(|name| name.ends_with(".segment")).count()
}

/// Flips a bit in the index's latest update, which starts at offset `delta`, and checks that opening fails.
fn assert_corruption_detected(disk: &SimDisk, clock: &Arc<ManualClock>, saved_options: Options, delta: u64) {
    let (path, end) = index(disk);
    assert!(delta < end, "a delta was written");
    disk.flip_bit(&path, delta + 40).expect("flipped");
    let store = Paths::new(Path::new(DATA)).store();
    let files = || -> Vec<PathBuf> {
        disk.files().into_iter().map(|(path, _)| path).filter(|path| path.starts_with(&store)).collect()
    };
    let before = files();
    let why = try_open_standalone(disk, clock, saved_options, 1).err().expect("it is refused");
    assert!(matches!(&why, OpenError::Replica(reason) if reason.contains("its WAL begins at")), "{why}");
    assert_eq!((files(), index(disk).1), (before, end), "every file is there, to its last byte");
}

#[test]
fn corrupt_checkpoint_is_rejected_before_cleanup() {
    let mut server = Server::standalone(31);
    let account = server.account();
    server.put(account, "first", "text");
    checkpoint(&mut server);
    for n in 0..400 {
        server.put(account, &format!("k{n}"), &"z".repeat(3_000));
    }
    let delta = index(&server.disk).1.next_multiple_of(4096);
    checkpoint(&mut server);
    server.put(account, "last", "text");
    let (disk, clock, saved_options) = (server.disk.clone(), Arc::clone(&server.clock), server.host.options().clone());
    drop((server.worker, server.host));
    assert!(log_segments(&disk) > 0);
    assert_corruption_detected(&disk, &clock, saved_options, delta);
}

/// Regression: with no record after the checkpoint nothing showed the loss, and the server silently served older state.
#[test]
fn corrupt_checkpoint_is_rejected_after_a_clean_shutdown() {
    let mut server = Server::standalone(32);
    let account = server.account();
    server.put(account, "first", "text");
    checkpoint(&mut server);
    server.put(account, "last", "text");
    let delta = index(&server.disk).1.next_multiple_of(4096);
    let (disk, clock, saved_options) = (server.disk.clone(), Arc::clone(&server.clock), server.host.options().clone());
    server.worker.stop().expect("stopped");
    drop(server.host);
    assert_corruption_detected(&disk, &clock, saved_options, delta);
}
