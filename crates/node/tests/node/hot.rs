//! Tests that streams evicted from memory behave like all others, apart from the time to load them.

use crate::harness::{Host, append, config_cold, create, delete};
use highwater_base::Offset;
use highwater_disk::sim::{EIO, Operation};
use highwater_node::shard::{Answer, Input};
use highwater_node::{GroupState, HotStatus, Unavailable};
use highwater_stream::{Outcome, PublishSnapshot, ReadFrom, SnapshotSource, StreamRejection};

const STREAMS: usize = 60;

fn path(number: usize) -> String {
    format!("bucket/{number}")
}

/// A host with streams of which none is in memory.
fn host_with_evicted_streams(seed: u64) -> Host {
    let mut host = Host::with(seed, config_cold());
    host.open().expect("an empty disk is initialised");
    for number in 0..STREAMS {
        host.create(&path(number));
        host.append(&path(number), path(number).as_bytes());
    }
    evict_all(&mut host);
    host
}

/// Checkpoints both groups, and lets every stream be evicted from memory.
fn evict_all(host: &mut Host) {
    for group in 0..2 {
        let token = host.token();
        let pin = Input::Pin { token, group: highwater_base::GroupId(group) };
        assert!(host.request(token, pin).is_none(), "answered by the checkpoint");
        host.node().checkpoint();
        assert!(matches!(host.answer(token), Some(Answer::Pin(Ok(_)))));
    }
    host.pass(500);
    assert_eq!(cache_status(host).streams, 0, "{:?}", cache_status(host));
}

/// What all groups have in memory.
fn cache_status(host: &mut Host) -> HotStatus {
    host.node().core().status().iter().fold(HotStatus::default(), |sum, group| HotStatus {
        streams: sum.streams + group.hot.streams,
        bytes: sum.bytes + group.hot.bytes,
        loads: sum.loads + group.hot.loads,
        loads_us: sum.loads_us + group.hot.loads_us,
        evictions: sum.evictions + group.hot.evictions,
    })
}

fn streams(host: &mut Host) -> u64 {
    host.node().core().status().iter().map(|group| group.streams).sum()
}

#[test]
fn evicted_stream_is_read_written_deleted_and_recreated() {
    let mut host = host_with_evicted_streams(1);
    assert_eq!(streams(&mut host), STREAMS as u64, "evicted streams should still be counted");
    for restart in [false, true] {
        if restart {
            host.power_off();
            host.open().expect("what was synced is there");
            assert_eq!(cache_status(&mut host).streams, 0, "a restart respects the cache budget");
        }
        let before = cache_status(&mut host).loads;
        for number in (0..STREAMS).step_by(7) {
            let path = path(number);
            assert_eq!(host.content(&path).map(|bytes| bytes.starts_with(path.as_bytes())), Some(true));
            let end = host.head(&path).expect("it is there").next;
            assert_eq!(host.append(&path, b"more").0, end);
            let again = host.new_incarnation();
            assert!(matches!(host.write_ok(&path, create(again, b"")), Outcome::Matched(_)));
        }
        assert!(cache_status(&mut host).loads > before, "{:?}", cache_status(&mut host));
        assert_eq!(host.head("bucket/none"), Err(StreamRejection::StreamNotFound));
        evict_all(&mut host);
    }
    host.write_ok(&path(3), delete());
    assert_eq!(host.head(&path(3)), Err(StreamRejection::StreamNotFound));
    evict_all(&mut host);
    assert_eq!(host.content(&path(3)), None, "it does not come back from the index");
    host.create(&path(3));
    assert_eq!(host.content(&path(3)), Some(Vec::new()));
    evict_all(&mut host);
    assert_eq!((host.content(&path(3)), streams(&mut host)), (Some(Vec::new()), STREAMS as u64));
}

