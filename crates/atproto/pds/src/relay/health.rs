//! Decides from a configured relay's cursor whether it reads the firehose.
//!
//! Source: `cmd/relay/relay/slurper.go` of indigo. At its rate limit it stops reading, but stays connected and `active`.
//! After `FutureCursor` it keeps its cursor, and so fails again at each crawl request.
//!
//! It handles accounts in parallel, and stores the number of the oldest event in flight when that one ends. So its
//! cursor can *rest* behind events that it has handled. A further event, the *probe*, tells that from a stall. A startup
//! must send none, so it looks up the accounts of those events at the relay instead.

use super::delivery::Finding;
use super::introduction::Introduction;
use super::stored::{self, Entry};
use super::{BUSY_MS, Crawl, Local, Report, SETTLE_MS};
use crate::state::State;
use crate::values::{SINGLE_USE, ServerValue};
use thiserror::Error;

/// How long a cursor that is behind may stand still.
const STALL_MS: u64 = 60_000;
/// What each lookup at a failing relay adds to the pause before the next round.
const LOOKUP_PAUSE_MS: u64 = 5_000;
/// How long a cursor that moves may take to reach an event.
const LAG_MS: u64 = 2 * STALL_MS;

/// A restore deletes the value, and is the remedy: it announces every account above the relay's cursor.
fn ahead_name(url: &str) -> String {
    format!("{SINGLE_USE}relay.{url}")
}

fn cursor_name(url: &str) -> String {
    format!("{SINGLE_USE}relay-cursor.{url}")
}

fn stored_cursor<'a>(state: &'a State, url: &str) -> Option<Entry<'a>> {
    let earlier_name = format!("{SINGLE_USE}relay-stall.{url}");
    stored::read(state, &cursor_name(url)).or_else(|| stored::read(state, &earlier_name))
}

/// Records that every event so far is from an earlier release or a replaced server.
pub(super) fn inherit_events(state: &State, url: &str) -> Option<ServerValue> {
    let entry = Entry { word: "inherited", number: state.sequence.durable };
    stored::change(state, cursor_name(url), entry).filter(|_| entry.number > 0 && stored_cursor(state, url).is_none())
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
    /// Its cursor is behind and has not moved for a minute, or is minutes behind.
    #[error("has left events unread for over a minute")]
    Unread,
}

impl Fault {
    /// The likely cause and the remedy. `data` is the data directory as a word of a shell command, and `events` the
    /// count of the last hour.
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
                "This PDS has sent about {events} events in an hour, and a relay's hourly limit is about {limit}. \
                 It continues as the hour passes. Find the busiest account with `highwater pds status`, or ask the \
                 relay's operator for a higher limit"
            ),
            Self::Unread if !subscribed => "The firehose has no subscriber. Check that WebSocket connections reach \
                 this PDS at its public URL, and run `highwater pds announce --force`"
                .to_owned(),
            Self::Unread => "It may be new, disconnected, or slowed by a limit that earlier hours have used up. Run \
                 `highwater pds announce --force`, and see which accounts are affected with `highwater pds check-relay`"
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

/// What has happened since startup, which decides what may be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Phase {
    /// Unconfirmed events or a ban were loaded. They are checked once the firehose has a subscriber.
    Unchecked,
    /// There has been no event and no accepted crawl request.
    Quiet,
    /// There has been one of them, so probes may be sent.
    #[default]
    Active,
}

/// The last cursor that a relay reported, which is 0 before it has read anything.
#[derive(Debug, Clone, Copy, Default)]
enum Cursor {
    #[default]
    Unreported,
    /// It has stopped short of the newest event, and has not been probed there.
    MayRest(u64),
    /// The relay has read no further.
    Exact(u64),
}

impl Cursor {
    fn seq(self) -> Option<u64> {
        match self {
            Self::Unreported => None,
            Self::MayRest(seq) | Self::Exact(seq) => Some(seq),
        }
    }
}

/// What a check has shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Evidence {
    Cursor(u64),
    /// The relay reports no cursors, so frequent checks would tell nothing new.
    NoCursor,
    /// The check failed, or a relay that has reported cursors lacks the method, as a proxy for a dead one does.
    Failure,
}

/// An event that the cursor has yet to reach, and the time by which it should.
#[derive(Debug, Clone, Copy)]
struct Deadline {
    event: u64,
    at: u64,
}

