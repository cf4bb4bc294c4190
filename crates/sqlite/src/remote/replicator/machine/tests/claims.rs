//! Tests how the replicator takes ownership of a stream, sizes its batches, and resolves `synced()`.
//!
//! A *claim* is the write that takes ownership under a higher epoch, which fences the previous owner. `synced()` waits
//! until commits are replicated, and must confirm that no other writer has taken over.

use super::model::{CLUSTER, INCARNATION, ModelLog, RawResponse, Server, done};
use super::scenario::{Fault, LINEAGE, Owner, Saved, Sent};
use super::table::{after, lost, producer_403, refused};
use crate::formats::batch::{BATCH_BYTES_MAX, Claim, encode_claim};
use crate::local::engine::StopCode;
use crate::remote::replicator::machine::*;
use highwater_base::{Incarnation, Offset};
use highwater_client::{Answer, Head, HeadAnswer, Identity};

#[test]
fn nothing_is_claimed_before_a_write_or_synced() {
    let mut owner = Owner::caught_up().restarted();
    owner.step(Event::Timer);
    owner.wait(3_600_000);
    assert!(owner.sent.is_empty(), "open and idle: no request");
    owner.synced(1);
    assert_eq!(owner.writes().len(), 1, "synced() claims");
    assert_eq!(owner.resolved.len(), 1, "the claim's receipt should resolve synced()");
}

#[test]
fn inherited_pending_commits_wait_for_a_request() {
    let mut owner = Owner::caught_up();
    owner.log.commit(1, &mut owner.random);
    let mut owner = owner.restarted();
    owner.step(Event::Timer);
    owner.wait(100_000);
    assert!(owner.sent.is_empty());
    owner.step(Event::Wanted);
    assert_eq!(owner.machine.snapshot().acknowledged_lsn, 2);
}

#[test]
fn nothing_is_sent_before_a_won_claim() {
    let mut owner = Owner::fresh();
    owner.inject_write_faults((0..3).map(|_| lost()));
    owner.commit(1);
    owner.commit(1);
    owner.wait(500);
    let writes = owner.writes();
    assert_eq!(writes.len(), 5);
    assert_eq!(writes[0].1, 0, "a claim");
    assert!(writes[..4].iter().all(|write| *write == writes[0]), "without an answer it is repeated byte for byte");
    assert_eq!(writes[4].1, 1, "the batch should follow the claim");
}

#[test]
fn foreign_stream_is_not_claimed() {
    let mut later = encode_claim(&Claim { epoch: 9, nonce: [0; 16], lineage: [0; 16], base_lsn: 0 });
    later[8] = 2;
    for bytes in
        [b"SQLite format 3\0 and whatever else there is, for more than a claim's bytes, surely".to_vec(), later]
    {
        let mut server = Server::default();
        server.bytes.clone_from(&bytes);
        let mut owner = Owner::new(server, Saved::default(), ModelLog::default(), 1);
        owner.commit(1);
        owner.wait(65_000);
        assert_eq!(owner.condition(), Some("rejected"));
        assert!(owner.writes().is_empty());
        assert_eq!(owner.server.bytes, bytes);
    }
}

