//! Tests firehose streams with one protocol violation each. The follower (the verifying consumer) must report the
//! violation and keep its copy of the repository intact.

use crate::follower::{assert_matches, follower, read, read_all};
use crate::stream::{BEGIN, CommitEvent, Server, create, delete, did, error, info, path, record, update};
use bytes::Bytes;
use highwater_consumer::follower::{Cause, Follower, Input, Output};
use highwater_consumer::frame::{Position, Status};
use highwater_repo::key::{Curve, SigningKey};
use highwater_repo::{Cid, Codec, Commit, Tid, car};

/// The messages of the violations found.
fn violation_messages(found: &[Output]) -> Vec<String> {
    let event = found.iter().filter_map(|output| match output {
        Output::Violation { violation, .. } => Some(violation.to_string()),
        _ => None,
    });
    event.collect()
}

fn assert_violation(found: &[Output], expected: &str) {
    let messages = violation_messages(found);
    assert!(matches!(&messages[..], [event] if event.contains(expected)), "{messages:?} does not say {expected:?}");
}

/// A server with many records, and an up-to-date follower.
fn synced_pair() -> (Server, Follower) {
    let (mut server, mut follower) = (Server::with(&["one", "two"]), follower());
    let writes: Vec<_> = (0..100).map(|key| create(key, key as i64)).collect();
    server.write("one", &writes);
    server.write("one", &[create(100, 100)]);
    assert_eq!(violation_messages(&read_all(&mut follower, &mut server)), [""; 0]);
    (server, follower)
}

/// Sends a commit after modifying it.
fn send_tampered(change: impl FnOnce(&mut CommitEvent, &Server)) -> Vec<Output> {
    let (mut server, mut follower) = synced_pair();
    let mut event = server.prepare("one", &[create(200, 1), update(7, -7), delete(50)]);
    change(&mut event, &server);
    let message = server.send_commit(&event);
    let before = follower.account(&did("one")).and_then(|account| account.head());
    let found = read(&mut follower, &mut server, message);
    let committed = found.iter().any(|output| matches!(output, Output::Committed { .. }));
    assert!(!committed, "an invalid commit was accepted");
    // After any violation, the local state is either unchanged or fully refetched.
    let head = follower.account(&did("one")).and_then(|account| account.head());
    if head != before {
        assert_matches(&follower, &server);
    }
    found
}

fn any_cid() -> Cid {
    Cid::of(Codec::DagCbor, b"something else")
}

fn sign_again(event: &mut CommitEvent, key: &SigningKey, rev: Tid) {
    let commit = Commit::sign(event.commit.did.clone(), rev, event.commit.data, key);
    event.replace_commit(commit);
}

#[test]
fn broken_chain_triggers_a_fetch() {
    let found = send_tampered(|event, _| event.previous_data = Some(any_cid()));
    assert_violation(&found, "inverting the operations gives");
    assert!(matches!(found[1], Output::Desynchronized { cause: Cause::Broken, .. }), "{found:?}");
    assert!(matches!(found[2], Output::Resynchronized { .. }), "{found:?}");
    let found = send_tampered(|event, _| event.since = event.since.map(|since| Tid::new(since.micros() - 1, 7)));
    assert_violation(&found, ", but the last rev was 3n3ij");
    assert!(matches!(found[1], Output::Desynchronized { cause: Cause::Chain, .. }), "{found:?}");
    let found = send_tampered(|event, _| (event.since, event.previous_data) = (None, None));
    assert!(matches!(found[1], Output::Desynchronized { .. }), "{found:?}");
    // This commit is valid in itself, but builds on an unannounced one.
    let (mut server, mut follower) = synced_pair();
    let hidden = server.prepare("one", &[create(200, 1)]);
    let mut event = server.prepare("one", &[create(201, 1)]);
    event.since = hidden.since;
    let message = server.send_commit(&event);
    assert_violation(&read(&mut follower, &mut server, message), "prevData is bafy");
    assert_matches(&follower, &server);
}

