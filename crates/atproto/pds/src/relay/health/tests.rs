//! Tests the verdict on a relay, and what is stored of it.

use super::*;
use crate::relay::introduction::start_tracking;
use crate::state::State;
use crate::values::ServerValue;

const URL: &str = "https://relay.test";

fn at(second: u64) -> Local {
    Local { now: second * 1_000, seq: 10, subscribed: true }
}

fn check(health: &mut Health, second: u64, status: &str, seq: Option<u64>) -> Option<Fault> {
    health.checked(at(second), 10, Check::Reported(&Report { status: Some(status.into()), seq, accounts: None }));
    health.fault()
}

/// Regression: a relay at its rate limit stays connected and active, and was healthy until a crawl request.
#[test]
fn cursor_that_is_behind_and_still_for_a_minute_is_a_fault_until_it_catches_up() {
    for (status, seq) in [("active", Some(4)), ("active", Some(0)), ("offline", None)] {
        let mut health = Health::default();
        assert_eq!(check(&mut health, 100, status, seq), None);
        assert_eq!(check(&mut health, 159, status, seq), None);
        assert_eq!(check(&mut health, 160, status, seq), Some(Fault::Unread));
        health.checked(at(220), 10, Check::Failed);
        assert!(health.fault().is_some() && health.is_check_due(280_000));
        assert_eq!(check(&mut health, 280, "active", Some(10)), None);
    }
}

#[test]
fn slow_relay_and_quiet_pds_are_healthy() {
    let mut health = Health::default();
    for (second, cursor) in [(0, 1), (59, 2), (118, 2), (119, 10), (900, 10)] {
        assert_eq!(check(&mut health, second, "active", Some(cursor)), None, "{second}");
    }
    assert!(!health.is_check_due(u64::MAX));
}

#[test]
fn cursor_that_moves_but_is_minutes_behind_is_a_fault() {
    let mut health = Health::default();
    let faults = [(0, 1), (50, 2), (100, 3), (120, 4), (180, 5), (240, 10)]
        .map(|(second, cursor)| check(&mut health, second, "active", Some(cursor)).is_some());
    assert_eq!(faults, [false, false, false, true, true, false]);
}

/// Ticks once a second, with one event a second, against a relay that stops at event 100.
#[test]
fn stall_is_found_within_70_seconds_and_startup_checks_nothing() {
    let mut health = Health::default();
    health.tick(at(0), 0);
    assert!(!health.is_check_due(u64::MAX));
    let found = (1..300).find(|&second| {
        let local = Local { seq: second, ..at(second) };
        health.tick(local, second);
        if health.is_check_due(local.now) {
            let report = Report { status: Some("active".into()), seq: Some(second.min(100)), accounts: None };
            health.checked(local, second, Check::Reported(&report));
        }
        health.fault().is_some()
    });
    assert!(found.is_some_and(|second| (160..=170).contains(&second)), "{found:?}");
}

#[test]
fn cursor_that_stops_short_is_probed_once() {
    for (cursor, fault) in [(9, Some(Fault::Unread)), (10, None), (11, None)] {
        let mut health = Health::default();
        check(&mut health, 0, "active", Some(9));
        assert_eq!([29_000, 30_000].map(|now| health.take_probe(now)), [false, true]);
        health.probed(30_000, 10);
        let report = Report { status: Some("active".into()), seq: Some(cursor), accounts: None };
        for second in [35, 100] {
            health.checked(Local { seq: 11, ..at(second) }, 11, Check::Reported(&report));
            assert!(!health.take_probe(second * 1_000));
        }
        assert_eq!(health.fault(), fault);
    }
}

#[test]
fn cursors_match_the_golden_file_and_outlast_a_restart() {
    let (mut health, mut state, mut lines) = (Health::default(), State::default(), Vec::new());
    let line = |value: &ServerValue| format!("{} {}\n", value.name, String::from_utf8_lossy(&value.bytes));
    lines.push(line(&health.unstored_values(&state, URL)[0]));
    state.sequence.note(crate::sequence::Seq(10));
    for (second, status) in [(0, "active"), (60, "active"), (120, "banned")] {
        let fault = check(&mut health, second, status, Some(4));
        let value = health.unstored_values(&state, URL).remove(0);
        lines.push(line(&value));
        state.values.set(&value, state.newest);
        let mut loaded = Health::load(&state, URL);
        assert_eq!(loaded.fault(), fault);
        for second in [0, 60] {
            loaded.tick(Local { subscribed: false, ..at(second) }, 0);
        }
        assert_eq!((loaded.fault(), loaded.notice().is_some()), (fault, fault.is_none()));
        assert!(!loaded.is_check_due(u64::MAX));
    }
    assert_eq!(lines.concat(), include_str!("../../../golden/relay-cursors-1.txt"));
}

