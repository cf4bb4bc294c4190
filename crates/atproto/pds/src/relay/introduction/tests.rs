//! Tests when the accounts are announced to a relay.

use super::*;
use crate::relay::Report;
use crate::relay::health::Health;
use crate::sequence::Seq;

const URL: &str = "https://relay.test";

/// A PDS with ten events, which began under this release or under an earlier one.
fn pds(is_tracked: bool) -> State {
    let mut state = State::default();
    if !is_tracked {
        state.sequence.note(Seq(10));
    }
    for value in start_tracking(&state, &[URL.into()], false) {
        state.values.set(&value, state.newest);
    }
    if is_tracked {
        state.sequence.note(Seq(10));
    }
    assert_eq!(start_tracking(&state, &[URL.into()], false), []);
    state
}

fn at(second: u64) -> Local {
    Local { now: second * 1_000, seq: 10, subscribed: true }
}

/// Checks an active relay with this cursor, and returns whether the accounts are announced.
fn check(introduction: &mut Introduction, second: u64, cursor: u64, joins: u64) -> bool {
    let report = Report { status: Some("active".into()), seq: Some(cursor), accounts: None };
    introduction.checked(at(second), Check::Reported(&report));
    introduction.begin(joins)
}

fn restart(state: &mut State, introduction: &Introduction) -> Introduction {
    if let Some(value) = introduction.unstored(state, URL) {
        state.values.set(&value, state.newest);
    }
    Introduction::load(state, URL)
}

#[test]
fn only_a_relay_that_has_read_from_an_earlier_release_is_not_new() {
    for (is_tracked, cursor, is_new) in [(true, 0, true), (true, 4, true), (false, 0, true), (false, 4, false)] {
        let mut state = pds(is_tracked);
        let mut introduction = Introduction::load(&state, URL);
        let is_announced = check(&mut introduction, 0, cursor, 1) || check(&mut introduction, 0, 4, 1);
        assert_eq!(is_announced, is_new, "{is_tracked} {cursor}");
        assert!(!check(&mut introduction, 1, 4, 2), "it is announced once");
        let mut introduction = restart(&mut state, &introduction);
        assert!(!check(&mut introduction, 0, 10, 1), "also after a restart");
    }
}

#[test]
fn relay_that_is_added_after_an_upgrade_is_new() {
    let (state, url) = (pds(false), "https://later.test");
    assert!(check(&mut Introduction::load(&state, url), 0, 10, 1));
    assert_eq!(Health::load(&state, url).notice(), None);
}

#[test]
fn relay_stays_new_across_a_restart() {
    let mut state = pds(false);
    let mut introduction = Introduction::load(&state, URL);
    introduction.checked(at(0), Check::HostNotFound);
    assert!(!introduction.begin(1) && !introduction.take_probe(), "the subscriber is a stranger");
    let mut introduction = restart(&mut state, &introduction);
    assert!(!introduction.tick(Local { subscribed: false, ..at(0) }, 0), "a startup dials no relay");
    assert!(!check(&mut introduction, 0, 11, 1), "it is ahead");
    assert_eq!(restart(&mut state, &introduction).stage, Some(Stage::Ahead));
    assert!(check(&mut introduction, 5, 10, 1));
}

#[test]
fn crawl_request_prompts_three_probes() {
    let mut introduction = Introduction::load(&pds(true), URL);
    assert!(!check(&mut introduction, 0, 0, 1) && !introduction.take_probe());
    introduction.expect_connection(0);
    for second in 1..300 {
        assert!(!check(&mut introduction, second, 0, second));
        assert_eq!(introduction.take_probe(), [5, 40, 200].contains(&second));
    }
    assert!(check(&mut introduction, 300, 10, 300), "the relay has connected at last");
}

#[test]
fn subscriptions_prompt_few_probes_and_only_on_the_report_of_the_relay() {
    let report = |status: &str, seq| Report { status: Some(status.into()), seq: Some(seq), accounts: None };
    for (outcome, expected) in [
        (Check::Reported(&report("active", 0)), &[1, 61, 181, 421, 901, 1_861, 3_061][..]),
        (Check::Reported(&report("active", 4)), &[]),
        (Check::Reported(&report("banned", 0)), &[]),
        (Check::HostNotFound, &[]),
        (Check::Failed, &[]),
    ] {
        let mut introduction = Introduction::load(&pds(true), URL);
        let probes = (0..3_600).filter(|&second| {
            introduction.tick(at(second), second);
            introduction.checked(at(second), outcome);
            introduction.take_probe()
        });
        assert_eq!(Vec::from_iter(probes), expected, "{outcome:?}");
    }
}

#[test]
fn relay_that_counts_too_few_accounts_is_new_after_an_upgrade() {
    for (count, is_new) in [(2, true), (3, false)] {
        let mut introduction = Introduction { active_accounts: 3, ..Introduction::load(&pds(false), URL) };
        introduction.checked(at(0), Check::Failed);
        let report = Report { status: Some("active".into()), seq: Some(10), accounts: Some(count) };
        introduction.checked(at(60), Check::Reported(&report));
        assert_eq!(introduction.begin(1), is_new);
    }
}

