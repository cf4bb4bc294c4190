//! Tests a node that serves while a large spool loads after its start.

use bytes::Bytes;
use highwater_cluster::SpoolChange;
use highwater_disk::SimDisk;
use highwater_disk::system::{SystemClock, SystemRandom};
use highwater_disk::watched::{Call, WatchedDisk, Watcher};
use highwater_node::backup::BackupError;
use highwater_node::handle::cluster::ClusterError;
use highwater_node::handle::queues::QueueError;
use highwater_node::{Config, GroupState, Handle, Node, Unavailable};
use highwater_queue::{Batch, Content, Error, Message, Request, Response, Settings};
use highwater_stream::{Append, Create, Operation};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

const WAIT: Duration = Duration::from_secs(30);
const CONTENT_TYPE: &str = "application/octet-stream";

/// The spool `large` is the first, and has a checkpoint of all but the last hundred of these messages.
const LARGE_SPOOL: u32 = 1;
const LARGE_DIRECTORY: &str = "/data/store/s1.1";
const MESSAGES: u64 = 5_100;

/// Holds the reads of the large spool's files, and counts their bytes.
#[derive(Default)]
struct Gate {
    is_closed: AtomicBool,
    read_bytes: AtomicU64,
}

impl Watcher for Gate {
    fn before(&self, call: Call, path: &Path, bytes: u64) {
        if call == Call::Read && path.starts_with(LARGE_DIRECTORY) {
            await_that("the gate opens", || !self.is_closed.load(SeqCst));
            self.read_bytes.fetch_add(bytes, SeqCst);
        }
    }
}

