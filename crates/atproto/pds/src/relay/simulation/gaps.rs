//! Tests relays whose cursors are current although events did not arrive.

use super::*;

impl World {
    fn write(&mut self, events: usize) {
        for _ in 0..events {
            self.send(0, false);
        }
    }

    fn has_notice(&self, words: &str) -> bool {
        self.health.notice().is_some_and(|notice| notice.contains(words))
    }

    /// Restarts without three events that the relay has read, and returns its cursor.
    fn roll_back(&mut self) -> u64 {
        self.relay.cursor = self.events.len() + 3;
        self.relay.reported = self.relay.cursor;
        self.restart();
        self.relay.cursor as u64
    }

    fn stored_line(&self, prefix: &str) -> String {
        let values = self.state.values.with_prefix(prefix, self.state.newest);
        String::from_iter(values.map(|value| format!("{} {}\n", value.name, String::from_utf8_lossy(&value.bytes))))
    }
}

#[test]
fn accounts_are_announced_again_only_if_unread_events_expired() {
    for seed in 0..50 {
        for missed in [0, 1] {
            let (mut world, mut random) = with_reading_relay(seed, 130);
            world.relay.announcements = 0;
            world.relay.condition = Condition::Down;
            world.expired_through = world.events.len() + missed;
            world.write(5);
            world.run(1 + random.below(100), &mut random);
            world.disturb(&mut random);
            assert_eq!(world.relay.announcements, 0);
            world.relay.condition = Condition::Up;
            world.disturb(&mut random);
            world.run(300, &mut random);
            assert_eq!((world.relay.announcements, world.health.fault()), (missed as u32, None), "seed {seed}");
        }
    }
}

#[test]
fn unresolved_account_is_a_notice_until_the_relay_counts_it() {
    for events_per_second in [0, 1] {
        for unresolved in [0, 1, ACCOUNTS] {
            let (mut world, mut random) = with_new_relay(0, Condition::Up);
            world.relay.unresolved.extend(0..unresolved);
            for _ in 0..130 {
                world.write(events_per_second);
                world.run(1, &mut random);
                assert!(unresolved > 0 || !world.has_notice("DID resolution"));
            }
            world.restart();
            assert_eq!(world.has_notice("DID resolution"), unresolved > 0);
            world.relay.unresolved.clear();
            for account in 0..ACCOUNTS {
                world.send(account, true);
            }
            world.run(70, &mut random);
            assert_eq!((world.health.fault(), world.health.notice()), (None, None));
        }
    }
}

#[test]
fn rollback_is_a_notice_until_a_write_makes_it_a_fault() {
    for seed in 0..20 {
        let (mut world, mut random) = with_reading_relay(seed, 130);
        let cursor = world.roll_back();
        world.run(2, &mut random);
        world.disturb(&mut random);
        assert!(world.has_notice("ahead") && world.is_idle, "seed {seed}");
        world.write(4);
        world.run(130, &mut random);
        world.restart();
        assert_eq!(world.health.fault(), Some(Fault::Ahead(cursor)));
    }
}

#[test]
fn rollback_is_found_if_writes_pass_the_cursor_before_any_check() {
    for is_rejected in [false, true] {
        let (mut world, mut random) = with_reading_relay(0, 130);
        let cursor = world.roll_back();
        if is_rejected {
            world.tick_relay(&mut random);
            world.lowest_cursor = 0;
        }
        world.write(4);
        world.run(70, &mut random);
        assert_eq!(world.health.fault(), Some(Fault::Ahead(cursor)));
    }
}

#[test]
fn future_cursors_of_strangers_cause_only_a_few_checks() {
    let (mut world, mut random) = with_reading_relay(0, 130);
    world.restart();
    world.requests = 0;
    for ahead in 1..=100 {
        world.future_cursor = world.local().seq + ahead;
        world.run(1, &mut random);
        assert_eq!((world.health.fault(), world.health.notice(), world.is_idle), (None, None, true));
    }
    assert_eq!(world.requests, 20);
}

#[test]
fn stored_evidence_matches_the_golden_file() {
    let (mut world, mut random) = with_new_relay(0, Condition::Up);
    world.relay.unresolved.extend(0..ACCOUNTS);
    world.run(130, &mut random);
    world.relay.reported = 9;
    let mut lines = String::new();
    for condition in [Condition::Down, Condition::Idle] {
        world.restart();
        world.relay.condition = condition;
        world.future_cursor = 9;
        world.tick_server();
        world.restart();
        assert!(world.has_notice("ahead"));
        lines += &world.stored_line("once.relay-future.");
    }
    lines += &world.stored_line("relay.");
    assert_eq!(lines, include_str!("../../../golden/relay-gaps-1.txt"));
}
