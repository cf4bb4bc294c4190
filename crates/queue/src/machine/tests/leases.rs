//! Leases, order, dedup keys and purges.

use super::*;

#[test]
fn failover_ends_every_lease() {
    let mut spool = Spool::new(Settings::default());
    spool.fill(3);
    let old = spool.receive("q", 3);
    assert!(spool.settle(&old[0], Settle::Ack) && spool.settle(&old[0], Settle::Ack), "an ack can be repeated");
    spool.fail_over();
    assert_eq!(Vec::from_iter(spool.receive("q", 3).iter().map(|one| (one.id, one.attempts))), [(2, 1), (3, 1)]);
    assert!(old.iter().all(|message| !spool.settle(message, Settle::Ack)));
    assert_eq!(spool.counts("q"), [0, 0, 2, 0]);
}

#[test]
fn token_is_valid_until_redelivery() {
    let mut spool = Spool::new(Settings::default());
    spool.fill(4);
    let old = spool.receive("q", 4);
    assert!(spool.settle(&old[2], Settle::Extend(60)) && spool.settle(&old[3], Settle::Release));
    spool.advance_and_commit(31);
    assert!(spool.settle(&old[0], Settle::Ack));
    let new = spool.receive("q", 4);
    assert_eq!(Vec::from_iter(new.iter().map(|one| (one.id, one.attempts))), [(2, 2), (4, 1)]);
    assert!(spool.settle(&new[0], Settle::Ack) && !spool.settle(&old[1], Settle::Ack));
}

#[test]
fn purge_covers_leased_messages_but_not_later_sends() {
    let mut spool = Spool::new(Settings::default());
    (0..30).for_each(|_| spool.fill(100));
    let leased = spool.receive("q", 2);
    assert!(matches!(spool.manage("q", Manage::Purge { clear_dedup: false }), Ok(Response::Purged(3_000, _))));
    spool.fill(5);
    assert!(!spool.settle(&leased[0], Settle::Release) && !spool.settle(&leased[1], Settle::Ack));
    spool.advance_and_commit(60);
    assert_eq!((spool.ids("q").len(), spool.primary.chunks.by_key.len()), (5, 1));
}

#[test]
fn dedup_key_outlives_its_message() {
    let mut spool = Spool::new(Settings { dedup_window_seconds: 60, ..Settings::default() });
    let send = |spool: &mut Spool| spool.send(&[keyed("k", "a")]);
    spool
        .propose("q", Request::Send(Batch::new(vec![keyed("k", "a")]).expect("valid")))
        .expect("proposed, and then lost");
    assert_eq!(send(&mut spool), Ok(Response::Sent(vec![(1, false)])));
    let leased = spool.receive("q", 1);
    assert!(spool.settle(&leased[0], Settle::Ack));
    spool.fail_over();
    assert_eq!(send(&mut spool), Ok(Response::Sent(vec![(1, true)])));
    assert_eq!(spool.send(&[keyed("other", "a"), keyed("k", "b")]), Err(Error::Item(1, ItemError::DedupKeyMismatch)));
    assert_eq!(spool.counts("q"), [0; 4], "a batch is atomic");
    spool.advance_and_commit(60);
    assert!(spool.primary.queues.values().all(|queue| queue.keys.len() == 0));
    assert_eq!(send(&mut spool), Ok(Response::Sent(vec![(2, false)])));
}

#[test]
fn delays_and_leases_survive_clock_steps() {
    let mut spool = Spool::new(Settings::default());
    spool.send(&[Message { delay_ms: Some(20_000), ..Message::default() }]).expect("sent");
    spool.wall -= 5 * HOUR_MS;
    spool.fail_over();
    spool.advance_and_commit(19);
    assert_eq!((spool.ids("q"), spool.counts("q")), (vec![], [0, 1, 0, 0]));
    spool.advance_and_commit(1);
    assert_eq!(spool.ids("q"), [1]);
    spool.wall += 10 * HOUR_MS;
    spool.advance_and_commit(29);
    assert_eq!(spool.counts("q"), [0, 0, 1, 0]);
}

#[test]
fn poison_message_dies_and_can_be_redriven() {
    for (dead_letter, holder, counts) in [(None, "q", [0, 0, 0, 1]), (Some("dead".to_owned()), "dead", [1, 0, 0, 0])] {
        let mut spool = Spool::new(Settings { max_attempts: 2, ordered: true, dead_letter, ..Settings::default() });
        spool.fill(2);
        for _ in 0..2 {
            assert_eq!(spool.ids("q"), [1]);
            spool.advance_and_commit(30);
            spool.fail_over();
        }
        let next = spool.receive("q", 2);
        assert!(next[0].id == 2 && spool.settle(&next[0], Settle::Ack));
        assert_eq!(spool.counts(holder), counts);
        spool.manage(holder, redrive(Some(1))).expect("started");
        spool.advance_and_commit(1);
        assert_eq!(Vec::from_iter(spool.primary.tasks().map(|task| (task.state, task.moved))), [(TaskState::Done, 1)]);
        assert_eq!(spool.receive("q", 1)[0].attempts, 1);
    }
}

