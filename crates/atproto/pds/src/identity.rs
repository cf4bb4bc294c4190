//! Builds the transactions that depend on an account's DID document: creating a `did:plc` account, activating it, and
//! changing a handle or signing key.
//!
//! A `did:plc` account is *silent* until the PLC directory is known to name this server. A silent account is
//! deactivated and has no firehose status, so its owner can log in and import a repository, but relays get no events
//! for it.

use crate::account::{Account, Position, StatusFlags, StoredKey};
use crate::draft::{Draft, Part};
use crate::frame;
use crate::record::Fact;
use crate::time::Micros;
use crate::transaction::{Refused, Signer, announce_fresh, announce_status, head_of};
use bytes::Bytes;
use highwater_repo::commit::Fresh;
use highwater_repo::syntax::Handle;

/// The name of the private value that holds an account's status from before a restore silenced it: [`WAS_ACTIVE`] or
/// `deactivated`.
pub const RESTORED: &str = "plc.restored";
/// The content of [`RESTORED`] if the owner had not deactivated the account.
pub const WAS_ACTIVE: &str = "active";

/// A change that the DID document already shows.
#[derive(Debug, Clone, Default)]
pub struct Update {
    /// The handle. It is announced even if it is unchanged, so that consumers resolve it again.
    pub handle: Option<Handle>,
    /// A new signing key.
    pub key: Option<StoredKey>,
    /// Whether the account is deactivated from now on. Either value ends its silence.
    pub deactivated: Option<bool>,
    /// Private values to store in the same transaction.
    pub private: Vec<(String, Bytes)>,
}

fn silent(flags: StatusFlags) -> StatusFlags {
    StatusFlags { activated: true, until_first_write: true, deactivated: true, ..flags }
}

/// Creates a silent account. Its empty repository has the lowest revision, so that any imported one is newer.
#[must_use]
pub fn arrive(mut account: Account, signer: &Signer, at: Micros) -> Draft {
    account.standing = silent(account.standing);
    let genesis = signer.genesis(&account, Micros(1));
    let head = head_of(&genesis.commit, genesis.cid, false);
    let first = Part::Alone { account: account.id, head, sections: genesis.archive.slice(genesis.stored) };
    Draft::new(at).fact(Fact::Created(Box::new(account))).part(first)
}

/// Silences a restored account. The PLC directory is not restored with the server, and may name another key or host by
/// now.
pub(crate) fn hold(account: &Account, at: Micros) -> Draft {
    let before = if account.standing.deactivated { "deactivated" } else { WAS_ACTIVE };
    Draft::new(at).fact(Fact::Standing(account.id, silent(account.standing))).fact(Fact::Private(
        account.id,
        RESTORED.to_owned(),
        before.into(),
    ))
}

/// Makes a commit the head without announcing it.
#[must_use]
pub fn unannounced(account: &Account, fresh: &Fresh) -> Part {
    let head = head_of(&fresh.commit, fresh.cid, false);
    Part::Alone { account: account.id, head, sections: fresh.archive.slice(fresh.stored.clone()) }
}

/// Builds the transaction for an update: `#identity`, then `#account` if the status changes, then `#sync` of a fresh
/// commit if the key changes or the account becomes active. `signer` must have the new key, if there is one.
/// # Errors
/// The account was erased or decommissioned.
pub fn update(account: &Account, update: Update, signer: &Signer, at: Micros) -> Result<Draft, Refused> {
    if account.standing.erased {
        return Err(Refused::Erased);
    }
    if account.standing.decommissioned {
        return Err(Refused::Decommissioned);
    }
    let (id, mut draft) = (account.id, Draft::new(at));
    let mut flags = account.standing;
    if let Some(deactivated) = update.deactivated {
        flags = StatusFlags { deactivated, until_first_write: false, ..flags };
    }
    let (status_changes, key_changes) = (flags != account.standing, update.key.is_some());
    let becomes_active = status_changes && flags.position() == Some(Position::Active);
    if status_changes {
        draft = draft.fact(Fact::Standing(id, flags));
    }
    if let Some(handle) = update.handle.as_ref().filter(|handle| **handle != account.handle) {
        draft = draft.fact(Fact::Handle(id, handle.clone()));
    }
    if let Some(key) = update.key {
        draft = draft.fact(Fact::Key(id, key));
    }
    for (name, value) in update.private {
        draft = draft.fact(Fact::Private(id, name, value));
    }
    if let Some(position) = flags.position() {
        if update.handle.is_some() || key_changes || becomes_active {
            let handle = update.handle.as_ref().unwrap_or(&account.handle);
            draft = draft.frame(id, frame::identity(&account.did, handle, at));
        }
        if status_changes || account.announced != Some(position) {
            draft = announce_status(draft, account, position);
        }
    }
    if !key_changes && !becomes_active {
        return Ok(draft);
    }
    Ok(match signer.fresh(account, at) {
        Some(fresh) if flags.position() == Some(Position::Active) => announce_fresh(draft, account, &fresh),
        Some(fresh) => draft.part(unannounced(account, &fresh)),
        None => draft,
    })
}
