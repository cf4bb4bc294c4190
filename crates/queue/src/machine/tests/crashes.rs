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
    for expected_seconds in [30, 240, 1_920] {
        let (both, alone_seconds) = receive(&mut spool, "worker", 2);
        assert_eq!(Vec::from_iter(both.iter().map(|message| message.attempts)), [3, 3]);
        assert_eq!(alone_seconds, Some(expected_seconds));
        // The leases of one worker end at different times.
        assert!(spool.settle(&both[0], Settle::Extend(2 * LEASE_SECONDS)));
        for _ in 0..2 {
            spool.advance_and_commit(LEASE_SECONDS + 1);
        }
    }
    assert_eq!(receive(&mut spool, "worker", 1).0.len(), 1);
    spool.advance_and_commit(LEASE_SECONDS + 1);
    assert_eq!(dead_count(&spool), 1);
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
    for _ in 0..7 {
        assert_eq!(receive(&mut spool, "worker", 2).0.len(), 2);
        spool.advance_and_commit(LEASE_SECONDS + 1);
    }
    assert_eq!(dead_count(&spool), 2);
}
