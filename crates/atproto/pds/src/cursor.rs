//! Maps a subscriber's cursor to its starting point in the firehose.

use crate::account::AccountId;
use crate::events::Events;
use crate::frame::Kind;
use crate::sequence::Sequence;
use crate::state::State;
use highwater_base::planted::{Bug, active};
use thiserror::Error;

/// A malformed cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("the cursor must be a non-negative integer")]
pub struct CursorError;

/// Where a subscriber starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// Start with the next event.
    Live,
    /// Replay the retained events after `seq`, then continue live.
    Behind {
        /// The last sequence number to skip.
        seq: u64,
        /// Whether events are missing, so that `OutdatedCursor` is sent first.
        outdated: bool,
    },
    /// The cursor is above every issued sequence number. This also happens if the server was restored from a backup
    /// without a restore marker, and the subscriber has seen later events.
    Future {
        /// The highest sequence number that could have been issued.
        ceiling: u64,
    },
}

/// Parses a cursor. Values beyond 64 bits saturate.
/// # Errors
/// The text is not a non-negative integer.
pub fn parse(text: &str) -> Result<u64, CursorError> {
    if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(CursorError);
    }
    Ok(text.parse().unwrap_or(u64::MAX))
}

/// Decides where a subscriber with this cursor starts.
///
/// Replay starts strictly after the cursor, as consumers expect, although the specification says "greater or equal".
/// Source: atproto event stream specification, "Sequence Numbers".
#[must_use]
pub fn start(cursor: Option<u64>, events: &Events, sequence: &Sequence) -> Start {
    let Some(cursor) = cursor else { return Start::Live };
    let ceiling = match active(Bug::ForgetCeiling) {
        true => events.newest.map_or(0, |newest| newest.0),
        false => sequence.ceiling(),
    };
    if cursor > ceiling {
        return Start::Future { ceiling };
    }
    let from_oldest = Start::Behind { seq: 0, outdated: true };
    if let Some(end) = sequence.gap(cursor) {
        return Start::Behind { seq: end, outdated: true };
    }
    let (Some(oldest), Some(newest)) = (events.oldest(), events.newest) else { return Start::Live };
    match cursor {
        0 => Start::Behind { seq: 0, outdated: false },
        _ if cursor >= newest.0 => Start::Live,
        _ if cursor + 1 >= oldest.seq.0 => Start::Behind { seq: cursor, outdated: false },
        _ => from_oldest,
    }
}

/// Whether a replay omits this event. For an erased account, only `#account` events are sent.
#[must_use]
pub fn is_omitted(state: &State, account: AccountId, kind: Kind) -> bool {
    kind != Kind::Account && state.accounts.get(&account).is_some_and(|account| account.standing.erased)
}

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::is_omitted as is_left_out;