/// Requests for one stream complete in order, and another stream does not wait for them.
#[test]
fn requests_waiting_for_a_load_keep_their_order() {
    let mut host = host_with_evicted_streams(2);
    host.node().hold_loads(true);
    let (first, one) = host.proposal(&path(5), append(b"one"));
    let (second, two) = host.proposal(&path(5), append(b"two"));
    let reader = host.token();
    let read = Input::Read { token: reader, request: Host::read_request(&path(5), ReadFrom::Start) };
    let header = host.token();
    let head = Input::Head { token: header, path: path(5), at: host.wall() };
    host.node().turn([one, two]);
    host.node().sync();
    host.node().turn([read, head]);
    assert!(host.node().loads_waiting());
    for token in [first, second, reader, header] {
        assert!(host.answer(token).is_none(), "the stream is not loaded yet");
    }
    assert_eq!(host.node().load(), 1, "one load should serve all waiting requests");
    let start = path(5).len() as u64;
    for (token, from) in [(first, start), (second, start + 3)] {
        match host.answer(token) {
            Some(Answer::Write(Ok(answer))) => {
                assert!(matches!(answer.result, Ok(Outcome::Appended { start, .. }) if start == Offset(from)));
            }
            other => panic!("{other:?}"),
        }
    }
    let answer = host.answer(reader).expect("answered");
    let body = host.fetch(answer).expect("serves").expect("is there").body;
    assert_eq!(&body[..], [path(5).as_bytes(), b"onetwo"].concat());
    assert!(matches!(host.answer(header), Some(Answer::Head(Ok(Ok(head)))) if head.next == Offset(start + 6)));
}

/// The records that a write needs start loading before its entry is durable.
#[test]
fn a_write_looks_its_stream_up_while_the_log_is_synced() {
    let mut host = host_with_evicted_streams(3);
    host.node().hold_loads(true);
    let (token, input) = host.proposal(&path(8), append(b"more"));
    host.node().turn([input]);
    assert!(host.node().loads_waiting() && host.node().appends_waiting() == 1);
    assert_eq!(host.node().load(), 1);
    // Here a stream stays in memory only while a request waits for it.
    host.node().hold_loads(false);
    host.node().sync();
    assert!(matches!(host.answer(token), Some(Answer::Write(Ok(answer))) if answer.result.is_ok()));
}

#[test]
fn evicted_streams_snapshot_is_served_replaced_and_deleted() {
    let mut host = host_with_evicted_streams(4);
    let publish = |host: &mut Host, offset: u64| {
        let part = host.new_incarnation();
        highwater_stream::Operation::PublishSnapshot(PublishSnapshot {
            incarnation: None,
            offset: Offset(offset),
            digest: highwater_base::Digest::of(&offset.to_le_bytes()),
            digest_matches: true,
            content_type: "text/plain".to_owned(),
            source: SnapshotSource::Body { part, body: bytes::Bytes::from_static(b"everything so far") },
        })
    };
    for offset in [1, 3, 5] {
        let operation = publish(&mut host, offset);
        host.write_ok(&path(9), operation);
        evict_all(&mut host);
        let head = host.head(&path(9)).expect("it is there");
        assert_eq!(head.snapshot.map(|snapshot| snapshot.offset), Some(Offset(offset)));
    }
    evict_all(&mut host);
    host.write_ok(&path(9), delete());
    evict_all(&mut host);
    assert_eq!(host.head(&path(9)), Err(StreamRejection::StreamNotFound));
    assert!(host.node().scrub().faults.is_empty());
    host.power_off();
    host.open().expect("names, parts and streams agree");
    assert_eq!(streams(&mut host), STREAMS as u64 - 1);
}

/// A failed index read is retried, at once and then after a delay. The waiting request sees no error.
#[test]
fn an_index_that_could_not_be_read_is_read_again() {
    let mut host = host_with_evicted_streams(5);
    host.disk.fail_next(Operation::Read, "index");
    assert!(host.head(&path(2)).is_ok());
    host.disk.fail(Operation::Read, "index", 0, 3, EIO);
    let token = host.token();
    let head = Input::Head { token, path: path(1), at: host.wall() };
    assert!(host.request(token, head).is_none(), "the read of the index failed");
    host.pass(1_000);
    assert!(matches!(host.answer(token), Some(Answer::Head(Ok(Ok(_))))));
}

/// An unreadable index stops its group, so that no response is based on whatever happens to be in memory.
#[test]
fn unreadable_index_stops_the_group_with_a_reason() {
    let mut host = host_with_evicted_streams(6);
    let (token, write) = host.proposal(&path(1), append(b"more"));
    host.disk.fail(Operation::Read, "index", 0, u64::MAX, EIO);
    assert!(host.request(token, write).is_none());
    host.pass(5_000);
    let unknown = Unavailable::OutcomeUnknown { leadership_lost: false };
    assert!(matches!(host.answer(token), Some(Answer::Write(Err(why))) if why == unknown));
    let states: Vec<GroupState> = host.node().core().status().into_iter().map(|group| group.state).collect();
    let stopped = states.iter().filter(|state| matches!(state, GroupState::Stopped(why) if why.contains("index")));
    assert_eq!(stopped.count(), 1, "{states:?}");
}