#[test]
fn priority_retry_delay_and_expiry_set_the_order() {
    let mut spool = Spool::new(Settings { retention_seconds: 60, retry_delay: Some((2, 3)), ..Settings::default() });
    let (urgent, brief) =
        (with(Content { priority: 5, ..Content::default() }), Message { ttl_seconds: Some(1), ..Message::default() });
    spool.send(&[Message::default(), brief, urgent]).expect("sent");
    for delay in [2, 3] {
        let first = spool.receive("q", 1);
        assert!(first[0].id == 3 && spool.settle(&first[0], NACK));
        spool.advance_and_commit(delay - 1);
        assert_eq!(spool.counts("q"), [1, 1, 0, 0]);
        spool.advance_and_commit(1);
    }
    spool.advance_and_commit(56);
    assert_eq!(spool.counts("q"), [1, 0, 0, 0], "retention counts again from the retry");
    spool.advance_and_commit(5);
    assert_eq!((spool.counts("q"), spool.describe("q").expired), ([0; 4], 3));
}

#[test]
fn one_old_message_keeps_one_chunk() {
    let mut spool = Spool::new(Settings::default());
    spool.fill(1);
    spool.receive("q", 1);
    for _ in 0..10 {
        spool.send(&vec![with(Content { body: vec![0; 8_000].into(), ..Content::default() }); 100]).expect("sent");
        assert!(spool.receive("q", 100).iter().all(|message| spool.settle(message, Settle::Ack)));
    }
    assert_eq!(spool.primary.chunks.by_key.len(), 2, "only the old message's chunk and the open chunk should remain");
}

#[test]
fn group_receive_finds_ready_messages_by_priority() {
    let mut spool = Spool::new(Settings::default());
    for _ in 0..50 {
        spool.send(&vec![Message { delay_ms: Some(HOUR_MS), ..grouped("a") }; 100]).expect("sent");
    }
    let mut urgent = grouped("a");
    urgent.content.priority = 9;
    spool.send(&[grouped("b"), grouped("a"), urgent]).expect("sent");
    let received = spool.receive_with("q", Receive { max: 9, groups: vec!["a".into()], ..Receive::default() });
    assert_eq!(ids_of(&received), [5_003, 5_002]);
}

#[test]
fn delayed_messages_need_no_detail_and_come_when_due() {
    let mut spool = Spool::new(Settings::default());
    let delays = [30, 10, 20, 10].map(|seconds| Message { delay_ms: Some(seconds * 1_000), ..Message::default() });
    spool.send(&delays).expect("sent");
    assert!(spool.primary.queues.values().all(|queue| queue.detailed.is_empty() && queue.delivery.delayed.is_empty()));
    spool.advance_and_commit(10);
    assert_eq!((spool.counts("q"), spool.ids("q")), ([2, 2, 0, 0], vec![2, 4]));
    spool.manage("q", Manage::DeleteMessage(3)).expect("deleted");
    assert_eq!(spool.counts("q"), [0, 1, 2, 0]);
    spool.fail_over();
    spool.advance_and_commit(20);
    assert_eq!(spool.ids("q"), [1, 2, 4]);
}

#[test]
fn watermark_drops_repeats_permanently() {
    let mut spool = Spool::new(Settings::default());
    let row = |source: &str, row| {
        let origin = Origin { source: source.into(), sequence: (7, row) };
        with(Content { origin: Some(Box::new(origin)), ..Content::default() })
    };
    assert_eq!(
        spool.send(&[row("a", 1), row("a", 2), row("a", 2)]),
        Ok(Response::Sent(vec![(1, false), (2, false), (0, true)]))
    );
    spool.manage("q", Manage::Purge { clear_dedup: true }).expect("purged");
    spool.advance_and_commit(30 * 86_400);
    spool.fail_over();
    spool.send(&[row("a", 1), row("a", 2), row("a", 3), row("b", 1)]).expect("sent");
    assert_eq!((spool.counts("q"), spool.describe("q").sources), ([2, 0, 0, 0], 2));
}

#[test]
fn key_never_holds_up_an_outbox() {
    let row = |id, body| {
        let mut message = keyed("k", body);
        message.content.origin = Some(Box::new(Origin { source: "a".into(), sequence: (7, id) }));
        message
    };
    let mut spool = Spool::new(Settings::default());
    assert_eq!(spool.send(&[row(1, "a"), row(2, "a")]), Ok(Response::Sent(vec![(1, false), (2, false)])));

    let mut spool = Spool::new(Settings { dedup_window_seconds: 60, ..Settings::default() });
    let sent = spool.send(&[row(1, "a"), row(2, "b"), row(3, "a")]);
    assert_eq!(sent, Ok(Response::Sent(vec![(1, false), (2, false), (1, true)])));
}

#[test]
fn outage_without_acks_costs_one_attempt() {
    let mut spool = Spool::new(Settings { max_attempts: 2, ..Settings::default() });
    spool.fill(3);
    spool.primary.hold_leases(true);
    for id in 1..=3 {
        assert_eq!(ids_of(&spool.receive("q", 1)), [id]);
        spool.advance_and_commit(100);
    }
    spool.primary.hold_leases(false);
    spool.advance_and_commit(1);
    assert_eq!(Vec::from_iter(spool.receive("q", 3).iter().map(|message| message.attempts)), [2, 2, 2]);
}

