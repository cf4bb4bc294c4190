//! Decides from a configured relay's cursor whether it reads the firehose.
//!
//! The table under "Relay health" in `docs/reference/pds.md` gives the verdict for each response.
//!
//! Source: `cmd/relay/relay/slurper.go` of indigo. At its rate limit it stops reading, but stays connected and `active`.
//! After `FutureCursor` it keeps its cursor, and so fails again at each crawl request.
//!
//! It handles accounts in parallel, and stores the number of the oldest event in flight when that one ends. So its
//! cursor can *rest* behind events that it has handled. A further event, the *probe*, tells that from a stall. A startup
//! must send none, so it looks up the accounts of those events at the relay instead.

mod fault;
mod gaps;
mod notice;
mod storage;

pub use fault::Fault;

use super::audit::Audit;
use super::delivery::Finding;
use super::introduction::Introduction;
use super::{BUSY_MS, Crawl, Local, Report, SETTLE_MS};

/// How long a cursor that is behind may stand still.
const STALL_MS: u64 = 60_000;
/// How long before the fault other evidence is sought.
const INQUIRY_MS: u64 = STALL_MS / 2;
/// How long a cursor that moves may take to reach an event.
const LAG_MS: u64 = 2 * STALL_MS;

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

impl<'a> Check<'a> {
    fn status_and_cursor(self) -> (Option<&'a str>, Option<u64>) {
        match self {
            Self::Reported(report) => (report.status.as_deref(), report.seq),
            Self::HostNotFound => (None, Some(0)),
            Self::Failed => (None, None),
        }
    }
}

/// Who has caused the checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Cause {
    /// There has been no cause since startup.
    None,
    /// It may be a stranger, so the checks begin no fault.
    Subscriber,
    /// A write from before the startup, which allows no crawl request.
    EarlierWrite,
    /// An event, a schedule or the operator.
    #[default]
    Server,
}

/// What has happened since startup, which decides what may be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Phase {
    /// Unconfirmed events or a ban were loaded. A subscriber prompts their check.
    Unchecked,
    /// There has been no event and no accepted crawl request.
    Quiet,
    /// There has been one of them, so probes may be sent.
    #[default]
    Active,
    /// The check before a clean stop has been made, so no probe can follow.
    Stopping,
}

/// How far the search for a rollback at startup has come. `ceiling` is the highest number at that time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Startup {
    /// The relay's cursor is still the stored one.
    Unreported { ceiling: u64 },
    /// It has reported a cursor, which has not passed the ceiling.
    Reported { ceiling: u64 },
    /// Its cursor has passed the ceiling, or it has no cursor from before the startup.
    #[default]
    Settled,
}

/// The last cursor that a relay reported, which is 0 before it has read anything.
#[derive(Debug, Clone, Copy, Default)]
enum Cursor {
    #[default]
    Unreported,
    /// It has stopped short of the newest event, and has not been probed there.
    MayRest(u64),
    /// The same, but its accounts have been looked up.
    LookedUp(u64),
    /// The relay has read no further.
    Exact(u64),
}

impl Cursor {
    fn seq(self) -> Option<u64> {
        match self {
            Self::Unreported => None,
            Self::MayRest(seq) | Self::LookedUp(seq) | Self::Exact(seq) => Some(seq),
        }
    }
}

/// What the last check returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Response {
    Cursor,
    /// A cursor at which the relay has given up on this host.
    Offline,
    #[default]
    NoCursor,
}

/// The time that a cursor has to move, and to catch up.
#[derive(Debug, Clone, Copy)]
struct Wait {
    move_due: u64,
    event: u64,
    event_due: u64,
}

/// Why it cannot be known whether a relay has the latest events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Doubt {
    /// Every event is from an earlier release or a replaced server, which stored no cursors.
    Inherited,
    /// Events that began no check are unconfirmed, and at most a subscriber has prompted a check.
    Unconfirmed,
    /// Its cursor may rest, before events that lookups do not show.
    Unverifiable,
    /// It reports no cursor, but has given another sign of reading since the last checked event.
    Unreported,
}

