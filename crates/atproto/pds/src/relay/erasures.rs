//! Finds the erased and inactive accounts that a relay still shows, after a restore or an announcement of the others.
//!
//! A relay counts every account that it hears of against its limit. So a status is repeated only if `getRepoStatus`
//! shows that the relay has the account with another status.

use super::BUSY_MS;
use super::cursors::is_unchecked_since_restore;
use super::delivery::{Lookup, Verdict};
use super::stored::{self, Entry};
use crate::account::{Account, AccountId, Position};
use crate::restore::was_restored;
use crate::state::State;
use crate::values::{SINGLE_USE, ServerValue};
use highwater_base::Backoff;
use std::collections::BTreeSet;
use std::ops::Bound;

/// The pause between two lookups, which grows while they fail.
const PAUSE: Backoff = Backoff { min: 2_000, max: BUSY_MS };

/// A restore deletes the value.
fn name(url: &str) -> String {
    format!("{SINGLE_USE}relay-erasures.{url}")
}

fn must_be_hidden(state: &State, row: &Account) -> bool {
    // An erased DID may have returned as another account, which an event for this one would delete at the relays.
    if state.by_did(row.did.as_str()).is_some_and(|newest| newest.id != row.id) {
        return false;
    }
    match row.position() {
        Some(Position::Active) => false,
        Some(Position::Inactive(_)) => true,
        // The lost run may have announced it. A `did:plc` account may instead be active at its old server.
        None => was_restored(state, row) && (!row.is_plc() || row.standing.is_restricted()),
    }
}

/// Whether the account is rightly active at the relay, because another server hosts it.
fn has_moved(row: &Account, lookup: &Lookup) -> bool {
    let has_later_commit = matches!(lookup, Lookup::Active(rev) if *rev > row.head.map(|head| head.rev));
    row.is_plc() && (has_later_commit || row.standing.decommissioned && !row.standing.erased)
}

/// The erased and inactive accounts that one relay may still show.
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
        Self::among(state, state.accounts.range(first..).map(|(_, row)| row))
    }

    fn among<'a>(state: &State, rows: impl Iterator<Item = &'a Account>) -> Self {
        Self { pending: rows.filter(|row| must_be_hidden(state, row)).map(|row| row.id).collect(), ..Self::default() }
    }

    pub(super) fn load(state: &State, url: &str) -> Self {
        match stored::read(state, &name(url)) {
            Some(entry) => Self::starting_at(state, AccountId(entry.number)),
            // The restore has sent the status of the other accounts.
            None if is_unchecked_since_restore(state, url) => {
                Self::among(state, state.accounts.values().filter(|row| row.position().is_none()))
            }
            None => Self::default(),
        }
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
    pub fn looked_up(&mut self, now: u64, state: &State, row: &Account, lookup: &Lookup) -> bool {
        let account = row.id;
        // One that has been reactivated since has had an event of its own.
        let verdict = if must_be_hidden(state, row) && !has_moved(row, lookup) {
            Verdict::of(Some(Position::Inactive(row.standing.withdrawn_status())), [None; 2], lookup)
        } else {
            Verdict::Current
        };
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::account::{Head, StoredKey};
    use crate::time::Micros;
    use highwater_base::codec::Writer;
    use highwater_repo::key::Curve;
    use highwater_repo::{Tid, Tree};

    const REV: u64 = 5;

    fn add(state: &mut State, id: u64, change: impl FnOnce(&mut Account)) {
        let key = StoredKey { curve: Curve::K256, public: "z".into(), sealed: false, secret: bytes::Bytes::new() };
        let (did, handle) = ("did:plc:ewvi7nxzyoun6zhxrhs64oiz".parse().unwrap(), "a.pds.example".parse().unwrap());
        let mut row = Account::new((AccountId(id), did, handle), key, Micros(1));
        let (data, _) = Tree::new().seal();
        row.head = Some(Head { commit: data, rev: Tid::new(REV, 0), data, sent: true });
        row.standing.activated = true;
        change(&mut row);
        let mut encoded = Writer::new();
        row.encode(&mut encoded);
        state.load_row(encoded.into_vec().into()).unwrap();
    }

    fn is_repeated(state: &State, relays_rev: u64) -> bool {
        let lookup = Lookup::Active(Some(Tid::new(relays_rev, 0)));
        Erasures::default().looked_up(0, state, &state.accounts[&AccountId(1)], &lookup)
    }

    /// Regression: a resync announced a live account as deleted, because its DID had been erased here before.
    #[test]
    fn erasure_of_a_did_that_has_returned_is_not_repeated() {
        let mut state = State::default();
        add(&mut state, 1, |row| row.standing.erased = true);
        assert!(is_repeated(&state, REV));
        add(&mut state, 2, |_| {});
        assert!(!is_repeated(&state, REV));
        assert!(!Erasures::starting_at(&state, AccountId(0)).is_pending());
    }

    #[test]
    fn deactivation_is_repeated_unless_the_account_has_moved() {
        let mut state = State::default();
        add(&mut state, 1, |row| row.standing.deactivated = true);
        assert_eq!([REV, REV + 1].map(|rev| is_repeated(&state, rev)), [true, false]);
    }
}
