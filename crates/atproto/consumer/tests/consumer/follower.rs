//! Tests that the follower, a firehose consumer that verifies events and keeps a copy of each repository, stays in sync
//! with a server whose events are valid.

use crate::stream::{BEGIN, Server, create, delete, did, error, info, path, update};
use bytes::Bytes;
use highwater_base::Millis;
use highwater_consumer::follower::{Cause, Follower, Input, Lacks, Options, Output, Unverified};
use highwater_consumer::frame::{Position, Status};

/// A follower that keeps the bytes of records, connected from the beginning.
pub fn follower() -> Follower {
    let mut follower = Follower::new(Options { bytes_kept: true, ..Options::default() });
    assert_eq!(follower.step(BEGIN, Input::Connected { cursor: Some(0) }), []);
    follower
}

pub fn read(follower: &mut Follower, server: &mut Server, message: Bytes) -> Vec<Output> {
    follower.follow(BEGIN, Input::Message(message), server)
}

/// Feeds the follower everything after its cursor.
pub fn read_all(follower: &mut Follower, server: &mut Server) -> Vec<Output> {
    let cursor = follower.cursor().unwrap_or_default();
    let unread: Vec<Bytes> =
        server.sent.iter().filter(|(sequence, _)| *sequence > cursor).map(|(_, message)| message.clone()).collect();
    unread.into_iter().flat_map(|message| read(follower, server, message)).collect()
}

/// Asserts that the follower's records and revisions match the server's.
pub fn assert_matches(follower: &Follower, server: &Server) {
    for (did, bot) in &server.bots {
        let account = follower.account(did).expect("it is held");
        assert!(account.is_synchronized(), "{did}");
        assert_eq!(account.head().map(|head| (head.rev, head.data)), bot.head, "{did}");
        let records = account.records().map(|records| records.iter());
        let held: Vec<_> = records.into_iter().flatten().map(|(path, record)| (path, &record.cid)).collect();
        assert_eq!(held, bot.records.iter().collect::<Vec<_>>(), "{did}");
    }
}

fn assert_no_violation(found: &[Output]) {
    let bad = found.iter().find(|output| {
        matches!(output, Output::Violation { .. } | Output::Ignored { .. } | Output::Desynchronized { .. })
    });
    assert_eq!(bad, None);
}

#[test]
fn follower_converges_on_a_live_stream() {
    let (mut server, mut follower) = (Server::with(&["one", "two"]), follower());
    for round in 0..30u64 {
        let number = round as i64;
        server.write("one", &[create(round, number), create(round + 100, number)]);
        server.write("two", &[create(round * 3, number)]);
        if round > 2 {
            server.write("one", &[update(round - 1, -number), delete(round - 2 + 100)]);
            server.write("two", &[delete(round * 3 - 6)]);
        }
    }
    let found = read_all(&mut follower, &mut server);
    assert_no_violation(&found);
    assert_matches(&follower, &server);
    assert_eq!((found.len(), server.exports), (server.sent.len(), 0));
    let one = follower.account(&did("one")).expect("it is held");
    assert_eq!(one.position(), Some(Position::ACTIVE));
    assert_eq!(one.handle().map(|handle| handle.as_str()), Some("one.example"));
    let records = one.records().expect("they are held");
    let record = records[&path(5)].bytes.clone().expect("they are kept");
    assert_eq!(record, crate::stream::record(-6));
    assert_eq!(follower.cursor(), Some(server.sequence));
}

/// A late follower fetches the repository and continues from there.
#[test]
fn late_follower_fetches_each_repository_once() {
    let mut server = Server::with(&["one"]);
    (0..50).for_each(|key| drop(server.write("one", &[create(key, 1)])));
    let mut follower = Follower::new(Options::default());
    follower.step(BEGIN, Input::Connected { cursor: None });
    let message = server.write("one", &[create(50, 1)]);
    let found = read(&mut follower, &mut server, message);
    let (sequence, rev) = (server.sequence, server.bot("one").head.expect("written").0);
    let lost = Output::Desynchronized { sequence, did: did("one"), cause: Cause::Unknown };
    assert_eq!(found, [lost, Output::Resynchronized { did: did("one"), rev }]);
    (51..60).for_each(|key| drop(server.write("one", &[create(key, 1)])));
    assert_no_violation(&read_all(&mut follower, &mut server));
    assert_matches(&follower, &server);
    assert_eq!(server.exports, 1);
    assert!(follower.account(&did("one")).expect("held").records().expect("held").values().all(|r| r.bytes.is_none()));
}