/// The verdict on the events that have been checked. The last four are faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Verdict {
    #[default]
    Current,
    /// It still has time to confirm them.
    Behind,
    /// It reports no cursor, and still has time to give another sign of reading.
    Asking {
        until: u64,
    },
    Unknown(Doubt),
    /// It has given no sign of reading, so any sign ends the fault.
    Unanswered,
    /// It has reported that it lacks events, so only proof that it reads ends the fault.
    Stalled,
    /// The same, but its cursor has advanced since.
    Lagging,
    Banned,
}

impl Verdict {
    fn is_unread(self) -> bool {
        matches!(self, Self::Unanswered | Self::Stalled | Self::Lagging)
    }
}

/// What is known of one relay.
#[derive(Debug, Clone, Default)]
pub struct Health {
    verdict: Verdict,
    /// Its highest cursor that was above the sequence. No report clears it, because reading later events does not
    /// bring back the skipped ones.
    ahead_at: Option<u64>,
    startup: Startup,
    /// The events up to this one began no check, so a startup resumes none for them.
    exempt_through: u64,
    phase: Phase,
    cause: Cause,
    cursor: Cursor,
    wait: Option<Wait>,
    /// The newest event that has been checked, or that was there at startup.
    newest: u64,
    /// The cursor that confirms `newest`. It is lower if the later events hold nothing that the relay lacks.
    needed: u64,
    last_check: Response,
    last_crawl: Option<Crawl>,
    check_at: Option<u64>,
    introduction: Introduction,
    audit: Audit,
}

impl Health {
    /// The fault as of the last check.
    #[must_use]
    pub fn fault(&self) -> Option<Fault> {
        let banned = (self.verdict == Verdict::Banned).then_some(Fault::Banned);
        banned.or(self.ahead().map(Fault::Ahead)).or(self.verdict.is_unread().then_some(Fault::Unread))
    }

    /// A cursor that a prompted check found ahead is withheld but kept, because the next writes may pass it.
    fn ahead(&self) -> Option<u64> {
        self.ahead_at.filter(|_| !self.is_prompted())
    }

    /// Whether the relay is new, has read nothing, and has not been sent a crawl request since startup.
    #[must_use]
    pub fn awaits_first_crawl(&self) -> bool {
        self.introduction.is_new() && self.cursor.seq().unwrap_or(0) == 0 && self.last_crawl.is_none()
    }

    /// This server has its own reason for the checks from now on, so they can find a fault.
    pub fn allow_faults(&mut self) {
        if self.is_prompted() || self.verdict == Verdict::Unknown(Doubt::Unconfirmed) {
            self.wait = None;
        }
        if self.verdict == Verdict::Unknown(Doubt::Unconfirmed) {
            self.verdict = Verdict::Behind;
        }
        self.cause = Cause::Server;
    }

    /// Whether only a subscriber has caused the checks.
    fn is_prompted(&self) -> bool {
        self.cause == Cause::Subscriber
    }

