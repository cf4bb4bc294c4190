//! High-water marks stored outside the PDS directory, so that a rolled-back or lost directory does not reuse sequence
//! numbers or revisions.

use crate::sequence::SEQ_MAX;
use crate::state::State;
use highwater_repo::Tid;

/// The highest values that any run of this server has recorded. It is written at startup, at shutdown, at each
/// checkpoint, and between raising the floor and the next event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Witness {
    /// The nonce of the startup that wrote it.
    pub nonce: u64,
    /// The highest sequence number that may have been issued.
    pub seq: u64,
    /// The highest revision.
    pub rev: Option<Tid>,
    /// The highest account ID, or 0 if there never was an account.
    pub account: u64,
}

impl Witness {
    /// Merges the durable state with the previous witness. A lost run's sequence number and revision are kept. Its
    /// account ID is dropped once a restore has passed its sequence numbers.
    #[must_use]
    pub fn of(state: &State, before: Option<Self>) -> Self {
        let before = before.unwrap_or_default();
        let rev = state.accounts.values().filter_map(|account| account.head).map(|head| head.rev).max();
        let account = state.next_account().0.saturating_sub(1);
        let is_ahead = state.sequence.ceiling() > before.seq;
        Self {
            nonce: state.boot_nonce,
            seq: before.seq.max(state.sequence.ceiling()),
            rev: before.rev.max(rev),
            account: if is_ahead { account } else { before.account.max(account) },
        }
    }

    /// Whether the sequence number is in range.
    #[must_use]
    pub fn is_possible(&self) -> bool {
        self.seq <= SEQ_MAX
    }

    /// Whether `state` could be the state that wrote this witness, or a later one.
    #[must_use]
    pub fn knows(&self, state: &State) -> bool {
        // A crash between logging the nonce and writing the witness leaves the previous nonce.
        let nonce = state.boot_nonce == self.nonce || state.boot_nonce_before == self.nonce;
        nonce && self.seq <= state.sequence.ceiling() && self.account < state.next_account().0
    }
}
