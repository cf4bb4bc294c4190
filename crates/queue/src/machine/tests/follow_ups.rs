//! A committed job is merged only into a message that will still do its work.

use super::moves::World;
use super::*;

fn spool() -> Spool {
    Spool::in_version(Version::Six, Settings { dedup_window_seconds: 600, ..Settings::default() })
}

fn job(commit: u64) -> [Message; 1] {
    [committed("shop", commit, unique("a"))]
}

fn follow_up() -> Request {
    let mut batch = Batch::new(vec![unique("a")]).expect("valid");
    batch.request_follow_up(0);
    Request::Send(batch)
}

#[test]
fn job_is_merged_into_an_undelivered_holder() {
    let mut spool = spool();
    spool.set(Setting::MaxMessages(Some(1)));
    assert_eq!(spool.send(&[job(1), job(2)].concat()), sent(&[(1, false), (1, true)]));
    assert_eq!(spool.send(&job(3)), sent(&[(1, true)]));
}

#[test]
fn one_follow_up_waits_for_a_holder_that_may_have_run() {
    let ends: [fn(&mut Spool, &Delivery); 8] = [
        |_, _| {},
        |spool, holder| assert!(spool.settle(holder, Settle::Release)),
        |spool, holder| assert!(spool.settle(holder, NACK)),
        |spool, holder| assert!(spool.settle(holder, Settle::Snooze(1))),
        |spool, _| spool.advance_and_commit(31),
        |spool, _| spool.fail_over(),
        |spool, _| spool.hand_over(),
        |spool, _| spool.begin_epoch(),
    ];
    for (case, end) in ends.into_iter().enumerate() {
        let mut spool = spool();
        spool.send(&job(1)).expect("sent");
        let holder = spool.receive("q", 1).remove(0);
        end(&mut spool, &holder);
        assert_eq!(spool.send(&[job(2), job(3)].concat()), sent(&[(2, false), (2, true)]), "case {case}");
        spool.fail_over();
        assert_eq!(spool.send(&job(4)), sent(&[(2, true)]), "case {case}");
        spool.advance_and_commit(1);
        let received = spool.receive("q", 10);
        assert_eq!((ids_of(&received), spool.describe("q").blocked), (vec![1], 1), "case {case}");
        assert!(spool.settle(&received[0], Settle::Ack));
        assert_eq!(spool.ids("q"), [2], "case {case}");
    }
}

/// Both may have run before the spool lost their acks, and an inbox then skips both.
#[test]
fn job_is_not_merged_into_a_follow_up_that_lost_writes_may_have_brought_back() {
    let mut spool = spool();
    spool.send(&job(1)).expect("sent");
    spool.receive("q", 1);
    spool.send(&job(2)).expect("sent");
    spool.fail_over();
    spool.primary.set_lost_writes(true);
    assert_eq!(spool.send(&job(3)), sent(&[(3, false)]));
    assert_eq!(spool.send(&job(4)), sent(&[(3, true)]));
}

#[test]
fn follow_up_runs_however_its_holder_ends() {
    let ends: [fn(&mut Spool, &Delivery); 3] = [
        |spool, holder| assert!(spool.settle(holder, Settle::DeadLetter(None))),
        |spool, _| drop(spool.manage("q", Manage::DeleteMessage(1))),
        |spool, holder| {
            assert!(spool.settle(holder, Settle::Release));
            (0..14).for_each(|_| spool.advance_and_commit(5));
        },
    ];
    for end in ends {
        let mut spool = spool();
        spool.set(Setting::RetentionSeconds(60));
        spool.send(&job(1)).expect("sent");
        let holder = spool.receive("q", 1).remove(0);
        spool.send(&job(2)).expect("sent");
        end(&mut spool, &holder);
        assert_eq!(spool.ids("q"), [2]);
    }
}

#[test]
fn sqs_fifo_run_stops_before_a_waiting_follow_up() {
    let mut spool = Spool::in_version(Version::Six, Settings { ordered: true, ..Settings::default() });
    spool.send(&job(1)).expect("sent");
    spool.fail_over();
    spool.send(&job(2)).expect("sent");
    assert_eq!(ids_of(&spool.receive_with("q", Receive { max: 9, sqs: true, ..Receive::default() })), [1]);
}

#[test]
fn job_is_not_merged_into_one_that_a_rollback_undid_or_could_undo_alone() {
    let mut spool = spool();
    spool.send(&job(5)).expect("sent");
    let [after_rollback] = job(7);
    assert_eq!(spool.send_after_rollback(5..=5, after_rollback), sent(&[(2, false)]));
    let [next] = job(8);
    assert_eq!(spool.send_after_rollback(5..=5, next), sent(&[(2, true)]));
    assert_eq!(spool.send(&[committed("other", 1, unique("a"))]), sent(&[(3, false)]));
    assert_eq!(spool.run("q", follow_up()), sent(&[(4, false)]));
    assert_eq!(spool.send(&[committed("third", 1, unique("a"))]), sent(&[(4, true)]));
}