fn await_that(what: &str, holds: impl Fn() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < 4 * WAIT, "timed out before {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Opens a node whose large spool loads only once the gate is opened.
fn open(disk: &SimDisk, is_closed: bool) -> (Node, Arc<Gate>) {
    let config = Config {
        groups: 2,
        wal_segment_bytes: 256 << 10,
        wal_bytes_max: 2 << 20,
        scrub_bytes_per_second: 0,
        spool_preload_bytes_max: Some(64 << 10),
        ..Config::new("/data")
    };
    let gate = Arc::new(Gate { is_closed: is_closed.into(), ..Gate::default() });
    let disk = Arc::new(WatchedDisk::new(disk.clone(), gate.clone()));
    (Node::open(config, disk, Arc::new(SystemClock::new()), Box::new(SystemRandom)).expect("opens"), gate)
}

async fn send_hundred(handle: &Handle, queue: &str, first: u64) {
    let message = |number: u64| {
        let content = Content { group: Some(format!("group-{number:032}")), ..Content::default() };
        Message { content, ..Message::default() }
    };
    let batch = Batch::new((first..first + 100).map(message).collect()).expect("valid messages");
    handle.queue("", queue, &Request::Send(batch), WAIT).await.expect("sent");
}

async fn ready_messages(handle: &Handle, queue: &str) -> Result<u64, QueueError> {
    match handle.queue("", queue, &Request::Describe, WAIT).await?.response {
        Response::Queue(description, _) => Ok(description.ready),
        other => panic!("{other:?}"),
    }
}

async fn append(handle: &Handle, bytes: usize) -> Result<(), Unavailable> {
    let append = Operation::Append(Append::plain(CONTENT_TYPE, vec![7; bytes].into()));
    handle.write("log".to_owned(), append).await?.result.expect("appended");
    Ok(())
}

/// A stopped node with a stream, and the queues `large` and `small` in spools of those names.
async fn filled_disk() -> SimDisk {
    let disk = SimDisk::new(1);
    let (node, _) = open(&disk, false);
    let handle = node.handle();
    let create = Operation::Create(Create::plain(CONTENT_TYPE, handle.issue_incarnation(), Bytes::new()));
    handle.write("log".to_owned(), create).await.expect("serves").result.expect("created");
    for name in ["large", "small"] {
        handle.create_spool("", name, 1, 0).await.expect("created");
        handle.put_queue("", name, name, Settings::default(), WAIT).await.expect("created");
    }
    for first in (100..MESSAGES).step_by(100) {
        send_hundred(&handle, "large", first).await;
    }
    let backup = handle.begin_backup(false).await.expect("every partition writes a checkpoint");
    handle.end_backup(&backup.id);
    for queue in ["large", "small"] {
        send_hundred(&handle, queue, 0).await;
    }
    node.shutdown().expect("a clean end");
    disk
}

#[tokio::test(flavor = "multi_thread")]
async fn node_serves_while_a_backlog_in_the_wal_loads() {
    const IN_THE_WAL: u64 = 8_000;
    let disk = SimDisk::new(1);
    let (node, _) = open(&disk, false);
    let handle = node.handle();
    handle.create_spool("", "large", 1, 0).await.expect("created");
    handle.put_queue("", "large", "large", Settings::default(), WAIT).await.expect("created");
    // A small checkpoint, whose read the gate can hold.
    let backup = handle.begin_backup(false).await.expect("every partition writes a checkpoint");
    handle.end_backup(&backup.id);
    for first in (0..IN_THE_WAL).step_by(100) {
        send_hundred(&handle, "large", first).await;
    }
    node.shutdown().expect("a clean end");

    let (node, gate) = open(&disk, true);
    let handle = node.handle();
    assert_eq!(handle.spools_loading(), 1);
    gate.is_closed.store(false, SeqCst);
    await_that("the node is ready", || handle.ready());
    assert_eq!(ready_messages(&handle, "large").await, Ok(IN_THE_WAL));
}

#[tokio::test(flavor = "multi_thread")]
async fn node_serves_while_a_large_spool_loads() {
    let (node, gate) = open(&filled_disk().await, true);
    let handle = node.handle();
    append(&handle, 10).await.expect("streams serve");
    assert_eq!(ready_messages(&handle, "small").await, Ok(100));
    assert_eq!(handle.spool_of("", "missing"), Err(Error::QueueNotFound.into()));
    assert!(!handle.ready());
    let problems = handle.problems(WAIT).await;
    assert!(problems.iter().any(|problem| problem.message.contains("is loading 1 of its spools")), "{problems:?}");

    let (described, backup, deleted) = tokio::join!(
        ready_messages(&handle, "large"),
        handle.begin_backup(false),
        handle.change_spool(SpoolChange::Delete(LARGE_SPOOL))
    );
    assert!(matches!(described, Err(QueueError::Spool(Unavailable::NoLeader { .. }))), "{described:?}");
    assert!(matches!(backup, Err(BackupError::Group { why: Unavailable::NoLeader { .. }, .. })), "{backup:?}");
    assert!(matches!(deleted, Err(ClusterError::Unavailable(Unavailable::NoLeader { .. }))), "{deleted:?}");

    gate.is_closed.store(false, SeqCst);
    await_that("the node is ready", || handle.ready());
    assert_eq!(ready_messages(&handle, "large").await, Ok(MESSAGES));
}

/// A full WAL drops the records of a partition that is not open, unless that is only loading.
#[tokio::test(flavor = "multi_thread")]
async fn full_wal_keeps_the_records_of_a_loading_spool() {
    let (node, gate) = open(&filled_disk().await, true);
    let handle = node.handle();
    let mut rejections = Vec::new();
    for _ in 0..200 {
        rejections.extend(append(&handle, 32 << 10).await.err());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(rejections.len() > 100, "the WAL cannot have taken 3 MiB");
    assert!(rejections.iter().all(|why| *why == Unavailable::WalDiskPressure), "{rejections:?}");

    gate.is_closed.store(false, SeqCst);
    await_that("the node is ready", || handle.ready());
    assert_eq!(ready_messages(&handle, "large").await, Ok(MESSAGES));
    await_that("the spool releases the WAL", || !handle.disk_pressure());
    append(&handle, 32 << 10).await.expect("there is space again");
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_interrupts_a_load_and_loses_nothing() {
    let disk = filled_disk().await;
    let (node, gate) = open(&disk, true);
    let handle = node.handle();
    let (sender, stopped) = mpsc::channel();
    std::thread::spawn(move || sender.send(node.shutdown()));
    await_that("the shard has stopped", || !handle.answers(WAIT));
    gate.is_closed.store(false, SeqCst);
    stopped.recv().expect("no panic").expect("a clean end");
    let interrupted_bytes = gate.read_bytes.load(SeqCst);
    drop(handle);

    let (node, gate) = open(&disk, false);
    let handle = node.handle();
    await_that("the node is ready", || handle.ready());
    assert!(interrupted_bytes < gate.read_bytes.load(SeqCst), "the shutdown waited for the whole load");
    assert_eq!(ready_messages(&handle, "large").await, Ok(MESSAGES));
}

#[tokio::test(flavor = "multi_thread")]
async fn corruption_found_by_a_load_stops_only_that_spool() {
    let disk = filled_disk().await;
    let is_index = |path: &Path| path.to_string_lossy().starts_with(&format!("{LARGE_DIRECTORY}/index"));
    let (path, _) = disk.files().into_iter().find(|(path, _)| is_index(path)).expect("an index");
    disk.flip_bit(&path, 20).expect("the file exists");

    let (node, _) = open(&disk, false);
    let handle = node.handle();
    await_that("the node is ready", || handle.ready());
    let copies = handle.spool_copies().await.expect("it runs");
    assert!(matches!(copies[0].state, GroupState::Damaged(_)), "{copies:?}");
    assert!(ready_messages(&handle, "large").await.is_err_and(|error| matches!(error, QueueError::Spool(_))));
    assert_eq!(ready_messages(&handle, "small").await, Ok(100));
}