#[test]
fn head_verifies_server_and_stream_identity() {
    let head = |server: &mut Server, change: &dyn Fn(&mut Head, &mut Option<Identity>)| {
        let HeadAnswer { mut identity, answer } = server.head();
        let mut found = answer.done().expect("a head");
        change(&mut found, &mut identity);
        HeadAnswer { identity, answer: done(found) }
    };
    let other = Incarnation::new(INCARNATION + 1).expect("an incarnation ID");
    type Change = Box<dyn Fn(&mut Head, &mut Option<Identity>)>;
    let rows: Vec<(Change, Result<&str, StopCode>)> = vec![
        (Box::new(|_, identity| *identity = None), Ok("no_server_identity")),
        (
            Box::new(|_, identity| *identity = Some(Identity { protocol: 2, cluster_id: CLUSTER.to_owned() })),
            Ok("protocol_mismatch"),
        ),
        (
            Box::new(|_, identity| *identity = Some(Identity { protocol: 11, cluster_id: "Model".to_owned() })),
            Ok("wrong_cluster"),
        ),
        (Box::new(|head, _| head.closed = true), Ok("rejected")),
        (Box::new(move |head, _| head.incarnation = other), Err(StopCode::Recreated)),
        (
            Box::new(move |head, _| {
                head.previous = Some((head.incarnation, head.next));
                head.incarnation = other;
            }),
            Err(StopCode::History),
        ),
    ];
    for (change, expected) in rows {
        // Checked before a claim, and after a 412 while appending.
        for in_the_middle in [false, true] {
            let mut owner = if in_the_middle { Owner::caught_up() } else { Owner::caught_up().restarted() };
            let answer = head(&mut owner.server, &change);
            owner.inject_head_responses([answer]);
            owner.inject_write_faults([refused(412, "INCARNATION_MISMATCH")]);
            owner.commit(1);
            owner.wait(25);
            match expected {
                Ok(condition) => assert_eq!(owner.condition(), Some(condition)),
                Err(code) => assert_eq!(owner.stop_code(), Some(code)),
            }
        }
    }
}

#[test]
fn hidden_private_stream_is_reported_as_forbidden() {
    let mut owner = Owner::caught_up();
    let concealed = || HeadAnswer { identity: None, answer: RawResponse::plain(404, "BUCKET_NOT_FOUND").answer() };
    owner.inject_head_responses([concealed()]);
    owner.inject_write_faults([refused(404, "BUCKET_NOT_FOUND")]);
    owner.commit(1);
    owner.wait(25);
    assert_eq!(owner.condition(), Some("forbidden"));
}

/// Applies another owner's claim on the server.
fn foreign_claim(server: &mut Server, epoch: u64, lineage: [u8; 16]) {
    let claim = encode_claim(&Claim { epoch, nonce: [epoch as u8; 16], lineage, base_lsn: 0 });
    assert_eq!(server.append(epoch, 0, &claim).0, 200);
}

#[test]
fn one_of_two_claims_wins_and_the_other_rereads() {
    let mut owner = Owner::fresh();
    // The other owner claims between our check and our claim.
    owner.inject_write_faults([Fault::Refused(producer_403("PRODUCER_KEY_CONFLICT", "key-conflict", 1))]);
    owner.commit(1);
    foreign_claim(&mut owner.server, 1, [2; 16]);
    owner.wait(25);
    assert_eq!(owner.stop_code(), Some(StopCode::Fenced));
    assert_eq!(owner.server.applied, 1, "the winner is not fenced by the loser");
}

#[test]
fn a_claim_below_the_current_epoch_is_raised_above_it() {
    // A restored database knows no epoch.
    let mut owner = Owner::caught_up();
    let saved = Saved { epoch: 0, ..owner.saved.clone() };
    owner.saved = saved;
    let mut owner = owner.restarted();
    owner.commit(1);
    owner.wait(1_000);
    assert_eq!((owner.machine.snapshot().epoch, owner.machine.snapshot().acknowledged_lsn), (2, 2));
}

#[test]
fn files_from_an_older_backup_detect_later_writes() {
    let mut owner = Owner::caught_up();
    let (old, log) = (owner.saved.clone(), owner.log.clone());
    owner.commit(1);
    let bytes = owner.server.bytes.clone();
    let mut copy = Owner::new(owner.server, old, log, 5);
    copy.step(Event::Timer);
    assert!(copy.sent.is_empty(), "a read-only copy does not fence the writer");
    copy.commit(1);
    assert!(matches!(copy.stop_code(), Some(StopCode::ForeignWrite | StopCode::Fenced)), "{:?}", copy.stopped);
    assert_eq!(copy.server.bytes, bytes, "and nothing was claimed or sent");
}

