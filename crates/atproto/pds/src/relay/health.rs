//! Decides from a configured relay's reports whether it reads the firehose, and when a new one has connected.
//!
//! Source: `cmd/relay/relay/slurper.go` of indigo. It dials a new host without a cursor, so it misses the events that
//! led to the crawl request. After `FutureCursor` it keeps its cursor, and so fails again at each crawl request.

use super::{BUSY_MS, Crawl, Local, Report, SETTLE_MS};
use crate::state::State;
use crate::values::{SINGLE_USE, ServerValue};
use thiserror::Error;

/// A restore deletes the value, and is the remedy: it announces every account above the relay's cursor.
fn ahead_name(url: &str) -> String {
    format!("{SINGLE_USE}relay.{url}")
}

fn stored_ahead(state: &State, url: &str) -> Option<u64> {
    std::str::from_utf8(state.values.get(&ahead_name(url), state.newest)?).ok()?.parse().ok()
}

/// Why a relay misses this server's events. The text follows the relay's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Fault {
    /// Its cursor was above every number that this server had issued, so it skips the events up to that cursor.
    #[error(
        "was found ahead of this PDS, and misses every event up to {0}. Stop the server, run `highwater pds \
         mark-restored --min-seq {0}`, start it, and run `highwater pds announce`. For a cluster, see \
         docs/operations/problems.md"
    )]
    Ahead(u64),
    /// It reports this host as banned.
    #[error("has banned this PDS. Ask its operator to lift the ban, and run `highwater pds announce --force`")]
    Banned,
    /// It has read nothing in the minute after a crawl request.
    #[error(
        "leaves events unread after a crawl request. Check that WebSocket connections reach this PDS at its public \
         URL, and run `highwater pds announce --force`"
    )]
    Unread,
}

/// The outcome of `getHostStatus`.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum Check<'a> {
    /// The relay's report, which is empty if it lacks the method.
    Reported(&'a Report),
    /// The relay does not know this host.
    HostNotFound,
    /// A transient failure.
    Failed,
}

/// What is known of one relay.
#[derive(Debug, Clone, Default)]
pub struct Health {
    fault: Option<Fault>,
    cursor: Option<u64>,
    /// Its highest cursor that was above the sequence. No report clears it, because reading later events does not
    /// bring back the skipped ones.
    ahead_at: Option<u64>,
    /// Whether it had no cursor when it first responded, and has not been told of the accounts since.
    is_new: Option<bool>,
    is_active: bool,
    /// The state at the first crawl request since it last read.
    asked: Option<Local>,
    /// The count of subscriptions without a cursor, before it first accepted a crawl request.
    joins_before: Option<u64>,
    check_at: Option<u64>,
}

impl Health {
    /// What a startup or a new leader knows of the relay at `url`.
    #[must_use]
    pub fn load(state: &State, url: &str) -> Self {
        let ahead_at = stored_ahead(state, url);
        Self { ahead_at, fault: ahead_at.map(Fault::Ahead), ..Self::default() }
    }

    /// What must still be stored for [`Self::load`]. Once the sequence has passed a cursor, no check finds it ahead.
    #[must_use]
    pub fn unstored(&self, state: &State, url: &str) -> Option<ServerValue> {
        let cursor = self.ahead_at.filter(|cursor| Some(*cursor) > stored_ahead(state, url))?;
        Some(ServerValue { name: ahead_name(url), bytes: cursor.to_string().into(), expires: None })
    }

    /// The fault as of the last check.
    #[must_use]
    pub fn fault(&self) -> Option<Fault> {
        self.fault
    }

    /// Whether to call `getHostStatus` now. Never before the first check or crawl request.
    #[must_use]
    pub fn is_check_due(&self, now: u64) -> bool {
        self.check_at.is_some_and(|at| now >= at)
    }

    /// Takes the result of a crawl request. `joins` counts the subscriptions without a cursor before it was sent.
    pub fn crawled(&mut self, local: Local, result: Crawl, joins: u64) {
        self.asked.get_or_insert(local);
        if result == Crawl::Accepted {
            self.joins_before.get_or_insert(joins);
            // Only an early check can tell that the relay is new.
            self.check_at = Some(if self.is_new.is_none() { local.now } else { local.now + SETTLE_MS });
        }
    }

