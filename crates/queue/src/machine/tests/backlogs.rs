//! The work of one step does not depend on the backlog, or on the number of idle queues.

use super::moves::World;
use super::*;

const PURGE: Manage = Manage::Purge { clear_dedup: false };

fn cost_of<T>(step: impl FnOnce() -> T) -> u64 {
    let before = cost::units();
    step();
    cost::units() - before
}

fn fill_groups(spool: &mut Spool, messages: usize) {
    for batch in 0..messages / 100 {
        spool.send(&Vec::from_iter((0..100).map(|index| grouped(&format!("{batch}-{index}"))))).expect("sent");
    }
}

#[test]
fn steps_cost_the_same_with_twice_the_backlog() {
    for ordered in [false, true] {
        let costs = [9_000, 18_000].map(|messages| {
            let settings = Settings { ordered, retention_seconds: 60, ..Settings::default() };
            let mut spool = Spool::in_version(Version::Five, settings);
            fill_groups(&mut spool, messages);
            let mut costs = vec![cost_of(|| spool.hand_over())];
            costs.push(cost_of(|| assert_eq!(spool.ids("q").len(), 100)));
            costs.push(cost_of(|| spool.begin_epoch()));
            costs.push(cost_of(|| (spool.primary.take_deferred_states(), spool.primary.checkpoint())));
            while spool.describe("q").expired == 0 {
                costs.push(cost_of(|| spool.advance_and_commit(5)));
            }
            costs.push(cost_of(|| spool.manage("q", PURGE)));
            costs
        });
        assert_eq!(costs[0], costs[1]);
    }
}

#[test]
fn new_epoch_drops_many_leases_in_steps() {
    let mut spool = Spool::in_version(Version::Five, Settings::default());
    for _ in 0..100 {
        spool.fill(100);
        spool.receive("q", 100);
    }
    spool.begin_epoch();
    assert_eq!(spool.ids("q"), []);
    spool.advance_and_commit(0);
    assert_eq!(spool.counts("q"), [10_000, 0, 0, 0]);
    let first = spool.receive("q", 1).remove(0);
    assert_eq!((first.id, first.attempts), (1, 1));
}

#[test]
fn large_purge_is_exact_before_its_sweep() {
    let settings = Settings { dead_letter: Some("dead".into()), ..Settings::default() };
    let mut spool = Spool::in_version(Version::Five, settings);
    spool.send(&[grouped("a"), grouped("b"), unique("c")]).expect("sent");
    let leased = spool.receive("q", 3);
    fill_groups(&mut spool, 5_000);
    assert!(spool.settle(&leased[0], Settle::DeadLetter(None)));
    assert!(matches!(spool.manage("q", PURGE), Ok(Response::Purged(5_002, _))));
    assert!(!spool.settle(&leased[1], Settle::Ack));
    spool.fail_over();
    assert_eq!((spool.ids("q"), spool.run("q", Request::Peek(2))), (vec![], Err(Error::MessageNotFound)));

    // The dead letter returns into a chunk that is not swept yet.
    spool.manage("dead", redrive(None)).expect("started");
    let step = spool.primary.due_steps().remove(0);
    spool.commit(Handled::Propose(step)).expect("applied");
    spool.send(&[unique("c")]).expect("sent");
    for chunks in [6, 2] {
        spool.fail_over();
        assert_eq!((spool.payloads.len(), spool.ids("q")), (chunks, vec![1, 5_121]));
        spool.advance_and_commit(0);
    }
    assert!(spool.copy.chunks.purges.0.is_empty());
}

#[test]
fn move_leaves_purged_messages_behind_and_frees_its_source() {
    let mut world = World::new(1, true);
    world.source.primary.set_cluster_version(Version::Five);
    world.source.set(Setting::DeadLetter(Some("dead".into())));
    fill_groups(&mut world.source, 5_000);
    let failing = world.source.receive("q", 1).remove(0);
    assert!(world.source.settle(&failing, Settle::DeadLetter(None)));
    world.source.manage("q", PURGE).expect("purged");
    fill_groups(&mut world.source, 4_200);
    world.start();
    world.finish();
    assert_eq!((world.target.counts("q")[0], world.target.counts("dead")[0]), (4_200, 1));
}

#[test]
fn timers_are_exact_among_many_idle_queues() {
    let mut spool = Spool::in_version(Version::Five, Settings { retention_seconds: 60, ..Settings::default() });
    for number in 0..2_000 {
        spool.create(&format!("idle-{number}"), Settings::default());
    }
    spool.send(&[Message { delay_ms: Some(3_000), ..Message::default() }]).expect("sent");
    spool.advance_and_commit(2);
    assert!(cost_of(|| spool.advance(0)) <= 2 * 41, "each replica visits a fiftieth of the queues");
    spool.advance_and_commit(1);
    assert_eq!(spool.counts("q"), [1, 0, 0, 0]);
    for tick in 0..670 {
        spool.advance_and_commit((tick % 10 == 0).into());
    }
    assert_eq!(spool.describe("q").expired, 1);
}

#[test]
fn idle_queues_cost_a_tick_nothing_and_delay_no_expiry() {
    let costs = [50, 5_000].map(|queues| {
        let mut spool = Spool::in_version(Version::Eight, Settings { retention_seconds: 60, ..Settings::default() });
        for number in 0..queues {
            spool.create(&format!("idle-{number}"), Settings::default());
        }
        spool.fill(1);
        for _ in 0..62 {
            assert_eq!(spool.describe("q").overdue, 0, "a heartbeat was missed");
            spool.advance_and_commit(1);
        }
        assert_eq!(spool.describe("q").expired, 1);
        cost_of(|| spool.advance_and_commit(1))
    });
    assert_eq!(costs[0], costs[1]);
}

#[test]
fn health_checks_skip_idle_queues() {
    let costs = [50, 500].map(|queues| {
        let mut spool = Spool::in_version(Version::Eight, Settings { max_messages: Some(5), ..Settings::default() });
        for number in 0..queues {
            spool.create(&format!("idle-{number}"), Settings::default());
        }
        spool.fill(4);
        spool.advance_and_commit(1);
        cost_of(|| {
            assert!(spool.primary.troubles().is_empty());
            assert_eq!(Vec::from_iter(spool.primary.describe_watched().into_iter().map(|queue| queue.name)), ["q"]);
        })
    });
    assert_eq!(costs[0], costs[1]);
}

#[test]
fn heartbeats_and_empty_receives_keep_the_revision() {
    let mut spool = Spool::in_version(Version::Eight, Settings::default());
    spool.create("empty", Settings::default());
    spool.fill(1);
    let (revision, logged_at) = (spool.primary.revision(), spool.primary.meta.time);
    for _ in 0..13 {
        spool.advance_and_commit(10);
        assert!(spool.ids("empty").is_empty());
    }
    assert!(spool.primary.meta.time > logged_at && spool.primary.revision() == revision);
    spool.receive("q", 1);
    assert_ne!(spool.primary.revision(), revision);
}