    /// Whether no new event, schedule or command has caused the checks.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.cause != Cause::Server
    }

    /// A subscriber causes the next checks, unless this server is waiting for the relay anyway.
    pub fn prompt(&mut self) {
        let is_settled = self.verdict == Verdict::Current && self.check_at.is_none();
        if self.ahead_at.is_none() && (self.cause == Cause::None || is_settled) {
            self.cause = Cause::Subscriber;
        }
    }

    fn activate(&mut self) {
        self.allow_faults();
        self.phase = Phase::Active;
        if matches!(self.verdict, Verdict::Unknown(Doubt::Inherited | Doubt::Unverifiable)) {
            self.verdict = Verdict::Behind;
        }
    }

    /// Whether to call `getHostStatus` now. A startup alone never makes it due.
    #[must_use]
    pub fn is_check_due(&self, now: u64) -> bool {
        self.check_at.is_some_and(|at| now >= at)
    }

    /// Takes the newest event's number, and schedules a check if it has not had one.
    pub fn tick(&mut self, local: Local, newest: u64) {
        if newest > self.newest {
            self.activate();
            let is_slow = self.check_at.is_some() && self.fault().is_some()
                || matches!(self.verdict, Verdict::Asking { .. } | Verdict::Unknown(_));
            let due = local.now + if is_slow { BUSY_MS } else { SETTLE_MS };
            self.check_at = Some(self.check_at.map_or(due, |at| at.min(due)));
        }
        // The relay has told the introduction that its cursor is gone, so what it confirmed no longer holds.
        if self.introduction.lacks_cursor() && self.cursor.seq() > Some(0) {
            self.check_at = Some(local.now);
        }
        if self.phase != Phase::Unchecked || self.ahead().is_some() {
            return;
        }
        // A startup dials no relay. A subscriber may be the relay, which may have caught up.
        if local.subscribed {
            self.prompt();
            self.check_at = self.check_at.or(Some(local.now + SETTLE_MS));
        }
        if self.verdict != Verdict::Behind || local.now < self.start_waiting(local.now).move_due {
            return;
        }
        if self.cause == Cause::EarlierWrite {
            self.verdict = Verdict::Unanswered;
        } else if !local.subscribed {
            self.verdict = Verdict::Unknown(Doubt::Unconfirmed);
        }
    }

    fn start_waiting(&mut self, now: u64) -> Wait {
        *self.wait.get_or_insert(Wait { move_due: now + STALL_MS, event: self.needed, event_due: now + LAG_MS })
    }

    /// Takes the result of a crawl request. The operator may have applied a remedy, so it is checked soon.
    pub fn crawl_requested(&mut self, now: u64, result: Crawl) {
        self.last_crawl = Some(result);
        if result == Crawl::Accepted {
            self.check_at = Some(now + SETTLE_MS);
            self.activate();
            self.introduction.expect_connection(now);
        }
    }

    /// The operator has asked for a crawl. A private relay refuses that, but may be connected and need only a probe.
    pub fn allow_probes(&mut self, now: u64) {
        self.allow_faults();
        self.phase = Phase::Active;
        if self.verdict == Verdict::Unknown(Doubt::Unverifiable) {
            self.verdict = Verdict::Behind;
        }
        self.check_at = Some(now + SETTLE_MS);
        self.introduction.expect_connection(now);
    }

    /// Takes a check. `local` must be from after the response, or a relay that keeps up would seem to be ahead.
    /// `newest` is the last event's number, which is below `local.seq` if a restore has skipped numbers since.
    pub fn checked(&mut self, local: Local, newest: u64, check: Check<'_>) {
        let (status, cursor) = check.status_and_cursor();
        self.introduction.checked(local, check);
        // The relay is not connected, so a stranger has prompted this check, and must not change the verdict.
        if (self.cause, self.phase, status) == (Cause::EarlierWrite, Phase::Unchecked, Some("offline")) {
            self.check_at = Some(local.now + BUSY_MS);
            return;
        }
        // With nothing to read, every number issued so far counts as checked.
        let latest = if newest == 0 { local.seq } else { newest };
        let has_news = latest > self.newest || self.phase == Phase::Unchecked;
        if latest > self.newest {
            self.activate();
            self.newest = latest;
            self.needed = latest;
        } else if self.phase == Phase::Unchecked {
            self.phase = Phase::Quiet;
            // The cursor may have moved long ago, so that earns it no time.
            if let (Cause::EarlierWrite, Some(seq @ 1..)) = (self.cause, cursor) {
                self.cursor = Cursor::MayRest(seq);
            }
        }
        self.needed = self.needed.min(newest);
        self.find_ahead(local, check);
        if self.is_prompted() && (self.ahead_at.is_some() || status == Some("banned")) {
            self.last_check = Response::Offline;
            self.wait = None;
            return self.enter(Verdict::Unknown(Doubt::Unconfirmed), local.now);
        }
        self.last_check = match (cursor, status) {
            (None, _) => Response::NoCursor,
            (_, Some("offline")) => Response::Offline,
            _ => Response::Cursor,
        };
        let has_failed = matches!(check, Check::Failed);
        // A relay without cursors has no other way to end a stall.
        let may_claim =
            if self.cursor.seq() > Some(0) { self.accepts_claim(local) } else { self.may_be_subscribed(local) };
        let is_claimed = may_claim && cursor.is_none() && !has_failed && self.claims_to_read(status);
        let verdict = match cursor {
            Some(cursor) => self.judge_cursor(local.now, cursor),
            None if self.verdict == Verdict::Banned && status.is_none() => Verdict::Banned,
            None if newest == 0 => Verdict::Current,
            None if is_claimed => Verdict::Unknown(Doubt::Unreported),
            None => self.judge_silence(local.now, has_news),
        };
        self.enter(if status == Some("banned") { Verdict::Banned } else { verdict }, local.now);
        // A failed check may have hidden a cursor that is behind, so it is repeated.
        if self.fault().is_none() && (is_claimed || verdict == Verdict::Current && !has_failed) {
            self.check_at = None;
        }
    }

    fn enter(&mut self, verdict: Verdict, now: u64) {
        let has_fault = self.fault().is_some();
        self.verdict = match verdict {
            _ if !self.is_prompted() => verdict,
            Verdict::Behind | Verdict::Asking { .. } | Verdict::Unknown(Doubt::Unconfirmed) if has_fault => {
                self.verdict
            }
            _ if verdict.is_unread() && !has_fault => Verdict::Unknown(Doubt::Unconfirmed),
            _ => verdict,
        };
        if matches!(verdict, Verdict::Current | Verdict::Unknown(Doubt::Unverifiable)) {
            self.wait = None;
        }
        self.check_at = Some(match verdict {
            Verdict::Behind if self.ahead_at.is_none() => now + SETTLE_MS,
            Verdict::Asking { until } if now + INQUIRY_MS < until => until - INQUIRY_MS,
            Verdict::Asking { until } => until,
            _ => now + BUSY_MS,
        });
    }

    fn judge_cursor(&mut self, now: u64, cursor: u64) -> Verdict {
        let previous = self.cursor.seq();
        if cursor >= self.needed {
            self.cursor = Cursor::Exact(cursor);
            return Verdict::Current;
        }
        if previous != Some(cursor) {
            self.cursor = if cursor > 0 { Cursor::MayRest(cursor) } else { Cursor::Exact(0) };
        } else if self.verdict == Verdict::Unknown(Doubt::Unverifiable) && self.last_check != Response::Offline {
            return self.verdict;
        }
        let mut wait = self.start_waiting(now);
        let has_moved = cursor > previous.unwrap_or(0);
        if has_moved {
            wait.move_due = now + STALL_MS;
        }
        let is_late = cursor < wait.event && (now >= wait.event_due || self.verdict.is_unread());
        if cursor >= wait.event || now >= wait.event_due {
            wait.event = self.needed;
            wait.event_due = now + LAG_MS;
        }
        self.wait = Some(wait);
        if !is_late && now < wait.move_due {
            Verdict::Behind
        } else if has_moved && previous.is_some() || self.verdict == Verdict::Lagging {
            Verdict::Lagging
        } else {
            Verdict::Stalled
        }
    }

    /// Every response without a cursor counts the same, because a proxy for a dead relay may send any status.
    fn judge_silence(&mut self, now: u64, has_news: bool) -> Verdict {
        let until = match self.verdict {
            Verdict::Asking { until } => until,
            Verdict::Behind | Verdict::Banned => self.start_waiting(now).move_due,
            Verdict::Current | Verdict::Unknown(Doubt::Unreported) if has_news => now + STALL_MS,
            unchanged => return unchanged,
        };
        self.start_waiting(now);
        if now >= until { Verdict::Unanswered } else { Verdict::Asking { until } }
    }

    /// All that a relay without cursors can tell.
    fn claims_to_read(&self, status: Option<&str>) -> bool {
        match status {
            Some(status) => matches!(status, "active" | "throttled"),
            None if self.cursor.seq().is_some() => false,
            // A startup makes no crawl request, and only a new relay is known to need one.
            None if self.phase == Phase::Quiet && self.last_crawl.is_none() => {
                self.fault().is_none() && !self.introduction.is_new()
            }
            None => self.last_crawl == Some(Crawl::Accepted),
        }
    }

    /// A claim proves nothing, so the relay's own report of a stall refutes it, as does a firehose without readers.
    fn accepts_claim(&self, local: Local) -> bool {
        self.may_be_subscribed(local) && !matches!(self.verdict, Verdict::Stalled | Verdict::Lagging)
    }

    /// The subscriber that prompted a check may be a stranger, so it is no evidence against a fault.
    fn may_be_subscribed(&self, local: Local) -> bool {
        local.subscribed && !(self.is_idle() && self.fault().is_some())
    }

    /// The cursor, if it has stood behind for so long that a rest must be told from a stall.
    fn doubtful_cursor(&self, now: u64) -> Option<u64> {
        let (Cursor::MayRest(cursor) | Cursor::LookedUp(cursor)) = self.cursor else { return None };
        (now + INQUIRY_MS >= self.wait?.move_due).then_some(cursor)
    }

    /// After a check, the last cursor if no probe can show whether the relay has read past it. The caller looks up the
    /// accounts of the later events at the relay, and calls [`Self::looked_up`] or [`Self::found_lacking`].
    #[must_use]
    pub fn cursor_to_look_up(&self, now: u64) -> Option<u64> {
        let is_due = match self.verdict {
            _ if self.phase == Phase::Unchecked => false,
            Verdict::Banned => false,
            Verdict::Asking { until } => now + INQUIRY_MS >= until,
            verdict if self.needs_only_sample() => {
                verdict.is_unread() || verdict == Verdict::Unknown(Doubt::Unconfirmed)
            }
            _ => {
                self.phase == Phase::Quiet
                    && matches!(self.cursor, Cursor::MayRest(_))
                    && self.doubtful_cursor(now).is_some()
            }
        };
        is_due.then_some(self.cursor.seq().unwrap_or(0))
    }

    /// Whether to look up only the accounts of the last commit and the last event, which spares a failing relay.
    #[must_use]
    pub fn needs_only_sample(&self) -> bool {
        self.last_check == Response::NoCursor
    }

    /// Takes a finding for each account that was looked up. Only evidence that the relay reads ends a fault.
    pub fn looked_up(&mut self, local: Local, cursor: u64, findings: &[Finding]) {
        let has_read = findings.contains(&Finding::Read);
        if self.needs_only_sample() {
            if has_read {
                self.wait = None;
            }
            if has_read || self.accepts_claim(local) {
                self.enter(Verdict::Unknown(Doubt::Unreported), local.now);
            }
            return;
        }
        self.cursor = Cursor::LookedUp(cursor);
        let may_read = self.last_check != Response::Offline && self.verdict != Verdict::Stalled;
        if has_read && !findings.contains(&Finding::Unknown) {
            self.needed = cursor;
            self.enter(Verdict::Current, local.now);
        } else if may_read && matches!(self.phase, Phase::Quiet | Phase::Stopping) {
            self.enter(Verdict::Unknown(Doubt::Unverifiable), local.now);
        }
    }

    /// A lookup has found that the relay lacks an event.
    pub fn found_lacking(&mut self) {
        if self.verdict == Verdict::Unanswered {
            self.verdict = Verdict::Stalled;
        }
    }

    /// After a lookup has failed, whether to request a crawl as the last sign that the relay can give.
    #[must_use]
    pub fn needs_crawl_check(&self, local: Local) -> bool {
        // A startup invites no new relay.
        let may_ask = !self.is_idle() && (self.phase == Phase::Active || self.cursor.seq() > Some(0));
        may_ask && self.needs_only_sample() && self.accepts_claim(local) && self.last_crawl != Some(Crawl::Rejected)
    }

    /// Takes the result of that request. It allows no probe.
    pub fn crawl_checked(&mut self, now: u64, result: Crawl) {
        self.last_crawl = Some(result);
        if result == Crawl::Accepted {
            self.enter(Verdict::Unknown(Doubt::Unreported), now);
        }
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

    /// Whether to send a probe now: one `#account` that changes nothing, but moves the cursor of a relay that reads.
    pub fn take_probe(&mut self, now: u64) -> bool {
        let needs_first_cursor = self.introduction.take_probe() && self.newest > 0;
        if self.phase == Phase::Active
            && self.last_check != Response::NoCursor
            && let Some(cursor) = self.doubtful_cursor(now)
        {
            self.cursor = Cursor::Exact(cursor);
            return true;
        }
        needs_first_cursor
    }

    /// A probe was logged. `before` is the newest event from before it was sent.
    pub fn probed(&mut self, now: u64, before: u64) {
        // Nothing is missed with a probe, so one never calls for another.
        if before == self.newest {
            self.needed = before;
            self.newest = before + 1;
            if !self.is_idle() {
                self.activate();
            }
        }
        self.check_at = Some(now + SETTLE_MS);
    }
}

#[cfg(test)]
mod tests;