/// Events that hold nothing that the relay lacks, so its cursor need not pass them.
#[derive(Debug, Clone, Copy)]
struct Redundant {
    after: u64,
    through: u64,
}

/// Why it cannot be known whether a relay has the latest events. An event or an accepted crawl request ends it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Doubt {
    /// Every event is from an earlier release or a replaced server, which stored no cursors.
    Inherited,
    /// Its cursor may rest, before a change that lookups do not show.
    Unverifiable,
}

/// What is known of one relay.
#[derive(Debug, Clone, Default)]
pub struct Health {
    fault: Option<Fault>,
    doubt: Option<Doubt>,
    /// Its highest cursor that was above the sequence. No report clears it, because reading later events does not
    /// bring back the skipped ones.
    ahead_at: Option<u64>,
    phase: Phase,
    cursor: Cursor,
    /// When that cursor was first found behind.
    behind_since: Option<u64>,
    /// The newest event that has been checked, or that was there at startup.
    newest: u64,
    /// It needs no event up to this one.
    confirmed: u64,
    deadline: Option<Deadline>,
    /// The last event whose deadline has passed.
    overdue: u64,
    redundant: Option<Redundant>,
    last_crawl: Option<Crawl>,
    last_check: Option<Evidence>,
    /// Since its last report, it has shown that it is up, and no later lookup has found it down or behind.
    is_up: bool,
    /// Its last two cursors were the same and behind, or a lookup has found it lacking since.
    is_stuck: bool,
    /// A relay that fails its checks and has passed the lookups gets no more before this time.
    lookups_from: u64,
    /// It last reported that it has given up on this host.
    is_offline: bool,
    /// Its cursor has advanced since its fault began.
    has_resumed: bool,
    check_at: Option<u64>,
    introduction: Introduction,
}

impl Health {
    /// What a startup or a new leader knows of the relay at `url`.
    #[must_use]
    pub fn load(state: &State, url: &str) -> Self {
        let ahead_at = stored_ahead(state, url);
        let newest = state.sequence.durable;
        let introduction = Introduction::load(state, url);
        let stored = stored_cursor(state, url);
        let is_inherited = stored == Some(Entry { word: "inherited", number: newest });
        // A new relay, an upgrade and a restore all begin with no event confirmed.
        let Entry { word, number: confirmed } =
            stored.filter(|entry| entry.word != "inherited").unwrap_or(Entry { word: "assumed", number: 0 });
        let banned = (word == "banned").then_some(Fault::Banned);
        let unread = (word == "unread").then_some(Fault::Unread);
        let cursor = if matches!(word, "assumed" | "unreported") || confirmed == 0 {
            Cursor::Unreported
        } else if confirmed < newest {
            Cursor::MayRest(confirmed)
        } else {
            Cursor::Exact(confirmed)
        };
        Self {
            ahead_at,
            fault: banned.or(ahead_at.map(Fault::Ahead)).or(unread),
            phase: if confirmed < newest || banned.is_some() { Phase::Unchecked } else { Phase::Quiet },
            cursor,
            confirmed,
            overdue: if unread.is_some() { newest } else { 0 },
            newest,
            doubt: is_inherited.then_some(Doubt::Inherited),
            last_check: match word {
                "unreported" => Some(Evidence::NoCursor),
                "silent" => Some(Evidence::Failure),
                _ => None,
            },
            is_up: word == "silent",
            introduction,
            ..Self::default()
        }
    }

    /// A cursor that was ahead, if it must still be stored. Once the sequence has passed it, no check finds it ahead.
    #[must_use]
    pub fn unstored(&self, state: &State, url: &str) -> Option<ServerValue> {
        let cursor = self.ahead_at.filter(|cursor| Some(*cursor) > stored_ahead(state, url))?;
        Some(ServerValue { name: ahead_name(url), bytes: cursor.to_string().into(), expires: None })
    }