#[test]
fn foreign_claim_fences_and_other_bytes_are_a_foreign_write() {
    let mut owner = Owner::caught_up();
    foreign_claim(&mut owner.server, 7, [2; 16]);
    owner.synced(1);
    assert_eq!(owner.stop_code(), Some(StopCode::Fenced), "found by an idle synced()");
    assert!(owner.resolved[&WaiterId(1)].is_err());

    let mut owner = Owner::caught_up();
    owner.server.bytes.extend_from_slice(b"not a batch");
    owner.synced(1);
    assert_eq!(owner.stop_code(), Some(StopCode::ForeignWrite));

    let mut owner = Owner::caught_up().restarted();
    owner.server.bytes.extend_from_slice(b"not a batch, and longer than a batch's header is");
    owner.commit(1);
    assert_eq!(owner.stop_code(), Some(StopCode::ForeignWrite), "found by the check before a claim");
    assert_eq!(owner.writes().len(), 0);
}

#[test]
fn after_a_crash_the_batch_in_flight_is_found_or_sent_again() {
    for applied in [false, true] {
        let mut owner = Owner::caught_up();
        let fault = if applied { Fault::Applied(RawResponse::plain(0, "")) } else { lost() };
        owner.inject_write_faults([fault]);
        owner.commit(3);
        let mut owner = owner.restarted();
        assert!(owner.saved.in_flight.is_some());
        owner.commit(1);
        assert_eq!(owner.machine.snapshot().acknowledged_lsn, 3, "applied: {applied}");
        let (_, commits) = owner.server.commits();
        assert_eq!(commits.len(), 3);
        assert!((1..=3).all(|lsn| commits[lsn as usize - 1] == owner.log.record(lsn)));
    }
}

#[test]
fn batch_arriving_between_head_and_claim_is_counted() {
    let mut owner = Owner::caught_up();
    owner.inject_write_faults([lost()]);
    owner.commit(3);
    let saved_batch = owner.saved.in_flight.expect("a batch in flight");
    let late = owner.batch_of(&saved_batch);
    let mut owner = owner.restarted();
    // The first claim is lost, the batch arrives late, and the claim is repeated.
    owner.inject_write_faults([lost()]);
    owner.commit(1);
    assert_eq!(owner.server.append(saved_batch.epoch, saved_batch.seq, &late).0, 200);
    owner.wait(25);
    assert_eq!(owner.machine.snapshot().acknowledged_lsn, 3);
    assert_eq!(owner.server.commits().1.len(), 3);
}

#[test]
fn claim_inside_a_multipart_record_resends_it() {
    let mut owner = Owner::caught_up();
    // Three parts of at most 64 KiB; the second one's outcome is unknown when the process dies.
    owner.bytes_per_s = 30_000;
    owner.inject_write_faults([]);
    let lsn = owner.log.commit(300, &mut owner.random);
    owner.inject_write_faults([Fault::Applied(RawResponse::plain(0, ""))]);
    owner.step(Event::Wanted);
    let mut owner = owner.restarted();
    owner.commit(1);
    owner.wait(60_000);
    let (_, commits) = owner.server.commits();
    assert_eq!(commits.len(), 3);
    assert_eq!(commits[lsn as usize - 1], owner.log.record(lsn));
}

#[test]
fn an_expired_producer_claims_above_the_floor_if_nothing_was_written_since() {
    let mut owner = Owner::caught_up();
    owner.server.forget();
    owner.commit(1);
    owner.wait(100);
    assert_eq!((owner.machine.snapshot().epoch, owner.machine.snapshot().acknowledged_lsn), (2, 2));

    let mut owner = Owner::caught_up();
    owner.server.forget();
    foreign_claim(&mut owner.server, 2, [2; 16]);
    owner.server.forget();
    owner.commit(1);
    owner.wait(100);
    assert_eq!(owner.stop_code(), Some(StopCode::Expired));
}