#[test]
fn sync_of_same_tree_only_advances_the_revision() {
    let (mut server, mut follower) = (Server::with(&["one"]), follower());
    server.write("one", &[create(1, 1)]);
    assert_no_violation(&read_all(&mut follower, &mut server));
    let commit = server.recommit("one");
    let message = server.sync("one", &commit);
    let advanced = Output::Advanced { sequence: server.sequence, did: did("one"), rev: commit.rev };
    assert_eq!(read(&mut follower, &mut server, message), [advanced]);
    server.write("one", &[create(2, 2)]);
    assert_no_violation(&read_all(&mut follower, &mut server));
    assert_matches(&follower, &server);
    assert_eq!(server.exports, 0);
}

/// An account whose first event is the `#sync` of a repository without records needs no export.
#[test]
fn sync_of_empty_repository_needs_no_fetch() {
    let (mut server, mut follower) = (Server::with(&["one"]), follower());
    let commit = server.recommit("one");
    server.sync("one", &commit);
    server.write("one", &[create(1, 1)]);
    assert_no_violation(&read_all(&mut follower, &mut server));
    assert_matches(&follower, &server);
    assert_eq!(server.exports, 0);
}

/// After a restore, the follower has the backup's records at newer revisions and accepts the next write.
#[test]
fn follower_of_lost_run_converges_after_restore() {
    let (mut server, mut follower) = (Server::with(&["changed", "same"]), follower());
    server.write("changed", &[create(1, 1), create(2, 2)]);
    server.write("same", &[create(1, 1)]);
    let copy = server.clone();
    server.write("changed", &[create(3, 3), delete(1)]);
    server.write("changed", &[update(2, 9)]);
    assert_no_violation(&read_all(&mut follower, &mut server));
    let lost = follower.account(&did("changed")).and_then(|account| account.head()).expect("held").rev;

    let mut restored = copy;
    restored.now = BEGIN.plus(60_000);
    restored.restore();
    let cursor = follower.cursor();
    assert!(cursor < Some(restored.sent[0].0), "its cursor is below every new sequence number");
    follower.step(BEGIN, Input::Connected { cursor });
    let mut found = read(&mut follower, &mut restored, info());
    found.extend(read_all(&mut follower, &mut restored));
    let wrong = found.iter().find(|output| matches!(output, Output::Violation { .. } | Output::Ignored { .. }));
    assert_eq!((found.first(), wrong), (Some(&Output::Outdated), None));
    assert_matches(&follower, &restored);
    assert_eq!(restored.exports, 1, "one repository changed, and one did not");
    assert!(follower.account(&did("changed")).and_then(|account| account.head()).expect("held").rev > lost);

    restored.write("changed", &[create(4, 4)]);
    restored.write("same", &[create(4, 4)]);
    assert_no_violation(&read_all(&mut follower, &mut restored));
    assert_matches(&follower, &restored);
}

/// Commits wait during a fetch, and those included in the fetched repository are not applied twice.
#[test]
fn commits_wait_for_a_pending_fetch() {
    let mut server = Server::with(&["one"]);
    server.write("one", &[create(1, 1)]);
    let mut follower = Follower::new(Options::default());
    follower.step(BEGIN, Input::Connected { cursor: None });
    let key = Some(server.bot("one").key.public());
    let step = |follower: &mut Follower, message: Bytes| follower.step(BEGIN, Input::Message(message));
    let second = server.write("one", &[create(2, 2)]);
    assert_eq!(step(&mut follower, second), [Output::Resolve { did: did("one") }]);
    let third = server.write("one", &[create(3, 3)]);
    assert_eq!(step(&mut follower, third), [], "it waits for the key");
    let outputs = follower.step(BEGIN, Input::Key { did: did("one"), key });
    let lost = Output::Desynchronized { sequence: 4, did: did("one"), cause: Cause::Unknown };
    assert_eq!(outputs, [lost, Output::GetRepo { did: did("one") }]);
    let archive = server.export(&did("one"));
    let fourth = server.write("one", &[create(4, 4)]);
    assert_eq!(step(&mut follower, fourth), []);
    assert!(!follower.account(&did("one")).expect("held").is_synchronized());
    let found = follower.step(BEGIN, Input::Repo { did: did("one"), archive });
    assert!(matches!(found[..], [Output::Resynchronized { .. }, Output::Committed { sequence: 6, .. }]), "{found:?}");
    assert_matches(&follower, &server);
}