#[test]
fn missing_or_extra_blocks_are_detected() {
    let records = |event: &CommitEvent| event.operations.iter().filter_map(|op| op.cid).collect::<Vec<_>>();
    let event = synced_pair().0.prepare("one", &[create(200, 1), update(7, -7), delete(50)]);
    let (mut new, mut near) = (0, 0);
    let nodes = event.blocks.iter().skip(1).map(|(cid, _)| *cid).filter(|cid| !records(&event).contains(cid));
    for node in nodes {
        let drop_node = |event: &mut CommitEvent| event.blocks.retain(|(cid, _)| *cid != node);
        let missing = format!("the operations cannot be inverted: block {node} is missing");
        if event.made.contains(&node) {
            assert_violation(&send_tampered(|event, _| drop_node(event)), &missing);
            new += 1;
        } else {
            // Not every inversion order needs every neighbour.
            let (mut server, mut follower) = synced_pair();
            let mut event = server.prepare("one", &[create(200, 1), update(7, -7), delete(50)]);
            drop_node(&mut event);
            let message = server.send_commit(&event);
            let found = read(&mut follower, &mut server, message);
            near += usize::from(violation_messages(&found).first() == Some(&missing));
        }
    }
    assert!(new > 4 && near > 0, "{new} new nodes, {near} neighbours: a tree of several layers");
    let found = send_tampered(|event, _| {
        let cid = records(event)[1];
        event.blocks.retain(|(other, _)| *other != cid);
    });
    assert_violation(&found, &format!("at {} is missing among the blocks", path(7)));
    assert_violation(&send_tampered(|event, _| drop(event.blocks.remove(0))), "the block of commit");
    let gone = record(50);
    let found = send_tampered(|event, _| event.blocks.push((Cid::of(Codec::DagCbor, &gone), gone.clone())));
    assert_violation(&found, &format!("is no longer at {}", path(50)));
    assert_violation(
        &send_tampered(|event, _| event.blocks[2].1 = Bytes::from_static(b"\xa0")),
        "does not match its CID",
    );
}

#[test]
fn wrong_operations_are_detected() {
    assert_violation(&send_tampered(|event, _| drop(event.operations.pop())), "inverting the operations gives");
    assert_violation(
        &send_tampered(|event, _| event.operations[1].previous = Some(any_cid())),
        "inverting the operations gives",
    );
    let other = path(201);
    assert_violation(
        &send_tampered(|event, _| event.operations[0].path = other.clone()),
        "does not match the operation's result",
    );
}

#[test]
fn commit_with_wrong_signature_is_dropped() {
    let stranger = SigningKey::from_secret(Curve::K256, &[77; 32]).expect("a secret");
    let found = send_tampered(|event, _| sign_again(event, &stranger, event.commit.rev));
    assert_violation(&found, "signature by the account's key");
    assert_eq!(found.len(), 1, "a forged commit should trigger no fetch");
    assert_violation(
        &send_tampered(|event, server| {
            let key = server.bots[&did("one")].key.clone();
            sign_again(event, &key, Tid::new(event.rev.micros() + 1, 7));
        }),
        "but the event says",
    );
    assert_violation(&send_tampered(|event, _| event.did = did("two")), "another account, did:web:one.example");
    assert_violation(
        &send_tampered(|event, _| event.blocks[0].1 = Bytes::from_static(b"\xa0")),
        "does not match its CID",
    );
    assert_violation(&send_tampered(|event, _| event.root = event.blocks[1].0), "invalid commit");
    assert_violation(
        &send_tampered(|event, _| {
            let mut commit = event.commit.clone();
            commit.previous = Some(any_cid());
            event.replace_commit(commit);
        }),
        "but must be null",
    );
}

/// Anyone can derive the high-S form of a signature, which would give a commit two CIDs.
#[test]
fn high_s_signature_is_detected() {
    const ORDER: [u8; 32] = [
        0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xfe, 0xba, 0xae,
        0xdc, 0xe6, 0xaf, 0x48, 0xa0, 0x3b, 0xbf, 0xd2, 0x5e, 0x8c, 0xd0, 0x36, 0x41, 0x41,
    ];
    assert_violation(
        &send_tampered(|event, _| {
            let mut signature = event.commit.signature.to_vec();
            let mut borrow = 0;
            for index in (0..32).rev() {
                let difference = i16::from(ORDER[index]) - i16::from(signature[32 + index]) - borrow;
                signature[32 + index] = difference.rem_euclid(256) as u8;
                borrow = i16::from(difference < 0);
            }
            let commit = Commit { signature: signature.into(), ..event.commit.clone() };
            event.replace_commit(commit);
        }),
        "no valid low-S signature",
    );
}

