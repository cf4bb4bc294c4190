//! Tests stream expiry: what keeps a stream alive, and the responses for an expired one.
//!
//! A *window* is a sliding TTL. A *touch* is the log entry that renews it.

use crate::harness::{Host, append, create, delete, keyed};
use highwater_base::{Incarnation, Millis, Offset};
use highwater_node::ReadRequest;
use highwater_node::shard::{Answer, Input};
use highwater_stream::{Create, Expiry, Operation, Outcome, ReadFrom, StreamRejection};

fn expiring(new_incarnation: Incarnation, expiry: Expiry) -> Operation {
    match create(new_incarnation, b"hello") {
        Operation::Create(create) => Operation::Create(Create { expiry: Some(expiry), ..create }),
        other => other,
    }
}

/// A host with the stream `s`, whose window is two seconds.
fn sliding(seed: u64) -> Host {
    let mut host = Host::serving(seed);
    let incarnation = host.new_incarnation();
    assert!(matches!(host.write_ok("s", expiring(incarnation, Expiry::Sliding { ttl_s: 2 })), Outcome::Created(_)));
    host
}

fn streams(host: &mut Host) -> u64 {
    host.node().core().status().iter().map(|group| group.streams).sum()
}

#[test]
fn idle_stream_expires_and_is_removed() {
    let mut host = sliding(1);
    host.pass(2_000);
    assert!(host.head("s").is_ok(), "it exists until it expires");
    host.pass(300);
    assert_eq!(host.head("s"), Err(StreamRejection::StreamNotFound));
    assert_eq!(host.write("s", append(b"x")).map(|answer| answer.result), Ok(Err(StreamRejection::StreamNotFound)));
    assert_eq!(host.write("s", delete()).map(|answer| answer.result), Ok(Err(StreamRejection::StreamNotFound)));
    assert_eq!(host.content("s"), None);
    host.pass(1_200);
    assert_eq!(streams(&mut host), 0, "the sweep removes it");
}

/// Reads and appends renew the TTL, even those that change nothing. HEAD does not.
#[test]
fn reads_and_appends_renew_a_window_and_head_does_not() {
    type Access = fn(&mut Host);
    let reaches: [(&str, bool, Access); 6] = [
        ("head", false, |host| drop(host.head("s"))),
        ("read", true, |host| drop(host.content("s"))),
        ("read of now", true, |host| drop(host.try_read(Host::read_request("s", ReadFrom::Now)))),
        ("append", true, |host| drop(host.write("s", append(b"x")))),
        ("close", true, |host| drop(host.write("s", keyed(None, b"", true)))),
        ("append with a gap", true, |host| drop(host.write("s", keyed(Some(("p", 0, 5)), b"x", false)))),
    ];
    for (what, renews, reach) in reaches {
        let mut host = sliding(2);
        for _ in 0..4 {
            host.pass(1_500);
            reach(&mut host);
        }
        assert_eq!(host.head("s").is_ok(), renews, "{what}");
    }
}

/// A repeated close changes nothing, but still counts as an access.
#[test]
fn closing_a_closed_stream_again_renews_its_window() {
    let mut host = sliding(3);
    for _ in 0..4 {
        assert!(matches!(host.write_ok("s", keyed(None, b"", true)), Outcome::Appended { closed: true, .. }));
        host.pass(1_500);
    }
    assert!(host.head("s").is_ok());
}

#[test]
fn stream_with_a_waiting_reader_does_not_expire() {
    let mut host = sliding(4);
    let token = host.token();
    let wait_ms = Some(20_000);
    let request = ReadRequest { wait_ms, ..Host::read_request("s", ReadFrom::Now) };
    assert!(host.request(token, Input::Read { token, request }).is_none(), "it waits");
    host.pass(10_000);
    assert!(host.head("s").is_ok());
    assert!(host.answer(token).is_none(), "the reader should still be waiting");
    host.write_ok("s", append(b"more"));
    let answer = host.answer(token).expect("it is woken");
    assert_eq!(host.fetch(answer).map(|read| read.map(|read| read.body.to_vec())), Ok(Ok(b"more".to_vec())));
    host.pass(4_000);
    assert_eq!(host.head("s"), Err(StreamRejection::StreamNotFound), "no reader is waiting");
}

#[test]
fn fixed_expiry_ignores_readers_and_ends_their_wait() {
    let mut host = Host::serving(5);
    let incarnation = host.new_incarnation();
    let ends = host.wall().plus(2_000);
    host.write_ok("s", expiring(incarnation, Expiry::At(ends)));
    let (reader, wait_ms) = (host.token(), Some(30_000));
    let request = ReadRequest { wait_ms, ..Host::read_request("s", ReadFrom::Now) };
    assert!(host.request(reader, Input::Read { token: reader, request }).is_none(), "it waits");
    host.pass(1_500);
    assert!(host.content("s").is_some());
    host.pass(1_500);
    assert_eq!(host.head("s"), Err(StreamRejection::StreamNotFound));
    let answer = host.answer(reader).expect("the reader gets a response");
    assert_eq!(host.fetch(answer), Ok(Err(StreamRejection::StreamNotFound)));
}