/// A fetched repository may be ahead of the firehose, and then already includes the next commits.
#[test]
fn events_older_than_a_fetch_are_ignored_as_expected() {
    let mut server = Server::with(&["one"]);
    server.write("one", &[create(1, 1)]);
    let mut follower = Follower::new(Options::default());
    follower.step(BEGIN, Input::Connected { cursor: None });
    let second = server.write("one", &[create(2, 2)]);
    let third = server.write("one", &[create(3, 3)]);
    read(&mut follower, &mut server, second);
    assert_matches(&follower, &server);
    let found = read(&mut follower, &mut server, third);
    assert!(matches!(found[..], [Output::Ignored { fetched: true, .. }]), "{found:?}");
    assert_matches(&follower, &server);
}

#[test]
fn sync_during_a_fetch_triggers_another() {
    let mut server = Server::with(&["one"]);
    server.write("one", &[create(1, 1)]);
    let mut follower = Follower::new(Options::default());
    follower.step(BEGIN, Input::Connected { cursor: None });
    let key = Some(server.bot("one").key.public());
    follower.step(BEGIN, Input::Key { did: did("one"), key });
    let second = server.write("one", &[create(2, 2)]);
    follower.step(BEGIN, Input::Message(second));
    let archive = server.export(&did("one"));
    let commit = server.recommit("one");
    let sync = server.sync("one", &commit);
    assert_eq!(follower.step(BEGIN, Input::Message(sync)), [], "one request at a time");
    let found = follower.step(BEGIN, Input::Repo { did: did("one"), archive });
    assert_eq!(found, [Output::GetRepo { did: did("one") }], "the response is older than a later event");
    let archive = server.export(&did("one"));
    let found = follower.step(BEGIN, Input::Repo { did: did("one"), archive });
    assert_eq!(found, [Output::Resynchronized { did: did("one"), rev: commit.rev }]);
    assert_matches(&follower, &server);
}

/// The next event retries a failed fetch.
#[test]
fn failed_fetch_is_retried() {
    let mut server = Server::with(&["one"]);
    server.write("one", &[create(1, 1)]);
    let mut follower = Follower::new(Options::default());
    follower.step(BEGIN, Input::Connected { cursor: None });
    let key = Some(server.bot("one").key.public());
    follower.step(BEGIN, Input::Key { did: did("one"), key });
    for number in 2..4 {
        let message = server.write("one", &[create(number, 2)]);
        let outputs = follower.step(BEGIN, Input::Message(message));
        assert_eq!(outputs.last(), Some(&Output::GetRepo { did: did("one") }));
        assert_eq!(follower.lost(), []);
        assert_eq!(follower.step(BEGIN, Input::Repo { did: did("one"), archive: None }), []);
        assert_eq!(follower.lost(), [did("one")]);
    }
    server.write("one", &[create(4, 4)]);
    read_all(&mut follower, &mut server);
    assert_matches(&follower, &server);
}

/// Regression: unverifiable events were skipped silently, so a follower that had verified nothing reported success.
#[test]
fn unverified_events_are_reported_until_verified() {
    let mut server = Server::with(&["one", "two"]);
    let (mut follower, one) = (follower(), did("one"));
    let unverified = |follower: &Follower| follower.unverified().map(|(did, found)| (did.clone(), found)).collect();
    let event: Vec<(_, Unverified)> = unverified(&follower);
    assert_eq!(event, []);
    for number in 1..=2 {
        let message = server.write("one", &[create(number, 1)]);
        assert_eq!(follower.step(BEGIN, Input::Message(message)), [Output::Resolve { did: one.clone() }]);
        assert_eq!(follower.step(BEGIN, Input::Key { did: one.clone(), key: None }), []);
        let event: Vec<(_, Unverified)> = unverified(&follower);
        assert_eq!(event, [(one.clone(), Unverified { lacks: Lacks::Key, events: number })]);
    }
    let key = Some(server.bot("one").key.public());
    assert_no_violation(&follower.step(BEGIN, Input::Key { did: one.clone(), key }));
    let event: Vec<(_, Unverified)> = unverified(&follower);
    assert_eq!(event, []);
    // An unannounced commit breaks the chain.
    server.recommit("one");
    let message = server.write("one", &[create(9, 1)]);
    follower.step(BEGIN, Input::Message(message));
    follower.step(BEGIN, Input::Repo { did: one.clone(), archive: None });
    let event: Vec<(_, Unverified)> = unverified(&follower);
    assert_eq!(event, [(one, Unverified { lacks: Lacks::Repository, events: 1 })]);
}

