//! Checks at startup that the accounts' `did:plc` documents list the server's rotation key, which it needs to change
//! them. If a sampled document does not, a warning goes to the log and the status.

use crate::context::Context;
use crate::error::Result;
use crate::plc;
use highwater_pds::Account;
use std::sync::Arc;
use std::time::Duration;

/// The limit on documents fetched for one check.
const SAMPLE_MAX: usize = 100;
const AFTER_FAILURE: Duration = Duration::from_secs(30);
const AFTER_WARNING: Duration = Duration::from_secs(600);

/// Repeats the check until it passes or the server stops.
pub(crate) async fn watch(context: Arc<Context>) {
    loop {
        let mut pause = AFTER_FAILURE;
        if let Ok(warning) = check(&context).await {
            let before = context.rotation_key_warning.send_replace(warning.clone());
            let Some(warning) = warning else { return };
            if before.is_none() {
                tracing::warn!(event = "rotation_key_unusable", "{warning}");
            }
            pause = AFTER_WARNING;
        }
        tokio::select! {
            () = context.closing() => return,
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// Whether the account is active, or may become so once it is compared with the directory.
fn needs_key(row: &Account) -> bool {
    let has_ended = row.standing.erased || row.standing.decommissioned;
    let is_restored = row.position().is_none() && row.announced.is_some();
    row.is_plc() && !has_ended && (!row.standing.deactivated || is_restored)
}

/// Returns what is wrong with the key, if anything.
async fn check(context: &Context) -> Result<Option<String>> {
    let dids: Vec<String> = context
        .host
        .state(|state| state.accounts.values().filter(|row| needs_key(row)).map(|row| row.did.to_string()).collect());
    if dids.is_empty() {
        return Ok(None);
    }
    let services = &context.services;
    if services.rotation_keys.is_empty() {
        return Ok(Some(format!(
            "pds.plc_rotation_key_file is not set, so {} did:plc accounts cannot change their handle or key, or move",
            dids.len()
        )));
    }
    let (mut checked, mut unlisted) = (0, Vec::new());
    for did in dids.iter().step_by(dids.len().div_ceil(SAMPLE_MAX)) {
        let Some(current) = plc::find(services, did).await? else { continue };
        if current.document.is_hosted_at(&context.options.public_url) {
            checked += 1;
            if current.document.signer(services).is_err() {
                unlisted.push(did);
            }
        }
    }
    Ok(unlisted.first().map(|first| {
        format!(
            "{} of {checked} DID documents checked, starting with {first}, list no key from pds.plc_rotation_key_file, \
             so those accounts cannot change their handle or key, or move. Put the right key in the file and restart",
            unlisted.len()
        )
    }))
}
