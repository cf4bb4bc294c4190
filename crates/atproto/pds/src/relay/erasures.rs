//! Finds the erasures, takedowns and locks that a relay has missed, after the other accounts were announced to it.
//!
//! A relay counts every account that it hears of against its limit. So a status is repeated only if `getRepoStatus`
//! shows that the relay has the account with another status.

use super::BUSY_MS;
use super::delivery::{Lookup, Verdict};
use super::stored::{self, Entry};
use crate::account::{Account, AccountId, Position, Status};
use crate::state::State;
use crate::values::{SINGLE_USE, ServerValue};
use highwater_base::Backoff;
use std::collections::BTreeSet;
use std::ops::Bound;

/// The pause between two lookups, which grows while they fail.
const PAUSE: Backoff = Backoff { min: 2_000, max: BUSY_MS };

/// A restore deletes the value, and announces every erasure itself.
fn name(url: &str) -> String {
    format!("{SINGLE_USE}relay-erasures.{url}")
}

/// A deactivated account may have moved, and is then rightly active at the relay.
fn must_be_hidden(row: &Account) -> bool {
    match row.position() {
        Some(Position::Inactive(Status::Deleted)) => true,
        Some(Position::Inactive(Status::TakenDown | Status::Suspended)) => !row.standing.decommissioned,
        _ => false,
    }
}

/// The erased, taken-down and locked accounts that one relay may still show.
#[derive(Debug, Clone, Default)]
pub struct Erasures {
    pending: BTreeSet<AccountId>,
    /// The last account that was looked up. They take turns, so that one that always fails holds up no other.
    last: Option<AccountId>,
    failures: u32,
    look_up_from: u64,
}

impl Erasures {
    pub(super) fn starting_at(state: &State, first: AccountId) -> Self {
        let hidden = state.accounts.range(first..).filter(|(_, row)| must_be_hidden(row));
        Self { pending: hidden.map(|(account, _)| *account).collect(), ..Self::default() }
    }

    pub(super) fn load(state: &State, url: &str) -> Self {
        let first = stored::read(state, &name(url));
        first.map(|entry| Self::starting_at(state, AccountId(entry.number))).unwrap_or_default()
    }

    pub(super) fn unstored(&self, state: &State, url: &str) -> Option<ServerValue> {
        match self.pending.first() {
            Some(first) => stored::change(state, name(url), Entry { word: "from", number: first.0 }),
            None => stored::delete(state, name(url)),
        }
    }

    pub(super) fn is_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    pub(super) fn next_account(&self, now: u64) -> Option<AccountId> {
        let after_last = (self.last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let next = self.pending.range(after_last).next().or(self.pending.first());
        next.copied().filter(|_| now >= self.look_up_from)
    }

    /// Takes a lookup, and returns whether to repeat the account's status. It stays pending until [`Self::repeated`].
    pub fn looked_up(&mut self, now: u64, row: &Account, lookup: &Lookup) -> bool {
        let account = row.id;
        // One that has been reactivated since has had an event of its own.
        let verdict =
            if must_be_hidden(row) { Verdict::of(row.position(), [None; 2], lookup) } else { Verdict::Current };
        self.failures = if verdict == Verdict::Unknown { self.failures.saturating_add(1) } else { 0 };
        self.look_up_from = now + PAUSE.delay(self.failures);
        self.last = Some(account);
        if verdict == Verdict::Current {
            self.pending.remove(&account);
        }
        verdict == Verdict::StatusDiffers
    }

    /// The account's status has been logged again.
    pub fn repeated(&mut self, account: AccountId) {
        self.pending.remove(&account);
    }
}
