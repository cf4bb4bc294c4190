//! Keeps `did:plc` accounts consistent with their DID documents in the PLC directory.
//!
//! A change is first stored in a *private value* (a named, unpublished value of the account), and then published to the
//! directory. The transaction that announces it on the firehose deletes the value. [`reconcile`] finishes whatever such
//! values describe, so a crash or an unreachable directory only delays a change.

pub(crate) mod audit;
pub(crate) mod lost;
pub(crate) mod repair;

use crate::context::Context;
use crate::error::{Error, Name, Result};
use crate::findings::{Finding, Location};
use crate::handles::{self, MISMATCH};
use crate::plc::{self, Current, Document};
use crate::request::values::{DEACTIVATED_AT, PendingKey};
use crate::request::waiting::GENESIS;
use crate::response;
use bytes::Bytes;
use highwater_pds::account::StoredKey;
use highwater_pds::identity::{RESTORED, Update, WAS_ACTIVE};
use highwater_pds::lifecycle::Change;
use highwater_pds::{Account, AccountId, Authority, Caller};
use highwater_repo::syntax::Handle;
use serde_json::json;

/// The [`PendingKey`] that is being published.
const NEXT_KEY: &str = "plc.key";
/// The handle that is being published. It is announced even if the account has it already.
const NEXT_HANDLE: &str = "plc.handle";
/// Set from an import until the next activation.
const IMPORTED: &str = "repo.imported";
const PENDING: [&str; 4] = [GENESIS, NEXT_KEY, NEXT_HANDLE, RESTORED];

/// Whether the account has an unfinished change, or must be compared with the directory after a restore.
pub(crate) fn is_pending(state: &highwater_pds::State, id: AccountId) -> bool {
    PENDING.iter().any(|name| !state.private.get(id, name).is_empty())
}

/// Whether the repository is only a copy of another server's, so that replacing it loses no write made here.
pub(crate) fn is_copy(context: &Context, row: &Account) -> bool {
    row.standing.deactivated && (row.announced.is_none() || context.private_text(row.id, IMPORTED).is_some())
}

/// Records that an import has replaced the repository.
pub(crate) async fn mark_imported(context: &Context, id: AccountId) -> Result<()> {
    let _exclusive = context.lock_account(id).await;
    if !context.account(id)?.standing.deactivated {
        return Ok(());
    }
    context.store_private(id.into(), vec![(IMPORTED, "yes".into())]).await
}

fn cleared(names: &[&str]) -> Vec<(String, Bytes)> {
    names.iter().map(|name| ((*name).to_owned(), Bytes::new())).collect()
}

async fn store_next_key(context: &Context, id: AccountId) -> Result<()> {
    let key = json!(PendingKey::from(context.host.new_key()?));
    context.store_private(id.into(), vec![(NEXT_KEY, key.to_string())]).await
}

fn next_key(context: &Context, id: AccountId) -> Result<Option<StoredKey>> {
    let Some(text) = context.private_text(id, NEXT_KEY) else { return Ok(None) };
    let key: PendingKey = serde_json::from_str(&text).map_err(|error| response::corrupt(&error))?;
    Ok(Some(key.into()))
}

/// Finishes an account's pending changes: publishes them, then updates the account to match its DID document.
pub(crate) async fn reconcile(context: &Context, id: AccountId) -> Result<()> {
    // This locks another account, so it must run before this account is locked.
    if [RESTORED, MISMATCH].iter().any(|name| context.private_text(id, name).is_some()) {
        handles::free_stale_handle(context, id).await?;
    }
    let _exclusive = context.lock_account(id).await;
    reconcile_locked(context, id).await
}

/// Finishes a restored account whose document has not changed, and returns whether it did. This takes one lookup and
/// involves no other account, so many can run at once.
async fn confirm_restored(context: &Context, id: AccountId) -> Result<bool> {
    let _exclusive = context.lock_account(id).await;
    let has_more = [GENESIS, NEXT_KEY, NEXT_HANDLE, MISMATCH, IMPORTED]
        .iter()
        .any(|name| context.private_text(id, name).is_some());
    let Some(before) = context.private_text(id, RESTORED).filter(|_| !has_more) else { return Ok(false) };
    let row = context.account(id)?;
    // A rehearsal cannot ask the directory, and no relay hears from it.
    let is_unchanged = highwater_http::outbound::rehearsal::is_on() || {
        let document = plc::current(&context.services, row.did.as_str()).await?.document;
        document.is_hosted_at(&context.options.public_url)
            && document.key() == Some(&row.key.public)
            && document.handle().as_ref() == Some(&row.handle)
    };
    if is_unchanged {
        let update = Update {
            handle: handle_to_repeat(&row, &before),
            deactivated: Some(before != WAS_ACTIVE),
            private: cleared(&[RESTORED]),
            ..Update::default()
        };
        context.update_identity(id.into(), update).await?;
    }
    Ok(is_unchanged)
}

