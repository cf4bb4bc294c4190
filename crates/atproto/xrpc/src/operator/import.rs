//! Management routes that move an account here from another server, or create a lost one again.

use super::accounts::{self, find};
use super::{Failure, Operator, Outcome, json_response, read};
use crate::context::Context;
use crate::directory::lost::{self, LostAccount};
use crate::quota::Party;
use crate::request::values::{EMAIL, EMAIL_CONFIRMED};
use crate::{directory, plc, two_factor};
use axum::body::Body;
use axum::extract::{Path, State};
use highwater_api::Code;
use highwater_api::pds::{ImportState, Login, Reclaimed};
use highwater_pds::Authority;
use highwater_pds::credentials::Grant;
use highwater_repo::syntax::Did;
use serde::Deserialize;

/// `GET /v1/pds/accounts/{account}/import`: whether an import can replace the repository without losing a write.
pub(super) async fn state(State(Operator { context, .. }): State<Operator>, Path(name): Path<String>) -> Outcome {
    let row = context.account(find(&context.host, &name)?)?;
    Ok(json_response(&ImportState { is_copy: directory::is_copy(&context, &row) }))
}

/// `POST /v1/pds/accounts/{account}/import-email`: marks an address that the old server confirmed, and turns on
/// two-factor login if this server can send the codes. The response says which of the two were applied.
pub(super) async fn email(
    State(Operator { context, .. }): State<Operator>,
    Path(name): Path<String>,
    body: Body,
) -> Outcome {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Input {
        email: String,
        two_factor: bool,
    }
    let input: Input = read(body).await?;
    let id = find(&context.host, &name)?;
    let is_confirmed = context.private_text(id, EMAIL) == Some(input.email.to_lowercase());
    let has_factor = is_confirmed && input.two_factor && context.services.mailer.is_some();
    let mut values = Vec::from_iter(is_confirmed.then(|| (EMAIL_CONFIRMED, context.host.now().to_string())));
    values.extend(has_factor.then(|| (two_factor::FACTOR, "yes".to_owned())));
    context.store_private(id.into(), values).await?;
    Ok(json_response(&serde_json::json!({ "confirmed": is_confirmed, "two_factor": has_factor })))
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
/// the account exists and has this password or an unfinished move, it opens a session instead.
/// Does nothing if the DID names another server.
pub(super) async fn reclaim(State(Operator { context, .. }): State<Operator>, body: Body) -> Outcome {
    let lost: Lost = read(body).await?;
    let (services, url) = (&context.services, &context.options.public_url);
    let invalid = |message: String| Failure::new(Code::InvalidRequest, message);
    let did: Did = lost.did.parse().map_err(|_| invalid("invalid DID".into()))?;
    let _exclusive = context.lock_account(lost::LOCK).await;
    let current = plc::current(services, &lost.did).await?;
    if !current.document.is_hosted_at(url) {
        return Ok(json_response(&Reclaimed { reclaimed: false, session: None }));
    }
    let existing = context.find_account(&lost.did);
    // A move turns on two-factor login, which must not lock out a repeat of the command.
    let hash = existing.as_ref().and_then(|row| row.credentials.password.as_deref());
    let has_password = context.auth()?.passwords.verify(Party::Operator, &lost.password, hash).await?;
    if let Some(row) = &existing
        && (row.standing.erased || !(has_password || directory::is_copy(&context, row)))
    {
        let what = if row.standing.erased { "its account was erased" } else { "its account has another password" };
        return Err(Failure::new(Code::AlreadyExists, format!("{did} has already moved here, and {what}")));
    }
    // Check the DID's history, because the server in `from` could claim a DID that it never hosted.
    match plc::previous_host(services, &lost.did, url).await? {
        Some(previous) if previous == lost.from => {}
        Some(previous) => return Err(invalid(format!("{did} moved here from {previous}; import it from there"))),
        None => return Err(invalid(format!("{did} has never been on another server"))),
    }
    if let Some(row) = existing {
        let (_, tokens) = context.open_session(&lost.did, Grant::Full, Authority::Server).await?;
        let session = Login { handle: row.handle.to_string(), access_jwt: tokens.access };
        return Ok(json_response(&Reclaimed { reclaimed: false, session: Some(session) }));
    }
    let handle = full_handle(&context, lost.handle)?;
    let account = LostAccount { did: lost.did, handle, email: lost.email, password: lost.password };
    lost::recreate(&context, account, &current, Vec::new()).await?;
    Ok(json_response(&Reclaimed { reclaimed: true, session: None }))
}

fn full_handle(context: &Context, text: Option<String>) -> Outcome<Option<String>> {
    text.map(|text| Ok(accounts::handle(&context.host, &text)?.to_string())).transpose()
}

/// `POST /v1/pds/recover`: gives a DID that names this server an empty account with a new password.
pub(super) async fn recover(State(Operator { context, .. }): State<Operator>, body: Body) -> Outcome {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Input {
        did: String,
        handle: Option<String>,
        email: Option<String>,
        #[serde(default)]
        empty: bool,
    }
    let Input { did, handle, email, empty } = read(body).await?;
    let password = accounts::generate_password(&context.host);
    let handle = full_handle(&context, handle)?;
    let account = LostAccount { did: did.trim().to_owned(), handle, email, password: password.clone() };
    let id = lost::recover(&context, account, empty).await?;
    // The password must be shown even if the activation has to be retried in the background.
    drop(directory::reconcile(&context, id).await);
    let mut row = accounts::row(&context.host, id)?;
    row.password = Some(password);
    Ok(json_response(&row))
}