/// Regression: after its queue overflowed, the follower stopped requesting the key and blamed the server for the
/// dropped events.
#[test]
fn late_key_causes_no_false_violation() {
    let (mut server, mut follower) = (Server::with(&["one"]), follower());
    for number in 0..1_010 {
        let message = server.write("one", &[create(number, 1)]);
        assert_eq!(follower.step(BEGIN, Input::Message(message)), [Output::Resolve { did: did("one") }], "{number}");
        follower.step(BEGIN, Input::Key { did: did("one"), key: None });
    }
    assert_eq!(follower.unverified().map(|(_, found)| found.events).collect::<Vec<_>>(), [1_010]);
    let message = server.write("one", &[create(2_000, 1)]);
    let found = read(&mut follower, &mut server, message);
    let violation = found.iter().find(|output| matches!(output, Output::Violation { .. }));
    assert_eq!(violation, None);
    server.write("one", &[create(2_001, 1)]);
    read_all(&mut follower, &mut server);
    assert_matches(&follower, &server);
}

#[test]
fn deletion_drops_records_and_keeps_the_revision() {
    let (mut server, mut follower) = (Server::with(&["one"]), follower());
    server.write("one", &[create(1, 1)]);
    server.account("one", Position::inactive(Status::Suspended));
    assert_no_violation(&read_all(&mut follower, &mut server));
    assert_eq!(follower.account(&did("one")).expect("held").records().map(|records| records.len()), Some(1));
    server.account("one", Position::inactive(Status::Deleted));
    assert_no_violation(&read_all(&mut follower, &mut server));
    let account = follower.account(&did("one")).expect("held");
    assert_eq!((account.records(), account.position()), (None, Some(Position::inactive(Status::Deleted))));
    // A restore brings the account back with the same tree, but its records must be fetched again.
    server.account("one", Position::ACTIVE);
    let commit = server.recommit("one");
    server.sync("one", &commit);
    read_all(&mut follower, &mut server);
    assert_matches(&follower, &server);
    assert_eq!(server.exports, 1);
}

/// After an `#identity`, the newly resolved key applies.
#[test]
fn identity_event_refreshes_the_key() {
    let (mut server, mut follower) = (Server::with(&["one", "two"]), follower());
    server.write("one", &[create(1, 1)]);
    assert_no_violation(&read_all(&mut follower, &mut server));
    let other = server.bot("two").key.clone();
    server.bot("one").key = other;
    server.identity("one", None);
    server.write("one", &[create(2, 2)]);
    assert_no_violation(&read_all(&mut follower, &mut server));
    assert_matches(&follower, &server);
    assert_eq!(follower.account(&did("one")).and_then(|one| one.handle()).map(|h| h.as_str()), Some("one.example"));
}

#[test]
fn follower_resumes_after_an_error_frame() {
    let (mut server, mut follower) = (Server::with(&["one"]), follower());
    read_all(&mut follower, &mut server);
    let found = read(&mut follower, &mut server, error("ConsumerTooSlow"));
    assert!(matches!(&found[..], [Output::Refused(error)] if error.error == "ConsumerTooSlow"), "{found:?}");
    let message = server.write("one", &[create(1, 1)]);
    let found = read(&mut follower, &mut server, message);
    assert!(matches!(found[..], [Output::Violation { .. }]), "{found:?}");
    let cursor = follower.cursor();
    follower.step(Millis(0), Input::Connected { cursor });
    assert_no_violation(&read_all(&mut follower, &mut server));
    assert_matches(&follower, &server);
}