#[test]
fn dedup_key_suppresses_a_repeat_unless_its_commit_was_undone() {
    let mut spool = spool();
    let job = |commit, key| committed("shop", commit, keyed(key, "body"));
    spool.send(&[job(4, "kept"), job(5, "undone")]).expect("sent");
    for message in spool.receive("q", 2) {
        assert!(spool.settle(&message, Settle::Ack));
    }
    spool.fail_over();
    assert_eq!(spool.send_after_rollback(5..=5, job(7, "kept")), sent(&[(1, true)]));
    assert_eq!(spool.send_after_rollback(5..=5, job(8, "undone")), sent(&[(3, false)]));
    assert_eq!(spool.send_after_rollback(5..=5, job(9, "undone")), sent(&[(3, true)]));
    assert_eq!(spool.send(&[committed("next writer", 10, keyed("kept", "body"))]), sent(&[(1, true)]));
}

#[test]
fn holder_lives_as_long_as_the_job_that_is_merged_into_it() {
    for (holder_ttl, job_ttl, seconds_left) in [(Some(55), None, 60), (Some(55), Some(30), 30), (None, None, 60)] {
        let mut spool = spool();
        spool.set(Setting::RetentionSeconds(60));
        let with_ttl = |commit, ttl_seconds| [Message { ttl_seconds, ..job(commit)[0].clone() }];
        spool.send(&with_ttl(1, holder_ttl)).expect("sent");
        (0..50).for_each(|_| spool.advance_and_commit(1));
        assert_eq!(spool.send(&with_ttl(2, job_ttl)), sent(&[(1, true)]));
        (1..seconds_left).for_each(|_| spool.advance_and_commit(1));
        assert_eq!(spool.counts("q"), [1, 0, 0, 0]);
        (0..4).for_each(|_| spool.advance_and_commit(1));
        assert_eq!(spool.counts("q"), [0; 4]);
    }
}

#[test]
fn direct_send_gets_a_follow_up_only_if_it_asks() {
    let mut spool = spool();
    assert_eq!(spool.run("q", follow_up()), sent(&[(1, false)]));
    assert_eq!(spool.run("q", follow_up()), sent(&[(1, true)]));
    spool.receive("q", 1);
    assert_eq!(spool.send(&[unique("a")]), sent(&[(1, true)]));
    assert_eq!(spool.run("q", follow_up()), sent(&[(2, false)]));
    assert_eq!(spool.run("q", follow_up()), sent(&[(2, true)]));
}

#[test]
fn follow_ups_begin_with_the_upgrade_and_an_outbox_never_waits_for_it() {
    let mut spool = Spool::in_version(Version::Five, Settings::default());
    assert_eq!(spool.run("q", follow_up()), Err(Error::UpgradeNeeded));
    spool.send(&job(1)).expect("sent");
    let [after_rollback] = job(3);
    assert_eq!(spool.send_after_rollback(1..=1, after_rollback), sent(&[(1, true)]));
    assert_eq!(spool.primary.version, Version::Five);
    spool.primary.set_cluster_version(Version::Six);
    assert_eq!(spool.send(&job(4)), sent(&[(2, false)]), "the holder's commit is unknown");
    spool.fail_over();
    assert_eq!(spool.ids("q"), [1]);
}

#[test]
fn follow_ups_and_commits_move_with_their_queue() {
    let mut world = World::new(1, true);
    world.source.primary.set_cluster_version(Version::Six);
    world.source.send(&[job(1)[0].clone(), committed("shop", 2, unique("b"))]).expect("sent");
    for message in world.source.receive("q", 2) {
        assert!(world.source.settle(&message, Settle::Release));
    }
    world.source.send(&[job(3)[0].clone(), committed("shop", 4, keyed("k", "body"))]).expect("sent");
    world.start();
    world.finish();
    let is_duplicate = |result| matches!(result, Ok(Response::Sent(sent)) if sent[0].1);
    assert_eq!(world.target.send(&job(5)), sent(&[(3, true)]));
    assert!(!is_duplicate(world.target.send(&[committed("shop", 6, unique("b"))])));
    assert!(!is_duplicate(world.target.send_after_rollback(3..=6, committed("shop", 8, keyed("k", "body")))));
    assert!(!is_duplicate(world.target.send_after_rollback(3..=6, job(9)[0].clone())));
    world.target.fail_over();
    assert_eq!(world.target.describe("q").blocked, 3);
}

#[test]
fn merged_job_keeps_the_earlier_due_time_and_the_higher_priority() {
    for job in [unique("a"), keyed("a", "body")] {
        let (late, now) = (tomorrow(job.clone()), urgent(job));
        for [first, second] in [[late.clone(), now.clone()], [now, late]] {
            let mut spool =
                Spool::in_version(Version::Eight, Settings { dedup_window_seconds: 600, ..Settings::default() });
            spool.fill(1);
            assert_eq!(
                spool.send(&[committed("shop", 1, first), committed("shop", 2, second)]),
                sent(&[(2, false), (2, true)])
            );
            spool.fail_over();
            let received = spool.receive("q", 2);
            assert_eq!((ids_of(&received), received[0].content.priority), (vec![2, 1], 9));
        }
    }
}

#[test]
fn committed_follow_up_does_not_wait_for_a_delay_and_a_direct_send_does() {
    let mut spool = Spool::in_version(Version::Eight, Settings::default());
    spool.send(&[committed("shop", 1, tomorrow(unique("a"))), urgent(unique("a"))]).expect("sent");
    assert_eq!(spool.counts("q"), [0, 1, 0, 0]);
    spool.fail_over();
    assert_eq!(spool.send(&[committed("shop", 2, unique("a"))]), sent(&[(2, false)]));
    let holder = spool.receive("q", 2).remove(0);
    assert!(spool.settle(&holder, Settle::Ack));
    assert_eq!(spool.ids("q"), [2]);
}
