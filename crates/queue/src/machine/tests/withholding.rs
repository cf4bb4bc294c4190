//! What happens while a delivery limit withholds ready messages, and what the primary reports.

use super::*;
use crate::Rate;

fn limited(limit: Setting) -> Spool {
    let settings = Settings { retention_seconds: 60, lease_seconds: 3_600, ..Settings::default() };
    let mut spool = Spool::in_version(Version::Six, settings);
    spool.set(limit);
    spool
}

fn limits() -> [Setting; 3] {
    [
        Setting::MaxInFlight(Some(1)),
        Setting::MaxInFlightPerGroup(Some(1)),
        Setting::MaxDeliveriesPerSecond(Some(Rate::new(0.001))),
    ]
}

fn pass(spool: &mut Spool, seconds: u64, worker_waits: bool) {
    for _ in 0..seconds / 5 {
        if worker_waits {
            assert_eq!(spool.receive("q", 1), []);
        }
        spool.advance_and_commit(5);
        spool.advance_and_commit(0);
    }
}

fn is_withheld(spool: &mut Spool, groups: &[&str]) -> bool {
    let groups = groups.iter().map(|group| (*group).to_owned()).collect();
    spool.run("q", Request::Receive(Receive { max: 1, groups, ..Receive::default() }))
        == Ok(Response::Messages(Vec::new(), Some(0)))
}

#[test]
fn retention_waits_behind_a_limit_on_every_replica_and_a_ttl_does_not() {
    for limit in limits() {
        let mut spool = limited(limit);
        spool.send(&[grouped("a"), grouped("a"), Message { ttl_seconds: Some(30), ..grouped("a") }]).expect("sent");
        spool.receive("q", 1);
        pass(&mut spool, 200, true);
        assert_eq!((spool.counts("q"), spool.describe("q").expired), ([1, 0, 1, 0], 1));
        spool.fail_over();
        pass(&mut spool, 45, false);
        assert_eq!(spool.counts("q"), [2, 0, 0, 0]);
        pass(&mut spool, 20, false);
        assert_eq!(spool.counts("q"), [0; 4]);
    }
}

#[test]
fn dead_messages_expire_behind_a_limit() {
    let mut spool = limited(Setting::MaxInFlight(Some(1)));
    spool.fill(3);
    let first = spool.receive("q", 1).remove(0);
    assert!(spool.settle(&first, Settle::DeadLetter(None)));
    spool.receive("q", 1);
    pass(&mut spool, 70, true);
    assert_eq!(spool.counts("q"), [1, 0, 1, 0]);
}

#[test]
fn withholding_protects_but_is_not_logged_before_the_upgrade() {
    let mut spool = Spool::in_version(Version::Five, Settings { retention_seconds: 60, ..Settings::default() });
    spool.set(Setting::MaxDeliveriesPerSecond(Some(Rate::new(0.001))));
    spool.fill(2);
    spool.receive("q", 1);
    pass(&mut spool, 100, true);
    assert_eq!((spool.describe("q").expired, spool.primary.version), (0, Version::Five));
    spool.fail_over();
}

#[test]
fn receive_says_whether_a_limit_withholds_its_messages() {
    for limit in limits() {
        let mut spool = limited(limit);
        spool.send(&[grouped("a"), Message { delay_ms: Some(60_000), ..grouped("b") }]).expect("sent");
        spool.receive("q", 1);
        assert!(!is_withheld(&mut spool, &[]));
        spool.send(&[grouped("a")]).expect("sent");
        assert_eq!([&[][..], &["a"], &["b"]].map(|groups| is_withheld(&mut spool, groups)), [true, true, false]);
        spool.manage("q", Manage::SetPaused(true)).expect("paused");
        assert!(!is_withheld(&mut spool, &[]));
    }
}

#[test]
fn expiry_without_a_delivery_is_reported_for_a_day() {
    let mut spool = limited(Setting::MaxInFlight(None));
    spool.fill(3);
    let first = spool.receive("q", 1).remove(0);
    assert!(spool.settle(&first, NACK));
    pass(&mut spool, 70, false);
    spool.fail_over();
    let reported = |spool: &Spool| Vec::from_iter(spool.primary.troubles().iter().map(|one| one.expired_undelivered));
    assert_eq!((spool.describe("q").expired, reported(&spool)), (3, vec![2]));
    spool.advance_and_commit(86_400);
    assert!(reported(&spool).is_empty());
}

#[test]
fn stall_is_reported_while_nobody_extends_the_leases() {
    for (limit, group) in [(Setting::MaxInFlight(Some(1)), None), (Setting::MaxInFlightPerGroup(Some(1)), Some("a"))] {
        let mut spool = limited(limit);
        let stall = |spool: &Spool| spool.primary.troubles().pop().and_then(|trouble| trouble.stall);
        spool.send(&[grouped("a")]).expect("sent");
        let running = spool.receive("q", 1).remove(0);
        pass(&mut spool, 150, true);
        spool.send(&[grouped("a")]).expect("sent");
        pass(&mut spool, 115, true);
        assert_eq!(stall(&spool), None, "nothing has waited for two minutes");
        pass(&mut spool, 5, true);
        assert_eq!(stall(&spool), Some(Stall { group: group.map(str::to_owned), silent_seconds: 270 }));
        assert!(spool.settle(&running, Settle::Extend(3_600)));
        assert_eq!(stall(&spool), None);
    }
}

#[test]
fn dead_letter_is_reported_with_its_expiry_and_every_expiry_afterwards() {
    for (dead_letter, holder) in [(None, "q"), (Some("dead".to_owned()), "dead")] {
        let mut spool =
            Spool::in_version(Version::Eight, Settings { retention_seconds: 60, dead_letter, ..Settings::default() });
        spool.manage("dead", Manage::Patch(vec![Setting::RetentionSeconds(60)])).expect("changed");
        spool.fill(3);
        let received = spool.receive("q", 2);
        assert!(spool.settle(&received[0], Settle::DeadLetter(None)) && spool.settle(&received[1], NACK));
        spool.fail_over();
        let trouble = spool.primary.troubles().remove(0);
        assert_eq!((trouble.queue.as_str(), trouble.dead_letters), (holder, 1));
        assert_eq!(trouble.dead_letters_expire_at, Some(Millis(spool.wall + 60_000)));
        pass(&mut spool, 70, false);
        let troubles = spool.primary.troubles();
        assert!(troubles.iter().all(|trouble| trouble.dead_letters == 0));
        assert_eq!(troubles.iter().map(|trouble| trouble.expired_undelivered).sum::<u64>(), 3);
    }
}