#[test]
fn batch_is_split_under_the_same_key_if_every_attempt_got_413() {
    let mut owner = Owner::caught_up();
    owner.log.commit(100, &mut owner.random);
    owner.inject_write_faults([
        refused(503, "NO_LEADER"),
        Fault::Refused(RawResponse::plain(413, "REQUEST_TOO_LARGE").with("ursula-max-request-bytes", 20_000)),
    ]);
    owner.step(Event::Wanted);
    owner.wait(100);
    let writes: Vec<_> = owner
        .sent
        .iter()
        .filter_map(|(_, sent)| match sent {
            Sent::Write { epoch, seq, bytes, .. } => Some((*epoch, *seq, *bytes)),
            _ => None,
        })
        .collect();
    assert_eq!((writes[1].0, writes[1].1), (writes[2].0, writes[2].1), "the same key");
    assert!(writes[1].2 > 20_000 && writes[2..].iter().all(|write| write.2 <= 20_000), "{writes:?}");
    assert_eq!(owner.machine.snapshot().acknowledged_lsn, 2);
}

#[test]
fn status_413_after_an_unknown_outcome_claims_again() {
    for applied in [false, true] {
        let mut owner = Owner::caught_up();
        owner.log.commit(100, &mut owner.random);
        let unknown = if applied { Fault::Applied(RawResponse::plain(0, "")) } else { lost() };
        owner.inject_write_faults([unknown, refused(413, "")]);
        owner.step(Event::Wanted);
        owner.wait(200);
        let snapshot = owner.machine.snapshot();
        assert_eq!((snapshot.epoch, snapshot.acknowledged_lsn), (2, 2), "applied: {applied}");
        assert_eq!(owner.server.commits().1[1], owner.log.record(2));
    }
}

#[test]
fn proxy_limit_below_4_kib_blocks_replication() {
    let mut owner = Owner::caught_up();
    owner.log.commit(100, &mut owner.random);
    owner.inject_write_faults((0..20).map(|_| refused(413, "")));
    owner.step(Event::Wanted);
    owner.wait(2_000);
    assert_eq!(owner.condition(), Some("request_too_large"));
    let mut owner = after(Fault::Refused(RawResponse::plain(413, "").with("ursula-max-request-bytes", 1_000)));
    assert_eq!(owner.condition(), Some("request_too_large"), "the proxy states its limit");
    owner.wait(31_000);
    assert_eq!(owner.condition(), None);
}

#[test]
fn slow_link_drains_in_batches_of_a_few_seconds() {
    let mut owner = Owner::fresh();
    owner.bytes_per_s = 20_000;
    let lsn = owner.log.commit(2_500, &mut owner.random);
    let started = owner.now;
    owner.step(Event::Wanted);
    assert_eq!(owner.machine.snapshot().acknowledged_lsn, lsn);
    let elapsed = owner.now - started;
    let bytes = owner.log.bytes.len() as u64;
    assert!(elapsed < bytes / 20 + bytes / 200, "{bytes} bytes took {elapsed} ms");
    let longest = owner.sent.iter().filter_map(|(_, sent)| match sent {
        Sent::Write { bytes, .. } => Some(*bytes),
        _ => None,
    });
    assert!(longest.max() <= Some(64 << 10), "batches should stay small on a slow link");
}

#[test]
fn a_fast_link_gets_batches_of_four_mebibytes() {
    let mut owner = Owner::caught_up();
    owner.log.commit(20_000, &mut owner.random);
    owner.step(Event::Wanted);
    let sizes: Vec<_> = owner
        .sent
        .iter()
        .filter_map(|(_, sent)| match sent {
            Sent::Write { bytes, .. } => Some(*bytes),
            _ => None,
        })
        .collect();
    assert_eq!(sizes[1], BATCH_BYTES_MAX, "{sizes:?}");
    assert!(sizes.iter().all(|&bytes| bytes <= BATCH_BYTES_MAX));
}

#[test]
fn stalled_batch_is_split_under_a_new_claim() {
    let mut owner = Owner::caught_up();
    owner.log.commit(2_000, &mut owner.random);
    owner.step(Event::Wanted);
    assert_eq!(owner.machine.snapshot().batch_bytes, BATCH_BYTES_MAX);
    owner.log.commit(4_000, &mut owner.random);
    owner.sent.clear();
    // An intermediary accepts two megabytes and never responds.
    owner.bytes_per_s = 100_000;
    owner.inject_write_faults((0..5).map(|_| lost()));
    owner.step(Event::Wanted);
    owner.wait(200_000);
    let snapshot = owner.machine.snapshot();
    assert_eq!((snapshot.epoch, snapshot.acknowledged_lsn), (2, 3), "{snapshot:?}");
}