#[test]
fn invalid_records_are_detected() {
    for (bytes, expected) in [
        (b"\xa1\x61a\xfb\x3f\xf8\x00\x00\x00\x00\x00\x00".as_slice(), "floats"),
        (b"\xa1\x65$type\x71com.example.other", "the record's $type must be com.example.kind"),
        (b"\x01", "a record must be an object"),
        (b"\xa2\x61b\x01\x61a\x01", "map keys"),
    ] {
        let (mut server, mut follower) = synced_pair();
        let record = Bytes::copy_from_slice(bytes);
        let change = highwater_repo::write::Change::Create(record);
        let message = server.write("one", &[highwater_repo::write::Write { path: path(300), change }]);
        let found = read(&mut follower, &mut server, message);
        assert!(violation_messages(&found)[0].contains(expected), "{found:?}");
    }
}

/// One commit without `prevData` can make a strict relay stop following a repository.
#[test]
fn missing_prev_data_is_detected() {
    assert_violation(
        &send_tampered(|event, _| event.previous_data = None),
        "field prevData: required except in the first commit",
    );
}

/// A faulty server sends commits A, B and C of one account in the order A, C, B.
#[test]
fn reordered_commits_are_detected() {
    let (mut server, mut follower) = synced_pair();
    let first = server.prepare("one", &[create(200, 1)]);
    let second = server.prepare("one", &[create(201, 1)]);
    let third = server.prepare("one", &[create(202, 1)]);
    for event in [&first, &third, &second] {
        server.send_commit(event);
    }
    let found = read_all(&mut follower, &mut server);
    assert_violation(&found, &format!("since is {}, but the last rev was {}", second.rev, first.rev));
    let ignored =
        Output::Ignored { sequence: server.sequence, did: did("one"), rev: second.rev, held: third.rev, fetched: true };
    assert_eq!(found.last(), Some(&ignored));
    assert_matches(&follower, &server);
}

/// A faulty server skips an event when it resumes from a cursor, as can happen with concurrent writes.
#[test]
fn skipped_event_is_detected_by_the_next() {
    let (mut server, mut follower) = synced_pair();
    server.write("one", &[create(200, 1)]);
    let cursor = Some(server.sequence);
    follower.step(BEGIN, Input::Connected { cursor });
    let message = server.write("one", &[create(201, 1)]);
    assert_violation(&read(&mut follower, &mut server, message), "since is");
}

#[test]
fn non_increasing_sequence_is_detected() {
    let (mut server, mut follower) = synced_pair();
    let last = server.sent.last().expect("sent").clone();
    assert_violation(
        &read(&mut follower, &mut server, last.1.clone()),
        &format!("sequence number {} is not greater than {}", last.0, last.0),
    );
    // The server starts at the cursor instead of after it.
    follower.step(BEGIN, Input::Connected { cursor: Some(last.0) });
    assert_violation(&read(&mut follower, &mut server, last.1), "is not greater than");
    server.sequence = 3;
    let message = server.write("one", &[create(200, 1)]);
    assert_violation(&read(&mut follower, &mut server, message), "sequence number 4 is not greater than 6");
    assert_eq!(follower.cursor(), Some(6));
}

#[test]
fn future_revision_is_a_violation_and_old_one_is_ignored() {
    let (mut server, mut follower) = synced_pair();
    server.now = BEGIN.plus(5 * 60_000 + 1_000);
    let message = server.write("one", &[create(200, 1)]);
    assert_violation(&read(&mut follower, &mut server, message), "is 301000 ms ahead of the clock");
    let (mut server, mut follower) = synced_pair();
    server.now = BEGIN.plus(5 * 60_000 - 1_000);
    let event = server.prepare("one", &[create(200, 1)]);
    let message = server.send_commit(&event);
    assert!(matches!(read(&mut follower, &mut server, message)[..], [Output::Committed { .. }]));
    let message = server.send_commit(&event);
    let found = read(&mut follower, &mut server, message);
    let sequence = server.sequence;
    assert_eq!(found, [Output::Ignored { sequence, did: did("one"), rev: event.rev, held: event.rev, fetched: false }]);
    // A restore that signed no new commit would send a revision that consumers already have.
    let message = server.sync("one", &event.commit);
    assert!(matches!(read(&mut follower, &mut server, message)[..], [Output::Ignored { .. }]));
}

