//! Tests that time during which a spool is down does not count toward retention.

use super::moves::World;
use super::*;

fn with_backlog() -> Spool {
    let mut spool = Spool::in_version(Version::Four, Settings { retention_seconds: 600, ..Settings::default() });
    spool.fill(3);
    spool.send(&[grouped("g")]).expect("sent");
    let failed = spool.receive("q", 1).remove(0);
    assert!(spool.settle(&failed, Settle::DeadLetter(None)));
    spool
}

impl Spool {
    /// Lets time pass while the primary runs.
    fn serve(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.advance_and_commit(1);
        }
    }

    fn stay_down(&mut self, seconds: u64) {
        self.wall += seconds * 1_000;
        self.fail_over();
    }

    /// Stored, overdue and expired messages.
    fn ages(&self) -> [u64; 3] {
        let Description { ready, dead, overdue, expired, .. } = self.describe("q");
        [ready + dead, overdue, expired]
    }
}

#[test]
fn a_backlog_expires_on_time_while_the_spool_is_up() {
    let mut spool = with_backlog();
    spool.serve(599);
    assert_eq!(spool.ages(), [4, 0, 0]);
    spool.serve(4);
    assert_eq!(spool.ages(), [0, 0, 4]);
    let records = spool.log.len();
    spool.serve(600);
    assert_eq!(spool.log.len(), records, "an empty queue needs no heartbeat");
}

#[test]
fn an_outage_longer_than_the_retention_expires_nothing() {
    let mut spool = with_backlog();
    spool.serve(590);
    spool.stay_down(86_400);
    spool.serve(300);
    spool.stay_down(1);
    spool.serve(295);
    assert_eq!(spool.ages(), [4, 4, 0]);
    spool.serve(10);
    assert_eq!(spool.ages(), [0, 0, 4]);
}

#[test]
fn regular_outages_only_postpone_expiry() {
    let mut spool = with_backlog();
    for _ in 0..2 {
        spool.serve(240);
        spool.stay_down(200);
    }
    spool.serve(190);
    assert_eq!(spool.ages(), [4, 4, 0]);
    // An outage counts from the heartbeat before it, which is up to a minute earlier.
    spool.serve(80);
    assert_eq!(spool.ages(), [0, 0, 4]);
}

#[test]
fn overdue_messages_stay_after_a_move() {
    let mut world = World::new(0, false);
    world.source = with_backlog();
    world.target.version = Version::Four;
    world.target.fail_over();
    world.source.stay_down(3_600);
    world.source.serve(1);
    world.start();
    world.finish();
    world.target.serve(500);
    assert_eq!(world.target.ages(), [4, 4, 0]);
}
