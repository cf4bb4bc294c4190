//! Decides from a configured relay's cursor whether it reads the firehose.
//!
//! Source: `cmd/relay/relay/slurper.go` of indigo. At its rate limit it stops reading, but stays connected and `active`.
//! After `FutureCursor` it keeps its cursor, and so fails again at each crawl request.

use super::introduction::Introduction;
use super::{BUSY_MS, Crawl, Local, Report, SETTLE_MS};
use crate::state::State;
use crate::values::{SINGLE_USE, ServerValue};
use thiserror::Error;

/// How long a cursor that is behind may stand still.
const STALL_MS: u64 = 60_000;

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
    #[error("was found ahead of this PDS, and misses every event up to {0}")]
    Ahead(u64),
    /// It reports this host as banned.
    #[error("has banned this PDS")]
    Banned,
    /// Its cursor is behind, and has not moved for a minute.
    #[error("has left events unread for over a minute")]
    Unread,
}

impl Fault {
    /// The likely cause and the remedy. `data` is the data directory as a word of a shell command, and `events` the
    /// count of the current hour.
    #[must_use]
    pub fn advice(self, data: &str, subscribed: bool, events: u64, account_limit: u64) -> String {
        let limit = super::events_per_hour(account_limit);
        match self {
            Self::Ahead(cursor) => format!(
                "Stop the server, run `highwater pds mark-restored --data {data} --min-seq {cursor}`, start it, and \
                 run `highwater pds announce`. For a cluster, see docs/operations/problems.md"
            ),
            Self::Banned => "Ask its operator to lift the ban, and run `highwater pds announce --force`".to_owned(),
            Self::Unread if events >= limit => format!(
                "This PDS has sent {events} events this hour, and a relay's hourly limit is about {limit}. It \
                 continues as the hour passes. Find the busiest account with `highwater pds status`, or ask the \
                 relay's operator for a higher limit"
            ),
            Self::Unread if !subscribed => "The firehose has no subscriber. Check that WebSocket connections reach \
                 this PDS at its public URL, and run `highwater pds announce --force`"
                .to_owned(),
            Self::Unread => "It may be disconnected, or at a limit that earlier hours have used up. Run `highwater \
                 pds announce --force`, and see which accounts are affected with `highwater pds check-relay`"
                .to_owned(),
        }
    }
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
    /// Its highest cursor that was above the sequence. No report clears it, because reading later events does not
    /// bring back the skipped ones.
    ahead_at: Option<u64>,
    /// The last cursor that it reported, which is 0 before it has read anything.
    cursor: Option<u64>,
    /// When that cursor was first found behind.
    behind_since: Option<u64>,
    /// The newest event that has been checked, or that was there at startup.
    newest: u64,
    /// The value of `newest` before the latest events. `None` until there has been one.
    batch_start: Option<u64>,
    /// This server has sent more events in this hour than a relay is expected to read.
    is_over_limit: bool,
    /// Whether frequent checks would tell nothing new.
    is_slow: bool,
    check_at: Option<u64>,
    introduction: Introduction,
}