#[test]
fn repository_event_of_inactive_account_is_detected() {
    let (mut server, mut follower) = synced_pair();
    server.account("one", Position::inactive(Status::Suspended));
    server.write("one", &[create(200, 1)]);
    assert_violation(&read_all(&mut follower, &mut server), "repository event for an account that is suspended");
    let commit = server.recommit("one");
    server.sync("one", &commit);
    assert_violation(&read_all(&mut follower, &mut server), "repository event for an account that is suspended");
}

#[test]
fn sync_must_hold_exactly_its_commit() {
    let (mut server, mut follower) = synced_pair();
    let commit = server.recommit("one");
    let ((cid, block), record) = (commit.block(), record(1));
    let name = Cid::of(Codec::DagCbor, &record);
    let more = car::archive(&cid, [(&cid, &block), (&name, &record)]);
    for (rev, archive, expected) in [
        (commit.rev, more, "only the commit block, but has 2 blocks"),
        (commit.rev, car::archive(&cid, []), "the block of commit"),
        (commit.rev, b"archive".to_vec(), "invalid blocks:"),
        (Tid::new(commit.rev.micros() + 1, 7), car::archive(&cid, [(&cid, &block)]), "but the event says"),
    ] {
        let message = server.sync_of("one", rev, &archive);
        assert_violation(&read(&mut follower, &mut server, message), expected);
    }
    let message = server.sync("one", &commit);
    assert!(matches!(read(&mut follower, &mut server, message)[..], [Output::Advanced { .. }]));
}

/// After an `OutdatedCursor` message, a missing commit is expected.
#[test]
fn announced_gap_is_not_a_violation() {
    let (mut server, mut follower) = synced_pair();
    drop(server.prepare("one", &[create(200, 1)]));
    follower.step(BEGIN, Input::Connected { cursor: follower.cursor() });
    let mut found = read(&mut follower, &mut server, info());
    let message = server.write("one", &[create(201, 1)]);
    found.extend(read(&mut follower, &mut server, message));
    assert_eq!(violation_messages(&found), [""; 0]);
    assert!(matches!(found[1], Output::Desynchronized { cause: Cause::Chain, .. }), "{found:?}");
    assert_matches(&follower, &server);
}

/// The same rules apply to `getRepo` responses.
#[test]
fn incomplete_or_stale_export_is_detected() {
    let (mut server, mut follower) = synced_pair();
    let old = server.export(&did("one")).expect("an export");
    drop(server.prepare("one", &[create(200, 1)]));
    let commit = server.recommit("one");
    let message = server.sync("one", &commit);
    let step = |follower: &mut Follower, archive: &[u8]| {
        follower.step(BEGIN, Input::Repo { did: did("one"), archive: Some(Bytes::copy_from_slice(archive)) })
    };
    follower.step(BEGIN, Input::Message(message));
    assert_violation(&step(&mut follower, &old), &format!("but the firehose announced {}", commit.rev));
    let intact = server.export(&did("one")).expect("an export");
    assert_violation(&step(&mut follower, &intact[..intact.len() - 1]), "the CAR file is truncated");
    let mut blocks = crate::stream::blocks_of(&intact);
    blocks.swap_remove(9);
    let holed = car::archive(&blocks[0].0, blocks.iter().map(|(cid, block)| (cid, block)));
    assert_eq!(violation_messages(&step(&mut follower, &holed)).len(), 1);
    assert!(!follower.account(&did("one")).expect("held").is_synchronized());
    assert!(matches!(step(&mut follower, &intact)[..], [Output::Resynchronized { .. }]));
    assert_matches(&follower, &server);
}

#[test]
fn malformed_or_post_error_messages_are_detected() {
    let (mut server, mut follower) = synced_pair();
    assert_violation(&read(&mut follower, &mut server, Bytes::from_static(b"text")), "invalid frame header");
    let locked = Bytes::from_static(
        b"\xa2\x61t\x68#account\x62op\x01\xa5\x63did\x73did:web:one.example\x63seq\x18\x63\x64time\x78\x182026-11-30T11:07:00.000Z\x66active\xf4\x66status\x66locked",
    );
    assert_violation(&read(&mut follower, &mut server, locked), "\"locked\" is not a valid account status");
    read(&mut follower, &mut server, error("FutureCursor"));
    assert_violation(&read(&mut follower, &mut server, info()), "#info arrived after a terminal error frame");
}
