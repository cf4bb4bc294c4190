//! Decides when to announce every account for a relay that is new to this host.
//!
//! Source: `cmd/relay/relay/slurper.go` of indigo. It dials a new host without a cursor, and so misses every earlier
//! event. It reports the host as active before it has connected, so only its cursor proves that it reads.
//! It has no cursor before its first event, so *probes* follow a crawl request, each one `#account` that changes nothing.
//! One also follows a subscription without a cursor, if the relay itself then reports that it knows this host and has
//! read nothing. The subscriber may still be a stranger, so those probes back off.

use super::cursors;
use super::health::Check;
use super::stored::{self, Entry};
use super::{BUSY_MS, CRAWL_MS, DIAL_MS, Local, SETTLE_MS};
use crate::account::{Account, AccountId, Position};
use crate::identity::RESTORED;
use crate::state::State;
use crate::values::ServerValue;
use highwater_base::Backoff;
use std::cmp::Reverse;

/// Set once the relays that may have read from an earlier release or a replaced server are recorded. Any other is new.
const TRACKED: &str = "relays.tracked";
/// The probes after a crawl request.
const PROBE_DELAYS_MS: [u64; 3] = [SETTLE_MS, 40_000, DIAL_MS];
/// The pause from a probe to one that a subscription prompts.
const PROBE_PAUSE: Backoff = Backoff { min: BUSY_MS, max: CRAWL_MS };

/// The values to store at the first startup that records relays. `urls` are the configured ones, and `has_sent` says
/// whether this startup has added events, which are not inherited.
#[must_use]
pub fn start_tracking(state: &State, urls: &[String], has_sent: bool) -> Vec<ServerValue> {
    if state.values.get(TRACKED, state.newest).is_some() {
        return Vec::new();
    }
    let mut values = vec![ServerValue { name: TRACKED.to_owned(), bytes: "true".into(), expires: None }];
    for url in urls.iter().filter(|url| Introduction::load(state, url).stage.is_none()) {
        values.extend(stored::change(state, Stage::name(url), Entry { word: "inherited", number: 0 }));
        if !has_sent {
            values.extend(cursors::inherit_events(state, url));
        }
    }
    values
}

/// After a restore an account is deactivated only until the PLC directory responds, and is announced then.
fn is_waiting(state: &State, row: &Account) -> bool {
    !state.private.get(row.id, RESTORED).is_empty()
}

fn hosted(state: &State) -> impl Iterator<Item = &Account> {
    state.by_did_order().filter(|row| {
        row.position().is_some() && !row.standing.erased && !row.standing.decommissioned && !is_waiting(state, row)
    })
}

/// A relay accepts only so many accounts, so the active and most recently written go first.
fn rank(row: &Account) -> impl Ord + use<> {
    Reverse((row.position() == Some(Position::Active), row.head.map(|head| head.rev)))
}

/// The account that an announcement begins with.
#[must_use]
pub fn first_account(state: &State) -> Option<AccountId> {
    hosted(state).min_by_key(|row| rank(row)).map(|row| row.id)
}

/// The account whose status a probe repeats. Once every account has ended, a relay's cursor can still rest.
#[must_use]
pub fn probe_account(state: &State) -> Option<AccountId> {
    let ended = || state.by_did_order().find(|row| row.position().is_some() && row.announced.is_some());
    first_account(state).or_else(|| ended().map(|row| row.id))
}

/// What is stored about a relay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// It has yet to hear of the accounts.
    New,
    /// It is new, but was ahead. The restore that remedies this announces the `did:plc` accounts in full.
    Ahead,
    /// The accounts were announced without proof that it was connected.
    Claimed,
    /// It needs no announcement, and last counted this many accounts.
    Known { accounts: u64 },
}

impl Stage {
    fn name(url: &str) -> String {
        format!("relay.{url}")
    }
}

/// Whether events that are sent now would reach the relay, as of its last report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Reach {
    #[default]
    No,
    /// It reports that it has read nothing.
    Unproven,
    /// It has been asked to crawl, and is active or reports nothing. A relay without cursors can tell no more.
    Claimed,
    /// It has a cursor, from which it continues after any interruption.
    Certain,
}

/// The probes for a relay that may have connected unasked.
#[derive(Debug, Clone, Copy, Default)]
struct Unasked {
    /// There has been a subscription without a cursor since the last probe.
    has_joined: bool,
    probes: u32,
    probe_from: u64,
}

/// An announcement on a claim is repeated once if the relay may have connected only afterwards.
#[derive(Debug, Clone, Copy)]
struct Repeat {
    after_joins: u64,
    until: u64,
}

