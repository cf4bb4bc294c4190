//! Account activation, deactivation and status.

use crate::auth::Access;
use crate::call::{self, Call};
use crate::context::Context;
use crate::directory;
use crate::error::{Error, Name, Result};
use crate::limits::Points;
use crate::response;
use crate::scope::RequiredScope;
use highwater_host::ReadError;
use highwater_host::read::Counts;
use highwater_pds::credentials::{self, Grant};
use highwater_pds::lifecycle::Change;
use serde_json::json;

/// `com.atproto.server.activateAccount`
pub async fn activate_account(call: Call) -> Result {
    let access = call.owner()?;
    change_status(&call.context, &access, Change::Reactivate).await
}

/// `com.atproto.server.deactivateAccount`. An OAuth client needs `account:status?action=manage`, except as the
/// last step of a move.
pub async fn deactivate_account(call: Call) -> Result {
    let access = call.owner_for(RequiredScope::Session)?;
    if call.uses_oauth() {
        match call.require(RequiredScope::ManageStatus) {
            Ok(()) => return deactivate_and_disconnect(&call.context, &access).await,
            Err(missing) => call.require(RequiredScope::Document).map_err(|_| missing)?,
        }
    }
    let row = call.row(&access)?;
    if call.uses_oauth() && !(row.is_plc() && directory::has_left(&call.context, &row).await?) {
        return Err(Error::new(Name::Forbidden, "an OAuth client can deactivate only an account that has moved away"));
    }
    change_status(&call.context, &access, Change::Deactivate).await
}

/// Also revokes OAuth sessions and app passwords, as the reference PDS does, so that only the owner can come back.
async fn deactivate_and_disconnect(context: &Context, access: &Access) -> Result {
    let response = change_status(context, access, Change::Deactivate).await?;
    let stored = context.account(access.account)?.credentials;
    let mut changes = Vec::from_iter(stored.app_passwords.into_keys().map(credentials::Change::AppPasswordRevoked));
    for (id, session) in stored.sessions {
        if matches!(session.grant, Grant::OAuth(_)) {
            changes.push(credentials::Change::SessionClosed(id));
        }
    }
    context.commit_credentials(access.account, changes).await?;
    Ok(response)
}

/// Changes the account's status. This counts against its write rate limit, because relays limit events per host and one
/// account could otherwise starve the rest.
async fn change_status(context: &Context, access: &Access, change: Change) -> Result {
    context.charge(access, [Points::Stand])?;
    directory::change_status(context, access.caller(), change).await?;
    Ok(super::nothing())
}

/// `com.atproto.server.checkAccountStatus`, which account migration tools use.
pub async fn check_account_status(call: Call) -> Result {
    let row = call.row(&call.access_for(RequiredScope::Session)?)?;
    call.context.check_not_waiting(row.id)?;
    let is_valid = !row.is_plc() || directory::check_document(&call.context, &row).await.is_ok();
    let counting = (call.context.host.for_owner(), row.id);
    let counting = call::reading(&call.context, move || {
        let (host, id) = counting;
        Ok((host.counts(id), host.missing_blobs(id, None, usize::MAX)))
    });
    let (counts, missing) = counting.await?;
    let counts = match counts {
        // It has no repository yet.
        Err(ReadError::Account(_)) => Counts::default(),
        counts => counts?,
    };
    let (expected, preferences) = call.context.host.state(|state| {
        let blobs = state.blobs.get(&row.id);
        (blobs.map_or(0, |blobs| blobs.list(None, None).count()), 0)
    });
    response::json(&json!({
        "activated": row.standing.may_write(),
        "validDid": is_valid,
        "repoCommit": row.head.map(|head| head.commit.to_string()).unwrap_or_default(),
        "repoRev": row.head.map(|head| head.rev.to_string()).unwrap_or_default(),
        "repoBlocks": counts.blocks,
        "indexedRecords": counts.records,
        "privateStateValues": preferences,
        "expectedBlobs": expected,
        "importedBlobs": expected.saturating_sub(missing?.len()),
    }))
}