/// The handle of a restored account that stays inactive, so that it gets `#identity` as an active one does. Setting a
/// handle takes a lock that all accounts share, so the active ones go without.
fn handle_to_repeat(row: &Account, before: &str) -> Option<Handle> {
    let stays_inactive = before != WAS_ACTIVE || row.standing.suspended || row.standing.taken_down;
    stays_inactive.then(|| row.handle.clone())
}

async fn reconcile_locked(context: &Context, id: AccountId) -> Result<()> {
    if !context.host.state(|state| is_pending(state, id)) && context.private_text(id, MISMATCH).is_none() {
        return Ok(());
    }
    let (row, services) = (context.account(id)?, &context.services);
    let did = row.did.as_str();
    let (genesis, restored) = (context.private_text(id, GENESIS), context.private_text(id, RESTORED));
    if let Some(genesis) = &genesis
        && plc::find(services, did).await?.is_none()
    {
        plc::submit(services, did, &serde_json::from_str(genesis).map_err(|error| response::corrupt(&error))?).await?;
    }
    let mut current = plc::current(services, did).await?;
    let mut update = Update { private: cleared(&PENDING), ..Update::default() };
    update.private.extend(cleared(&[MISMATCH]));
    let mut is_ours = match locate(context, &row, &current.document).await? {
        Location::Here => true,
        Location::Elsewhere => false,
        // The setting may be wrong, so everything stays pending.
        Location::OtherAddress(address) => return Err(Error::invalid(Finding::OtherAddress(address).to_string())),
    };
    if is_ours {
        // After a restore, a pending handle may be older than the one in the directory.
        let next_handle = context.private_text(id, NEXT_HANDLE).filter(|_| restored.is_none());
        if let Some(handle) = next_handle.and_then(|text| text.parse().ok()) {
            current = publish_handle(context, &row, current, &handle).await?;
            update.handle = Some(row.handle.clone());
        }
        update.key = publish_key(context, &row, &current).await?;
        is_ours = update.key.is_some() || current.document.key() == Some(&row.key.public);
        handles::follow(context, &row, &current.document, &mut update).await;
    }
    if is_ours && update.handle.is_none() {
        update.handle = restored.as_ref().and_then(|before| handle_to_repeat(&row, before));
    }
    if genesis.is_some() || restored.is_some() {
        update.deactivated = Some(!is_ours || restored.is_some_and(|before| before != WAS_ACTIVE));
        if update.deactivated == Some(false) {
            update.private.extend(cleared(&[IMPORTED]));
        }
        if !is_ours {
            tracing::warn!(event = "account_left", did, "deactivated the account: its DID names another server or key");
        }
    }
    context.update_identity(id.into(), update).await
}

/// The server that an account's document names.
async fn locate(context: &Context, row: &Account, document: &Document) -> Result<Location> {
    if document.is_hosted_at(&context.options.public_url) {
        return Ok(Location::Here);
    }
    let Some(address) = document.endpoint() else { return Ok(Location::Elsewhere) };
    let has_moved = document.key() != Some(&row.key.public)
        && plc::has_moved(&plc::history(&context.services, row.did.as_str()).await?, &row.key.public);
    Ok(if has_moved { Location::Elsewhere } else { Location::OtherAddress(address.to_owned()) })
}

/// Publishes a pending handle again, because the directory may yet apply an attempt that timed out. Gives up if the
/// handle was taken meanwhile or the directory rejects it. Returns the resulting document.
async fn publish_handle(context: &Context, row: &Account, current: Current, handle: &Handle) -> Result<Current> {
    if current.document.handle().as_ref() != Some(&row.handle) || context.host.check_handle(handle).is_err() {
        return Ok(current);
    }
    let (services, did) = (&context.services, row.did.as_str());
    match plc::amend(services, did, &current, |document| document.set_handle(handle)).await {
        Err(error) if error.name() != Name::InvalidRequest => Err(error),
        _ => plc::current(services, did).await,
    }
}

/// Whether the account's DID now belongs to another server.
pub(crate) async fn has_left(context: &Context, row: &Account) -> Result<bool> {
    let document = plc::current(&context.services, row.did.as_str()).await?.document;
    Ok(locate(context, row, &document).await? == Location::Elsewhere)
}

/// Publishes the pending key, or a new one if a restore lost the key that the directory names.
async fn publish_key(context: &Context, row: &Account, current: &Current) -> Result<Option<StoredKey>> {
    let services = &context.services;
    let published = current.document.key();
    let was_silenced = [RESTORED, GENESIS].iter().any(|name| context.private_text(row.id, name).is_some());
    let has_lost_key = was_silenced && published != Some(&row.key.public);
    if has_lost_key && next_key(context, row.id)?.is_none() {
        store_next_key(context, row.id).await?;
    }
    let Some(key) = next_key(context, row.id)? else { return Ok(None) };
    if published == Some(&key.public) {
        return Ok(Some(key));
    }
    // A missing key file is the operator's mistake, and is retried. A removed rotation key is the owner's choice.
    plc::rotation_key(services)?;
    if let Err(error) = current.document.signer(services) {
        // After a restore the file may hold the wrong key, and the account has no other way to sign.
        return if has_lost_key { Err(error) } else { Ok(None) };
    }
    plc::amend(services, row.did.as_str(), current, |document| document.set_key(&key.public)).await?;
    Ok(Some(key))
}

