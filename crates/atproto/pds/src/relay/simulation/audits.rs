//! Tests the comparison of revisions at a relay whose cursor and count look healthy.

use super::*;

/// Regression: an inactive account made up the relay's count.
#[test]
fn dropped_account_is_found_whatever_the_relay_counts() {
    for seed in 0..20 {
        let (mut world, mut random) = with_reading_relay(seed, 130);
        world.relay.unresolved.insert(ACCOUNTS);
        world.send(ACCOUNTS, false);
        world.run(10, &mut random);
        world.disturb(&mut random);
        world.run(60, &mut random);
        world.restart();
        assert!(world.has_notice("--resync"), "seed {seed}");
    }
}

/// Regression: the status was healthy while the relay rejected every commit, as it does if this server's clock is ahead.
#[test]
fn account_without_a_revision_at_the_relay_is_a_notice() {
    let (mut world, mut random) = with_reading_relay(0, 130);
    world.restart();
    world.relay.lookup = Some(Lookup::Active(None));
    world.write(1);
    world.run(60, &mut random);
    assert!(world.has_notice("--resync"));
}

/// Regression: the posts of an account above a relay's limit were dropped, also for good once the limit was raised,
/// and the status showed nothing.
#[test]
fn throttled_account_is_a_notice_until_it_is_sent_again() {
    let (mut world, mut random) = with_reading_relay(0, 130);
    world.relay.lookup = Some(Lookup::Inactive(Some("throttled".into())));
    world.write(1);
    world.run(60, &mut random);
    assert!(world.has_notice("account limit"));
    world.relay.lookup = None;
    world.restart();
    world.write(1);
    world.run(60, &mut random);
    assert!(world.has_notice("--resync"), "a higher limit brings back no post");
    world.send(0, true);
    world.health.audit().resent();
    world.run(60, &mut random);
    assert_eq!((world.health.fault(), world.health.notice()), (None, None));
}

/// Regression: once the cursor had confirmed the post, a restart put off its comparison until the next write.
#[test]
fn post_just_before_a_restart_is_never_healthy_if_it_was_dropped() {
    for (is_dropped, after) in [(true, Condition::Up), (true, Condition::GaveUp), (false, Condition::GaveUp)] {
        for seconds in 1..30 {
            let (mut world, mut random) = with_reading_relay(seconds, 130);
            world.relay.unresolved.extend(is_dropped.then_some(1));
            world.send(1, false);
            let events = world.events.len();
            world.run(seconds, &mut random);
            world.stop_cleanly();
            world.relay.condition = after;
            world.restart();
            world.requests = 0;
            for _ in 0..130 {
                assert!(!is_dropped || world.health.notice().is_some(), "{after:?} after {seconds} s");
                world.run(1, &mut random);
            }
            assert!(after == Condition::Up || world.requests == 0, "a startup dials no relay");
            world.subscribe_stranger(Some(1));
            world.run(30, &mut random);
            assert_eq!((world.has_notice("--resync"), world.health.notice().is_some()), (is_dropped, is_dropped));
            assert_eq!((world.health.fault(), world.events.len()), (None, events));
        }
    }
}

/// Regression: nothing was compared without a stored cursor.
#[test]
fn rollback_to_an_earlier_release_is_found() {
    let (mut world, mut random) = with_reading_relay(0, 130);
    world.state.values = State::default().values;
    let cursor = world.roll_back();
    for _ in 0..3 {
        world.send(1, false);
    }
    world.run(60, &mut random);
    assert_eq!(world.health.fault(), Some(Fault::Ahead(cursor)));
}

/// Regression: a later post replaced the lost revision while the checks failed.
#[test]
fn skipped_posts_are_found_after_failed_checks() {
    let (mut world, mut random) = with_reading_relay(0, 130);
    world.roll_back();
    world.relay.condition = Condition::WithoutMethods;
    world.subscribe_stranger(Some(1));
    for account in [1, 1, 1, 0] {
        world.send(account, false);
    }
    world.run(5, &mut random);
    world.relay.condition = Condition::Up;
    world.run(60, &mut random);
    assert!(world.has_notice("--resync"));
}

#[test]
fn failed_lookups_are_repeated_and_the_finding_matches_the_golden_file() {
    let (mut world, mut random) = with_reading_relay(0, 130);
    world.relay.lookup = Some(Lookup::Failed(String::new()));
    world.write(1);
    world.run(100, &mut random);
    assert_eq!(world.health.notice(), None);
    world.relay.lookup = Some(Lookup::NotFound);
    let mut lines = Vec::new();
    for _ in 0..200 {
        world.run(1, &mut random);
        lines.push(world.stored_line("once.relay-audit.") + &world.stored_line("once.relay-lacks."));
    }
    lines.dedup();
    // The word `differs` is no longer written, and only its number is read.
    let golden = include_str!("../../../golden/relay-audit-1.txt").split_inclusive('\n');
    assert_eq!(lines.concat(), String::from_iter(golden.filter(|line| !line.contains("differs"))));

    let mut deactivated = world.health.clone();
    deactivated.audit().next_account(world.local().now, |_| false);
    assert_eq!(deactivated.notice(), None);
    world.relay.lookup = None;
    world.run(200, &mut random);
    world.restart();
    assert_eq!(world.health.notice(), None, "the commit has arrived after all");
}

#[test]
fn busy_pds_makes_few_lookups_and_raises_no_false_alarm() {
    let taken_down = Lookup::Inactive(Some("takendown".into()));
    for (lookup, seconds) in [(Lookup::NotFound, 15), (Lookup::Active(None), 15), (taken_down, 300)] {
        let (mut world, mut random) = with_reading_relay(0, 130);
        world.restart();
        world.requests = 0;
        for second in 0..300 {
            world.relay.lookup = (second < seconds).then(|| lookup.clone());
            world.send(second % 50, false);
            world.run(1, &mut random);
            assert_eq!((world.health.fault(), world.health.notice()), (None, None), "{lookup:?}");
        }
        assert!(world.requests <= 300 / 2 + 300 / 5, "{}", world.requests);
    }
}

/// Regression: a clean stop just after a handle change, which no lookup shows, led to a fault.
#[test]
fn identity_before_a_clean_stop_is_a_notice() {
    let (mut world, mut random) = with_reading_relay(0, 130);
    world.write(1);
    world.stop_cleanly();
    world.health.looked_up(world.local(), world.relay.reported as u64, &[Finding::Unknown]);
    world.store();
    world.relay.condition = Condition::GaveUp;
    world.restart();
    world.run(130, &mut random);
    assert!(world.has_notice("announce --force"));
}
