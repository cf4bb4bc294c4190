//! Tests the start of a data directory that was restored from an older copy.
//!
//! The operator declares the restore with a marker file. Each group then logs a *history event*, which gives every
//! stream a new incarnation ID, so that clients notice that writes may be lost.

use crate::harness::{Host, append, config, keyed, receipt};
use highwater_base::random::SplitMix;
use highwater_base::{Offset, limits};
use highwater_disk::Disk;
use highwater_node::Config;
use highwater_node::data_dir::restore_marker::{self, Mark};
use highwater_node::shard::{Answer, Input, Proposal};
use highwater_node::{GroupState, ReadRequest, Unavailable};
use highwater_stream::{Append, Operation, Outcome, ReadFrom, StreamRejection};
use std::path::Path;

const DATA: &str = "/data";

fn mark(host: &Host, seed: u64) {
    restore_marker::mark(&host.disk, Path::new(DATA), &mut SplitMix::new(seed)).expect("a stopped server's directory");
}

fn has_restore_marker(host: &Host) -> bool {
    Mark::read(&host.disk, Path::new(DATA)).expect("readable").is_some()
}

fn append_with_incarnation(
    host: &mut Host,
    incarnation: highwater_base::Incarnation,
    seq: u64,
) -> Result<Outcome, StreamRejection> {
    let Operation::Append(append) = keyed(Some(("owner", 1, seq)), format!("write {seq}").as_bytes(), false) else {
        panic!("an append")
    };
    let operation = Operation::Append(Append { incarnation: Some(incarnation), ..append });
    host.write("db", operation).expect("serves").result
}

/// A restore loses acknowledged writes. Without a marker, the owner's next write would be rejected as a gap, or other
/// bytes would be stored at its offsets. With one, the stream gets a new incarnation ID, reports the prefix that both
/// histories share, and closes the producer's epoch.
#[test]
fn an_older_copy_that_was_marked_begins_a_new_history() {
    let mut host = Host::serving(1);
    let incarnation = host.create("db");
    for seq in 0..3 {
        assert!(append_with_incarnation(&mut host, incarnation, seq).is_ok());
    }
    let copy = host.disk.fork(77);
    let kept = host.head("db").expect("there").next;
    for seq in 3..6 {
        assert!(append_with_incarnation(&mut host, incarnation, seq).is_ok());
    }
    let lost = host.head("db").expect("there").next;
    assert!(lost > kept);
    // Replace the newer directory with the copy.
    let mut host = Host::with_disk(copy, 2);
    mark(&host, 7);
    host.open().expect("it recovers");
    let head = host.head("db").expect("there");
    assert_ne!(head.incarnation, incarnation);
    assert_eq!((head.next, head.previous), (kept, Some((incarnation, kept))));
    assert_eq!(
        append_with_incarnation(&mut host, incarnation, 6),
        Err(StreamRejection::IncarnationMismatch { current: Some(head.incarnation) })
    );
    // With the new incarnation ID, a retry of a surviving write gets its receipt. Later sequence numbers are rejected,
    // because the epoch is closed at the last surviving write.
    let again = append_with_incarnation(&mut host, head.incarnation, 2).expect("a repeat");
    assert!(receipt(&again).is_some_and(|(receipt, repeat)| repeat && receipt.next == kept));
    for seq in [3, 6] {
        let fenced = append_with_incarnation(&mut host, head.incarnation, seq);
        let Err(StreamRejection::EpochClosedByHistory { closed }) = fenced else { panic!("{fenced:?}") };
        assert_eq!((closed.epoch, closed.last_seq), (1, 2));
    }
    assert!(!has_restore_marker(&host), "the marker should be removed once every group records the restore");
}

#[test]
fn restore_changes_each_incarnation_id_once() {
    let mut host = Host::serving(3);
    let incarnations: Vec<_> = (0..20).map(|n| (format!("s{n}"), host.create(&format!("s{n}")))).collect();
    host.kill();
    mark(&host, 9);
    host.open().expect("it recovers");
    let renewed: Vec<_> = incarnations.iter().map(|(path, _)| host.head(path).expect("there").incarnation).collect();
    assert!(incarnations.iter().zip(&renewed).all(|((_, before), after)| before != after));
    for _ in 0..2 {
        host.power_off();
        host.open().expect("it recovers");
        let now: Vec<_> = incarnations.iter().map(|(path, _)| host.head(path).expect("there").incarnation).collect();
        assert_eq!(now, renewed);
    }
    assert!(host.node().core().status().iter().all(|group| group.history_events == 1));
}

