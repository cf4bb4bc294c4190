//! Compares the commits that a relay's cursor has passed with the revisions that it holds.
//!
//! A cursor also passes the events that a relay drops or skips, so only `getRepoStatus` shows that a commit arrived.

use super::delivery::Lookup;
use super::erasures::Erasures;
use super::rollback::Commit;
use super::stored::{self, Entry};
use super::{BUSY_MS, CRAWL_MS};
use crate::account::AccountId;
use crate::state::State;
use crate::values::{SINGLE_USE, ServerValue};
use highwater_base::Backoff;
use highwater_repo::Tid;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The pause between any two lookups, which grows while they fail.
const PAUSE: Backoff = Backoff { min: 2_000, max: BUSY_MS };
/// The pause before an account that failed or differed is looked up again. A relay's API may trail its cursor.
const RETRY: Backoff = Backoff { min: 15_000, max: CRAWL_MS };
/// The differences that are kept. One is enough for the notice, and the remedy covers every account.
const LACKING_MAX: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Unchecked,
    /// One lookup has missed this revision.
    Differs(Tid),
    /// A second one has, too.
    Lacking(Tid),
    /// The entry only delays the account's next lookup.
    Settled,
}

#[derive(Debug, Clone, Copy)]
struct Comparison {
    stage: Stage,
    /// The account's unchecked commits follow this event.
    after: u64,
    /// Its last revision that the cursor has passed.
    rev: Tid,
    due: u64,
    retries: u32,
}

/// The comparison of revisions with one relay.
#[derive(Debug, Clone, Default)]
pub struct Audit {
    accounts: BTreeMap<AccountId, Comparison>,
    /// The last event whose commit has been taken.
    scanned: u64,
    /// Where the audit began at startup, until a difference has prompted the search for a rollback.
    started_after: Option<u64>,
    failures: u32,
    look_up_from: u64,
    pub(super) erasures: Erasures,
}

fn progress_name(url: &str) -> String {
    format!("{SINGLE_USE}relay-audit.{url}")
}

fn lacking_name(url: &str, account: impl std::fmt::Display) -> String {
    format!("{SINGLE_USE}relay-lacks.{url}#{account}")
}

fn stored_lacking(state: &State, url: &str) -> Vec<(AccountId, Tid)> {
    let prefix = lacking_name(url, "");
    let parse = |value: &ServerValue| {
        let account = AccountId(value.name.strip_prefix(&prefix)?.parse().ok()?);
        Some((account, Tid::from_bits(stored::read(state, &value.name)?.number)?))
    };
    state.values.with_prefix(&prefix, state.newest).filter_map(parse).collect()
}

impl Audit {
    /// Without stored progress, the audit begins after the event `start`.
    pub(super) fn load(state: &State, url: &str, start: u64) -> Self {
        let scanned = stored::read(state, &progress_name(url)).map_or(start, |entry| entry.number);
        let lacking = |rev| Comparison { stage: Stage::Lacking(rev), after: scanned, rev, due: 0, retries: 0 };
        Self {
            accounts: stored_lacking(state, url).into_iter().map(|(account, rev)| (account, lacking(rev))).collect(),
            scanned,
            started_after: Some(scanned),
            erasures: Erasures::load(state, url),
            ..Self::default()
        }
    }

    pub(super) fn unstored(&self, state: &State, url: &str) -> Vec<ServerValue> {
        let number = self.open().map(|open| open.after).min().unwrap_or(self.scanned);
        let mut values = Vec::from_iter(stored::change(state, progress_name(url), Entry { word: "through", number }));
        let lacking = BTreeMap::from_iter(self.lacking());
        for (account, _) in stored_lacking(state, url) {
            if !lacking.contains_key(&account) {
                values.extend(stored::delete(state, lacking_name(url, account.0)));
            }
        }
        for (account, rev) in lacking {
            let entry = Entry { word: "rev", number: rev.bits() };
            values.extend(stored::change(state, lacking_name(url, account.0), entry));
        }
        values.extend(self.erasures.unstored(state, url));
        values
    }

    fn open(&self) -> impl Iterator<Item = &Comparison> {
        self.accounts.values().filter(|comparison| matches!(comparison.stage, Stage::Unchecked | Stage::Differs(_)))
    }

    fn lacking(&self) -> impl Iterator<Item = (AccountId, Tid)> {
        self.accounts.iter().filter_map(|(account, comparison)| match comparison.stage {
            Stage::Lacking(rev) => Some((*account, rev)),
            _ => None,
        })
    }