#[test]
fn relay_without_cursors_is_trusted_after_a_crawl_request() {
    let mut introduction = Introduction::load(&pds(true), URL);
    for is_announced in [false, true, false] {
        introduction.checked(at(0), Check::Reported(&Report { status: Some("active".into()), ..Report::default() }));
        assert_eq!(introduction.begin(1), is_announced);
        introduction.expect_connection(0);
    }
}

/// Regression: such a relay never heard of the accounts from before it connected, and counted as healthy.
#[test]
fn relay_without_the_method_is_told_once_after_a_crawl_request() {
    let mut introduction = Introduction::load(&pds(true), URL);
    for (second, joins, is_announced) in
        [(0, 1, false), (4, 1, false), (5, 0, false), (9, 1, true), (60, 1, false), (300, 2, false)]
    {
        introduction.checked(at(second), Check::Reported(&Report::default()));
        assert_eq!(introduction.begin(joins), is_announced, "{second}");
        introduction.expect_connection(0);
    }
}

/// Regression: another relay's subscription used up the announcement before this one had connected.
#[test]
fn announcement_on_a_claim_is_not_final() {
    let mut state = pds(true);
    let mut introduction = Introduction::load(&state, URL);
    introduction.expect_connection(0);
    for (second, joins, is_announced) in [(5, 1, true), (10, 1, false), (30, 2, true), (40, 3, false)] {
        introduction.checked(at(second), Check::Reported(&Report::default()));
        assert_eq!(introduction.begin(joins), is_announced, "{second}");
    }
    let value = introduction.unstored(&state, URL).unwrap();
    let line = format!("{} {}\n", value.name, String::from_utf8_lossy(&value.bytes));
    assert_eq!(line, include_str!("../../../golden/relay-claimed-1.txt"));
    let mut introduction = restart(&mut state, &introduction);
    assert_eq!([0, 5].map(|second| check(&mut introduction, second, 10, 0)), [true, false]);
}

#[test]
fn private_relay_without_the_method_is_told_at_the_operators_request() {
    let mut health = Health::load(&pds(true), URL);
    health.allow_probes(0);
    health.checked(at(5), 10, Check::Reported(&Report::default()));
    assert!(health.take_introduction(1));
}

#[test]
fn count_of_accounts_outlasts_a_restart() {
    let introduction = Introduction { stage: Some(Stage::Known { accounts: 101 }), ..Introduction::default() };
    assert_eq!(restart(&mut pds(true), &introduction).counted_accounts(), Some(101));
}

#[test]
fn restore_covers_only_a_relay_that_kept_its_cursor() {
    for (joins, cursor, count, is_covered) in [(0, 9, 3, true), (1, 9, 3, false), (0, 0, 3, false), (0, 9, 2, false)] {
        let mut state = pds(true);
        state.poke_pending = true;
        let mut introduction = Introduction { active_accounts: 3, ..Introduction::load(&state, URL) };
        introduction.tick(at(0), joins);
        introduction
            .checked(at(0), Check::Reported(&Report { status: None, seq: Some(cursor), accounts: Some(count) }));
        assert_eq!(introduction.reads_restore, is_covered);
    }
}

#[test]
fn announcement_that_was_not_logged_is_retried() {
    let mut introduction = Introduction::load(&pds(true), URL);
    assert!(check(&mut introduction, 0, 4, 1));
    introduction.failed(0);
    assert!(!introduction.begin(1));
    assert_eq!([59, 60].map(|second| introduction.tick(at(second), 1)), [false, true]);
    assert!(check(&mut introduction, 60, 4, 1));
}

#[test]
fn stored_values_match_the_golden_file() {
    let tracked = start_tracking(&State::default(), &[], false).pop();
    let stages = [Stage::New, Stage::Ahead, Stage::Known { accounts: 7 }]
        .map(|stage| Introduction { stage: Some(stage), ..Introduction::default() }.unstored(&State::default(), URL));
    let values = [tracked].into_iter().chain(stages).flatten();
    let lines = values.map(|value| format!("{} {}\n", value.name, String::from_utf8_lossy(&value.bytes)));
    assert_eq!(String::from_iter(lines), include_str!("../../../golden/relays-1.txt"));
}

#[test]
fn retired_stages_need_no_announcement() {
    for file in [include_str!("../../../golden/relay-gaps-1.txt"), include_str!("../../../golden/relay-owed-1.txt")] {
        let (name, text) = file.lines().next_back().unwrap().split_once(' ').unwrap();
        let mut state = pds(true);
        state.values.set(&ServerValue { name: name.into(), bytes: text.into(), expires: None }, state.newest);
        assert!(Introduction::load(&state, URL).is_known());
    }
}
