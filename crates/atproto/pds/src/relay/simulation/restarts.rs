//! Tests the verdict after a startup, before anything is written.

use super::*;

/// Regression: an upgrade or a restore leaves no stored cursor, and every event then counted as read.
#[test]
fn startup_without_a_stored_cursor_finds_only_real_faults() {
    use Condition::{GaveUp, Throttled, Up, WithoutStatus};
    for (condition, is_fault) in [(Up, false), (WithoutStatus, false), (Throttled, true), (GaveUp, true)] {
        for seed in 0..20 {
            let (mut world, mut random) = with_reading_relay(seed, 130);
            world.relay.condition = condition;
            world.send(0, false);
            world.send(1, false);
            let events = world.events.len();
            if condition == GaveUp {
                // A restore. After an upgrade, this relay cannot be told from one that has every event.
                world.state.values.revoke_single_use();
            } else {
                world.state.values = State::default().values;
            }
            world.restart();
            world.run(70, &mut random);
            assert_eq!((world.is_reported(), world.events.len()), (is_fault, events), "{condition:?}");
            let requests = world.requests;
            world.restart();
            world.run(70, &mut random);
            assert_eq!(world.is_reported(), is_fault, "{condition:?}");
            assert!(condition == Throttled || world.requests == requests, "{condition:?} is dialed again");
        }
    }
}

/// Regression: a minute without a subscriber after an upgrade was a fault, although the relay had every event.
#[test]
fn absent_relay_is_a_notice_from_an_upgrade_until_a_write() {
    for condition in [Condition::GaveUp, Condition::Down, Condition::Removed] {
        for seed in 0..20 {
            let (mut world, mut random) = with_reading_relay(seed, 130);
            let (events, requests) = (world.events.len(), world.requests);
            world.relay.condition = condition;
            world.state.values = State::default().values;
            for _ in 0..2 {
                world.restart();
                world.run(300, &mut random);
                assert_eq!((world.health.fault(), world.health.notice().is_some()), (None, true));
            }
            assert_eq!(world.requests, requests);
            // Without a stored cursor, any subscriber passes for a relay that lacks the method.
            if condition != Condition::Removed {
                world.disturb(&mut random);
                world.run(300, &mut random);
            }
            assert_eq!((world.health.fault(), world.events.len()), (None, events), "{condition:?}, seed {seed}");
            world.send(0, false);
            world.restart();
            world.run(70, &mut random);
            assert_eq!((world.health.fault(), world.is_reported()), (Some(Fault::Unread), true));
        }
    }
}

/// Regression: a restart forgot that such a relay had accepted a crawl request, so its latest events were unread.
#[test]
fn relay_without_the_method_stays_healthy_across_a_restart() {
    let (mut world, mut random) = with_new_relay(0, Condition::WithoutStatus);
    world.run(1, &mut random);
    world.send(0, false);
    world.request_crawl();
    world.run(30, &mut random);
    world.send(0, false);
    world.restart();
    world.run(130, &mut random);
    assert_eq!((world.health.fault(), world.relay.identities.len() as u64), (None, ACCOUNTS));
}

/// Regression: a minute without a subscriber after a startup was a fault, which a stranger's subscription ended.
#[test]
fn stranger_with_a_cursor_neither_begins_nor_ends_a_fault() {
    use Condition::{Down, GaveUp, Removed, Throttled, Up};
    for (before, seconds) in [(Up, 1), (Down, 1), (Down, 130)] {
        for after in [Up, Throttled, GaveUp, Down, Removed] {
            for stranger_from in [0, 100, 400] {
                let (mut world, mut random) = with_reading_relay(0, 130);
                world.relay.condition = before;
                world.send(0, false);
                world.run(seconds, &mut random);
                world.relay.condition = after;
                world.restart();
                for second in 0..400 {
                    world.has_stranger = second >= stranger_from;
                    world.run(1, &mut random);
                    // A relay that reconnects and catches up ends its own fault, at the first check.
                    let has_confirmed = (after == Up || (before, after) == (Up, Throttled)) && second >= 5;
                    // A cursor is judged at the first check after the deadline.
                    let due = if after == Throttled { 66 } else { 64 };
                    let fault = (seconds + second >= due && !has_confirmed).then_some(Fault::Unread);
                    assert_eq!(world.health.fault(), fault, "{before:?}, then {after:?}, {stranger_from} {second}");
                }
            }
        }
    }
}

