//! Account status changes and their firehose events.
//!
//! To *announce* a status is to send it to relays on the firehose. A new status is compared with the last announced
//! one, not with the stored one, so an event that relays missed goes out with the next change.
//!
//! Any change that leaves an account active sends `#account` and then `#sync` with a fresh commit (the same data at a
//! new revision). A consumer that dropped events, or holds commits undone by a restore, resynchronizes from there.

use crate::account::{Account, Position, StatusFlags};
use crate::draft::{Draft, Part};
use crate::frame;
use crate::private::BROWSERS;
use crate::record::Fact;
use crate::time::Micros;
use crate::transaction::{Refused, Signer, announce_commit, announce_fresh, announce_status, head_of, withdraw};
use highwater_base::planted::{self, Bug};

/// When a new account is announced to relays.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Announce {
    /// When it is activated.
    #[default]
    OnActivation,
    /// With its first write.
    OnFirstWrite,
}

/// A change to an account's status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// Activate a new account.
    Activate(Announce),
    /// Lock the account, as the operator.
    Lock,
    /// Remove the operator's lock.
    Lift,
    /// Take the account down, through the admin API.
    TakeDown,
    /// Reverse a takedown.
    Restore,
    /// Deactivate the account, as its owner.
    Deactivate,
    /// Reverse a deactivation.
    Reactivate,
    /// Permanently delete everything but the account's row, DID and handle.
    Erase,
    /// Mark the account as moved to another host, or retired.
    Decommission,
}

impl Change {
    /// Whether the operator hides or ends the account with it.
    #[must_use]
    pub fn is_restriction(self) -> bool {
        matches!(self, Self::Lock | Self::TakeDown | Self::Erase | Self::Decommission)
    }
}

/// The transaction for a status change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transition {
    /// The update to the account's row and its firehose events, as one log record.
    pub draft: Draft,
    /// The same update without events. It is used if the log is full or sequence numbers are exhausted, so that locking
    /// an account always takes effect. The next change, write or startup sends the events.
    pub fallback: Option<Draft>,
}

/// Builds the transaction for a status change. Returns `None` if the change is already applied and announced.
///
/// Source: atproto account specification, "Hosting Status"; sync specification.
/// # Errors
/// [`Refused`] if the account's status does not allow the change.
pub fn decide(account: &Account, change: Change, signer: &Signer, at: Micros) -> Result<Option<Transition>, Refused> {
    let mut flags = flags_after(account.standing, change)?;
    // A restore silences an account until the PLC directory confirms it. Nothing asks about one that has ended, so
    // relays that know it must be told now.
    let is_known = account.announced.is_some_and(|announced| account.is_plc() || announced == Position::Active);
    if (flags.erased || flags.decommissioned) && is_known {
        flags.until_first_write = false;
    }
    let changed = flags != account.standing;
    let position = flags.position();
    let active = position == Some(Position::Active);
    let missed = position.is_some() && position != account.announced || active && account.unannounced_head().is_some();
    if !changed && !missed {
        return Ok(None);
    }
    let mut row = if changed { Draft::new(at).fact(Fact::Standing(account.id, flags)) } else { Draft::new(at) };
    // A takedown signs every browser out. So does its reversal, which covers a takedown by an older release.
    if flags.taken_down != account.standing.taken_down {
        row = row.fact(Fact::Private(account.id, BROWSERS.to_owned(), bytes::Bytes::new()));
    }
    let (mut draft, mut fallback) = (row.clone(), row);
    let begins = flags.activated && !account.standing.activated;
    if begins && position.is_some() {
        draft = draft.frame(account.id, frame::identity(&account.did, &account.handle, at));
    }
    if let Some(position) = position.filter(|position| active || begins || Some(*position) != account.announced) {
        draft = announce_status(draft, account, position);
    }
    if begins && account.head.is_none() {
        let genesis = signer.genesis(account, at);
        let sections = genesis.archive.slice(genesis.stored.clone());
        let alone = Part::Alone { account: account.id, head: head_of(&genesis.commit, genesis.cid, false), sections };
        draft = if active { announce_commit(draft, account, &genesis)? } else { draft.part(alone.clone()) };
        fallback = fallback.part(alone);
    } else if let Some(fresh) = signer.fresh(account, at).filter(|_| active) {
        if !planted::active(Bug::LiftWithoutSync) {
            draft = announce_fresh(draft, account, &fresh);
        }
        let sections = fresh.archive.slice(fresh.stored.clone());
        let head = head_of(&fresh.commit, fresh.cid, false);
        fallback = fallback.part(Part::Alone { account: account.id, head, sections });
    }
    let fallback = (changed && draft.has_frames()).then_some(fallback);
    Ok(Some(Transition { draft, fallback }))
}

/// Like [`decide`], for an account that [was restored](crate::restore::was_restored). Relays may know it from the lost
/// run, so a restriction is sent even while the account is unannounced here.
/// # Errors
/// [`Refused`] if the account's status does not allow the change.
pub fn decide_restored(
    account: &Account,
    change: Change,
    signer: &Signer,
    at: Micros,
) -> Result<Option<Transition>, Refused> {
    let Some(transition) = decide(account, change, signer, at)? else { return Ok(None) };
    let flags = flags_after(account.standing, change)?;
    if !change.is_restriction() || transition.draft.has_frames() || flags.position().is_some() {
        return Ok(Some(transition));
    }
    let fallback = Some(transition.draft.clone());
    Ok(Some(Transition { draft: withdraw(transition.draft, account, flags), fallback }))
}

/// Builds the transaction that creates an account and optionally activates it.
/// # Errors
/// [`Refused`]. This cannot happen for a row with no status flags set.
pub fn create(
    account: Account,
    activate: Option<Announce>,
    signer: &Signer,
    at: Micros,
) -> Result<Transition, Refused> {
    let transition = match activate {
        Some(announce) => decide(&account, Change::Activate(announce), signer, at)?,
        None => None,
    };
    let created = |draft: Draft| {
        let mut combined = Draft::new(at).fact(Fact::Created(Box::new(account.clone())));
        combined.parts.extend(draft.parts);
        combined
    };
    Ok(match transition {
        None => Transition { draft: created(Draft::new(at)), fallback: None },
        Some(Transition { draft, fallback }) => Transition { draft: created(draft), fallback: fallback.map(created) },
    })
}

/// Computes the status flags after a change.
fn flags_after(before: StatusFlags, change: Change) -> Result<StatusFlags, Refused> {
    let mut after = before;
    match change {
        Change::Erase => after.erased = true,
        _ if before.erased => return Err(Refused::Erased),
        Change::Activate(_) | Change::Deactivate | Change::Reactivate if before.decommissioned => {
            return Err(Refused::Decommissioned);
        }
        Change::Activate(announce) => {
            after.until_first_write |= !before.activated && announce == Announce::OnFirstWrite;
            after.activated = true;
        }
        Change::Deactivate | Change::Reactivate if !before.activated => return Err(Refused::NotActivated),
        Change::Lock => after.suspended = true,
        Change::Lift => after.suspended = false,
        Change::TakeDown => after.taken_down = true,
        Change::Restore => after.taken_down = false,
        Change::Deactivate => after.deactivated = true,
        Change::Reactivate => after.deactivated = false,
        Change::Decommission => after.decommissioned = true,
    }
    Ok(after)
}

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::Transition as Turned;
