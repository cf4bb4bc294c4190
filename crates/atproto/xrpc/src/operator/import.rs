//! Management routes for `highwater pds account import`, which moves an account here from another server.

use super::accounts::find;
use super::{Failure, Operator, Outcome, json_response, read};
use crate::quota::Party;
use crate::request::values::EMAIL;
use crate::{directory, email, handles, plc};
use axum::body::Body;
use axum::extract::{Path, State};
use highwater_host::identity::SignUp;
use highwater_pds::credentials::Grant;
use highwater_pds::{AccountId, Authority};
use highwater_repo::syntax::Did;
use serde::Deserialize;
use serde_json::json;

/// `GET /v1/pds/accounts/{account}/import`: whether an import can replace the repository without losing a write.
pub(super) async fn state(State(Operator { context, .. }): State<Operator>, Path(name): Path<String>) -> Outcome {
    let row = context.account(find(&context.host, &name)?)?;
    Ok(json_response(&json!({ "is_copy": directory::is_copy(&context, &row) })))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Lost {
    did: String,
    /// The server at which the owner has logged in.
    from: String,
    handle: Option<String>,
    email: Option<String>,
    password: String,
}

/// `POST /v1/pds/reclaim`: creates a deactivated account for a DID that moved here and was lost in a restore. If
/// the account exists and its move is unfinished, it opens a session instead. Does nothing if the DID names another server.
pub(super) async fn reclaim(State(Operator { context, .. }): State<Operator>, body: Body) -> Outcome {
    let lost: Lost = read(body).await?;
    let (services, url) = (&context.services, &context.options.public_url);
    let invalid = |message: String| Failure::new("INVALID_REQUEST", message);
    let did: Did = lost.did.parse().map_err(|_| invalid("invalid DID".into()))?;
    // The account has no ID yet, so all requests to this route share one lock.
    let _exclusive = context.lock_account(AccountId(0)).await;
    let current = plc::current(services, &lost.did).await?;
    if !current.document.is_hosted_at(url) {
        return Ok(json_response(&json!({ "reclaimed": false })));
    }
    let existing = context.find_account(&lost.did);
    if let Some(row) = existing.as_ref().filter(|row| row.standing.erased || !directory::is_copy(&context, row)) {
        let what = if row.standing.erased { "its account was erased" } else { "its account has another password" };
        return Err(Failure::new("ALREADY_EXISTS", format!("{did} has already moved here, and {what}")));
    }
    // Check the DID's history, because the server in `from` could claim a DID that it never hosted.
    match plc::previous_host(services, &lost.did, url).await? {
        Some(previous) if previous == lost.from => {}
        Some(previous) => return Err(invalid(format!("{did} moved here from {previous}; import it from there"))),
        None => return Err(invalid(format!("{did} has never been on another server"))),
    }
    if let Some(row) = existing {
        let (_, tokens) = context.open_session(&lost.did, Grant::Full, Authority::Server).await?;
        let session = json!({ "handle": row.handle.as_str(), "accessJwt": tokens.access });
        return Ok(json_response(&json!({ "reclaimed": false, "session": session })));
    }
    let handle = lost.handle.or_else(|| current.document.handle().map(|handle| handle.to_string())).unwrap_or_default();
    let handle = super::accounts::handle(&context.host, &handle)?;
    let handle = handles::parse_and_check(&context, handle.as_str(), Some(lost.did.as_str())).await?;
    context.host.check_handle(&handle)?;
    let password_hash =
        context.auth()?.passwords.hash(Party::Operator, &lost.password, context.random_16_bytes()).await?;
    let key = context.host.new_key()?;
    // Publish before creating the account, so that a retry after a failure can start over with another key.
    let publishing = plc::amend(services, &lost.did, &current, |document| {
        document.set_key(&key.public);
        document.set_handle(&handle);
    });
    publishing.await?;
    let address = lost.email;
    let creating = context.exclusively(move |context| {
        // Another account may have taken the address since the restore.
        let address = address.and_then(|address| email::available(context, &address, None).ok());
        let private = address.into_iter().map(|address| (EMAIL.to_owned(), address.into())).collect();
        Ok(context.host.sign_up(SignUp { did: Some(did), handle, key, password_hash, private, values: Vec::new() })?)
    });
    creating.await?;
    tracing::info!(event = "account_reclaimed", did = lost.did.as_str(), "published a new key for a lost account");
    Ok(json_response(&json!({ "reclaimed": true })))
}
