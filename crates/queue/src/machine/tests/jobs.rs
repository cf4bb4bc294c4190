//! Delivery limits, snoozes and unique keys.

use super::moves::World;
use super::*;
use crate::Rate;

fn spool_with(setting: Setting) -> Spool {
    let mut spool = Spool::in_version(Version::Five, Settings::default());
    spool.set(setting);
    spool
}

#[test]
fn max_in_flight_counts_running_leases() {
    let mut spool = spool_with(Setting::MaxInFlight(Some(2)));
    spool.fill(10);
    let first = spool.receive("q", 10);
    assert_eq!((ids_of(&first), spool.ids("q")), (vec![1, 2], vec![]));
    assert!(spool.settle(&first[0], Settle::Ack));
    let third = spool.receive("q", 10);
    assert_eq!(ids_of(&third), [3]);
    spool.advance_and_commit(31);
    assert_eq!(spool.ids("q"), [2, 4]);
    assert!(!spool.settle(&third[0], Settle::Extend(30)), "a lease that ran out must not become a third");
    spool.hand_over();
    assert_eq!(spool.ids("q").len(), 2);
}

#[test]
fn saturated_group_holds_up_no_other_message() {
    let mut spool = spool_with(Setting::MaxInFlightPerGroup(Some(1)));
    let urgent = with(Content { priority: 9, ..grouped("a").content });
    spool
        .send(&[urgent.clone(), urgent, grouped("b"), grouped("b"), Message::default(), Message::default()])
        .expect("sent");
    let received = spool.receive("q", 10);
    assert_eq!(ids_of(&received), [1, 3, 5, 6]);
    let only_a = Receive { max: 9, groups: vec!["a".into()], ..Receive::default() };
    assert_eq!(spool.receive_with("q", only_a.clone()), []);
    assert!(spool.settle(&received[0], Settle::Ack));
    assert_eq!(ids_of(&spool.receive_with("q", only_a)), [2]);
}

#[test]
fn group_limit_shortens_an_sqs_fifo_run() {
    let mut spool = Spool::in_version(Version::Five, Settings { ordered: true, ..Settings::default() });
    spool.set(Setting::MaxInFlightPerGroup(Some(2)));
    spool.send(&["a", "a", "a", "b"].map(grouped)).expect("sent");
    assert_eq!(ids_of(&spool.receive_with("q", Receive { max: 9, sqs: true, ..Receive::default() })), [1, 2, 4]);
}

#[test]
fn rate_paces_deliveries_and_wakes_receivers() {
    for (rate, expected) in [(5.0, [5, 5, 5, 5]), (0.5, [1, 0, 1, 0])] {
        let mut spool = spool_with(Setting::MaxDeliveriesPerSecond(Some(Rate::new(rate))));
        spool.fill(100);
        spool.advance_and_commit(10);
        for count in expected {
            assert_eq!(!std::mem::take(&mut spool.primary.woken).is_empty(), count > 0);
            assert_eq!(spool.ids("q").len(), count);
            spool.advance_and_commit(1);
        }
    }
    for rate in [0.0, -1.0, f64::NAN, 1e7] {
        let mut settings = Settings::default();
        settings.set(Setting::MaxDeliveriesPerSecond(Some(Rate::new(rate))));
        assert!(settings.check().is_err());
    }
}

#[test]
fn snooze_uses_no_attempt_and_survives_a_failover() {
    let mut spool = spool_with(Setting::MaxAttempts(1));
    spool.fill(1);
    for _ in 0..3 {
        let message = spool.receive("q", 1).remove(0);
        assert_eq!(message.attempts, 1);
        assert!(spool.settle(&message, Settle::Snooze(10)));
        assert!(!spool.settle(&message, Settle::Ack));
        spool.fail_over();
        spool.advance_and_commit(9);
        assert_eq!(spool.counts("q"), [0, 1, 0, 0]);
        spool.advance_and_commit(1);
    }
}

#[test]
fn unique_key_is_held_while_its_message_is_pending() {
    let mut spool = spool_with(Setting::MaxMessages(Some(1)));
    for (id, end) in [(1, Settle::Ack), (2, Settle::DeadLetter(None))] {
        assert_eq!(spool.send(&[unique("a"), unique("a")]), sent(&[(id, false), (id, true)]));
        for how in [NACK, Settle::Snooze(1), end] {
            spool.fail_over();
            spool.advance_and_commit(1);
            let message = spool.receive("q", 1).remove(0);
            assert_eq!(message.content.unique_key.as_deref(), Some("a"));
            assert_eq!(spool.send(&[unique("a")]), sent(&[(id, true)]));
            assert!(spool.settle(&message, how));
        }
    }
    assert_eq!(spool.send(&[unique("a")]), sent(&[(3, false)]));
    spool.manage("q", Manage::Purge { clear_dedup: false }).expect("purged");
    assert_eq!(spool.send(&[unique("a")]), sent(&[(1_025, false)]));
}

#[test]
fn unique_keys_and_limits_move_with_their_queue() {
    let mut world = World::new(1, true);
    world.source.primary.set_cluster_version(Version::Five);
    world.source.set(Setting::MaxInFlight(Some(1)));
    world.source.send(&[unique("a"), unique("b")]).expect("sent");
    world.start();
    world.finish();
    world.target.fail_over();
    assert_eq!(world.target.send(&[unique("b")]), sent(&[(2, true)]));
    assert_eq!(world.target.ids("q"), [1]);
}

#[test]
fn new_requests_wait_for_the_upgrade() {
    let mut spool = Spool::in_version(Version::Four, Settings::default());
    let mut settings = Settings::default();
    settings.set(Setting::MaxInFlight(Some(1)));
    for request in [
        Request::Send(Batch::new(vec![unique("a")]).expect("valid")),
        Request::Settle(vec![(String::new(), Settle::Snooze(1))]),
        Request::Manage(Manage::Patch(vec![Setting::MaxInFlight(None)])),
        Request::Manage(Manage::Put { settings, unlisted: true }),
        Request::PlanCompaction,
    ] {
        assert_eq!(spool.run("q", request), Err(Error::UpgradeNeeded));
    }
}

#[test]
fn max_bytes_is_reached_while_it_rejects_sends() {
    let mut spool = spool_with(Setting::MaxBytes(Some(100)));
    let message = [with(Content { body: vec![0; 60].into(), ..Content::default() })];
    let is_reached = |spool: &Spool| spool.describe("q").limits().any(|limit| limit.reached);
    spool.send(&message).expect("it fits");
    assert!(!is_reached(&spool));
    assert!(spool.send(&message).is_err() && is_reached(&spool));
    spool.manage("q", Manage::DeleteMessage(1)).expect("deleted");
    assert!(!is_reached(&spool));
}