#[test]
fn problems_in_the_earlier_format_outlast_an_upgrade() {
    let lines = include_str!("../../../golden/relay-stalls-1.txt").lines();
    for (line, fault) in lines.zip([None, Some(Fault::Unread), Some(Fault::Banned)]) {
        let (name, text) = line.split_once(' ').expect("a name and a value");
        let mut state = State::default();
        state.sequence.note(crate::sequence::Seq(10));
        state.values.set(&ServerValue { name: name.into(), bytes: text.into(), expires: None }, state.newest);
        let mut health = Health::load(&state, URL);
        assert_eq!((health.fault(), health.cursor.seq()), (fault, Some(4)));
        check(&mut health, 0, "active", Some(10));
        for value in health.unstored_values(&state, URL) {
            state.values.set(&value, state.newest);
        }
        assert_eq!(Health::load(&state, URL).fault(), None);
    }
}

#[test]
fn advice_names_the_cause_from_the_counts() {
    for (subscribed, events, cause) in [
        (true, 2_600, "hourly limit is about 2600"),
        (false, 9, "no subscriber"),
        (false, 2_600, "no subscriber"),
        (false, 2_600, "hourly limit"),
        (true, 9, "check-relay"),
    ] {
        let advice = Fault::Unread.advice("/data", subscribed, events, 100);
        assert!(advice.contains(cause), "{advice}");
    }
}

/// Regression: the fault ended when the sequence passed the cursor, although the relay skips the events up to it.
#[test]
fn relay_that_was_ahead_stays_a_fault_after_the_sequence_passes_its_cursor() {
    let mut health = Health::default();
    let ahead = Some(Fault::Ahead(12));
    assert_eq!(check(&mut health, 0, "idle", Some(12)), ahead);
    let later = Local { seq: 30, ..at(100) };
    for (status, seq, fault) in [("idle", 12, ahead), ("banned", 12, Some(Fault::Banned)), ("active", 30, ahead)] {
        let report = Report { status: Some(status.into()), seq: Some(seq), accounts: None };
        health.checked(later, 30, Check::Reported(&report));
        assert_eq!(health.fault(), fault, "{status}");
    }
    for outcome in [Check::Failed, Check::HostNotFound, Check::Reported(&Report::default())] {
        health.checked(later, 30, outcome);
        assert_eq!(health.fault(), ahead, "{outcome:?}");
    }
}

#[test]
fn remedy_names_the_highest_cursor_that_was_ahead_even_during_a_ban() {
    let mut health = Health::default();
    check(&mut health, 0, "idle", Some(12));
    check(&mut health, 60, "banned", Some(20));
    assert_eq!(check(&mut health, 120, "idle", Some(15)), Some(Fault::Ahead(20)));
}

fn restart(health: &Health) -> Health {
    let mut state = State::default();
    state.sequence.note(crate::sequence::Seq(10));
    for value in health.unstored_values(&state, URL) {
        state.values.set(&value, state.newest);
    }
    Health::load(&state, URL)
}

/// Checks a relay at which every lookup fails, and which responds to a crawl request with `crawl`.
fn check_without_lookups(health: &mut Health, local: Local, outcome: Check<'_>, crawl: Crawl) {
    health.checked(local, 10, outcome);
    if health.cursor_to_look_up(local.now).is_some() && health.needs_crawl_check(local) {
        health.crawl_checked(local.now, crawl);
    }
}

fn stalled() -> Health {
    let mut health = Health::default();
    check(&mut health, 0, "active", Some(4));
    assert_eq!(check(&mut health, 60, "active", Some(4)), Some(Fault::Unread));
    health
}

/// Regression: a 403 from `getHostStatus` and an accepted crawl request ended a stall.
#[test]
fn accepted_crawl_request_ends_no_stall() {
    let active = Report { status: Some("active".into()), ..Report::default() };
    for outcome in [Check::Reported(&Report::default()), Check::Reported(&active), Check::Failed] {
        let mut health = stalled();
        for second in [120, 180, 240] {
            check_without_lookups(&mut health, at(second), outcome, Crawl::Accepted);
            assert_eq!(health.fault(), Some(Fault::Unread), "{outcome:?}");
            health.crawl_requested(second * 1_000, Crawl::Accepted);
        }
    }
}

#[test]
fn live_relay_without_a_cursor_is_a_notice() {
    let empty = Report::default();
    for (cursor, outcome) in
        [(Some(4), Check::Failed), (Some(4), Check::Reported(&empty)), (None, Check::Reported(&empty))]
    {
        let mut health = Health::default();
        check(&mut health, 0, "active", cursor);
        health.take_introduction(1);
        health.crawl_requested(0, Crawl::Accepted);
        for second in [5, 35, 65, 300] {
            check_without_lookups(&mut health, at(second), outcome, Crawl::Accepted);
            assert!(health.fault().is_none() && health.notice().is_some(), "{outcome:?}");
        }
        assert!(restart(&health).notice().is_some());
        assert_eq!((check(&mut health, 360, "active", Some(10)), health.notice()), (None, None));
    }
}