#[test]
fn stall_that_began_before_a_restart_is_a_fault_whoever_subscribes() {
    use Condition::{CutOff, Down, Throttled};
    for (condition, seconds) in [(Throttled, 0), (Throttled, 20), (CutOff, 20), (Down, 20)] {
        for stranger in [None, Some(None), Some(Some(1))] {
            let (mut world, mut random) = with_reading_relay(0, 130);
            world.relay.condition = condition;
            world.send(0, false);
            world.run(seconds, &mut random);
            world.restart();
            world.run(10, &mut random);
            world.restart();
            world.requests = 0;
            if let Some(cursor) = stranger {
                world.subscribe_stranger(cursor);
            }
            world.run(70, &mut random);
            assert_eq!(world.health.fault(), Some(Fault::Unread), "{condition:?} for {seconds} s, {stranger:?}");
            assert!(world.local().subscribed || world.requests == 0, "a startup dials no relay");
            world.restart();
            world.relay.condition = Condition::Up;
            world.run(10, &mut random);
            assert_eq!((world.health.fault(), world.is_idle), (None, true));
        }
    }
}

#[test]
fn stranger_without_a_cursor_begins_no_fault() {
    for knows_host in [false, true] {
        for restarts in [false, true] {
            let (mut world, mut random) = with_reading_relay(0, 200);
            world.relay = Relay { knows_host, condition: Condition::CutOff, ..Relay::default() };
            if restarts {
                world.restart();
            }
            for _ in 0..2 {
                world.subscribe_stranger(None);
                world.run(130, &mut random);
                assert!(world.health.fault().is_none() && world.health.notice().is_some(), "{knows_host} {restarts}");
                world.restart();
            }
            world.send(0, false);
            world.run(130, &mut random);
            assert_eq!(world.health.fault(), Some(Fault::Unread));
        }
    }
}

/// Regression: each restart began the minute again, and a stranger at the relay's cursor decided the verdict.
#[test]
fn unconfirmed_write_is_a_fault_despite_restarts_and_strangers() {
    for condition in [Condition::Throttled, Condition::CutOff, Condition::Down] {
        for (has_stranger, keeps_writing) in [(false, false), (true, false), (false, true)] {
            let (mut world, mut random) = with_reading_relay(0, 130);
            world.relay.condition = condition;
            world.send(0, false);
            for fault in [None, None, Some(Fault::Unread), Some(Fault::Unread)] {
                world.restart();
                if has_stranger {
                    world.subscribe_stranger(Some(world.relay.cursor as u64));
                }
                if keeps_writing {
                    world.send(0, false);
                }
                world.run(25, &mut random);
                assert_eq!(world.health.fault(), fault, "{condition:?} {has_stranger} {keeps_writing}");
                assert_eq!(world.is_idle, !keeps_writing);
            }
        }
    }
}

#[test]
fn startup_without_an_unconfirmed_write_makes_no_request() {
    for (mut world, mut random) in [with_reading_relay(0, 130), with_new_relay(0, Condition::CutOff)] {
        world.requests = 0;
        for _ in 0..2 {
            world.restart();
            world.run(700, &mut random);
        }
        assert_eq!((world.requests, world.health.fault()), (0, None));
    }
}

/// Regression: a write that the relay had read just before a stop became a fault, which a stranger could end.
#[test]
fn write_before_a_clean_stop_is_a_fault_only_if_it_was_unread() {
    use Condition::{CutOff, Down, GaveUp, Throttled, Up};
    for (before, fault) in [(Up, None), (Throttled, Some(Fault::Unread)), (Down, Some(Fault::Unread))] {
        for after in [CutOff, Down, GaveUp] {
            for seconds in 1..5 {
                let (mut world, mut random) = with_reading_relay(seconds, 130);
                world.relay.condition = before;
                world.send(0, false);
                world.send(1, false);
                let events = world.events.len();
                world.run(seconds, &mut random);
                world.stop_cleanly();
                world.relay.condition = after;
                world.restart();
                world.requests = 0;
                world.run(130, &mut random);
                assert_eq!((world.health.fault(), world.requests), (fault, 0), "{before:?}, then {after:?}");
                world.subscribe_stranger(Some(events as u64));
                world.run(130, &mut random);
                assert_eq!((world.health.fault(), world.events.len()), (fault, events), "{before:?}, then {after:?}");
            }
        }
    }
}