#[test]
fn message_runs_alone_after_two_expired_leases_until_a_worker_settles_it() {
    let mut spool = Spool::new(Settings::default());
    spool.fill(1);
    for _ in 0..2 {
        assert!(!spool.receive("q", 1)[0].should_run_alone());
        spool.advance_and_commit(31);
    }
    spool.fail_over();
    for how in [Settle::Release, NACK] {
        let message = spool.receive("q", 1).remove(0);
        assert!(message.should_run_alone());
        assert!(spool.settle(&message, how));
    }
    assert!(!spool.receive("q", 1)[0].should_run_alone());
}

fn retake_with(spool: &mut Spool, id: u64, old_lease: &str) -> Option<Delivery> {
    let Request::Receive(receive) = crate::retake::request(id, old_lease, None) else { panic!("not a receive") };
    spool.receive_with("q", receive).pop()
}

fn retake(spool: &mut Spool, old: &Delivery) -> Option<Delivery> {
    retake_with(spool, old.id, &old.lease.as_ref().expect("leased").0)
}

fn with_retakes(settings: Settings) -> Spool {
    let mut spool = Spool::in_version(Version::Eight, settings);
    spool.run("q", crate::retake::set_seconds(10).expect("valid")).expect("set");
    spool
}

/// A token of a first attempt that no primary issued.
const MADE_UP: &str = "1-1-1.1.1";

#[test]
fn running_message_is_retaken_once_and_nothing_is_delivered_meanwhile() {
    for change_primary in [Spool::fail_over, Spool::hand_over] {
        let mut spool = Spool::in_version(Version::Eight, Settings::default());
        spool.send(&[Message { ttl_seconds: Some(1), ..Message::default() }]).expect("sent");
        spool.fill(3);
        change_primary(&mut spool);
        assert_eq!(retake_with(&mut spool, 1, MADE_UP), None, "it is off by default");
        spool.run("q", crate::retake::set_seconds(10).expect("valid")).expect("set");
        let old = spool.receive("q", 3);
        change_primary(&mut spool);
        spool.advance_and_commit(9);
        assert!(spool.ids("q").is_empty() && !spool.settle(&old[0], Settle::Ack));

        for malformed in ["", "1-1-1", "..", "1-1-1.1.x", "é\n1", &"1".repeat(500)] {
            assert_eq!(retake_with(&mut spool, 1, malformed), None, "{malformed}");
        }
        let new = retake(&mut spool, &old[0]).expect("it has not expired");
        assert_eq!(new.attempts, 1);
        assert_eq!(retake(&mut spool, &old[0]), Some(new.clone()));
        assert_eq!(retake_with(&mut spool, 1, MADE_UP), None);
        assert!(retake(&mut spool, &old[2]).is_some());
        spool.advance_and_commit(1);
        assert_eq!(retake(&mut spool, &old[1]), None);
        assert_eq!(spool.ids("q"), [2, 4]);
        assert!(spool.settle(&new, Settle::Ack));
    }
}

#[test]
fn retake_keeps_the_order_and_the_limits() {
    let mut spool = with_retakes(Settings { ordered: true, ..Settings::default() });
    spool.set(Setting::MaxInFlight(Some(1)));
    spool.send(&[grouped("a"), grouped("a"), grouped("b")]).expect("sent");
    spool.fail_over();
    assert_eq!([2, 1, 3].map(|id| retake_with(&mut spool, id, MADE_UP).is_some()), [false, true, false]);
}

/// Regression: the first retake won, so a stalled worker cancelled the job of the one that had replaced it.
#[test]
fn expired_lease_is_not_retaken() {
    let mut spool = with_retakes(Settings { lease_seconds: 5, ..Settings::default() });
    spool.fill(1);
    let expired = spool.receive("q", 1).remove(0);
    spool.advance_and_commit(6);
    let running = spool.receive("q", 1).remove(0);
    spool.fail_over();
    assert_eq!(retake(&mut spool, &expired), None);
    assert_eq!(retake(&mut spool, &running).map(|new| new.attempts), Some(2));
}

#[test]
fn later_delivery_wins_if_the_end_of_a_lease_was_not_logged() {
    let mut spool = with_retakes(Settings::default());
    spool.set(Setting::MaxInFlight(Some(1)));
    spool.fill(1);
    let ended = spool.receive("q", 1).remove(0);
    spool.fail_over();
    spool.advance_and_commit(10);
    let running = spool.receive("q", 1).remove(0);
    spool.fail_over();
    let loser = retake(&mut spool, &ended).expect("nothing shows yet that it has ended");
    let winner = retake(&mut spool, &running).expect("it is the later one");
    assert_eq!((retake(&mut spool, &ended), retake(&mut spool, &loser), winner.attempts), (None, None, 1));
    assert!(!spool.settle(&loser, Settle::Ack) && spool.settle(&winner, Settle::Ack));
}
