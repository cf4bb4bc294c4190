//! Tests relays that give up, stall, fail or lose their data.

use super::*;

/// Regression: the pause after a crawl request went on although that request had worked.
#[test]
fn relay_that_gives_up_or_drops_the_method_is_asked_before_any_alarm() {
    for condition in [Condition::GaveUp, Condition::WithoutStatus, Condition::WithoutMethods] {
        for seconds in 55..200 {
            let (mut world, mut random) = with_reading_relay(seconds, seconds);
            world.relay.condition = condition;
            world.send(0, false);
            for _ in 0..300 {
                world.run(1, &mut random);
                assert_eq!(world.health.fault(), None, "{condition:?} after {seconds} s");
            }
            assert_eq!(world.relay.connection, Some(world.events.len()));
        }
    }
}

#[test]
fn relay_that_gives_up_on_a_crawl_request_is_asked_again() {
    let (mut world, mut random) = with_reading_relay(0, 1_300);
    world.relay.condition = Condition::CutOff;
    world.send(0, false);
    world.run(190, &mut random);
    world.relay.condition = Condition::GaveUp;
    world.run(130, &mut random);
    assert_eq!((world.health.fault(), world.relay.cursor), (None, world.events.len()));
}

/// Regression: only a probe told a resting cursor from a stall, and a startup sends none.
#[test]
fn restart_tells_a_resting_cursor_from_a_stall_without_an_event() {
    for (condition, is_fault) in [(Condition::Up, false), (Condition::Throttled, true)] {
        for seed in 0..20 {
            let (mut world, mut random) = with_reading_relay(seed, 130);
            world.relay.condition = condition;
            for event in 0..50 {
                world.send(event % ACCOUNTS, false);
            }
            let events = world.events.len();
            for _ in 0..2 {
                world.restart();
                world.run(70, &mut random);
                assert_eq!((world.is_reported(), world.events.len()), (is_fault, events), "seed {seed}");
            }
            world.request_crawl();
            world.run(130, &mut random);
            assert_eq!(world.health.fault().is_some(), is_fault, "seed {seed}");
        }
    }
}

/// Regression: a relay that was new or had lost its data heard nothing until a write.
#[test]
fn relay_that_connects_unasked_to_an_idle_pds_hears_of_every_account() {
    let (mut world, mut random) = with_new_relay(0, Condition::Up);
    for _ in 0..2 {
        world.run(70, &mut random);
        assert_eq!((world.health.fault(), world.relay.identities.len() as u64), (None, ACCOUNTS));
        world.restart();
        world.relay = Relay { knows_host: true, ..Relay::default() };
    }
}

/// Regression: an earlier sign of life excused a dead relay for as long as anyone subscribed.
#[test]
fn dead_relay_is_a_fault_at_the_same_time_with_and_without_a_stranger() {
    use Condition::{Down, Removed, Up, WithoutMethods, WithoutStatus};
    for before in [Up, WithoutStatus, WithoutMethods] {
        for after in [Down, Removed] {
            let found = [false, true].map(|has_stranger| {
                let (mut world, mut random) = with_reading_relay(0, 130);
                world.has_stranger = has_stranger;
                world.relay.condition = before;
                world.send(0, false);
                world.run(100, &mut random);
                world.relay.condition = after;
                world.send(0, false);
                let found = (1..=125).find(|_| {
                    world.run(1, &mut random);
                    world.health.fault().is_some()
                });
                world.restart();
                world.relay.condition = before;
                world.send(0, false);
                world.run(70, &mut random);
                assert_eq!(world.health.fault(), None, "{before:?} again after {after:?}");
                found
            });
            assert!(found[0] >= Some(60) && found[0] == found[1], "{before:?}, then {after:?}: {found:?}");
        }
    }
}

#[test]
fn relay_without_cursors_gets_few_requests_from_a_busy_pds() {
    for condition in [Condition::Down, Condition::Removed, Condition::WithoutStatus, Condition::WithoutMethods] {
        let (mut world, mut random) = with_reading_relay(0, 130);
        world.relay.condition = condition;
        world.has_stranger = true;
        world.requests = 0;
        for second in 0..3_600 {
            world.send(second % ACCOUNTS, false);
            world.run(1, &mut random);
        }
        assert!(world.requests < 5 * 60, "{condition:?}: {} in an hour", world.requests);
    }
}
