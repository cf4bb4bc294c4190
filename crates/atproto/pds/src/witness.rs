//! The *witness*: high-water marks stored outside the PDS directory.
//!
//! Startup compares them with the state to detect a directory that was rolled back or lost. A restore uses them so
//! that firehose sequence numbers and repository revisions are not reused.

use crate::sequence::SEQ_MAX;
use crate::state::State;
use highwater_repo::Tid;

/// The highest values that this server has ever recorded. It is written at startup, at shutdown, at each checkpoint,
/// and after a restore has skipped sequence numbers, before the next event.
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
    /// Merges the durable state with the previous witness, which is ahead of the state after a rollback. The higher
    /// sequence number and revision are kept. The previous account ID is dropped once the state has passed the previous
    /// sequence number, as it does in a restore.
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
