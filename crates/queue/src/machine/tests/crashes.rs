//! Which jobs lose an attempt when their worker crashes.

use super::*;

const LEASE_SECONDS: u64 = 30;

/// A spool whose messages have lost two of their three attempts.
fn with_suspects(count: usize) -> Spool {
    let mut spool = Spool::new(Settings { max_attempts: 3, ..Settings::default() });
    spool.fill(count);
    for crash in ["first", "second"] {
        assert_eq!(receive(&mut spool, crash, count).0.len(), count);
        spool.advance_and_commit(LEASE_SECONDS + 1);
    }
    spool
}

/// Also returns for how long the first message runs alone.
fn receive(spool: &mut Spool, worker: &str, max: usize) -> (Vec<Delivery>, Option<u64>) {
    let receive_id = Some(format!("highwater-worker/{worker}/{}-{max}", spool.monotonic));
    match spool.run("q", Request::Receive(Receive { max, receive_id, ..Receive::default() })) {
        Ok(Response::Messages(messages, alone_seconds)) => (messages, alone_seconds),
        other => panic!("{other:?}"),
    }
}

fn dead_count(spool: &Spool) -> usize {
    spool.browse("q", Some(State::Dead)).len()
}

#[test]
fn shared_crash_costs_no_attempt_and_lengthens_the_time_alone() {
    let mut spool = with_suspects(2);
    // Each crash comes after 1,000 s. The limit grows to twice that, and at most eightfold at a time.
    for expected_seconds in [30, 240, 1_920, 2_030, 2_030] {
        let (both, alone_seconds) = receive(&mut spool, "worker", 2);
        assert_eq!(Vec::from_iter(both.iter().map(|message| message.attempts)), [3, 3]);
        assert_eq!(alone_seconds, Some(expected_seconds));
        for _ in 0..100 {
            spool.advance_and_commit(10);
            assert!(both.iter().all(|message| spool.settle(message, Settle::Extend(LEASE_SECONDS))));
        }
        // The leases of one worker end at different times.
        assert!(spool.settle(&both[1], Settle::Extend(2 * LEASE_SECONDS)));
        for _ in 0..2 {
            spool.advance_and_commit(LEASE_SECONDS + 1);
        }
    }
    assert_eq!(receive(&mut spool, "worker", 1).0.len(), 1);
    spool.advance_and_commit(LEASE_SECONDS + 1);
    assert_eq!(dead_count(&spool), 1);
}

/// Regression: each kill made the limit eight times as long, so a healthy worker took no job for minutes or hours.
#[test]
fn kills_soon_after_a_start_do_not_lengthen_the_time_alone() {
    let mut spool = with_suspects(2);
    for _ in 0..5 {
        let (both, alone_seconds) = receive(&mut spool, "worker", 2);
        assert_eq!((both.len(), alone_seconds), (2, Some(LEASE_SECONDS)));
        spool.advance_and_commit(LEASE_SECONDS + 1);
    }
}

#[test]
fn only_leases_of_the_same_worker_excuse_each_other() {
    for workers in [Some(["one", "two"]), None] {
        let mut spool = with_suspects(2);
        match workers {
            Some(workers) => assert!(workers.iter().all(|worker| receive(&mut spool, worker, 1).0.len() == 1)),
            None => assert_eq!(spool.receive("q", 2).len(), 2),
        }
        spool.advance_and_commit(LEASE_SECONDS + 1);
        assert_eq!(dead_count(&spool), 2, "{workers:?}");
    }
}

#[test]
fn job_that_has_ended_is_no_excuse() {
    for how in [Some(Settle::Ack), Some(Settle::Release), None] {
        let mut spool = with_suspects(2);
        let (both, _) = receive(&mut spool, "worker", 2);
        assert!(spool.settle(&both[0], Settle::Extend(2 * LEASE_SECONDS)));
        match how.clone() {
            Some(how) => assert!(spool.settle(&both[1], how)),
            None => spool.advance_and_commit(LEASE_SECONDS + 1),
        }
        assert!(spool.settle(&both[0], Settle::Extend(LEASE_SECONDS)));
        spool.advance_and_commit(LEASE_SECONDS + 1);
        assert_eq!(ids_of(&spool.browse("q", Some(State::Dead))), [both[0].id], "{how:?}");
    }
}

#[test]
fn worker_that_never_runs_a_job_alone_does_not_repeat_it_forever() {
    let mut spool = with_suspects(2);
    for _ in 0..17 {
        assert_eq!(receive(&mut spool, "worker", 2).0.len(), 2);
        spool.advance_and_commit(LEASE_SECONDS + 1);
    }
    assert_eq!(dead_count(&spool), 2);
}

/// Regression: a job that had no attempt left to run alone died with the one that crashed.
#[test]
fn last_attempt_that_shares_a_crash_is_repeated_alone() {
    for max_attempts in [2, 3] {
        let mut spool = Spool::new(Settings { max_attempts, ..Settings::default() });
        spool.fill(2);
        for _ in 1..max_attempts {
            for message in spool.receive("q", 2) {
                assert!(spool.settle(&message, NACK));
            }
        }
        let (both, alone_seconds) = receive(&mut spool, "worker", 2);
        assert_eq!((both.len(), alone_seconds), (2, None));
        spool.advance_and_commit(LEASE_SECONDS + 1);
        assert_eq!(dead_count(&spool), 0);
        let mut run_alone = |worker| {
            let (messages, alone_seconds) = receive(&mut spool, worker, 1);
            assert_eq!(Delivery::to_run_alone(&messages, alone_seconds), [&messages[0]]);
            messages[0].clone()
        };
        let [healthy, crashing] = ["one", "two"].map(&mut run_alone);
        assert!(spool.settle(&healthy, Settle::Ack));
        spool.advance_and_commit(LEASE_SECONDS + 1);
        assert_eq!(ids_of(&spool.browse("q", Some(State::Dead))), [crashing.id]);
    }
}

#[test]
fn single_attempt_is_not_repeated_after_a_shared_crash() {
    let mut spool = Spool::new(Settings { max_attempts: 1, ..Settings::default() });
    spool.fill(2);
    assert_eq!(receive(&mut spool, "worker", 2).0.len(), 2);
    spool.advance_and_commit(LEASE_SECONDS + 1);
    assert_eq!(dead_count(&spool), 2);
}

#[test]
fn excused_attempt_counts_if_its_worker_fails_it_late() {
    for extends_first in [false, true] {
        let mut spool = Spool::new(Settings { max_attempts: 2, ..Settings::default() });
        spool.fill(2);
        for message in spool.receive("q", 2) {
            assert!(spool.settle(&message, NACK));
        }
        let both = receive(&mut spool, "worker", 2).0;
        spool.advance_and_commit(LEASE_SECONDS + 1);
        for message in both {
            assert!(!extends_first || spool.settle(&message, Settle::Extend(LEASE_SECONDS)));
            assert!(spool.settle(&message, NACK));
        }
        assert_eq!(dead_count(&spool), 2);
    }
}
