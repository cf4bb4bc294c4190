//! A dedup key drops a committed job only if the earlier message is pending or was acked.

use super::moves::World;
use super::*;

const PURGE: Manage = Manage::Purge { clear_dedup: false };

fn spool() -> Spool {
    let settings =
        Settings { dedup_window_seconds: 600, retention_seconds: 60, max_attempts: 1, ..Settings::default() };
    Spool::in_version(Version::Seven, settings)
}

fn job(commit: u64, key: &str) -> Message {
    committed("shop", commit, keyed(key, "body"))
}

fn is_stored(spool: &mut Spool, message: Message) -> bool {
    let Ok(Response::Sent(sent)) = spool.send(&[message]) else { panic!("not sent") };
    !sent[0].1
}

fn settle_next(spool: &mut Spool, how: Settle) {
    let message = spool.receive("q", 1).remove(0);
    assert!(spool.settle(&message, how));
}

fn pass(spool: &mut Spool, seconds: u64) {
    for _ in 0..seconds {
        spool.advance_and_commit(1);
    }
}

fn fill_for_a_sweep(spool: &mut Spool) {
    for _ in 0..42 {
        spool.fill(100);
    }
}

#[test]
fn repeat_is_stored_however_the_first_job_was_dropped() {
    let ends: [fn(&mut Spool); 9] = [
        |spool| pass(spool, 65),
        |spool| {
            spool.set(Setting::DeadLetterExpired(true));
            pass(spool, 65);
        },
        |spool| drop(spool.manage("q", Manage::DeleteMessage(2))),
        |spool| drop(spool.manage("q", PURGE)),
        |spool| {
            fill_for_a_sweep(spool);
            spool.manage("q", PURGE).expect("purged");
        },
        |spool| {
            fill_for_a_sweep(spool);
            spool.manage("q", PURGE).expect("purged");
            pass(spool, 1);
        },
        |spool| settle_next(spool, NACK),
        |spool| {
            spool.receive("q", 1);
            pass(spool, 32);
        },
        |spool| {
            spool.set(Setting::DeadLetter(Some("dead".into())));
            settle_next(spool, Settle::DeadLetter(None));
        },
    ];
    for (case, end) in ends.into_iter().enumerate() {
        let mut spool = spool();
        spool.send(&[job(1, "acked"), job(2, "dropped")]).expect("sent");
        settle_next(&mut spool, Settle::Ack);
        end(&mut spool);
        spool.fail_over();
        assert!(!is_stored(&mut spool, keyed("dropped", "body")), "case {case}: a direct send is a retry");
        assert!(!is_stored(&mut spool, job(3, "acked")), "case {case}");
        assert!(is_stored(&mut spool, job(4, "dropped")), "case {case}");
        assert!(!is_stored(&mut spool, job(5, "dropped")), "case {case}");
    }
}

#[test]
fn redriven_job_suppresses_its_repeat_again() {
    let mut spool = spool();
    spool.set(Setting::DeadLetter(Some("dead".into())));
    spool.send(&[job(1, "k")]).expect("sent");
    settle_next(&mut spool, NACK);
    spool.run_task("dead", redrive(None));
    assert!(!is_stored(&mut spool, job(2, "k")));
    settle_next(&mut spool, Settle::Ack);
    spool.fail_over();
    assert!(!is_stored(&mut spool, job(3, "k")));
}

#[test]
fn key_of_a_merged_job_follows_its_holder() {
    let mut spool = spool();
    spool.send(&[committed("shop", 1, unique("a"))]).expect("sent");
    let mut merged = job(2, "k");
    merged.content.unique_key = Some("a".into());
    assert!(!is_stored(&mut spool, merged));
    spool.manage("q", Manage::DeleteMessage(1)).expect("deleted");
    assert!(is_stored(&mut spool, job(3, "k")));
}

#[test]
fn pending_job_lives_as_long_as_its_repeat() {
    let mut spool = spool();
    let with_ttl = |commit| Message { ttl_seconds: Some(30), ..job(commit, "k") };
    spool.send(&[with_ttl(1)]).expect("sent");
    pass(&mut spool, 29);
    assert!(!is_stored(&mut spool, with_ttl(2)));
    pass(&mut spool, 29);
    assert_eq!(spool.counts("q"), [1, 0, 0, 0]);
    pass(&mut spool, 2);
    assert_eq!(spool.counts("q"), [0; 4]);
}

#[test]
fn drops_take_an_entry_for_64_messages_and_only_during_the_window() {
    let mut spool = spool();
    let entries =
        |spool: &Spool| spool.primary.queues[&spool.primary.names["q"]].dropped.pages.values().flatten().count();
    spool.fill(63);
    spool.manage("q", PURGE).expect("purged");
    assert_eq!(entries(&spool), 0, "the queue has no keys");
    spool.send(&[job(1, "k")]).expect("sent");
    spool.fill(62);
    settle_next(&mut spool, Settle::Ack);
    assert_eq!(entries(&spool), 0, "an ack stores nothing");
    for _ in 0..62 {
        settle_next(&mut spool, NACK);
    }
    assert_eq!(entries(&spool), 1);
    pass(&mut spool, 601);
    spool.fail_over();
    assert_eq!(entries(&spool), 0);
}

#[test]
fn drops_move_with_their_queue() {
    for is_purged in [false, true] {
        let mut world = World::new(1, true);
        world.source.primary.set_cluster_version(Version::Seven);
        world.source.send(&[job(1, "acked"), job(2, "early"), job(3, "late"), job(4, "moved")]).expect("sent");
        settle_next(&mut world.source, Settle::Ack);
        world.source.manage("q", Manage::DeleteMessage(2)).expect("deleted");
        if is_purged {
            fill_for_a_sweep(&mut world.source);
            world.source.manage("q", PURGE).expect("purged");
        }
        world.start();
        for _ in 0..if is_purged { 20 } else { 4 } {
            world.step(&mut Vec::new());
        }
        if is_purged {
            pass(&mut world.source, 1);
        } else {
            world.source.manage("q", Manage::DeleteMessage(3)).expect("deleted");
        }
        world.finish();
        let target = &mut world.target;
        assert_eq!(target.manage("q", Manage::DeleteMessage(4)).is_err(), is_purged);
        target.fail_over();
        let stored =
            [job(5, "acked"), job(6, "early"), job(7, "late"), job(8, "moved")].map(|job| is_stored(target, job));
        assert_eq!(stored, [false, true, true, true], "purged: {is_purged}");
    }
}
