//! `highwater pds repair`: makes accounts and their DID documents agree.

use super::audit::{audited, compare};
use super::{IMPORTED, NEXT_HANDLE, cleared, editable, next_key, reconcile, reconcile_locked, store_next_key};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::findings::Finding;
use crate::handles::{self, MISMATCH};
use crate::plc;
use highwater_api::pds::{RepairPage, Repaired};
use highwater_pds::identity::Update;
use highwater_pds::{Account, AccountId};
use serde::Deserialize;

/// A page ends after this long, so that its response arrives well within the client's timeout.
const PAGE_MS: u64 = 2_000;
/// One repair each for the address, the key, the handle and the status.
const STEPS_MAX: usize = 4;

#[derive(Deserialize, Default)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Request {
    /// The server's previous address. No other address in a document is replaced.
    from: Option<String>,
    dry_run: bool,
    cursor: u64,
}

/// Repairs the accounts from the request's cursor on, for as long as a page lasts.
pub(crate) async fn page(context: &Context, request: &Request) -> Result<RepairPage> {
    let ids: Vec<AccountId> =
        context.host.state(|state| audited(state).map(|row| row.id).filter(|id| id.0 >= request.cursor).collect());
    let end_ms = context.clock.monotonic() + PAGE_MS;
    let mut page = RepairPage::default();
    for id in ids {
        let mut actions = Vec::new();
        let problem = repair(context, id, request, &mut actions).await.err().map(|error| error.message().to_owned());
        page.checked += 1;
        if problem.is_some() || !actions.is_empty() {
            let row = context.account(id)?;
            let actions = actions.into_iter().map(str::to_owned).collect();
            page.accounts.push(Repaired { did: row.did.to_string(), handle: row.handle.to_string(), actions, problem });
        }
        if context.clock.monotonic() >= end_ms {
            page.cursor = Some(id.0 + 1);
            break;
        }
    }
    Ok(page)
}

async fn repair(context: &Context, id: AccountId, request: &Request, actions: &mut Vec<&'static str>) -> Result<()> {
    let mut pending = if request.dry_run { Ok(()) } else { reconcile(context, id).await };
    let _exclusive = context.lock_account(id).await;
    while let Some(finding) = compare(context, id).await? {
        let row = context.account(id)?;
        let unrepaired = || Error::invalid(finding.to_string());
        if request.dry_run || actions.len() == STEPS_MAX {
            return Err(unrepaired());
        }
        let action = match &finding {
            Finding::OtherAddress(address) if request.names(address) => publish_address(context, &row, address).await?,
            _ if pending.is_err() => break,
            Finding::OtherKey => replace_key(context, &row).await?,
            // During a change of address, the handle may be held by an account whose turn has not come yet.
            Finding::OtherHandle if request.from.is_none() => settle_handle(context, &row).await?,
            Finding::Left => {
                context.update_identity(id.into(), Update { deactivated: Some(true), ..Update::default() }).await?;
                "deactivated"
            }
            Finding::UnfinishedMove { is_imported: true } => {
                let update = Update { deactivated: Some(false), private: cleared(&[IMPORTED]), ..Update::default() };
                context.update_identity(id.into(), update).await?;
                "activated"
            }
            _ => return Err(unrepaired()),
        };
        tracing::info!(event = "identity_repaired", did = row.did.as_str(), action, "repaired an account");
        actions.push(action);
        pending = reconcile_locked(context, id).await;
    }
    pending
}

impl Request {
    fn names(&self, address: &str) -> bool {
        let Some(from) = &self.from else { return false };
        let from = from.trim().trim_end_matches('/');
        from.eq_ignore_ascii_case(address) || format!("https://{from}").eq_ignore_ascii_case(address)
    }
}

/// Makes sure that relays get an `#identity` event for the next change of the document, even after a crash.
async fn schedule_announcement(context: &Context, row: &Account) -> Result<()> {
    if context.private_text(row.id, NEXT_HANDLE).is_some() {
        return Ok(());
    }
    context.store_private(row.id.into(), vec![(NEXT_HANDLE, row.handle.to_string())]).await
}

async fn publish_address(context: &Context, row: &Account, previous: &str) -> Result<&'static str> {
    let (services, did) = (&context.services, row.did.as_str());
    let current = plc::current(services, did).await?;
    current.document.signer(services)?;
    if current.document.endpoint() != Some(previous) {
        return Err(Error::invalid("the document has just changed; run the command again"));
    }
    schedule_announcement(context, row).await?;
    plc::amend(services, did, &current, |document| document.set_endpoint(&context.options.public_url)).await?;
    Ok("published the address")
}

/// The account's own key is not published again, since it may have been replaced after a leak.
async fn replace_key(context: &Context, row: &Account) -> Result<&'static str> {
    editable(context, row).await?;
    if next_key(context, row.id)?.is_none() {
        store_next_key(context, row.id).await?;
    }
    reconcile_locked(context, row.id).await?;
    Ok("published a new signing key")
}

/// Adopts the document's handle if it is free and verified, and otherwise publishes the account's.
async fn settle_handle(context: &Context, row: &Account) -> Result<&'static str> {
    let document = plc::current(&context.services, row.did.as_str()).await?.document;
    let mut update = Update { private: cleared(&[MISMATCH]), ..Update::default() };
    handles::follow(context, row, &document, &mut update).await;
    if update.handle.is_some() {
        context.update_identity(row.id.into(), update).await?;
        return Ok("adopted the document's handle");
    }
    let current = editable(context, row).await?;
    schedule_announcement(context, row).await?;
    plc::amend(&context.services, row.did.as_str(), &current, |document| document.set_handle(&row.handle)).await?;
    Ok("published the handle")
}
