//! Decides when to ask a relay for its status and when to request a crawl, which makes it subscribe to this server's
//! firehose. Also counts events against the relays' hourly limit.
//!
//! Times are monotonic milliseconds. Source: the lexicons `com.atproto.sync.getHostStatus` and `requestCrawl`, and
//! `cmd/relay/handlers.go` of indigo, Bluesky's relay implementation.

pub mod audit;
mod cursors;
pub mod delivery;
pub mod erasures;
pub mod health;
pub mod introduction;
pub mod rollback;
#[cfg(test)]
mod simulation;
mod stored;
pub mod subscriptions;
#[cfg(test)]
mod tests;

use crate::account::AccountId;
use crate::events::Events;
use crate::time::Micros;
use highwater_base::Backoff;
use std::collections::BTreeMap;

/// The pause after a crawl request that the relay accepted or rejected, unless its cursor shows how the request ended.
pub const CRAWL_MS: u64 = 20 * 60_000;
/// How long a relay that cannot connect may keep dialing. indigo gives up after about three minutes.
const DIAL_MS: u64 = 200_000;
/// The delay from a write to the status check. indigo stores its cursor every four seconds.
const SETTLE_MS: u64 = 5_000;
/// The interval between status checks while there are writes. `IDLE_MS` applies while there are none.
const BUSY_MS: u64 = 60_000;
const IDLE_MS: u64 = 10 * 60_000;
/// The first retry of a transient failure; doubles up to [`CRAWL_MS`].
const RETRY_MS: u64 = 2_000;
const HOUR_MS: u64 = 3_600_000;

/// The result of `requestCrawl`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Crawl {
    /// The relay will connect.
    Accepted,
    /// Repeating it soon will not help.
    Rejected,
    /// It may work in a moment.
    Failed,
}

impl Crawl {
    /// Classifies a response by its status and error name.
    #[must_use]
    pub fn of(status: u16, error: Option<&str>) -> Self {
        match (status, error) {
            (200..300, _) => Self::Accepted,
            (_, Some("HostBanned")) => Self::Rejected,
            // indigo could not reach our describeServer.
            (_, Some("HostNotFound")) => Self::Failed,
            _ if is_transient(status) => Self::Failed,
            _ => Self::Rejected,
        }
    }
}

/// Whether a response's body is a web page. Many sites serve one with status 200 at every path.
#[must_use]
pub fn is_web_page(body: &[u8]) -> bool {
    body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body).trim_ascii_start().starts_with(b"<")
}

/// Whether an HTTP status indicates a temporary failure.
#[must_use]
pub fn is_transient(status: u16) -> bool {
    matches!(status, 408 | 425 | 429 | 500 | 502..)
}

/// The result of `getHostStatus`. Every field is optional, and all are absent if the relay does not know this host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// `active`, `idle`, `offline`, `throttled`, `banned`, or a later addition.
    pub status: Option<String>,
    /// The relay's cursor.
    pub seq: Option<u64>,
    /// Accounts that it counts.
    pub accounts: Option<u64>,
}

/// This server's own observations.
#[derive(Debug, Clone, Copy)]
pub struct Local {
    /// The time.
    pub now: u64,
    /// The newest sequence number.
    pub seq: u64,
    /// Whether anyone reads the firehose.
    pub subscribed: bool,
}

/// Schedules the status checks and crawl requests for one relay.
#[derive(Debug, Clone, Default)]
pub struct Monitor {
    /// The relay was reading, or accepted a crawl request, at this sequence number.
    covered: u64,
    /// When an event after `covered` was first seen.
    written_at: Option<u64>,
    booting: bool,
    /// A restore needs a crawl request whatever the relay reports.
    restored: bool,
    /// The last check: our state, and the relay's cursor.
    checked: Option<(Local, Option<u64>)>,
    crawl_from: u64,
    /// Our state at the accepted crawl request that caused the pause until `crawl_from`.
    accepted: Option<Local>,
    failures: u32,
    recheck_at: Option<u64>,
}

impl Monitor {
    /// Creates a monitor at startup. `seq` is the newest sequence number.
    #[must_use]
    pub fn new(seq: u64, check_on_boot: bool, restored: bool) -> Self {
        Self {
            covered: seq,
            booting: check_on_boot,
            restored,
            recheck_at: check_on_boot.then_some(0),
            ..Self::default()
        }
    }

    /// Whether to call `getHostStatus` now.
    pub fn tick(&mut self, local: Local) -> bool {
        let written = local.seq > self.covered && local.now >= *self.written_at.get_or_insert(local.now) + SETTLE_MS;
        let rested = self.checked.is_none_or(|(then, _)| local.now >= then.now + BUSY_MS);
        let urgent = !local.subscribed && local.now >= self.crawl_from;
        self.recheck_at.is_some_and(|at| local.now >= at) || written && self.failures == 0 && (rested || urgent)
    }

