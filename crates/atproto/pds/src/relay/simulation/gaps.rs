//! Tests relays whose cursors are current although events did not arrive.

use super::*;
use crate::relay::stored;

/// Only the notice of a rollback has these words.
const AHEAD: &str = "ahead of this PDS";

impl World {
    pub(super) fn write(&mut self, events: usize) {
        for _ in 0..events {
            self.send(0, false);
        }
    }

    pub(super) fn has_notice(&self, words: &str) -> bool {
        self.health.notice().is_some_and(|notice| notice.contains(words))
    }

    /// Restarts without three events that the relay has read, and returns its cursor.
    pub(super) fn roll_back(&mut self) -> u64 {
        self.relay.revs.insert(0, Tid::after(None, 2 * self.events.len() as u64 + 1, 0));
        self.relay.cursor = self.events.len() + 3;
        self.relay.reported = self.relay.cursor;
        self.restart();
        self.relay.cursor as u64
    }

    pub(super) fn stored_line(&self, prefix: &str) -> String {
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
fn unresolved_account_is_a_notice_until_it_is_sent_again() {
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
                world.send(account, false);
            }
            world.run(70, &mut random);
            world.restart();
            assert_eq!(world.has_notice("--resync"), unresolved > 0, "a later post brings back no earlier one");
            for account in 0..ACCOUNTS {
                world.send(account, true);
            }
            world.health.audit().resent();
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
        assert!(world.has_notice(AHEAD) && world.is_idle, "seed {seed}");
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
            world.subscribe_stranger(Some(1));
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
    // This value is no longer written, and means nothing.
    let rejected = stored::Entry { word: "rejected", number: 9 };
    let value = stored::change(&world.state, format!("once.relay-future.{URL}"), rejected).unwrap();
    world.state.values.set(&value, world.state.newest);
    let mut lines = world.stored_line("once.relay-future.");
    world.restart();
    assert!(!world.has_notice(AHEAD));
    world.relay.condition = Condition::Idle;
    world.future_cursor = 9;
    world.tick_server();
    world.restart();
    assert!(world.has_notice(AHEAD));
    lines += &world.stored_line("once.relay-future.");
    // The last line is no longer written. `retired_stages_need_no_announcement` reads it.
    lines += &format!("relay.{URL} [\"short\",0]\n");
    assert_eq!(lines, include_str!("../../../golden/relay-gaps-1.txt"));
}

#[test]
fn overtaken_rollback_is_found_despite_strangers_and_restarts() {
    use Condition::{CutOff, Down};
    for seed in 0..50 {
        for (absence, writer) in [(Down, 0), (Down, 1), (CutOff, 0), (CutOff, 1)] {
            let (mut world, mut random) = with_reading_relay(seed, 130);
            world.relay.condition = absence;
            let cursor = world.roll_back();
            world.subscribe_stranger([None, Some(0), Some(1)][random.below(3) as usize]);
            world.write(3);
            // A later commit of the same account replaces the lost revision at the relay.
            world.send(writer, false);
            world.send(writer, false);
            world.run(1 + random.below(20), &mut random);
            world.disturb(&mut random);
            world.relay.condition = Condition::Up;
            world.run(70, &mut random);
            assert_eq!(world.health.fault(), Some(Fault::Ahead(cursor)), "{absence:?}, {writer}, seed {seed}");
        }
    }
}

#[test]
fn crash_just_after_a_late_relay_has_read_is_no_rollback() {
    let (mut world, mut random) = with_reading_relay(0, 130);
    world.relay.condition = Condition::Down;
    world.restart();
    world.write(5);
    world.run(10, &mut random);
    world.relay.condition = Condition::Up;
    world.tick_relay(&mut random);
    world.restart();
    world.run(130, &mut random);
    assert_eq!((world.health.fault(), world.health.notice()), (None, None));
}

#[test]
fn future_cursor_during_an_outage_shows_only_what_the_relay_reports() {
    for is_rolled_back in [false, true] {
        let (mut world, mut random) = with_reading_relay(0, 130);
        world.relay.condition = Condition::Down;
        world.future_cursor = if is_rolled_back { world.roll_back() } else { 9_999 };
        world.run(10, &mut random);
        assert_eq!(world.health.notice(), None);
        world.relay.condition = Condition::Idle;
        world.run(60, &mut random);
        assert_eq!((world.health.fault(), world.has_notice(AHEAD)), (None, is_rolled_back));
    }
}

/// Regression: a value that an older release had left in place made the relay seem ahead.
#[test]
fn retired_values_cause_no_fault() {
    let (mut world, mut random) = with_reading_relay(0, 130);
    assert_eq!(world.stored_line("once.relay-exempt."), include_str!("../../../golden/relay-exempt-1.txt"));
    world.write(5);
    world.run(70, &mut random);
    for line in include_str!("../../../golden/relay-absent-1.txt").lines() {
        let (name, text) = line.split_once(' ').unwrap();
        let value = crate::values::ServerValue { name: name.into(), bytes: text.into(), expires: None };
        world.state.values.set(&value, world.state.newest);
    }
    world.restart();
    world.write(1);
    world.run(130, &mut random);
    assert_eq!((world.health.fault(), world.health.notice()), (None, None));
}

/// Regression: a stranger's cursor from before the rollback hid the skipped posts.
#[test]
fn skipped_posts_are_a_rollback_only_beside_a_lost_revision() {
    for writer in [0, 1] {
        for is_rolled_back in [false, true] {
            let (mut world, mut random) = with_reading_relay(0, 130);
            let cursor = is_rolled_back.then(|| world.roll_back());
            world.relay.unresolved.insert(writer);
            world.restart();
            world.subscribe_stranger(Some(1));
            for _ in 0..3 {
                world.send(writer, false);
            }
            world.run(130, &mut random);
            assert_eq!(world.health.fault(), cursor.map(Fault::Ahead), "{writer}");
        }
    }
}

/// Regression: posts restored the relay's cursor and most of its count before any check succeeded.
#[test]
fn wiped_relay_hears_of_every_account_despite_failed_checks() {
    for (restarts, writers) in [(true, ACCOUNTS), (false, ACCOUNTS - 1)] {
        let (mut world, mut random) = with_reading_relay(0, 130);
        if restarts {
            world.restart();
        }
        world.relay = Relay { knows_host: true, condition: Condition::WithoutMethods, ..Relay::default() };
        for account in 0..writers {
            world.run(1, &mut random);
            world.send(account, false);
        }
        world.run(10, &mut random);
        world.relay.condition = Condition::Up;
        world.run(130, &mut random);
        assert_eq!((world.health.fault(), world.relay.identities.len() as u64), (None, ACCOUNTS), "{restarts}");
    }
}

/// Regression: a relay stops counting an account that moves away, which made every account be announced again.
#[test]
fn account_that_moves_away_causes_no_announcement() {
    let (mut world, mut random) = with_reading_relay(0, 130);
    world.relay.counted.remove(&1);
    world.write(1);
    world.run(130, &mut random);
    assert_eq!((world.health.fault(), world.relay.announcements), (None, 1));
}