/// The document of an account that this server hosts and may change.
async fn editable(context: &Context, row: &Account) -> Result<Current> {
    let current = plc::current(&context.services, row.did.as_str()).await?;
    current.document.signer(&context.services)?;
    if !current.document.is_hosted_at(&context.options.public_url) {
        return Err(Error::invalid(format!("the DID document of {} names another server", row.did)));
    }
    Ok(current)
}

/// Gives an account a new signing key.
pub(crate) async fn rotate_key(context: &Context, id: AccountId) -> Result<()> {
    let _exclusive = context.lock_account(id).await;
    if next_key(context, id)?.is_none() {
        editable(context, &context.account(id)?).await?;
        store_next_key(context, id).await?;
    }
    reconcile_locked(context, id).await
}

/// Verifies, publishes, stores and announces a new handle.
pub(crate) async fn change_handle(context: &Context, caller: Caller, text: &str) -> Result<()> {
    let id = caller.account;
    let did = context.account(id)?.did;
    let handle = match caller.authority {
        Authority::Server => handles::parse_as_admin(context, text, Some(did.as_str())).await?,
        _ => handles::parse_and_check(context, text, Some(did.as_str())).await?,
    };
    let _exclusive = context.lock_account(id).await;
    reconcile_locked(context, id).await?;
    let row = context.account(id)?;
    if handle != row.handle {
        context.host.check_handle(&handle)?;
    }
    context.identities.forget(did.as_str());
    if row.is_plc() {
        let current = editable(context, &row).await?;
        context.store_private(caller.clone(), vec![(NEXT_HANDLE, handle.to_string())]).await?;
        plc::amend(&context.services, row.did.as_str(), &current, |document| document.set_handle(&handle)).await?;
    }
    context
        .update_identity(
            caller,
            Update { handle: Some(handle), private: cleared(&[NEXT_HANDLE, MISMATCH]), ..Update::default() },
        )
        .await
}

/// Announces an account's handle again, after its document has changed.
pub(crate) async fn announce_identity(context: &Context, caller: Caller) -> Result<()> {
    let _exclusive = context.lock_account(caller.account).await;
    let handle = context.account(caller.account)?.handle;
    context
        .update_identity(caller, Update { handle: Some(handle), private: cleared(&[MISMATCH]), ..Update::default() })
        .await
}

/// Checks that the directory names this server and the account's key.
pub(crate) async fn check_document(context: &Context, row: &Account) -> Result<()> {
    let document = plc::current(&context.services, row.did.as_str()).await?.document;
    let url = &context.options.public_url;
    if !document.is_hosted_at(url) {
        return Err(Error::invalid(format!("the DID document does not name this server, {url}")));
    }
    if document.key() != Some(&row.key.public) {
        return Err(Error::invalid("the DID document does not name the signing key that this server has"));
    }
    Ok(())
}

/// Changes an account's status. A `did:plc` account becomes active only if its document names this server.
pub(crate) async fn change_status(context: &Context, caller: Caller, change: Change) -> Result<()> {
    let (id, was_deactivated) = (caller.account, context.account(caller.account)?.standing.deactivated);
    apply_status(context, caller, change).await?;
    if change == Change::Deactivate && !was_deactivated {
        // The deactivation holds even if a full disk prevents this.
        drop(context.store_private(id.into(), vec![(DEACTIVATED_AT, context.host.now().to_string())]).await);
    }
    Ok(())
}

async fn apply_status(context: &Context, caller: Caller, change: Change) -> Result<()> {
    if !context.account(caller.account)?.is_plc() || ![Change::Reactivate, Change::Deactivate].contains(&change) {
        return context.change(caller, change).await;
    }
    let _exclusive = context.lock_account(caller.account).await;
    if change == Change::Deactivate {
        // Otherwise `reconcile` would reactivate the account when it finishes the restore.
        if context.private_text(caller.account, RESTORED).is_some() {
            context.store_private(caller.clone(), vec![(RESTORED, "deactivated".into())]).await?;
        }
        return context.change(caller, change).await;
    }
    reconcile_locked(context, caller.account).await?;
    check_document(context, &context.account(caller.account)?).await?;
    context
        .update_identity(
            caller,
            Update { deactivated: Some(false), private: cleared(&[IMPORTED]), ..Update::default() },
        )
        .await
}