/// The announcement of the accounts to one relay.
#[derive(Debug, Clone, Default)]
pub struct Introduction {
    /// `None` until the relay has responded, if it may have read from an earlier release or a replaced server.
    stage: Option<Stage>,
    reach: Reach,
    /// The active and waiting accounts at startup. A relay that counts fewer has not read from the start.
    active_accounts: u64,
    /// The active accounts at the last check.
    expected_accounts: u64,
    /// The count of subscriptions without a cursor at the last tick.
    joins_seen: u64,
    /// Every subscription since its last report had a cursor. A relay that has lost its data has none to send.
    has_kept_cursor: bool,
    /// When the relay may have connected after a crawl request. Each time stays until a check from then on.
    expected_at: Vec<u64>,
    unasked: Unasked,
    repeat: Option<Repeat>,
    /// Any cursor that it has is from before a restore, so it reads that restore's announcement.
    reads_restore: bool,
    needs_probe: bool,
    was_asked: bool,
    /// It has served `getHostStatus` since startup, so a later 404 may come from a proxy for a dead relay.
    has_reported: bool,
    wants_check: bool,
    check_from: u64,
}

impl Introduction {
    /// What a startup or a new leader knows of the relay at `url`.
    pub(super) fn load(state: &State, url: &str) -> Self {
        let is_tracked = state.values.get(TRACKED, state.newest).is_some() || state.sequence.ceiling() == 0;
        let entry = stored::read(state, &Stage::name(url));
        let stage = match entry {
            Some(Entry { word: "inherited", .. }) => None,
            Some(Entry { word: "known" | "short" | "owed", number }) => Some(Stage::Known { accounts: number }),
            Some(Entry { word: "ahead", .. }) => Some(Stage::Ahead),
            Some(Entry { word: "claimed", .. }) => Some(Stage::Claimed),
            Some(_) => Some(Stage::New),
            None => is_tracked.then_some(Stage::New),
        };
        // It may have got its first cursor since the last check, and then reconnects with that.
        let wants_check = entry.is_some() && matches!(stage, Some(Stage::New | Stage::Ahead));
        let waiting = state.by_did_order().filter(|row| row.position().is_some() && is_waiting(state, row));
        let active_accounts = crate::boot::live(state).chain(waiting).count() as u64;
        let reads_restore = stage == Some(Stage::New) && cursors::is_unchecked_since_restore(state, url);
        Self { stage, active_accounts, reads_restore, wants_check, ..Self::default() }
    }

    /// The relay's last count of accounts, which outlasts a restart.
    #[must_use]
    pub fn counted_accounts(&self) -> Option<u64> {
        match self.stage {
            Some(Stage::Known { accounts: accounts @ 1.. }) => Some(accounts),
            _ => None,
        }
    }

    /// Takes the number of active accounts.
    pub(super) fn expect_accounts(&mut self, accounts: u64) {
        self.expected_accounts = accounts;
    }

    /// Whether the relay needs no announcement.
    pub(super) fn is_known(&self) -> bool {
        matches!(self.stage, Some(Stage::Known { .. }))
    }

    /// The relay has missed events that it will not read, so it needs every account again.
    pub(super) fn missed_events(&mut self) {
        self.stage = Some(Stage::New);
        self.reads_restore = false;
    }

    /// Whether the relay has yet to hear of the accounts.
    pub(super) fn is_new(&self) -> bool {
        self.stage == Some(Stage::New)
    }

    /// Whether a report shows that the relay has lost its data. On a busy PDS it has a cursor again at once, so its
    /// count decides. A small drop also comes from accounts that have moved away, which may still be active here.
    pub(super) fn has_lost_data(&self, cursor: Option<u64>, count: Option<u64>) -> bool {
        let has_dropped = |(before, count): (u64, u64)| {
            count <= before / 2 || !self.has_kept_cursor && count < before.min(self.expected_accounts)
        };
        cursor == Some(0) || self.counted_accounts().zip(count).is_some_and(has_dropped)
    }

    /// Whether the relay last reported that it has read nothing.
    pub(super) fn lacks_cursor(&self) -> bool {
        self.reach == Reach::Unproven
    }

    /// The relay has accepted a crawl request, or refused the operator's as a private relay does.
    pub(super) fn expect_connection(&mut self, now: u64) {
        self.was_asked = true;
        self.expected_at = PROBE_DELAYS_MS.map(|delay| now + delay).into();
        self.unasked.probe_from = self.unasked.probe_from.max(now + SETTLE_MS);
    }

    /// The accounts that this relay's announcement must cover, if it begins now.
    #[must_use]
    pub fn owed_accounts(&self, state: &State) -> Vec<AccountId> {
        let has_plc_accounts = self.reads_restore || self.stage == Some(Stage::Ahead);
        let mut owed = Vec::from_iter(hosted(state).filter(|row| !has_plc_accounts || !row.is_plc()));
        owed.sort_by_key(|row| rank(row));
        owed.into_iter().map(|row| row.id).collect()
    }

    /// What must still be stored for the next startup or leader.
    pub(super) fn unstored(&self, state: &State, url: &str) -> Option<ServerValue> {
        let entry = match self.stage? {
            Stage::New => Entry { word: "new", number: 0 },
            Stage::Ahead => Entry { word: "ahead", number: 0 },
            Stage::Claimed => Entry { word: "claimed", number: 0 },
            Stage::Known { accounts } => Entry { word: "known", number: accounts },
        };
        stored::change(state, Stage::name(url), entry)
    }

