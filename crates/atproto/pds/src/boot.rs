//! Decides which firehose events and warnings a startup produces, and builds the events of an operator's resync.
//!
//! Startup sends events only for accounts whose state differs from what was last announced. It signs nothing, and logs
//! nothing if no account has changed.

use crate::account::{Account, Position};
use crate::draft::Draft;
use crate::sequence::Sequence;
use crate::state::State;
use crate::time::Micros;
use crate::transaction::{Refused, announce_head, announce_status, catch_up, withdraw};
use crate::witness::Witness;
use bytes::Bytes;
use std::fmt;

/// Accounts with unannounced changes, in DID order.
pub fn due(state: &State) -> impl Iterator<Item = &Account> {
    state.by_did_order().filter(|account| is_due(account))
}

fn is_due(account: &Account) -> bool {
    account
        .position()
        .is_some_and(|position| Some(position) != account.announced || account.unannounced_head().is_some())
}

/// Builds an account's missing events: `#account`, and `#sync` if it is active and its latest commit is unannounced.
/// Returns `None` if nothing is missing. `head_block` is required if [`Account::unannounced_head`] returns a commit.
/// # Errors
/// [`Refused::HeadBlock`].
pub fn draft(account: &Account, head_block: Option<&Bytes>, at: Micros) -> Result<Option<Draft>, Refused> {
    match account.position().filter(|_| is_due(account)) {
        None => Ok(None),
        Some(Position::Active) => catch_up(Draft::new(at), account, head_block).map(Some),
        Some(position) => Ok(Some(announce_status(Draft::new(at), account, position))),
    }
}

/// The accounts that can be resynced, in DID order. These are the active ones, and each takes two events.
pub fn live(state: &State) -> impl Iterator<Item = &Account> {
    state.by_did_order().filter(|account| account.position() == Some(Position::Active) && account.head.is_some())
}

/// Builds `#account` and `#sync` for an active account's latest commit, for new relays. Nothing is signed.
/// # Errors
/// [`Refused`] if the account is no longer active or `head_block` is wrong.
pub fn resync(account: &Account, head_block: &Bytes, at: Micros) -> Result<Draft, Refused> {
    crate::transaction::may_write(account)?;
    let Some(head) = account.head.filter(|_| account.position().is_some()) else { return Err(Refused::NotActivated) };
    let draft = announce_status(Draft::new(at), account, Position::Active);
    announce_head(draft, account, head.commit, Some(head_block))
}

/// Builds `#account` with the account's present status.
/// # Errors
/// [`Refused::NotActivated`] if relays must not hear of the account yet.
pub fn repeat_status(account: &Account, at: Micros) -> Result<Draft, Refused> {
    Ok(announce_status(Draft::new(at), account, account.position().ok_or(Refused::NotActivated)?))
}

/// Builds `#account` for a relay that shows the account with a wrong status. An unannounced one is sent as inactive.
#[must_use]
pub fn correct_status(account: &Account, at: Micros) -> Draft {
    match account.position() {
        Some(position) => announce_status(Draft::new(at), account, position),
        None => withdraw(Draft::new(at), account, account.standing),
    }
}

/// Puts `#identity` before an account's other events, for a relay that has never heard of it.
#[must_use]
pub fn introduce(account: &Account, events: Draft) -> Draft {
    let identity = crate::frame::identity(&account.did, &account.handle, events.at);
    let mut draft = Draft::new(events.at).frame(account.id, identity);
    draft.parts.extend(events.parts);
    draft
}

/// Skips sequence numbers up to `side_file`, the floor file's value, if that is ahead of the WAL. The skipped range
/// becomes a gap.
#[must_use]
pub fn floor(sequence: &Sequence, side_file: u64, at: Micros) -> Option<Draft> {
    (side_file > sequence.ceiling()).then(|| Draft::new(at).fact(crate::Fact::Floor(side_file)))
}

/// Downtime above this causes a warning. A restored backup is more likely from last night than from the last hour, and
/// a server that was down for a day deserves a check anyway.
pub const AWAY_SECONDS_MAX: u64 = 6 * 3600;

/// A startup warning for the operator. The server does not act on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Warning {
    /// The clock is this many seconds behind the latest stored timestamp.
    ClockBehind(u64),
    /// A witness file (high-water marks kept outside the directory) records a different startup or higher numbers.
    WitnessDiffers,
    /// A restore began without outside knowledge of the numbers that were issued after the backup.
    NumbersUntold,
    /// Nothing was written for this many seconds.
    Away(u64),
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const STEP: &str = "if this data directory was restored, stop and run `highwater pds mark-restored` before anything is written";
        match self {
            Self::ClockBehind(seconds) => {
                write!(
                    f,
                    "the clock is {seconds} s behind the newest stored timestamp, and relays reject revisions more \
                     than five minutes ahead; set the clock"
                )
            }
            Self::WitnessDiffers => {
                write!(f, "the witness file records activity that is missing from this data directory: {STEP}")
            }
            Self::NumbersUntold => f.write_str(
                "no witness file or --min-seq was available, so new sequence numbers are based on the backup's \
                     age. If the clock is wrong, or an earlier restore used another backup or --min-seq, stop and \
                     run `highwater pds mark-restored --min-seq` with a relay's highest number; set pds.witness_path \
                     for future restores",
            ),
            Self::Away(seconds) => write!(f, "the newest PDS write is {seconds} s old: {STEP}"),
        }
    }
}

/// Compares the state with the clock and the witness files. Must run before this startup is recorded in them.
#[must_use]
pub fn warnings(state: &State, witnesses: impl IntoIterator<Item = Witness>, now: Micros) -> Vec<Warning> {
    let mut found = Vec::new();
    let lag_seconds = state.newest.seconds_since(now);
    if state.newest > now && lag_seconds > 0 {
        found.push(Warning::ClockBehind(lag_seconds));
    }
    if witnesses.into_iter().any(|witness| !witness.knows(state)) {
        found.push(Warning::WitnessDiffers);
    }
    let away = now.seconds_since(state.newest);
    if state.newest != Micros::default() && away > AWAY_SECONDS_MAX {
        found.push(Warning::Away(away));
    }
    found
}
