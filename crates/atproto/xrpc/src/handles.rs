//! Validates handles, and updates an account's handle to match its DID document.
//!
//! The *zone* is the domain under which this server allocates handles. A handle outside it is valid only if its own
//! domain resolves to the account's DID.

use crate::app_texts::HANDLE_RESERVED;
use crate::context::Context;
use crate::error::{Error, Name, Result};
use crate::identity;
use crate::plc::{self, Document};
use highwater_pds::identity::Update;
use highwater_pds::{Account, AccountId};
use highwater_repo::syntax::Handle;

/// The name of the private value (unpublished account data) that records a mismatch: a handle that the DID document
/// names, but that the account could not take.
pub(crate) const MISMATCH: &str = "plc.mismatch";

/// Parses a handle as people type it, and checks that it may be used. A handle outside the zone must resolve to `did`.
pub(crate) async fn parse_and_check(context: &Context, text: &str, did: Option<&str>) -> Result<Handle> {
    let handle = parse_as_admin(context, text, did).await?;
    let is_own =
        context.host.state(|state| state.by_handle(handle.as_str()).is_some_and(|row| Some(row.did.as_str()) == did));
    if context.host.zone().is_reserved(handle.as_str()) && !is_own {
        return Err(Error::new(Name::HandleNotAvailable, HANDLE_RESERVED));
    }
    Ok(handle)
}

/// As [`parse_and_check`], but allows a reserved handle.
pub(crate) async fn parse_as_admin(context: &Context, text: &str, did: Option<&str>) -> Result<Handle> {
    let text = text.trim().trim_start_matches('@').to_ascii_lowercase();
    let zone = context.host.zone();
    if text.parse::<Handle>().is_err() {
        let full = zone.offered_domains().first().map(|domain| format!("{text}.{domain}"));
        let why = match full.filter(|full| full.parse::<Handle>().is_ok()) {
            Some(full) => format!("it needs a domain, as in {full}"),
            None => "it must be a domain name of letters, digits, hyphens and dots".to_owned(),
        };
        return Err(Error::new(Name::InvalidHandle, format!("invalid handle: {why}")));
    }
    let (Some(handle), Some(did)) = (zone.custom_handle(&text), did) else {
        let hint = "for a handle on your own domain, change it after the account is created";
        return zone.handle(&text).map_err(|error| Error::new(Name::UnsupportedDomain, format!("{error}; {hint}")));
    };
    context.identities.forget(&text);
    let why = match identity::handle_at_domain(&context.services, &text).await {
        Ok(found) if found == did => return Ok(handle),
        Ok(found) => format!("it resolves to {found}"),
        Err(why) => why.to_string(),
    };
    let advice = format!("Set the DNS TXT record _atproto.{handle} to did={did} and try again");
    Err(Error::invalid(format!("cannot verify the handle {handle} ({why}). {advice}")))
}

/// Adds the document's handle to `update`, or else records the mismatch.
pub(crate) async fn follow(context: &Context, row: &Account, document: &Document, update: &mut Update) {
    let Some(published) = document.handle().filter(|published| *published != row.handle) else { return };
    // Validate it, because the owner can put any handle in the document with their own rotation key.
    let is_free = context.host.check_handle(&published).is_ok();
    if is_free && parse_and_check(context, published.as_str(), Some(row.did.as_str())).await.is_ok() {
        update.handle = Some(published);
        return;
    }
    if context.private_text(row.id, MISMATCH).as_deref() != Some(published.as_str()) {
        tracing::warn!(event = "handle_mismatch", did = row.did.as_str(), "{}", warning(row, published.as_str()));
    }
    update.private.push((MISMATCH.to_owned(), published.to_string().into()));
}

/// Frees the handle that this account's DID document names, if another account holds it and that account's own document
/// no longer names it. The other account gets a placeholder until it takes its new handle, so that any chain of renames
/// can be applied.
pub(crate) async fn free_stale_handle(context: &Context, id: AccountId) -> Result<()> {
    let (row, services, url) = (context.account(id)?, &context.services, &context.options.public_url);
    let document = plc::current(services, row.did.as_str()).await?.document;
    let Some(wanted) = document.handle().filter(|_| document.is_hosted_at(url)) else { return Ok(()) };
    let holder = context.host.state(|state| state.by_handle(wanted.as_str()).map(|holder| holder.id));
    let Some(holder) = holder.filter(|holder| *holder != id) else { return Ok(()) };
    if parse_and_check(context, wanted.as_str(), Some(row.did.as_str())).await.is_err() {
        return Ok(());
    }
    let _exclusive = context.lock_account(holder).await;
    let holder = context.account(holder)?;
    // The document of an account that is still moving here does not name its handle yet.
    if holder.handle != wanted || !holder.is_plc() || holder.announced.is_none() || holder.standing.decommissioned {
        return Ok(());
    }
    let theirs = plc::current(services, holder.did.as_str()).await?.document;
    if theirs.handle().as_ref() == Some(&wanted) {
        return Ok(());
    }
    let placeholder = format!("renamed-{:08x}.{}", context.draw() as u32, context.host.zone().host());
    let mut update = Update { handle: Some(parse_and_check(context, &placeholder, None).await?), ..Update::default() };
    if let Some(published) = theirs.handle().filter(|_| theirs.is_hosted_at(url)) {
        update.private.push((MISMATCH.to_owned(), published.to_string().into()));
    }
    context.update_identity(holder.id.into(), update).await
}

/// The accounts whose handle differs from the one in their DID document, each with the document's handle.
pub(crate) fn mismatches(context: &Context) -> Vec<(Account, String)> {
    context.host.state(|state| {
        let rows = state.private.all(MISMATCH).filter_map(|(id, published)| {
            let row = state.accounts.get(&id).filter(|row| !row.standing.decommissioned)?;
            Some((row.clone(), String::from_utf8_lossy(published).into_owned()))
        });
        rows.collect()
    })
}

/// Whether the account has a `did:web` whose document its owner serves, so that this server cannot change it.
pub(crate) fn has_own_document(context: &Context, row: &Account) -> bool {
    let Some(host) = row.did.as_str().strip_prefix("did:web:") else { return false };
    let (host, zone) = (host.replace("%3A", ":"), context.host.zone());
    context.host.state(|state| zone.account_at(state, &host).is_none_or(|served| served.id != row.id))
}

/// Whether a handle is in the zone and free, so that taking it needs no DNS or HTTPS lookup.
pub(crate) fn is_free_in_zone(context: &Context, text: &str) -> bool {
    let zone = context.host.zone();
    !zone.is_reserved(text) && zone.handle(text).is_ok_and(|handle| context.host.check_handle(&handle).is_ok())
}

pub(crate) fn warning(row: &Account, published: &str) -> String {
    format!(
        "{} has an invalid handle: the document of {} names {published}, which is taken or unverified. Erase or \
         rename the account that has it, or keep this handle with `highwater pds repair`",
        row.handle, row.did
    )
}
