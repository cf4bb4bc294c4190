//! Tests memory use, append cost and restart reads with very many streams.

use crate::counting::{held, ran_ns};
use crate::host::{CountingDisk, Host};
use crate::run_exclusively;
use bytes::Bytes;
use highwater_node::ReadRequest;
use highwater_node::shard::Answer;
use highwater_stream::ReadFrom;
use std::sync::atomic::Ordering;

const STREAMS: u64 = 100_000;

fn path(number: u64) -> String {
    format!("s-{:03}/docs/{number:013}", number % 1_000)
}

fn create_streams(host: &mut Host, numbers: std::ops::Range<u64>, body: &'static [u8]) {
    let mut numbers = numbers.peekable();
    while numbers.peek().is_some() {
        let some: Vec<_> = numbers.by_ref().take(1_000).map(|number| host.create(&path(number), body)).collect();
        host.write(some);
    }
}

/// Counts the whole node, including state machines, data locations and the WAL. Paths have 24 bytes; ten more would
/// cost another 16.
#[test]
fn idle_streams_take_300_bytes_and_restart_reads_no_payload() {
    let _guard = run_exclusively();
    let directory = tempfile::tempdir().expect("a directory");
    let before = held();
    let mut host = Host::open(directory.path(), &CountingDisk::default());
    let empty = held() - before;
    create_streams(&mut host, 0..STREAMS, b"");
    host.node.close().expect("a clean end");
    let disk = CountingDisk::default();
    let before = held();
    let mut host = Host::open(directory.path(), &disk);
    let bare = (held() - before - empty) / STREAMS as i64;
    println!("{empty} bytes without streams");
    println!("{bare} bytes an empty stream, after a restart");
    assert!(bare <= 300, "{bare} bytes an empty stream");
    assert_eq!(disk.0.payload.load(Ordering::Relaxed), 0);

    let some: Vec<u64> = (0..STREAMS).collect();
    for numbers in some.chunks(1_000) {
        host.write(numbers.iter().map(|number| Host::append(&path(*number), Bytes::from_static(&[7; 2_000]))));
    }
    let disk = CountingDisk::default();
    host.node.close().expect("a clean end");
    let before = held();
    let host = Host::open(directory.path(), &disk);
    let each = (held() - before - empty) / STREAMS as i64;
    let (payload, index) = (disk.0.payload.load(Ordering::Relaxed), disk.0.index.load(Ordering::Relaxed));
    println!("{each} bytes a stream with payload, {payload} bytes of payload and {index} of index read at the restart");
    assert!(each <= 400, "{each} bytes a stream");
    assert_eq!(payload, 0, "a restart reads the index alone");
    // Two passes: one builds the filters, the other merges the base and its deltas.
    assert!(index < STREAMS * 2 * 350, "{index} bytes of index");
    assert_eq!(host.node.core().status().iter().map(|group| group.streams).sum::<u64>(), STREAMS);
}

/// Evicted streams cost a few bytes each, also after a restart, and can be read and written like any other.
#[test]
fn evicted_streams_cost_a_few_bytes_each() {
    let _guard = run_exclusively();
    let budget_bytes = 4 << 20;
    let directory = tempfile::tempdir().expect("a directory");
    let before = held();
    let mut host = Host::open_with(directory.path(), &CountingDisk::default(), budget_bytes);
    let empty = held() - before;
    let mut costs = Vec::new();
    for part in 0..5 {
        create_streams(&mut host, part * STREAMS / 5..(part + 1) * STREAMS / 5, b"x");
        costs.push(held() - before - empty);
    }
    host.node.close().expect("a clean end");
    let before = held();
    let mut host = Host::open_with(directory.path(), &CountingDisk::default(), budget_bytes);
    let restarted = held() - before - empty;
    println!("{costs:?} bytes for each fifth of {STREAMS} streams, {restarted} after a restart");
    let status = host.node.core().status();
    let resident: u64 = status.iter().map(|group| group.hot.streams).sum();
    println!("{resident} streams in memory");
    assert_eq!(status.iter().map(|group| group.streams).sum::<u64>(), STREAMS);
    assert!(resident < STREAMS / 4, "{resident} streams in memory");
    for number in (0..STREAMS).step_by(997) {
        host.write([Host::append(&path(number), Bytes::from_static(b"more"))]);
        let request = ReadRequest {
            path: path(number),
            incarnation: None,
            from: ReadFrom::Start,
            length_max: 100,
            leader: true,
            wait_ms: None,
        };
        let Some(Answer::Read(Ok(Ok(located)))) = host.read(request) else { panic!("{number} is there") };
        assert_eq!(host.node.fetch(located).expect("its bytes are there").body, b"xmore"[..]);
    }
    // Changes since the last checkpoint stay in memory beyond the budget. A checkpoint starts after 2 MiB of WAL.
    let bound = budget_bytes as i64 + (12 << 20);
    assert!(costs.iter().chain([&restarted]).all(|cost| *cost < bound), "{costs:?}, {restarted}");
    let grown = costs[4] - costs[1];
    assert!(grown < STREAMS as i64 * 20, "{grown} bytes for three fifths of {STREAMS} streams");
}

/// On another server with 100,000 streams, the append rate fell to a third because each round scanned them all. The
/// cost of an append, a tick and a checkpoint must not depend on the number of idle streams.
#[test]
fn append_cost_is_independent_of_stream_count() {
    let _guard = run_exclusively();
    let directory = tempfile::tempdir().expect("a directory");
    let mut host = Host::open(directory.path(), &CountingDisk::default());
    create_streams(&mut host, 0..100, b"");
    time_appends(&mut host);
    let few = time_appends(&mut host);
    create_streams(&mut host, 100..STREAMS, b"");
    // An occasional checkpoint rewrites a group's whole index, which visits every stream, so take the fastest run.
    let many = (0..4).map(|_| time_appends(&mut host)).min().unwrap_or_default();
    println!("{few} ns with 100 streams, {many} ns with {STREAMS}");
    assert!(few > 0, "the thread's CPU time is readable");
    assert!(many < few * 4, "{few} ns with 100 streams, {many} ns with {STREAMS}");
}

/// Nanoseconds for a few thousand appends and two seconds of ticks.
fn time_appends(host: &mut Host) -> u64 {
    let begun = ran_ns();
    for _ in 0..60 {
        host.write((0..64).map(|number| Host::append(&path(number), Bytes::from_static(&[1; 256]))));
    }
    host.node.pass(2_000);
    ran_ns() - begun
}

/// On another server, 300 parallel creates took 4 ms each, one after another.
#[test]
fn concurrent_creates_share_one_sync() {
    let _guard = run_exclusively();
    let directory = tempfile::tempdir().expect("a directory");
    let mut host = Host::open(directory.path(), &CountingDisk::default());
    let creates: Vec<_> = (0..300).map(|number| host.create(&path(number), b"x")).collect();
    let inputs = creates.into_iter().zip(1..).map(|((path, operation), token)| {
        let proposal = highwater_node::shard::Proposal::new(highwater_base::Millis(1), path, operation);
        highwater_node::shard::Input::Write { token, proposal }
    });
    host.node.turn(inputs.collect::<Vec<_>>());
    assert_eq!(host.node.appends_waiting(), 1, "one batch for the log");
    host.node.sync();
    assert_eq!(host.node.answers().len(), 300);
}