/// Two restores of one backup get different histories, even if the backup contains the first restore's marker.
#[test]
fn restoring_a_backup_twice_gives_distinct_incarnation_ids() {
    let mut host = Host::serving(4);
    host.create("db");
    host.kill();
    mark(&host, 11);
    let copy = host.disk.fork(77);
    host.open().expect("it recovers");
    let first = host.head("db").expect("there").incarnation;
    host.write_ok("db", append(b"in the first"));
    let mut host = Host::with_disk(copy, 5);
    mark(&host, 12);
    host.open().expect("it recovers");
    let second = host.head("db").expect("there").incarnation;
    assert_ne!(first, second);
    host.write_ok("db", append(b"in the second"));
}

/// Cuts the power during the first start after a restore. The history event is recorded once, before anything is
/// served.
#[test]
fn a_crash_while_the_history_is_recorded_leaves_one_event() {
    for steps in 1..13 {
        let mut host = Host::serving(6);
        let incarnation = host.create("db");
        host.power_off();
        mark(&host, 13);
        host.disk.stop_at(host.disk.operations() + steps);
        let opened = host.open();
        if opened.is_ok() && !host.disk.stopped() {
            break;
        }
        host.power_off();
        host.open().expect("it recovers");
        let head = host.head("db").expect("there");
        assert_ne!(head.incarnation, incarnation, "after {steps} steps");
        assert_eq!(head.previous, Some((incarnation, Offset(0))));
        assert!(host.node().core().status().iter().all(|group| group.history_events == 1), "after {steps} steps");
        assert!(!has_restore_marker(&host));
    }
}

/// No request gets a response between startup and the history event, so none reflects the old history or a guess.
#[test]
fn requests_are_retryable_until_the_restore_is_recorded() {
    let mut host = Host::serving(7);
    host.create("db");
    host.kill();
    mark(&host, 14);
    host.open_unsynced().expect("it recovers");
    assert!(host.node().core().status().iter().all(|group| group.state == GroupState::HistoryPending));
    assert!(host.node().core().rejections().iter().all(|why| *why == Some(Unavailable::HistoryPending)));
    assert!(!host.node().core().ready() && host.node().core().history_pending());
    let (token, input) = host.proposal("db", append(b"x"));
    host.node().turn([input]);
    assert!(matches!(host.answer(token), Some(Answer::Write(Err(Unavailable::HistoryPending)))));
    let token = host.token();
    let request = Host::read_request("db", ReadFrom::Start);
    host.node().turn([Input::Read { token, request }]);
    assert!(matches!(host.answer(token), Some(Answer::Read(Err(Unavailable::HistoryPending)))));
    host.node().sync();
    assert!(host.node().core().ready() && !host.node().core().history_pending());
    assert!(host.node().core().rejections().iter().all(Option::is_none));
}

/// An unreadable group cannot record its history event. The others continue, and the restore marker stays for it.
#[test]
fn marker_stays_while_a_group_is_corrupt() {
    let mut host = Host::with(8, Config { groups: 2, ..config() });
    host.open().expect("made");
    for n in 0..8 {
        host.create(&format!("s{n}"));
    }
    host.kill();
    let store = Path::new(DATA).join("store").join("g0");
    let index = host.disk.list(&store).expect("listed").into_iter().find(|name| name.starts_with("index-"));
    let path = store.join(index.expect("there is one"));
    let file = host.disk.open(&path, highwater_disk::OpenMode::Write).expect("opened");
    file.write_at(&[0xff; 64], 0).expect("written");
    mark(&host, 15);
    host.open().expect("the others serve");
    let states: Vec<_> = host.node().core().status().into_iter().map(|group| group.state).collect();
    assert!(matches!(states[0], GroupState::Damaged(_)) && states[1] == GroupState::Serving, "{states:?}");
    assert!(host.node().core().history_pending());
    assert!(has_restore_marker(&host), "the marker should stay until the corrupt group records the restore");
    assert!(host.node().core().ready(), "the node should be ready with its intact groups");
}

/// Waiting long polls end as soon as a new history begins, because their offsets belong to the old one.
#[test]
fn waiting_readers_are_notified_of_a_new_history() {
    let mut host = Host::with(9, Config { groups: 1, ..config() });
    host.open().expect("made");
    let before = host.create("db");
    let token = host.token();
    let wait_ms = Some(limits::LONG_POLL_MS_MAX);
    let request = ReadRequest { wait_ms, ..Host::read_request("db", ReadFrom::Now) };
    assert!(host.request(token, Input::Read { token, request }).is_none(), "it waits");
    let event = host.token();
    let proposal = Proposal::new(host.wall(), String::new(), Operation::History { nonce: 5 });
    assert!(host.request(event, Input::Write { token: event, proposal }).is_some());
    let answer = host.answer(token).expect("the reader gets a response");
    let Ok(Err(StreamRejection::IncarnationMismatch { current: Some(current) })) = host.fetch(answer) else {
        panic!("another history")
    };
    assert_ne!(current, before);
}
