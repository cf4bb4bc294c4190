//! Builds the transactions of a *takeover*, which copies a whole server that relays already follow.
//!
//! An account is created with the status that relays last heard, and stays hidden until its data is complete. Revealing
//! it then changes nothing for them, so it needs no event.

use crate::account::{Account, AccountId, StatusFlags};
use crate::draft::Draft;
use crate::frame::Unnumbered;
use crate::record::Fact;
use crate::state::State;
use crate::time::Micros;
use crate::transaction::Signer;
use crate::values::ServerValue;

/// The server value with the highest ID of an account that was taken over, in decimal.
const LAST_ACCOUNT: &str = "takeover.accounts";

/// The last of the accounts that came with a takeover, if there was one.
#[must_use]
pub fn last_account(state: &State) -> Option<AccountId> {
    std::str::from_utf8(state.values.get(LAST_ACCOUNT, state.newest)?).ok()?.parse().ok().map(AccountId)
}

/// Creates a hidden account that accepts an import and uploads. `account` has its final status flags. An erased account
/// is complete at once.
#[must_use]
pub fn create(mut account: Account, signer: &Signer, at: Micros) -> Draft {
    account.announced = account.position();
    let id = account.id;
    let draft = if account.standing.erased {
        Draft::new(at).fact(Fact::Created(Box::new(account)))
    } else {
        let hidden = StatusFlags { activated: true, until_first_write: true, ..StatusFlags::default() };
        crate::identity::arrive(account, signer, at).fact(Fact::Standing(id, hidden))
    };
    draft.fact(Fact::ServerValue(ServerValue {
        name: LAST_ACCOUNT.into(),
        bytes: id.0.to_string().into(),
        expires: None,
    }))
}

/// A firehose event of the old server.
#[derive(Debug, Clone)]
pub struct Event {
    /// Its sequence number.
    pub seq: u64,
    /// When it was issued.
    pub at: Micros,
    /// Its account.
    pub account: AccountId,
    /// The message.
    pub frame: Unnumbered,
}

/// Stores events under their own numbers, and skips the unused ones up to `through`. They must be in order and above
/// `ceiling`, the highest number so far.
#[must_use]
pub fn events(mut ceiling: u64, events: Vec<Event>, through: u64, now: Micros) -> Draft {
    let mut draft = Draft::new(events.last().map_or(now, |event| event.at.min(now)));
    for event in events {
        if event.seq > ceiling + 1 {
            draft = draft.fact(Fact::Floor(event.seq - 1));
        }
        ceiling = event.seq;
        draft = draft.frame(event.account, event.frame);
    }
    if through > ceiling { draft.fact(Fact::Floor(through)) } else { draft }
}