/// The Durable Streams conformance suite never deletes a stream. It waits for expiry and recreates the stream
/// immediately.
#[test]
fn recreating_an_expired_stream_starts_a_new_one() {
    let mut host = sliding(6);
    let before = host.head("s").expect("there");
    host.pass(2_300);
    let incarnation = host.new_incarnation();
    let Outcome::Created(created) = host.write_ok("s", create(incarnation, b"next")) else { panic!("it is new") };
    assert_ne!(created.incarnation, before.incarnation);
    assert_eq!(created.next, Offset(4));
    assert_eq!(host.content("s").as_deref(), Some(&b"next"[..]));
    assert_eq!(streams(&mut host), 1);
    host.pass(20_000);
    assert_eq!(host.content("s").as_deref(), Some(&b"next"[..]), "the old stream's expiry does not affect the new one");
}

#[test]
fn repeated_create_compares_expiry_settings() {
    let mut host = sliding(7);
    for (expiry, matches) in [
        (Some(Expiry::Sliding { ttl_s: 2 }), true),
        (Some(Expiry::Sliding { ttl_s: 3 }), false),
        (Some(Expiry::At(Millis(2))), false),
        (None, false),
    ] {
        let incarnation = host.new_incarnation();
        let Operation::Create(plain) = create(incarnation, b"") else { panic!("a create") };
        let answer = host.write("s", Operation::Create(Create { expiry, ..plain })).expect("serves");
        assert_eq!(matches!(answer.result, Ok(Outcome::Matched(_))), matches, "{expiry:?}");
    }
}

/// The server was down for longer than the TTL. No client could reach the stream, so its TTL restarts.
#[test]
fn ttl_restarts_after_downtime() {
    let mut host = sliding(8);
    host.kill();
    host.skip(3_600_000);
    host.open().expect("it recovers");
    host.pass(1_500);
    assert_eq!(host.content("s").as_deref(), Some(&b"hello"[..]));
    host.pass(1_500);
    assert!(host.head("s").is_ok(), "the read renewed it");
    host.pass(2_000);
    assert_eq!(host.head("s"), Err(StreamRejection::StreamNotFound));
}

#[test]
fn fixed_expiry_during_downtime_leaves_time_to_read_the_stream() {
    let mut host = Host::serving(12);
    for (path, seconds) in [("before", 1), ("during", 10), ("after", 25)] {
        let create = expiring(host.new_incarnation(), Expiry::At(host.wall().plus(seconds * 1_000)));
        host.write_ok(path, create);
    }
    host.pass(3_000);
    host.kill();
    host.skip(20_000);
    host.open().expect("it recovers");
    host.pass(5_000);
    let overdue = |host: &mut Host| host.node().core().status().iter().map(|group| group.overdue).sum::<u64>();
    assert_eq!(["before", "during", "after"].map(|path| host.head(path).is_ok()), [false, true, false]);
    assert_eq!(overdue(&mut host), 1);
    host.pass(590_000);
    assert_eq!(host.content("during").as_deref(), Some(&b"hello"[..]));
    host.pass(7_000);
    assert_eq!((streams(&mut host), overdue(&mut host)), (0, 0));
}

/// A suspended machine keeps its leadership, and serves no request either.
#[test]
fn paused_process_expires_nothing() {
    let mut host = sliding(13);
    let create = expiring(host.new_incarnation(), Expiry::At(host.wall().plus(10_000)));
    host.write_ok("fixed", create);
    host.pass(500);
    host.skip(20_000);
    host.node().advance(20_000);
    host.pass(1_000);
    assert!(host.head("s").is_ok() && host.head("fixed").is_ok());
}

/// A crash must not shorten a TTL that a read has renewed.
#[test]
fn touches_survive_a_loss_of_power() {
    let mut host = sliding(9);
    for _ in 0..3 {
        host.pass(1_500);
        host.content("s");
        host.power_off();
        host.open().expect("it recovers");
    }
    host.pass(1_500);
    assert!(host.head("s").is_ok());
}

/// A stream costs about eight log entries per TTL, however often it is read.
#[test]
fn a_stream_that_is_read_all_the_time_costs_few_entries() {
    let mut host = sliding(10);
    let applied = |host: &mut Host| host.node().core().status().iter().map(|group| group.applied).sum::<u64>();
    let before = applied(&mut host);
    for _ in 0..200 {
        host.pass(100);
        host.content("s");
    }
    let entries = applied(&mut host) - before;
    assert!((60..=100).contains(&entries), "{entries} entries in ten windows");
}

#[test]
fn internal_proposals_leave_no_responses() {
    let mut host = sliding(11);
    host.pass(10_000);
    let token = host.token();
    let answered = host.request(token, Input::Head { token, path: "s".to_owned(), at: host.wall() });
    assert!(matches!(answered, Some(Answer::Head(Ok(Err(StreamRejection::StreamNotFound))))));
    assert!(host.node().core().idle(), "nothing of the sweep is left over");
}
