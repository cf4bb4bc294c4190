//! Background work: retries pending changes, and compares each `did:plc` account with its document for the status.

use super::{IMPORTED, confirm_restored, is_copy, is_pending, locate, reconcile};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::findings::{Finding, Location};
use crate::handles::{self, MISMATCH};
use crate::plc;
use futures_util::future::join_all;
use highwater_pds::{Account, AccountId, State};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const ROUND: Duration = Duration::from_secs(5);
/// Restored accounts are looked up this many at a time, and at most 100 per second.
const BATCH: usize = 20;
const BATCH_INTERVAL: Duration = Duration::from_millis(200);

/// Comparisons in a round, which limits the load on the directory to ten a second.
const COMPARISONS_MAX: usize = 50;
/// The pause between comparisons of an account that has a finding or is moving here.
const UNSETTLED_MS: u64 = 60_000;
const SETTLED_MS: u64 = 6 * 3_600_000;

/// The accounts whose documents matter, in order of ID.
pub(super) fn audited(state: &State) -> impl Iterator<Item = &Account> {
    state.accounts.values().filter(|row| row.is_plc() && !row.standing.erased && !row.standing.decommissioned)
}

/// Runs rounds until the server stops.
pub(crate) async fn upkeep(context: Arc<Context>) {
    loop {
        check_identities(&context).await;
        tokio::select! {
            () = context.closing() => return,
            () = tokio::time::sleep(ROUND) => {}
        }
    }
}

/// Runs one round of the work that keeps accounts and their DID documents in agreement.
pub async fn check_identities(context: &Context) {
    let now_ms = context.clock.monotonic();
    let mut pending: BTreeSet<AccountId> =
        context.host.state(|state| audited(state).map(|row| row.id).filter(|id| is_pending(state, *id)).collect());
    for (row, published) in handles::mismatches(context) {
        if context.findings.due_ms(&row) <= now_ms || handles::is_free_in_zone(context, &published) {
            pending.insert(row.id);
        }
    }
    let mut changed = Vec::new();
    let pending = Vec::from_iter(pending);
    for batch in pending.chunks(BATCH) {
        let is_paced = batch.len() == BATCH && context.services.simulated_directory.is_none();
        let pause = is_paced.then(|| tokio::time::sleep(BATCH_INTERVAL));
        let outcomes = join_all(batch.iter().map(|id| confirm_restored(context, *id))).await;
        for (id, outcome) in batch.iter().zip(outcomes) {
            match outcome {
                Ok(true) => {}
                Ok(false) => changed.push(*id),
                Err(error) => record_failure(context, *id, &error),
            }
        }
        if let Some(pause) = pause {
            pause.await;
        }
    }
    for id in changed {
        if let Err(error) = reconcile(context, id).await {
            record_failure(context, id, &error);
        }
    }
    let due: BTreeSet<(u64, AccountId)> = context.host.state(|state| {
        let settled = audited(state).filter(|row| !is_pending(state, row.id));
        settled.map(|row| (context.findings.due_ms(row), row.id)).filter(|(due_ms, _)| *due_ms <= now_ms).collect()
    });
    for (_, id) in due.into_iter().take(COMPARISONS_MAX) {
        let _exclusive = context.lock_account(id).await;
        // Further timeouts would delay the pending changes.
        if compare(context, id).await.is_err() {
            break;
        }
    }
}

/// Compares an account with its document, and records the result. The caller holds the account's lock.
pub(super) async fn compare(context: &Context, id: AccountId) -> Result<Option<Finding>> {
    let row = context.account(id)?;
    let outcome = diagnose(context, &row).await;
    let is_settled = matches!(outcome, Ok(None)) && !is_copy(context, &row);
    let finding = match &outcome {
        Ok(finding) => finding.clone(),
        Err(_) => context.findings.get(&row),
    };
    record(context, &row, finding, if is_settled { SETTLED_MS } else { UNSETTLED_MS });
    outcome
}

async fn diagnose(context: &Context, row: &Account) -> Result<Option<Finding>> {
    let services = &context.services;
    if services.rotation_keys.is_empty() {
        return Ok((!row.standing.deactivated).then_some(Finding::NoRotationKey));
    }
    let Some(current) = plc::find(services, row.did.as_str()).await? else { return Ok(Some(Finding::UnknownDid)) };
    let location = locate(context, row, &current.document).await?;
    let is_here = location == Location::Here;
    let finding = Finding::of(row, &current.document, location);
    if finding.is_some() || !is_here {
        return Ok(finding);
    }
    if is_copy(context, row) && context.check_not_waiting(row.id).is_ok() {
        return Ok(Some(Finding::UnfinishedMove { is_imported: context.private_text(row.id, IMPORTED).is_some() }));
    }
    let lacks_key = !row.standing.deactivated && current.document.signer(services).is_err();
    Ok(lacks_key.then_some(Finding::UnlistedRotationKey))
}

fn record_failure(context: &Context, id: AccountId, error: &Error) {
    if context.host.state(|state| is_pending(state, id))
        && let Ok(row) = context.account(id)
    {
        record(context, &row, Some(Finding::Pending(error.message().to_owned())), 0);
    }
}

fn record(context: &Context, row: &Account, finding: Option<Finding>, pause_ms: u64) {
    if finding != context.findings.get(row)
        && let Some(finding) = &finding
    {
        let event = match finding {
            Finding::Pending(_) => "directory_pending",
            Finding::NoRotationKey | Finding::UnlistedRotationKey => "rotation_key_unusable",
            _ => "document_differs",
        };
        tracing::warn!(event, did = row.did.as_str(), "{finding}");
    }
    context.findings.record(row, finding, context.clock.monotonic() + pause_ms);
}

/// One line for each distinct finding.
pub(crate) fn warnings(context: &Context) -> Vec<String> {
    context.host.state(|state| {
        let mut groups = BTreeMap::<Finding, Vec<&Account>>::new();
        for row in audited(state) {
            match context.findings.get(row) {
                None => {}
                Some(Finding::Pending(_)) if !is_pending(state, row.id) => {}
                // A recorded mismatch has a more precise warning.
                Some(Finding::OtherHandle) if !state.private.get(row.id, MISMATCH).is_empty() => {}
                Some(finding) => groups.entry(finding).or_default().push(row),
            }
        }
        let total = audited(state).count();
        let line = |(finding, rows): (Finding, Vec<&Account>)| {
            format!("{} of {total} DID documents, starting with {}: {finding}", rows.len(), rows[0].did)
        };
        groups.into_iter().map(line).collect()
    })
}