    /// Everything that must still be stored for [`Self::load`].
    #[must_use]
    pub fn unstored_values(&self, state: &State, url: &str) -> Vec<ServerValue> {
        let known = self.cursor.seq().unwrap_or(0);
        let entry = match self.fault {
            Some(Fault::Banned) => Entry { word: "banned", number: known },
            Some(Fault::Unread) => Entry { word: "unread", number: known },
            _ if self.doubt == Some(Doubt::Inherited) => Entry { word: "inherited", number: self.newest },
            _ if self.is_up && self.last_check == Some(Evidence::Failure) => Entry { word: "silent", number: known },
            _ if self.last_check == Some(Evidence::NoCursor) => Entry { word: "unreported", number: self.confirmed },
            _ if known == 0 => Entry { word: "assumed", number: self.confirmed },
            _ => Entry { word: "read", number: self.confirmed },
        };
        let cursor = stored::change(state, cursor_name(url), entry);
        [self.unstored(state, url), cursor, self.introduction.unstored(state, url)].into_iter().flatten().collect()
    }

    /// The fault as of the last check.
    #[must_use]
    pub fn fault(&self) -> Option<Fault> {
        self.fault
    }

    /// Why it is unknown whether a relay without a fault has the latest events, and how to find out. The text follows
    /// the relay's name.
    #[must_use]
    pub fn notice(&self) -> Option<&'static str> {
        if self.fault.is_some() {
            return None;
        }
        let lacks_report = match self.last_check {
            Some(Evidence::NoCursor) => self.newest > 0,
            Some(Evidence::Failure) => self.confirmed < self.newest,
            _ => false,
        };
        match self.doubt {
            Some(Doubt::Inherited) => Some(
                "has not reported what it has read since this PDS was upgraded or taken over. To find out whether it \
                 reads, run `highwater pds announce --force`",
            ),
            Some(Doubt::Unverifiable) => Some(
                "has not confirmed a change of an account's identity or status. To find out whether it reads, run \
                 `highwater pds announce --force`",
            ),
            None => lacks_report.then_some(
                "does not report what it has read. `highwater pds check-relay` compares the accounts with it",
            ),
        }
    }

    /// Whether the relay is new, has read nothing, and has not been sent a crawl request since startup.
    #[must_use]
    pub fn awaits_first_crawl(&self) -> bool {
        self.introduction.is_new() && self.confirmed == 0 && self.last_crawl.is_none()
    }

    fn activate(&mut self) {
        self.phase = Phase::Active;
        self.doubt = None;
    }

    /// Whether to call `getHostStatus` now. Never before the first event, subscriber, check or crawl request.
    #[must_use]
    pub fn is_check_due(&self, now: u64) -> bool {
        self.check_at.is_some_and(|at| now >= at)
    }

    /// Takes the newest event's number, and schedules a check if it has not had one.
    pub fn tick(&mut self, local: Local, newest: u64) {
        if newest > self.newest {
            self.activate();
        }
        // A relay that is behind or has a fault is being checked already.
        let is_watched = self.check_at.is_some() && (self.behind_since.is_some() || self.fault.is_some());
        if newest > self.newest && !is_watched {
            let due = local.now + if self.is_silent() { BUSY_MS } else { SETTLE_MS };
            self.check_at = Some(self.check_at.map_or(due, |at| at.min(due)));
        }
        // The relay has told the introduction that its cursor is gone, so what it confirmed no longer holds.
        if self.introduction.lacks_cursor() && self.cursor.seq() > Some(0) {
            self.check_at = Some(local.now);
        }
        if self.phase != Phase::Unchecked {
            return;
        }
        // A startup dials no relay. It need not, because none can recover without subscribing.
        if local.subscribed {
            self.check_at = self.check_at.or(Some(local.now + SETTLE_MS));
        } else if self.doubt.is_none() && local.now >= *self.behind_since.get_or_insert(local.now) + STALL_MS {
            self.fault = self.fault.or(Some(Fault::Unread));
            self.overdue = self.newest;
        }
    }

    /// Takes the result of a crawl request. The operator may have applied a remedy, so it is checked soon.
    pub fn crawl_requested(&mut self, now: u64, result: Crawl) {
        self.last_crawl = Some(result);
        self.is_up = result == Crawl::Accepted;
        if result == Crawl::Accepted {
            self.check_at = Some(now + SETTLE_MS);
            self.activate();
            self.introduction.expect_connection(now);
        }
    }

    /// The operator has asked for a crawl. A private relay refuses that, but may be connected and need only a probe.
    pub fn allow_probes(&mut self, now: u64) {
        self.phase = Phase::Active;
        self.doubt.take_if(|doubt| *doubt == Doubt::Unverifiable);
        self.check_at = Some(now + SETTLE_MS);
        self.introduction.schedule_probes(now);
    }

    /// Whether it is up and reports no cursor, so that frequent checks would only burden it.
    fn is_silent(&self) -> bool {
        self.last_check == Some(Evidence::NoCursor) || (self.is_up && self.last_check == Some(Evidence::Failure))
    }

    /// Whether a response without a cursor says less than the earlier ones, as that of a proxy does.
    fn has_lost_method(&self, status: Option<&str>) -> bool {
        match status {
            None => self.cursor.seq().is_some() || self.fault == Some(Fault::Banned),
            Some(status) => status != "banned" && self.cursor.seq() > Some(0) && self.fault == Some(Fault::Unread),
        }
    }

    /// Takes a check that has failed with status 429. That shows that the relay is up, and excuses no stall that has begun.
    pub fn rate_limited(&mut self, local: Local, newest: u64) {
        self.is_up |= !self.is_stuck;
        self.checked(local, newest, Check::Failed);
    }

    /// A lookup has found the relay down or behind, so time counts against it again.
    pub fn found_lacking(&mut self, now: u64) {
        self.is_stuck = true;
        if std::mem::take(&mut self.is_up) && self.last_check == Some(Evidence::Failure) {
            self.behind_since.get_or_insert(now);
            self.check_at = Some(now + STALL_MS / 2);
        }
    }

    /// Takes a check. `local` must be from after the response, or a relay that keeps up would seem to be ahead.
    /// `newest` is the last event's number, which is below `local.seq` if a restore has skipped numbers since.
    pub fn checked(&mut self, local: Local, newest: u64, check: Check<'_>) {
        self.introduction.checked(local, check);
        if newest > self.newest {
            self.activate();
        } else if self.phase == Phase::Unchecked {
            self.phase = Phase::Quiet;
        }
        self.newest = newest;
        let (status, cursor) = match check {
            Check::Reported(report) => (report.status.as_deref(), report.seq),
            Check::HostNotFound => (None, Some(0)),
            Check::Failed => (None, None),
        };
        let evidence = match cursor {
            Some(cursor) => Evidence::Cursor(cursor),
            None if self.has_lost_method(status) || !matches!(check, Check::Reported(_)) => Evidence::Failure,
            None => Evidence::NoCursor,
        };
        self.last_check = Some(evidence);
        let has_failed = evidence == Evidence::Failure;
        self.is_up &= has_failed;
        self.is_offline = status == Some("offline");
        let wanted = self.redundant.filter(|events| events.through == newest).map_or(newest, |events| events.after);
        let previous = self.cursor.seq();
        let known = previous.unwrap_or(0);
        let is_behind = match evidence {
            Evidence::Cursor(cursor) => cursor < wanted,
            Evidence::Failure => known < wanted,
            Evidence::NoCursor => newest > 0 && !(local.subscribed && self.claims_to_read(status)),
        };
        let has_moved = cursor > Some(known);
        self.has_resumed = self.fault.is_some() && (self.has_resumed || has_moved && previous.is_some());
        if let Some(cursor) = cursor {
            self.is_stuck = is_behind && !has_moved;
            // After a restart, `known` is the confirmed event, which a resting cursor is below.
            let is_unprobed = cursor != known || matches!(self.cursor, Cursor::MayRest(_));
            let may_rest = is_behind && cursor > 0 && is_unprobed;
            self.cursor = if may_rest { Cursor::MayRest(cursor) } else { Cursor::Exact(cursor) };
        }
        self.confirmed = if is_behind { cursor.unwrap_or(known) } else { newest.max(local.seq) };
        let has_new_cursor = cursor.is_some() && cursor != previous;
        if !is_behind || has_new_cursor || self.is_offline && cursor.is_some() {
            self.doubt = None;
        }
        // No time counts against a relay that may have every event.
        let may_read = local.subscribed && self.fault.is_none() && self.is_up;
        let is_behind = is_behind && self.doubt.is_none() && !may_read;
        if let Some(passed) = self.deadline.take_if(|deadline| local.now >= deadline.at) {
            self.overdue = passed.event;
        }
        let pending = self.deadline.filter(|deadline| self.confirmed < deadline.event);
        self.deadline = pending.or(is_behind.then_some(Deadline { event: wanted, at: local.now + LAG_MS }));
        let since = self.behind_since.filter(|_| !has_moved).unwrap_or(local.now);
        self.behind_since = is_behind.then_some(since);
        let is_stalled = !has_moved && (local.now >= since + STALL_MS || self.fault == Some(Fault::Unread));
        let is_lagging = cursor.is_some_and(|cursor| (1..self.overdue).contains(&cursor));
        let unread = (is_behind && (is_stalled || is_lagging)).then_some(Fault::Unread);
        if has_failed {
            self.fault = self.fault.or(unread);
        } else {
            let banned = (status == Some("banned")).then_some(Fault::Banned);
            self.ahead_at = self.ahead_at.max(cursor.filter(|cursor| *cursor > local.seq));
            self.fault = banned.or(self.ahead_at.map(Fault::Ahead)).or(unread);
        }
        self.check_at = match (self.fault, is_behind) {
            (Some(_), _) => Some(local.now + BUSY_MS),
            (None, true) if cursor.is_some() => Some(local.now + SETTLE_MS),
            // The lookups must come before the fault.
            (None, true) if has_failed && local.now < since + STALL_MS / 2 => Some(since + STALL_MS / 2),
            (None, true) => Some(since + STALL_MS),
            // A failed check may have hidden a cursor that is behind.
            (None, false) => (has_failed || self.doubt.is_some()).then_some(local.now + BUSY_MS),
        };
    }

    /// All that a relay without cursors can tell.
    fn claims_to_read(&self, status: Option<&str>) -> bool {
        match status {
            Some(status) => matches!(status, "active" | "throttled"),
            // A startup makes no crawl request, and only a new relay is known to need one.
            None if self.phase == Phase::Quiet && self.last_crawl.is_none() => {
                self.fault.is_none() && !self.introduction.is_new()
            }
            None => self.last_crawl == Some(Crawl::Accepted),
        }
    }

    /// The cursor, if it has stood behind for so long that a rest must be told from a stall.
    fn doubtful_cursor(&self, now: u64) -> Option<u64> {
        let Cursor::MayRest(cursor) = self.cursor else { return None };
        (now >= self.behind_since? + STALL_MS / 2).then_some(cursor)
    }

    /// After a check, the last cursor if no probe can show whether the relay has read past it. The caller looks up the
    /// accounts of the later events at the relay, and calls [`Self::looked_up`] or [`Self::found_lacking`].
    #[must_use]
    pub fn cursor_to_look_up(&self, now: u64) -> Option<u64> {
        if self.last_check == Some(Evidence::Failure) {
            // A relay that counts as up must keep showing that.
            let is_due = (self.is_up && self.confirmed < self.newest && now >= self.lookups_from)
                || now >= self.behind_since? + STALL_MS / 2;
            return is_due.then_some(self.cursor.seq().unwrap_or(0));
        }
        let cursor = self.doubtful_cursor(now)?;
        (self.phase == Phase::Quiet && self.last_check == Some(Evidence::Cursor(cursor))).then_some(cursor)
    }

    /// Takes a finding for each account with an event after `cursor`. Only evidence that the relay reads ends a fault.
    pub fn looked_up(&mut self, local: Local, cursor: u64, findings: &[Finding]) {
        let has_read = findings.contains(&Finding::Read);
        if self.last_check == Some(Evidence::Failure) {
            self.is_up = true;
            self.lookups_from = local.now + (STALL_MS / 2).max(findings.len() as u64 * LOOKUP_PAUSE_MS);
            if has_read && local.subscribed {
                self.fault.take_if(|fault| *fault == Fault::Unread);
            }
            return;
        }
        let is_unknown = findings.contains(&Finding::Unknown);
        let may_read = !self.is_offline && (self.fault.is_none() || self.has_resumed);
        if !is_unknown && (may_read || has_read) {
            self.redundant = Some(Redundant { after: cursor, through: self.newest });
        } else if may_read && self.phase == Phase::Quiet {
            self.doubt = Some(Doubt::Unverifiable);
            self.deadline = None;
            self.overdue = 0;
        } else {
            return;
        }
        self.check_at = Some(local.now);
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
        self.redundant = Some(Redundant { after: before, through: before + 1 });
        self.check_at = Some(now + SETTLE_MS);
    }
}

#[cfg(test)]
mod tests;