#[test]
fn a_thousand_idle_callers_cost_one_read() {
    let mut owner = Owner::caught_up();
    let target_lsn = owner.log.last_lsn();
    let mut out = Vec::new();
    for id in 0..1_000 {
        let mut environment = Environment { now_ms: owner.now, log: &owner.log, random: &mut owner.random };
        owner.machine.step(Event::Synced { id: WaiterId(id), target_lsn }, &mut environment, &mut out);
    }
    // The first call's read is in flight when the others arrive. They need one that starts after them, and share it.
    let Some(Action::Send(Request::Tail { at, .. })) = out.pop() else { panic!("one read: {out:?}") };
    assert!(out.is_empty());
    let reply = Reply::Read(owner.server.read(at, 4096));
    owner.step(Event::Answered { token: owner.token, reply: Box::new(reply) });
    assert_eq!(owner.resolved.len(), 1_000);
    assert_eq!(owner.server.reads, 2, "one for the first caller, one for all the others");
}

#[test]
fn append_started_before_synced_does_not_resolve_it() {
    let mut owner = Owner::caught_up();
    owner.log.commit(1, &mut owner.random);
    let mut out = Vec::new();
    let target_lsn = owner.log.last_lsn();
    let mut environment = Environment { now_ms: owner.now, log: &owner.log, random: &mut owner.random };
    owner.machine.step(Event::Wanted, &mut environment, &mut out);
    owner.machine.step(Event::Synced { id: WaiterId(1), target_lsn }, &mut environment, &mut out);
    let [Action::Send(Request::Append(batch))] = out.as_slice() else { panic!("{out:?}") };
    let read = |from, length, into: &mut Vec<u8>| owner.log.read(from, length, into);
    let (body, digest) = crate::remote::replicator::batch_bytes(batch, &owner.log, read).expect("in the log");
    let answer = owner.server.append(batch.epoch, batch.seq, &body).written();
    let reply = Reply::Written { answer, body_bytes: body.len() as u64, digest, took_ms: 1 };
    owner.step(Event::Answered { token: owner.token, reply: Box::new(reply) });
    assert_eq!(owner.resolved.len(), 1, "resolved by the read that followed");
    assert_eq!((owner.tails(), owner.machine.snapshot().acknowledged_lsn), (1, 2));
}

#[test]
fn claim_started_before_synced_does_not_resolve_it() {
    let mut owner = Owner::caught_up();
    owner.inject_write_faults([lost()]);
    owner.commit(1);
    let saved_batch = owner.saved.in_flight.expect("a batch in flight");
    let late = owner.batch_of(&saved_batch);
    let mut owner = owner.restarted();
    let head = owner.step_once(Event::Wanted).expect("the head");
    let head = owner.answer(&head);
    let opening = owner.step_once(head).expect("the opening");
    let opening = owner.answer(&opening);
    let claim = owner.step_once(opening).expect("the claim");
    // The batch of the earlier process arrives just before the claim, so the bytes before the claim must be read.
    assert_eq!(owner.server.append(saved_batch.epoch, saved_batch.seq, &late).0, 200);
    let claim = owner.answer(&claim);
    let target_lsn = owner.log.last_lsn();
    assert_eq!(owner.step_once(Event::Synced { id: WaiterId(1), target_lsn }), None);
    let gap = owner.step_once(claim).expect("the gap before the claim should be read");
    let gap = owner.answer(&gap);
    let proof = owner.step_once(gap).expect("a read that starts after the call");
    assert!(owner.resolved.is_empty(), "the claim started before the call");
    assert_eq!(owner.machine.snapshot().acknowledged_lsn, target_lsn);
    let proof = owner.answer(&proof);
    assert_eq!((owner.step_once(proof), owner.resolved.len()), (None, 1));
}

