//! Management routes for invite codes, tokens, handles, keys and sessions.

use super::accounts::{find, row};
use super::{Operator, Outcome, json_response, read};
use crate::oauth::sessions;
use crate::tokens::{self, Purpose};
use crate::{directory, invites, plc, two_factor};
use axum::body::Body;
use axum::extract::{Path, State};
use highwater_api::pds as api;
use serde::Deserialize;

/// `POST /v1/pds/invites`
pub(super) async fn invite(State(Operator { context, .. }): State<Operator>, body: Body) -> Outcome {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Input {
        uses: Option<usize>,
    }
    let uses = read::<Input>(body).await?.uses.unwrap_or(1);
    let codes = invites::create(&context, vec![None], uses).await?;
    Ok(json_response(&api::Invite { code: codes.first().cloned(), uses, service: context.options.public_url.clone() }))
}

/// `POST /v1/pds/accounts/{account}/token`
pub(super) async fn token(
    State(Operator { context, .. }): State<Operator>,
    Path(name): Path<String>,
    body: Body,
) -> Outcome {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Input {
        purpose: Purpose,
    }
    let Input { purpose } = read(body).await?;
    // A person who has forgotten the password gives an email address.
    let id = context.find_account(&name).map_or_else(|| find(&context.host, &name), |row| Ok(row.id))?;
    let token = tokens::issue(&context, id.into(), purpose).await?;
    let did = context.account(id)?.did;
    tracing::info!(event = "token_issued", account = did.as_str(), ?purpose, "the operator issued a token");
    Ok(json_response(&api::Token { token, expires_in_s: tokens::TOKEN_MINUTES * 60 }))
}

/// `POST /v1/pds/accounts/{account}/disable-2fa`
pub(super) async fn disable_two_factor(
    State(Operator { context, .. }): State<Operator>,
    Path(name): Path<String>,
) -> Outcome {
    let id = context.find_account(&name).map_or_else(|| find(&context.host, &name), |row| Ok(row.id))?;
    context.store_private(id.into(), vec![(two_factor::FACTOR, String::new())]).await?;
    let row = row(&context.host, id)?;
    tracing::info!(event = "two_factor_disabled", did = row.did.as_str(), "the operator turned off two-factor login");
    Ok(json_response(&row))
}

/// `POST /v1/pds/accounts/{account}/handle`
pub(super) async fn handle(
    State(Operator { context, .. }): State<Operator>,
    Path(name): Path<String>,
    body: Body,
) -> Outcome {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Input {
        handle: String,
    }
    let Input { handle } = read(body).await?;
    let handle = super::accounts::handle(&context.host, &handle)?;
    let id = find(&context.host, &name)?;
    directory::change_handle(&context, id.into(), handle.as_str()).await?;
    Ok(json_response(&row(&context.host, id)?))
}

/// `POST /v1/pds/accounts/{account}/rotate-key`
pub(super) async fn rotate_key(State(Operator { context, .. }): State<Operator>, Path(name): Path<String>) -> Outcome {
    let id = find(&context.host, &name)?;
    directory::rotate_key(&context, id).await?;
    let row = context.account(id)?;
    Ok(json_response(&api::RotatedKey { did: row.did.to_string(), key: format!("did:key:{}", row.key.public) }))
}

/// `GET /v1/pds/accounts/{account}/sessions`
pub(super) async fn list_sessions(
    State(Operator { context, .. }): State<Operator>,
    Path(name): Path<String>,
) -> Outcome {
    let row = context.account(find(&context.host, &name)?)?;
    Ok(json_response(&api::Sessions { sessions: sessions::list(&context, &row) }))
}

/// `POST /v1/pds/accounts/{account}/revoke`
pub(super) async fn revoke(
    State(Operator { context, .. }): State<Operator>,
    Path(name): Path<String>,
    body: Body,
) -> Outcome {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Input {
        session: String,
    }
    let Input { session } = read(body).await?;
    sessions::revoke(&context, find(&context.host, &name)?.into(), &session).await?;
    Ok(json_response(&api::RevokedSession { revoked: session }))
}

/// `GET /v1/pds/accounts/{account}/document`: what the PLC directory has now.
pub(super) async fn document(State(Operator { context, .. }): State<Operator>, Path(name): Path<String>) -> Outcome {
    let row = context.account(find(&context.host, &name)?)?;
    let current = plc::current(&context.services, row.did.as_str()).await?;
    Ok(json_response(&current.document))
}

/// `POST /v1/pds/repair`
pub(super) async fn repair(State(Operator { context, .. }): State<Operator>, body: Body) -> Outcome {
    let request = read(body).await?;
    Ok(json_response(&directory::repair::page(&context, &request).await?))
}