    /// Whether the cursor has passed a commit whose comparison has no result yet.
    pub(super) fn is_pending(&self) -> bool {
        self.open().next().is_some()
    }

    /// Whether the relay has dropped or skipped a commit of an active account.
    #[must_use]
    pub fn lacks_commits(&self) -> bool {
        self.lacking().next().is_some()
    }

    /// The events up to `cursor` whose commits [`Self::passed`] has yet to take.
    #[must_use]
    pub fn events_to_scan(&self, cursor: u64) -> Option<RangeInclusive<u64>> {
        (self.scanned < cursor).then(|| self.scanned + 1..=cursor)
    }

    /// Takes the commits of those events, of which each account's last is enough.
    pub fn passed(&mut self, now: u64, cursor: u64, commits: &[Commit]) {
        for &Commit { account, rev, .. } in commits {
            let new = Comparison { stage: Stage::Unchecked, after: self.scanned, rev, due: now, retries: 0 };
            let comparison = self.accounts.entry(account).or_insert(new);
            comparison.rev = rev;
            if comparison.stage == Stage::Settled {
                *comparison = Comparison { due: comparison.due, ..new };
            }
        }
        self.scanned = cursor;
    }

    /// The account to look up now. Those that are no longer active are forgotten.
    pub(super) fn next_account(&mut self, now: u64, is_active: impl Fn(AccountId) -> bool) -> Option<AccountId> {
        self.accounts.retain(|account, kept| is_active(*account) && (kept.stage != Stage::Settled || now < kept.due));
        let due = self.accounts.iter().filter(|(_, comparison)| now >= comparison.due.max(self.look_up_from));
        // A difference is confirmed ahead of any backlog.
        let first = due.min_by_key(|(_, comparison)| (!matches!(comparison.stage, Stage::Differs(_)), comparison.due));
        first.map(|(account, _)| *account)
    }

    /// Takes that lookup. At the first lasting difference since startup, it returns the events whose first commits
    /// the caller gives to [`super::rollback::is_confirmed`].
    pub fn looked_up(&mut self, now: u64, account: AccountId, lookup: &Lookup) -> Option<RangeInclusive<u64>> {
        self.failures = if matches!(lookup, Lookup::Failed(_)) { self.failures.saturating_add(1) } else { 0 };
        self.look_up_from = now + PAUSE.delay(self.failures);
        let has_room = self.lacking().count() < LACKING_MAX;
        let lacks = |rev| match lookup {
            // indigo gives no revision until it has accepted a commit.
            Lookup::Active(held) => *held < Some(rev),
            // A takedown is the relay's choice, and any other status may be an earlier one from this server.
            Lookup::Inactive(status) => status.as_deref() == Some("throttled"),
            other => *other == Lookup::NotFound,
        };
        let comparison = self.accounts.get_mut(&account)?;
        let before = comparison.stage;
        comparison.stage = match before {
            _ if self.failures > 0 => before,
            // A later commit does not bring back the dropped one.
            Stage::Lacking(rev) if *lookup != Lookup::Active(Some(rev)) => before,
            Stage::Differs(rev) if lacks(rev) && has_room => Stage::Lacking(comparison.rev),
            _ if lacks(comparison.rev) && has_room => Stage::Differs(comparison.rev),
            _ => Stage::Settled,
        };
        comparison.retries = if comparison.stage == before { comparison.retries.saturating_add(1) } else { 0 };
        comparison.due = now + RETRY.delay(comparison.retries);
        let is_confirmed = matches!((before, comparison.stage), (Stage::Differs(_), Stage::Lacking(_)));
        let after = self.started_after.take_if(|_| is_confirmed)?;
        Some(after + 1..=self.scanned)
    }

    /// The accounts are about to be announced, which replaces the events so far. That leaves out the erased ones, so
    /// they are compared.
    pub fn restart(&mut self, state: &State) {
        self.accounts.clear();
        self.scanned = state.sequence.durable;
        self.started_after = None;
        self.compare_hidden_accounts(state);
    }

    /// Begins the comparison of the accounts that the relay must not show.
    pub fn compare_hidden_accounts(&mut self, state: &State) {
        self.erasures = Erasures::starting_at(state, AccountId(0));
    }

    /// The comparison of the erased and inactive accounts.
    pub fn erasures(&mut self) -> &mut Erasures {
        &mut self.erasures
    }

    /// Every active account has been sent again, and is compared once the cursor has passed that.
    pub fn resent(&mut self) {
        self.accounts.retain(|_, comparison| comparison.stage == Stage::Unchecked);
    }
}