    /// Takes a check. `local` must be from after the response, or a relay that keeps up would seem to be ahead.
    /// `newest` is the last event's number, which is below `local.seq` if a restore has skipped numbers since.
    pub fn checked(&mut self, local: Local, newest: u64, check: Check<'_>) {
        let (status, cursor) = match check {
            Check::Reported(report) => (report.status.as_deref(), report.seq.filter(|seq| *seq > 0)),
            Check::HostNotFound | Check::Failed => (None, None),
        };
        self.is_active = matches!(status, Some("active" | "throttled"));
        let is_reading = match (cursor, check) {
            (Some(cursor), _) => cursor >= newest || self.cursor.is_some_and(|before| cursor > before),
            (None, Check::HostNotFound) => false,
            (None, _) => local.subscribed && (self.is_active || status.is_none()),
        };
        if is_reading || newest == 0 {
            self.asked = None;
        }
        let is_overdue = self.asked.is_some_and(|asked| local.now >= asked.now + BUSY_MS);
        let unread = is_overdue.then_some(Fault::Unread);
        if matches!(check, Check::Failed) {
            self.fault = self.fault.or(unread);
        } else {
            let banned = (status == Some("banned")).then_some(Fault::Banned);
            self.ahead_at = self.ahead_at.max(cursor.filter(|cursor| *cursor > local.seq));
            self.fault = banned.or(self.ahead_at.map(Fault::Ahead)).or(unread);
            self.cursor = cursor;
            self.is_new.get_or_insert(cursor.is_none());
        }
        self.check_at = match self.asked {
            Some(_) if !is_overdue => Some(local.now + 2 * SETTLE_MS),
            _ => self.fault.map(|_| local.now + BUSY_MS),
        };
    }

    /// Whether to announce the accounts again, because a new relay has connected. It is true at most once, and only
    /// on the relay's own word, so that no other subscriber can spend the relay's budget of events.
    pub fn take_introduction(&mut self, joins: u64) -> bool {
        let has_joined = self.joins_before.is_some_and(|before| joins > before);
        let is_due = self.is_new == Some(true) && self.is_active && has_joined;
        if is_due {
            self.is_new = Some(false);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: u64) -> Local {
        Local { now: second * 1_000, seq: 10, subscribed: true }
    }

    fn check(health: &mut Health, second: u64, status: &str, seq: Option<u64>) -> Option<Fault> {
        health.checked(at(second), 10, Check::Reported(&Report { status: Some(status.into()), seq, accounts: None }));
        health.fault()
    }

    #[test]
    fn unread_events_are_a_fault_from_a_minute_after_a_crawl_request_until_the_cursor_moves() {
        for (status, seq) in [("active", Some(4)), ("offline", None)] {
            let mut health = Health::default();
            assert!(!health.is_check_due(u64::MAX));
            assert_eq!(check(&mut health, 100, status, seq), None);
            health.crawled(at(100), Crawl::Accepted, 0);
            assert_eq!(check(&mut health, 159, status, seq), None);
            assert_eq!(check(&mut health, 160, status, seq), Some(Fault::Unread));
            health.checked(at(220), 10, Check::Failed);
            assert!(health.fault().is_some() && health.is_check_due(280_000));
            assert_eq!(check(&mut health, 280, "active", Some(seq.map_or(10, |seq| seq + 1))), None);
        }
    }

    /// Regression: the fault ended when the sequence passed the cursor, although the relay skips the events up to it.
    #[test]
    fn relay_that_was_ahead_stays_a_fault_after_the_sequence_passes_its_cursor() {
        let mut health = Health::default();
        let ahead = Some(Fault::Ahead(12));
        assert_eq!(check(&mut health, 0, "idle", Some(12)), ahead);
        let later = Local { seq: 30, ..at(100) };
        health.crawled(at(0), Crawl::Accepted, 0);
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

    #[test]
    fn another_subscriber_does_not_stand_in_for_the_relay() {
        let mut health = Health::default();
        health.crawled(at(0), Crawl::Accepted, 0);
        health.checked(at(60), 10, Check::HostNotFound);
        assert_eq!((health.fault(), health.take_introduction(1)), (Some(Fault::Unread), false));
    }

    #[test]
    fn only_a_new_relay_gets_an_introduction_once() {
        for (seq, is_new) in [(None, true), (Some(0), true), (Some(4), false)] {
            let mut health = Health::default();
            health.crawled(at(0), Crawl::Accepted, 3);
            check(&mut health, 1, "active", seq);
            assert_eq!([3, 4, 5].map(|joins| health.take_introduction(joins)), [false, is_new, false]);
        }
    }
}