#[test]
fn synced_needs_no_read_while_appending() {
    let mut owner = Owner::caught_up();
    owner.log.commit(1, &mut owner.random);
    owner.synced(1);
    assert_eq!(owner.resolved.len(), 1);
    assert_eq!((owner.tails(), owner.writes().len()), (0, 1), "one append, no read");
}

#[test]
fn duplicate_receipt_does_not_resolve_synced() {
    let mut owner = Owner::caught_up();
    owner.inject_write_faults([Fault::Applied(RawResponse::plain(0, ""))]);
    owner.log.commit(1, &mut owner.random);
    owner.synced(1);
    owner.wait(25);
    assert_eq!(owner.resolved.len(), 1);
    assert_eq!(owner.tails(), 1, "a read after the repeat");
}

#[test]
fn network_errors_never_fail_synced() {
    let mut owner = Owner::caught_up();
    owner.inject_write_faults((0..100).map(|_| lost()));
    owner.log.commit(1, &mut owner.random);
    owner.synced(1);
    owner.wait(100_000);
    assert!(owner.resolved.is_empty());
    owner.wait(400_000);
    assert_eq!(owner.resolved.get(&WaiterId(1)), Some(&Ok(())));
}

#[test]
fn replication_continues_after_a_waiter_times_out() {
    let mut owner = Owner::caught_up();
    owner.inject_write_faults((0..3).map(|_| lost()));
    owner.log.commit(1, &mut owner.random);
    owner.synced(1);
    owner.step(Event::Abandoned { id: WaiterId(1) });
    owner.wait(1_000);
    assert!(owner.resolved.is_empty());
    assert_eq!(owner.machine.snapshot().acknowledged_lsn, 2);
}

#[test]
fn unacknowledged_own_claim_is_recognized_after_restart() {
    let mut owner = Owner::caught_up().restarted();
    owner.inject_write_faults([Fault::Applied(RawResponse::plain(0, ""))]);
    owner.commit(1);
    let mut owner = owner.restarted();
    owner.commit(1);
    owner.wait(100);
    assert!(owner.stopped.is_none());
    assert_eq!(owner.machine.snapshot().acknowledged_lsn, 3);
    assert_eq!(owner.server.claimed_after(Offset(0)), Some(LINEAGE));
}

#[test]
fn a_local_failure_sends_nothing_and_is_tried_again() {
    let mut owner = Owner::caught_up();
    owner.log.commit(1, &mut owner.random);
    let mut out = Vec::new();
    let mut environment = Environment { now_ms: owner.now, log: &owner.log, random: &mut owner.random };
    owner.machine.step(Event::Wanted, &mut environment, &mut out);
    let reply = Box::new(Reply::Local("the disk is full".to_owned()));
    owner.step(Event::Answered { token: owner.token, reply });
    assert_eq!(owner.machine.snapshot().last_error, "local: the disk is full");
    owner.wait(25);
    assert_eq!(owner.machine.snapshot().acknowledged_lsn, 2);
}

#[test]
fn invalid_head_response_is_retried() {
    let mut owner = Owner::fresh();
    let none = || HeadAnswer { identity: None, answer: Answer::none("reset".to_owned()) };
    owner.inject_head_responses([none(), none()]);
    owner.commit(1);
    assert_eq!(owner.condition(), Some("retrying"));
    owner.wait(200);
    assert_eq!((owner.condition(), owner.machine.snapshot().acknowledged_lsn), (None, 1));
}

/// Each rejection led to a probe, whose own rejection led to another, so the condition stayed `retrying`.
#[test]
fn bad_request_for_every_request_is_rejected() {
    let mut owner = Owner::caught_up().restarted();
    let answer = highwater_client::classify(highwater_client::WriteKind::Delete, 400, &Default::default(), b"");
    owner.inject_head_responses(vec![HeadAnswer { identity: None, answer: answer.map(|_| unreachable!()) }; 100]);
    owner.commit(1);
    owner.wait(10_000);
    assert_eq!(owner.condition(), Some("rejected"));
}