    /// Takes every report, also of checks that [`Self::tick`] did not schedule. The pause after a crawl request is
    /// shortened once that request has had its effect, so that it does not delay the next one.
    pub fn reported(&mut self, local: Local, report: &Report) {
        let (Some(accepted), Some(cursor)) = (self.accepted, report.seq) else { return };
        let has_caught_up = (accepted.seq.max(1)..=local.seq).contains(&cursor);
        if has_caught_up {
            self.crawl_from = accepted.now + BUSY_MS;
        } else if report.status.as_deref() == Some("offline") && cursor < accepted.seq {
            self.crawl_from = accepted.now + DIAL_MS;
            self.covered = self.covered.min(cursor);
        }
    }

    /// Takes the relay's report, or `None` for a transient failure. Returns whether to call `requestCrawl` now.
    pub fn checked(&mut self, local: Local, report: Option<&Report>) -> bool {
        let (written, cursor) = (local.seq > self.covered, report.and_then(|report| report.seq));
        let before = self.checked.replace((local, cursor));
        let permitted = (written || self.booting) && local.now >= self.crawl_from;
        let Some(report) = report else {
            self.back_off(local.now);
            return permitted && written;
        };
        // A relay that gave up can still report `active`, so our own evidence comes first.
        let stuck = before.is_some_and(|(then, old)| old == cursor && cursor.is_some_and(|at| at < then.seq));
        let reading = match report.status.as_deref() {
            Some("banned") => {
                self.accepted = None;
                self.crawl_from = local.now + CRAWL_MS;
                self.schedule_recheck(local.now + IDLE_MS);
                return false;
            }
            _ if self.restored || stuck || written && !local.subscribed => false,
            Some(status) => matches!(status, "active" | "throttled"),
            None => local.subscribed && cursor.is_some_and(|at| at > self.covered),
        };
        if reading {
            self.cover(cursor.map_or(local.seq, |at| at.clamp(self.covered.min(local.seq), local.seq)));
        }
        let crawl = permitted && !reading;
        if !crawl {
            self.schedule_recheck(local.now + IDLE_MS);
        }
        crawl
    }

    /// Takes the result of a crawl request, also of one that the operator made.
    pub fn crawled(&mut self, local: Local, result: Crawl) {
        if result == Crawl::Failed {
            return self.back_off(local.now);
        }
        self.crawl_from = local.now + CRAWL_MS;
        self.accepted = (result == Crawl::Accepted).then_some(local);
        self.schedule_recheck(local.now + BUSY_MS);
        if result == Crawl::Accepted {
            self.restored = false;
            self.cover(local.seq);
        }
    }

    /// Takes a probe after the event `before` that a subscriber prompted. It must cause no check or crawl request.
    pub fn ignore_probe(&mut self, before: u64) {
        if self.covered == before {
            self.covered += 1;
        }
    }

    fn cover(&mut self, seq: u64) {
        self.covered = seq;
        self.written_at = None;
        self.booting = false;
    }

    fn schedule_recheck(&mut self, until: u64) {
        self.failures = 0;
        self.recheck_at = Some(until);
    }

    fn back_off(&mut self, now: u64) {
        self.recheck_at = Some(now + Backoff { min: RETRY_MS, max: CRAWL_MS }.delay(self.failures));
        self.failures = (self.failures + 1).min(16);
    }
}

/// Events that indigo reads per hour from a host with this account limit.
#[must_use]
pub fn events_per_hour(account_limit: u64) -> u64 {
    account_limit.saturating_add(2_500)
}

/// Estimates the events of the last hour from their stored index, which outlasts a restart or a change of leader.
#[must_use]
pub fn events_in_last_hour(events: &Events, now: Micros) -> u64 {
    events.count_after(Micros(now.0.saturating_sub(HOUR_MS * 1_000)))
}

/// Events by account in the current hour.
#[derive(Debug, Clone, Default)]
pub struct HourlyEvents {
    ends: u64,
    counts: BTreeMap<AccountId, u64>,
}

impl HourlyEvents {
    /// Counts an event, and returns the account's count.
    pub fn count(&mut self, account: AccountId, now: u64) -> u64 {
        if now >= self.ends {
            *self = Self { ends: now + HOUR_MS, counts: BTreeMap::new() };
        }
        *self.counts.entry(account).and_modify(|count| *count += 1).or_insert(1)
    }

    /// The total, and the busiest account with its count.
    #[must_use]
    pub fn summary(&self, now: u64) -> (u64, Option<(AccountId, u64)>) {
        let counts = self.counts.iter().filter(|_| now < self.ends).map(|(account, count)| (*account, *count));
        (counts.clone().map(|(_, count)| count).sum(), counts.max_by_key(|(_, count)| *count))
    }
}