/// Regression: a check took the first cursor for progress.
#[test]
fn first_cursor_that_is_behind_ends_no_fault() {
    let mut health = restart(&Health::default());
    for second in [0, 60] {
        health.checked(at(second), 10, Check::Failed);
    }
    assert_eq!(check(&mut health, 70, "active", Some(4)), Some(Fault::Unread));
}

#[test]
fn another_subscriber_does_not_stand_in_for_the_relay() {
    for outcome in [Check::HostNotFound, Check::Failed, Check::Reported(&Report::default())] {
        let mut health = Health::default();
        health.checked(at(0), 10, outcome);
        health.checked(at(60), 10, outcome);
        assert_eq!((health.fault(), health.take_introduction(1)), (Some(Fault::Unread), false), "{outcome:?}");
    }
}

#[test]
fn inherited_events_match_the_golden_file() {
    let mut state = State::default();
    state.sequence.note(crate::sequence::Seq(10));
    let value = start_tracking(&state, &[URL.into()], false).remove(2);
    let line = format!("{} {}\n", value.name, String::from_utf8_lossy(&value.bytes));
    assert_eq!(line, include_str!("../../../golden/relay-inherited-1.txt"));
}

/// Regression: a relay's own takedown of an account with an unconfirmed `#account` was taken for a stall.
#[test]
fn takedown_behind_a_resting_cursor_is_a_notice_until_a_probe_decides() {
    for (cursor, fault) in [(9, Some(Fault::Unread)), (10, None)] {
        let mut health = Health { phase: Phase::Unchecked, newest: 10, needed: 10, ..Health::default() };
        check(&mut health, 0, "active", Some(9));
        assert_eq!(health.cursor_to_look_up(30_000), Some(9));
        health.looked_up(at(30), 9, &[Finding::Unknown]);
        for second in [60, 600] {
            assert_eq!(check(&mut health, second, "active", Some(9)), None);
            assert!(health.notice().is_some() && !health.take_probe(second * 1_000));
        }
        health.crawl_requested(695_000, Crawl::Accepted);
        assert_eq!(check(&mut health, 700, "active", Some(9)), None);
        assert!(health.take_probe(730_000));
        assert_eq!((check(&mut health, 760, "active", Some(cursor)), health.notice()), (fault, None));
    }
}

#[test]
fn unconfirmed_relays_match_the_golden_file() {
    let mut state = State::default();
    state.sequence.note(crate::sequence::Seq(10));
    let mut values = start_tracking(&state, &[URL.into()], true);
    for outcome in [Check::HostNotFound, Check::Reported(&Report::default())] {
        let mut health = Health::default();
        health.crawl_requested(0, Crawl::Accepted);
        health.checked(at(5), 10, outcome);
        check_without_lookups(&mut health, at(35), Check::Failed, Crawl::Accepted);
        values.push(health.unstored_values(&state, URL).remove(0));
    }
    let lines = values.iter().map(|value| format!("{} {}\n", value.name, String::from_utf8_lossy(&value.bytes)));
    assert_eq!(String::from_iter(lines), include_str!("../../../golden/relay-unconfirmed-1.txt"));
}

/// Regression: after a restart, lookups that showed no difference ended a stall.
#[test]
fn lookups_end_a_fault_only_if_the_relay_has_read() {
    let report = Report { status: Some("active".into()), seq: Some(4), accounts: None };
    for outcome in [Check::Reported(&report), Check::Reported(&Report::default()), Check::Failed] {
        for finding in [Finding::Unknown, Finding::Unneeded, Finding::Read] {
            let mut health = restart(&stalled());
            health.checked(at(0), 10, outcome);
            assert_eq!(health.cursor_to_look_up(60_000), Some(4));
            health.looked_up(at(60), 4, &[finding]);
            health.checked(at(120), 10, outcome);
            assert_eq!(health.fault().is_none(), finding == Finding::Read, "{outcome:?} {finding:?}");
        }
    }
}

#[test]
fn offline_relay_gets_no_benefit_of_the_doubt() {
    let mut health = restart(&Health::default());
    check(&mut health, 0, "offline", Some(9));
    health.looked_up(at(30), 9, &[Finding::Unknown]);
    assert_eq!(check(&mut health, 60, "offline", Some(9)), Some(Fault::Unread));
}