    /// Whether to call `getHostStatus` now. `joins` counts the subscriptions without a cursor, any of which may come
    /// from a relay that is new or has lost its data.
    pub fn tick(&mut self, local: Local, joins: u64) -> bool {
        self.wants_check |= joins > self.joins_seen;
        self.unasked.has_joined |= joins > self.joins_seen;
        self.has_kept_cursor &= joins <= self.joins_seen;
        self.joins_seen = joins;
        self.reads_restore &= joins == 0;
        self.wants_check && local.subscribed && local.now >= self.check_from
    }

    /// Takes a check. `local` must be from after the response.
    pub fn checked(&mut self, local: Local, check: Check<'_>) {
        self.reach = Reach::No;
        let (status, cursor, count) = match check {
            Check::Failed => {
                self.check_from = local.now + BUSY_MS;
                return;
            }
            Check::HostNotFound => (None, Some(0), None),
            Check::Reported(report) => (report.status.as_deref(), report.seq, report.accounts),
        };
        self.repeat = self.repeat.filter(|repeat| local.now < repeat.until);
        self.wants_check = false;
        self.check_from = local.now + SETTLE_MS;
        if status.is_none() && cursor.is_none() {
            // The relay lacks the method, so its response to a crawl request is the only evidence.
            let is_expected = self.expected_at.first().is_some_and(|at| local.now >= *at);
            if is_expected && self.was_asked && local.subscribed && !self.has_reported {
                self.reach = Reach::Claimed;
            }
            return;
        }
        self.has_reported = true;
        self.reads_restore &= cursor > Some(0) && count >= Some(self.active_accounts);
        self.stage = Some(match self.stage {
            None | Some(Stage::New | Stage::Claimed) if cursor > Some(local.seq) => Stage::Ahead,
            // Its count proves nothing, because a commit adds an account without its identity.
            Some(Stage::Claimed) if cursor.is_some() => Stage::New,
            Some(Stage::Ahead) if cursor == Some(0) => Stage::New,
            None if cursor > Some(0) && count.is_none_or(|count| count >= self.active_accounts) => {
                Stage::Known { accounts: count.unwrap_or(0) }
            }
            None => Stage::New,
            Some(Stage::Known { accounts: before }) => {
                let accounts = count.unwrap_or(before);
                if self.has_lost_data(cursor, count) { Stage::New } else { Stage::Known { accounts } }
            }
            Some(new) => new,
        });
        self.has_kept_cursor |= count.is_some();
        let is_active = matches!(status, Some("active" | "throttled"));
        // indigo goes on reporting that it has given up, until it has read an event.
        let may_be_connected = is_active || matches!(status, Some("offline" | "idle"));
        let is_expected = may_be_connected && self.expected_at.first().is_some_and(|at| local.now >= *at);
        self.unasked.has_joined &= may_be_connected && local.subscribed;
        let may_have_joined = self.unasked.has_joined && local.now >= self.unasked.probe_from;
        self.needs_probe = (is_expected || may_have_joined) && cursor == Some(0);
        if self.needs_probe {
            let probe_from = local.now + PROBE_PAUSE.delay(self.unasked.probes);
            self.unasked = Unasked { has_joined: false, probes: self.unasked.probes.saturating_add(1), probe_from };
        } else if cursor > Some(0) {
            self.unasked = Unasked::default();
        }
        if is_expected {
            self.expected_at.retain(|at| cursor == Some(0) && local.now < *at);
        }
        self.reach = match cursor {
            Some(cursor @ 1..) if cursor <= local.seq && (is_active || status.is_none()) => Reach::Certain,
            None if local.subscribed && is_active && self.was_asked => Reach::Claimed,
            Some(0) => Reach::Unproven,
            _ => Reach::No,
        };
    }

    /// Whether to announce the accounts now. Store [`Self::unstored`] only afterwards, so that a crash repeats them.
    pub(super) fn begin(&mut self, joins: u64) -> bool {
        match (self.stage, self.reach) {
            (Some(Stage::New | Stage::Ahead), Reach::Certain) => self.stage = Some(Stage::Known { accounts: 0 }),
            (Some(Stage::New | Stage::Ahead), Reach::Claimed) if joins > 0 => {
                self.stage = Some(Stage::Claimed);
                self.repeat = Some(Repeat { after_joins: joins, until: self.check_from + DIAL_MS });
            }
            (Some(Stage::Claimed), Reach::Claimed) if self.repeat.is_some_and(|repeat| joins > repeat.after_joins) => {
                self.repeat = None;
            }
            _ => return false,
        }
        true
    }

    /// Whether to send a probe now, because the relay may be connected and has no cursor.
    pub(super) fn take_probe(&mut self) -> bool {
        std::mem::take(&mut self.needs_probe)
    }

    /// The announcement could not be logged. It is tried again in a minute.
    pub fn failed(&mut self, now: u64) {
        self.stage = Some(Stage::New);
        self.reach = Reach::No;
        self.wants_check = true;
        self.check_from = now + BUSY_MS;
    }
}

#[cfg(test)]
mod tests;
