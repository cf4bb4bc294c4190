//! Tests when the PDS checks a relay's status and requests a crawl, which asks the relay to subscribe to the firehose.

use super::*;

/// Runs 45 minutes with one write a second for the first `writes` seconds. Returns the seconds of the crawl requests.
fn crawls(writes: u64, subscribed: bool, result: Crawl, report: impl Fn(u64) -> Option<Report>) -> Vec<u64> {
    let (mut monitor, mut crawls, mut checks) = (Monitor::new(0, false, false), Vec::new(), 0);
    for second in 1..2_700 {
        let local = Local { now: second * 1_000, seq: second.min(writes), subscribed };
        if monitor.tick(local) {
            checks += 1;
            if monitor.checked(local, report(local.seq).as_ref()) {
                monitor.crawled(local, result);
                crawls.push(second);
            }
        }
    }
    assert!(checks <= 50, "{checks} checks are more than about one a minute");
    crawls
}

fn report(status: Option<&str>, seq: Option<u64>) -> Option<Report> {
    Some(Report { status: status.map(str::to_owned), seq, accounts: None })
}

#[test]
fn stopped_relay_is_asked_to_crawl_every_20_minutes() {
    for status in [Some("offline"), Some("idle"), Some("new-word"), None] {
        for result in [Crawl::Accepted, Crawl::Rejected] {
            assert_eq!(crawls(u64::MAX, true, result, |_| report(status, None)), [6, 1_206, 2_406]);
        }
    }
    assert_eq!(crawls(0, false, Crawl::Accepted, |_| report(Some("offline"), None)), [0; 0]);
    assert_eq!(
        crawls(9, false, Crawl::Accepted, |_| report(Some("offline"), None)),
        [6, 1_206],
        "a write during the pause"
    );
}

#[test]
fn reading_or_banning_relay_is_not_asked_to_crawl() {
    for status in [Some("active"), Some("throttled"), None] {
        assert_eq!(crawls(u64::MAX, true, Crawl::Accepted, |seq| report(status, Some(seq - 1))), [0; 0]);
    }
    assert_eq!(crawls(u64::MAX, false, Crawl::Accepted, |_| report(Some("banned"), None)), [0; 0]);
}

#[test]
fn active_is_not_trusted_without_a_subscriber_or_with_a_stuck_cursor() {
    assert_eq!(crawls(3, false, Crawl::Accepted, |_| report(Some("active"), None)), [6]);
    assert_eq!(crawls(3, true, Crawl::Accepted, |_| report(Some("active"), Some(1))), [66]);
}

#[test]
fn transient_failures_back_off() {
    assert_eq!(crawls(1, false, Crawl::Failed, |_| report(None, None))[..5], [6, 8, 12, 20, 36]);
    assert_eq!(crawls(1, false, Crawl::Accepted, |_| None), [6], "a broken getHostStatus does not prevent it");
    for (status, error) in [(400, "HostNotFound"), (408, ""), (429, ""), (500, ""), (503, "")] {
        assert_eq!(Crawl::of(status, Some(error)), Crawl::Failed);
    }
    for (status, error) in [(400, "HostBanned"), (400, "BadRequest"), (401, "DomainBan"), (403, "Forbidden"), (501, "")]
    {
        assert_eq!(Crawl::of(status, Some(error)), Crawl::Rejected);
    }
}

#[test]
fn events_are_counted_by_account_for_an_hour() {
    let mut events = HourlyEvents::default();
    assert_eq!([1, 2, 2].map(|id| events.count(AccountId(id), 0)), [1, 1, 2]);
    assert_eq!(events.summary(HOUR_MS - 1), (3, Some((AccountId(2), 2))));
    assert_eq!(events.summary(HOUR_MS), (0, None));
    assert_eq!(events.count(AccountId(2), HOUR_MS), 1);
}

/// Regression: the count was in memory, so a restart lost the hourly limit as the cause of a stall.
#[test]
fn last_hour_is_counted_from_the_stored_index() {
    let mut events = Events::default();
    for second in 1..=3_000 {
        events.push(&crate::record::Event {
            seq: crate::sequence::Seq(second),
            at: Micros(second * 1_000_000),
            account: AccountId(1),
            kind: crate::frame::Kind::Commit,
            frame: bytes::Bytes::new(),
            place: 0..100,
        });
    }
    for (second, exact) in [(3_000, 3_000), (4_000, 2_600), (9_000, 0)] {
        let estimate = events_in_last_hour(&events, Micros(second * 1_000_000));
        assert!((exact..=exact + 256).contains(&estimate), "{estimate} at {second} s");
    }
}

#[test]
fn only_markup_is_a_web_page() {
    let bodies = ["<html>", "\u{feff}\n<!doctype html>", "", "OK", "{}"];
    assert_eq!(bodies.map(|body| is_web_page(body.as_bytes())), [true, true, false, false, false]);
}