/// Regression: status 429 excused a dead relay while anyone subscribed.
#[test]
fn relay_that_fails_every_request_is_a_fault_whoever_subscribes() {
    for subscribed in [true, false] {
        for (later, crawl) in [(Check::Failed, Crawl::Failed), (Check::Reported(&Report::default()), Crawl::Rejected)] {
            let mut health = Health::default();
            check(&mut health, 0, "active", Some(4));
            for (second, outcome) in [(5, Check::Failed), (30, later), (60, later), (300, later)] {
                check_without_lookups(&mut health, Local { subscribed, ..at(second) }, outcome, crawl);
                assert_eq!(health.fault().is_some(), second >= 60);
            }
        }
    }
}

#[test]
fn failed_check_gives_a_still_cursor_no_more_time() {
    let mut health = Health::default();
    check(&mut health, 0, "active", Some(4));
    check_without_lookups(&mut health, at(30), Check::Failed, Crawl::Accepted);
    assert_eq!(check(&mut health, 60, "active", Some(4)), Some(Fault::Unread));
}

#[test]
fn failing_relay_gets_one_sample_for_the_same_events() {
    let mut health = Health::default();
    health.checked(at(0), 10, Check::Failed);
    assert_eq!([29_000, 30_000].map(|now| health.cursor_to_look_up(now)), [None, Some(0)]);
    assert!(health.needs_only_sample());
    health.looked_up(Local { subscribed: false, ..at(30) }, 0, &[Finding::Read]);
    health.checked(at(900), 10, Check::Failed);
    assert_eq!((health.fault(), health.cursor_to_look_up(999_000)), (None, None));
}

#[test]
fn unanswered_relay_matches_the_golden_file() {
    let mut health = Health::default();
    check(&mut health, 0, "active", Some(4));
    health.checked(at(60), 10, Check::Failed);
    let value = health.unstored_values(&State::default(), URL).remove(0);
    let line = format!("{} {}\n", value.name, String::from_utf8_lossy(&value.bytes));
    assert_eq!(line, include_str!("../../../golden/relay-unanswered-1.txt"));
    assert_eq!(restart(&health).verdict, Verdict::Unanswered);
}

#[test]
fn relay_that_fails_after_an_accepted_crawl_request_is_a_fault() {
    let mut health = Health::default();
    check(&mut health, 0, "active", Some(4));
    health.crawl_requested(0, Crawl::Accepted);
    health.checked(at(5), 10, Check::Failed);
    assert_eq!(health.cursor_to_look_up(30_000), Some(4));
    health.found_lacking();
    health.checked(at(65), 10, Check::Failed);
    assert_eq!(health.fault(), Some(Fault::Unread));
}

#[test]
fn relay_without_cursors_recovers_once_it_knows_the_host() {
    let mut health = Health::default();
    for second in [0, 60] {
        health.checked(at(second), 10, Check::HostNotFound);
    }
    assert_eq!(health.fault(), Some(Fault::Unread));
    assert_eq!(check(&mut health, 120, "active", None), None);
}

/// Regression: a relay that stalled before events that change no revision was healthy after a restart.
#[test]
fn lookups_without_a_commit_confirm_nothing() {
    let mut health = restart(&Health::default());
    check(&mut health, 0, "active", Some(8));
    health.looked_up(at(30), 8, &[Finding::Unneeded]);
    assert_eq!(check(&mut health, 90, "active", Some(8)), None);
    assert!(health.notice().is_some());
}

/// Regression: the cursor was forgotten, so the relay was healthy once writes had passed it.
#[test]
fn cursor_ahead_in_a_prompted_check_is_a_fault_from_the_first_write() {
    let mut health = restart(&Health::default());
    health.tick(at(0), 10);
    assert_eq!((check(&mut health, 5, "idle", Some(12)), restart(&health).fault()), (None, None));
    health.tick(Local { seq: 14, ..at(9) }, 14);
    assert_eq!([health.fault(), restart(&health).fault()], [Some(Fault::Ahead(12)); 2]);
}

#[test]
fn prompted_check_ends_a_stored_fault_only_on_proof() {
    for (status, seq) in [("banned", Some(4)), ("active", Some(4)), ("offline", None)] {
        for (later, cursor) in [("active", None), ("active", Some(4)), ("banned", Some(4))] {
            let mut health = Health::default();
            for second in [0, 60] {
                check(&mut health, second, status, seq);
            }
            let mut health = restart(&health);
            health.tick(at(0), 10);
            for second in [5, 65, 125] {
                assert!(health.is_check_due(second * 1_000));
                assert!(check(&mut health, second, later, cursor).is_some(), "{status}, then {later} {cursor:?}");
                assert!(!health.needs_crawl_check(at(second)) && !health.take_probe(second * 1_000));
            }
            assert_eq!(check(&mut health, 185, "active", Some(10)), None);
        }
    }
}