impl Health {
    /// What a startup or a new leader knows of the relay at `url`.
    #[must_use]
    pub fn load(state: &State, url: &str) -> Self {
        let ahead_at = stored_ahead(state, url);
        Self {
            ahead_at,
            fault: ahead_at.map(Fault::Ahead),
            newest: state.sequence.durable,
            introduction: Introduction::load(state, url),
            ..Self::default()
        }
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

    /// Whether to call `getHostStatus` now. Never before the first event, check or crawl request.
    #[must_use]
    pub fn is_check_due(&self, now: u64) -> bool {
        self.check_at.is_some_and(|at| now >= at)
    }

    fn next_check(&self, now: u64) -> u64 {
        now + if self.is_slow { BUSY_MS } else { SETTLE_MS }
    }

    /// Takes the newest event's number, and schedules a check if it has not had one.
    pub fn note_newest(&mut self, now: u64, newest: u64) {
        if newest > self.newest {
            self.batch_start = Some(self.newest);
            self.check_at = self.check_at.or(Some(self.next_check(now)));
        }
    }

    /// Takes the count of this hour's events.
    pub fn note_hourly_events(&mut self, events: u64, account_limit: u64) {
        self.is_over_limit = events >= super::events_per_hour(account_limit);
    }

    /// Whether a cursor that is behind may belong to a relay that has every event.
    ///
    /// indigo handles accounts in parallel, and stores the number of the oldest event in flight when that one ends. So its
    /// cursor can rest anywhere in the latest events. If it has really stopped there, the next event shows that.
    fn may_be_resting(&self, local: Local, status: Option<&str>, cursor: Option<u64>) -> bool {
        let is_in_latest_batch = cursor.zip(self.batch_start).is_some_and(|(cursor, start)| cursor > start);
        is_in_latest_batch && status == Some("active") && local.subscribed && !self.is_over_limit
    }

    /// Takes the result of a crawl request. The operator may have applied a remedy, so it is checked soon.
    pub fn crawl_requested(&mut self, now: u64, result: Crawl) {
        if result == Crawl::Accepted {
            self.check_at = Some(now + SETTLE_MS);
            self.introduction.expect_connection();
        }
    }

    /// Takes a check. `local` must be from after the response, or a relay that keeps up would seem to be ahead.
    /// `newest` is the last event's number, which is below `local.seq` if a restore has skipped numbers since.
    pub fn checked(&mut self, local: Local, newest: u64, check: Check<'_>) {
        self.introduction.checked(local, newest, check);
        self.newest = newest;
        let (status, cursor) = match check {
            Check::Reported(report) => (report.status.as_deref(), report.seq),
            Check::HostNotFound => (None, Some(0)),
            Check::Failed => (None, None),
        };
        let has_failed = matches!(check, Check::Failed);
        let is_behind = match cursor {
            Some(cursor) => cursor < newest,
            // A relay that does not respond keeps its last verdict, unless it is plainly not connected.
            None if has_failed && local.subscribed => self.fault == Some(Fault::Unread),
            None if has_failed => self.cursor.unwrap_or(0) < newest,
            // It reports no cursors, which leaves only weaker evidence.
            None => newest > 0 && !(local.subscribed && matches!(status, None | Some("active" | "throttled"))),
        };
        let has_moved = cursor.is_some() && cursor != self.cursor;
        self.cursor = cursor.or(self.cursor);
        let since = self.behind_since.filter(|_| !has_moved).unwrap_or(local.now);
        let is_overdue = local.now >= since + STALL_MS;
        let is_behind =
            is_behind && !(is_overdue && self.fault.is_none() && self.may_be_resting(local, status, cursor));
        self.behind_since = is_behind.then_some(since);
        let unread = (is_behind && is_overdue).then_some(Fault::Unread);
        if has_failed {
            self.fault = self.fault.or(unread);
        } else {
            let banned = (status == Some("banned")).then_some(Fault::Banned);
            self.ahead_at = self.ahead_at.max(cursor.filter(|cursor| *cursor > local.seq));
            self.fault = banned.or(self.ahead_at.map(Fault::Ahead)).or(unread);
        }
        self.is_slow = self.fault.is_some() || cursor.is_none();
        // A failed check may have hidden a cursor that is behind.
        let is_open = is_behind || self.fault.is_some() || has_failed;
        self.check_at = is_open.then(|| self.next_check(local.now));
    }

    /// The announcement of the accounts to this relay.
    pub fn introduction(&mut self) -> &mut Introduction {
        &mut self.introduction
    }

    /// Whether to announce the accounts now, because the relay is new and has connected. `joins` counts the
    /// subscriptions without a cursor.
    pub fn take_introduction(&mut self, joins: u64) -> bool {
        self.introduction.begin(joins)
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

    /// Regression: a relay at its rate limit stays connected and active, and was healthy until a crawl request.
    #[test]
    fn cursor_that_is_behind_and_still_for_a_minute_is_a_fault_until_it_moves() {
        for (status, seq) in [("active", Some(4)), ("active", Some(0)), ("offline", None)] {
            let mut health = Health::default();
            assert_eq!(check(&mut health, 100, status, seq), None);
            assert_eq!(check(&mut health, 159, status, seq), None);
            assert_eq!(check(&mut health, 160, status, seq), Some(Fault::Unread));
            health.checked(at(220), 10, Check::Failed);
            assert!(health.fault().is_some() && health.is_check_due(280_000));
            assert_eq!(check(&mut health, 280, "active", Some(seq.map_or(10, |seq| seq + 1))), None);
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

    /// Ticks once a second, with one event a second, against a relay that stops at event 100.
    #[test]
    fn stall_is_found_within_70_seconds_and_startup_checks_nothing() {
        let mut health = Health::default();
        health.note_newest(0, 0);
        assert!(!health.is_check_due(u64::MAX));
        let found = (1..300).find(|&second| {
            let local = Local { seq: second, ..at(second) };
            health.note_newest(local.now, second);
            if health.is_check_due(local.now) {
                let report = Report { status: Some("active".into()), seq: Some(second.min(100)), accounts: None };
                health.checked(local, second, Check::Reported(&report));
            }
            health.fault().is_some()
        });
        assert!(found.is_some_and(|second| (160..=170).contains(&second)), "{found:?}");
    }

    #[test]
    fn cursor_may_rest_among_the_latest_events_unless_the_hourly_limit_is_reached() {
        for (events, fault) in [(10, None), (2_600, Some(Fault::Unread))] {
            let mut health = Health::default();
            health.note_newest(0, 10);
            health.note_hourly_events(events, 100);
            assert_eq!([5, 65].map(|second| check(&mut health, second, "active", Some(9))), [None, fault]);
            // It does not read the next event.
            health.note_newest(100_000, 11);
            let report = Report { status: Some("active".into()), seq: Some(9), accounts: None };
            for (second, expected) in [(105, fault), (165, Some(Fault::Unread))] {
                health.checked(Local { seq: 11, ..at(second) }, 11, Check::Reported(&report));
                assert_eq!(health.fault(), expected);
            }
        }
    }

    #[test]
    fn advice_names_the_cause_from_the_counts() {
        for (subscribed, events, cause) in
            [(true, 2_600, "hourly limit is about 2600"), (false, 9, "no subscriber"), (true, 9, "check-relay")]
        {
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

    #[test]
    fn another_subscriber_does_not_stand_in_for_the_relay() {
        let mut health = Health::default();
        health.checked(at(0), 10, Check::HostNotFound);
        health.checked(at(60), 10, Check::HostNotFound);
        assert_eq!((health.fault(), health.take_introduction(1)), (Some(Fault::Unread), false));
    }
}
