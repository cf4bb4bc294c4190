//! The OAuth token and revocation endpoints.

use super::approval::{self, CODE, Code, code_name};
use super::client::{Client, Endpoint};
use super::push::Pushed;
use super::sets::Expanded;
use super::{Failure, Outcome, failure, json_response, login, proof_key, sets, stored_sets};
use crate::call::{Call, Received};
use crate::context::Context;
use crate::error::{Error, Name, Result};
use crate::passwords::inherited::short_digest;
use crate::query::Query;
use crate::request::oauth::{ACCESS_SECONDS, ACCESS_TOKEN, ClientKey, Consent, Handle};
use crate::{holder, jose};
use axum::http::StatusCode;
use highwater_pds::credentials::{Change, REFRESH_GRACE_SECONDS, REFRESH_SECONDS, Session, SessionId};
use highwater_pds::{AccountId, Authority, Caller, Fact, Micros};
use serde_json::{Value, json};

const REFRESH_TOKEN: &str = "refresh";
/// The total lifetime of a public client's session. A confidential client's session lasts as long as it is refreshed.
const PUBLIC_SESSION_SECONDS: u64 = 14 * 86_400;

fn invalid_grant(why: &'static str) -> Failure {
    failure("invalid_grant", why)
}

/// Ends a session, if it is open. This blocks.
fn end(context: &Context, handle: &Handle) -> Result<()> {
    if context.session(handle).is_none() {
        return Ok(());
    }
    let id = AccountId(handle.account);
    Ok(context.host.fact(id, Fact::Credentials(id, Change::SessionClosed(SessionId(handle.session)))).wait()?)
}

async fn end_session(call: &Received, handle: Handle) -> Result<()> {
    call.context.exclusively(move |context| end(context, &handle)).await
}

fn reused() -> Error {
    Error::new(Name::ExpiredToken, "the code or token has expired or was used before, and its session has ended")
}

/// `POST /oauth/token`
pub(super) async fn exchange(call: Call) -> Outcome {
    grant_tokens(call).await.map_err(Failure::for_token_endpoint)
}

async fn grant_tokens(mut call: Call) -> Outcome {
    let form = call.form().await?;
    let call = call.received();
    let dpop_key = proof_key(&call)?;
    match form.required("grant_type")? {
        "authorization_code" => redeem(&call, &form, dpop_key).await,
        "refresh_token" => refresh(&call, &form, &dpop_key).await,
        _ => Err(failure("unsupported_grant_type", "grant_type must be authorization_code or refresh_token")),
    }
}

async fn redeem(call: &Received, form: &Query, dpop_key: String) -> Outcome {
    let context = &call.context;
    let handle: Handle = context.verified(CODE, form.required("code")?).ok_or_else(|| invalid_grant("invalid code"))?;
    let Some(Code { request, password }) = context.value(&code_name(&handle)) else {
        end_session(call, handle).await?;
        return Err(reused().into());
    };
    let verifier = form.required("code_verifier")?;
    for (holds, why) in [
        (form.required("client_id")? == request.client_id, "the code belongs to another client"),
        (form.required("redirect_uri")? == request.redirect_uri, "redirect_uri differs from the request's"),
        ((43..=128).contains(&verifier.len()) && jose::digest(verifier) == request.challenge, "code_verifier is wrong"),
        (request.dpop_key.as_ref().is_none_or(|key| *key == dpop_key), "the code is bound to another DPoP key"),
    ] {
        if !holds {
            return Err(invalid_grant(why));
        }
    }
    if request.client_key.is_some() {
        let (client, keys) = Client::load(call, &request.client_id, form, |_, _| true).await?;
        if client.authenticate(call, form, keys.as_deref(), Endpoint::Token).await? != request.client_key {
            return Err(invalid_grant("the code is bound to another key of the client"));
        }
    }
    let Expanded { permissions, sets } = sets::expand(call, &request.scope).await?;
    let Pushed { client_id, client_key, scope, may_refresh, .. } = request;
    let consent = Consent { client_id, client_key, dpop_key, scope, permissions, inherited_token: None };
    let grant = consent.grant();
    let opening = context.exclusively(move |context| {
        let Some(code) = context.value::<Code>(&code_name(&handle)) else {
            end(context, &handle)?;
            return Err(reused());
        };
        let account = AccountId(handle.account);
        let hash = context
            .account(account)?
            .credentials
            .password
            .filter(|hash| login::stamp(context, account, hash) == password);
        let caller = Caller { account, authority: Authority::Password(hash.ok_or_else(reused)?) };
        let mut facts = stored_sets::store(context, account, &sets);
        facts.extend(approval::spend(context, &code.request, &handle));
        let now = context.host.now();
        let storing = context.host.facts_from(caller, |row| {
            facts.extend(holder::open_session(row, SessionId(handle.session), grant, now));
            facts
        });
        Ok(storing.wait()?)
    });
    opening.await?;
    let lifetime = if consent.client_key.is_some() { REFRESH_SECONDS } else { PUBLIC_SESSION_SECONDS };
    tokens(context, Handle { generation: 1, expires: context.seconds() + lifetime, ..handle }, &consent, may_refresh)
}

/// Reads a refresh token. One from before a takeover is opaque, and its digest is the ID of its session.
fn refresh_handle(context: &Context, token: &str) -> Option<Handle> {
    if !token.starts_with("ref-") {
        return context.verified(REFRESH_TOKEN, token);
    }
    let id = SessionId(short_digest(token));
    context.host.state(|state| {
        let mut inherited = state.accounts.range(..=highwater_pds::takeover::last_account(state)?);
        let (account, session) =
            inherited.find_map(|(account, row)| Some((account, row.credentials.sessions.get(&id)?)))?;
        let lifetime =
            if Consent::of(session)?.client_key.is_some() { REFRESH_SECONDS } else { PUBLIC_SESSION_SECONDS };
        Some(Handle {
            account: account.0,
            session: id.0,
            generation: 1,
            expires: session.opened.0 / 1_000_000 + lifetime,
        })
    })
}

async fn refresh(call: &Received, form: &Query, dpop_key: &str) -> Outcome {
    let context = &call.context;
    let handle = refresh_handle(context, form.required("refresh_token")?);
    let handle = handle.ok_or_else(|| invalid_grant("invalid refresh token"))?;
    let consent = context.session(&handle).as_ref().and_then(Consent::of);
    let mut consent = consent.ok_or_else(|| invalid_grant("the session has ended"))?;
    if form.required("client_id")? != consent.client_id || dpop_key != consent.dpop_key {
        return Err(invalid_grant("the refresh token is bound to another client or DPoP key"));
    }
    let mut expires = handle.expires;
    if let Some(bound) = &consent.client_key {
        let is_bound = |key: &Value| key["kid"] == bound.kid && jose::has_thumbprint(key, &bound.thumbprint);
        // Only fresh metadata may end the session.
        let (client, keys) = Client::load(call, &consent.client_id, form, |_, keys| keys.iter().any(is_bound)).await?;
        let published = keys.iter().flatten().find(|key| is_bound(key));
        let Some(thumbprint) = published.and_then(jose::thumbprint) else {
            end_session(call, handle).await?;
            return Err(invalid_grant("the client no longer publishes the key of this session, which has ended"));
        };
        let expected = ClientKey { kid: bound.kid.clone(), thumbprint };
        if client.authenticate(call, form, keys.as_deref(), Endpoint::Token).await? != Some(expected) {
            return Err(invalid_grant("the refresh token is bound to another key of the client"));
        }
        expires = context.seconds() + REFRESH_SECONDS;
    }
    let mut changes =
        vec![Change::SessionRotated { id: SessionId(handle.session), from: handle.generation, at: context.host.now() }];
    // If a permission set cannot be resolved now, the session keeps what it had.
    let unchanged = |_| Expanded { permissions: consent.permissions.clone(), sets: Vec::new() };
    let Expanded { permissions, sets } = sets::expand(call, &consent.scope).await.unwrap_or_else(unchanged);
    if permissions != consent.permissions {
        consent.permissions = permissions;
        changes.push(Change::SessionRegranted(SessionId(handle.session), consent.grant()));
    }
    let rotating = context.exclusively(move |context| {
        let is_usable = context
            .session(&handle)
            .is_some_and(|session| is_accepted(&session, handle.generation, context.host.now()));
        if !is_usable || context.seconds() >= handle.expires {
            end(context, &handle)?;
            return Err(reused());
        }
        let account = AccountId(handle.account);
        let mut facts = stored_sets::store(context, account, &sets);
        facts.extend(changes.into_iter().map(|change| Fact::Credentials(account, change)));
        Ok(context
            .host
            .facts(Caller { account, authority: Authority::Session(SessionId(handle.session)) }, facts)
            .wait()?)
    });
    rotating.await?;
    tokens(context, Handle { generation: handle.generation + 1, expires, ..handle }, &consent, true)
}

/// A refresh whose response was lost can be repeated until the token from that response is used. The repeat rotates
/// nothing, so the session never has two chains of tokens.
fn is_accepted(session: &Session, generation: u32, now: Micros) -> bool {
    let newest = session.newest();
    let is_repeat = session.after(generation) == Some(newest) && now < newest.at.plus_seconds(REFRESH_GRACE_SECONDS);
    newest.generation == generation || is_repeat
}

fn tokens(context: &Context, refresh: Handle, consent: &Consent, may_refresh: bool) -> Outcome {
    let now = context.seconds();
    let access = Handle { expires: refresh.expires.min(now + ACCESS_SECONDS), ..refresh };
    let mut body = json!({
        "access_token": context.sign(ACCESS_TOKEN, &access)?,
        "token_type": "DPoP",
        "expires_in": access.expires.saturating_sub(now),
        "scope": consent.permissions,
        "sub": context.account(AccountId(refresh.account))?.did.as_str(),
    });
    if may_refresh {
        body["refresh_token"] = context.sign(REFRESH_TOKEN, &refresh)?.into();
    }
    Ok(json_response(StatusCode::OK, &body))
}

/// `POST /oauth/revoke`. Either token ends the whole session, and an unknown token is not an error.
pub(super) async fn revoke(mut call: Call) -> Outcome {
    let form = call.form().await?;
    let call = call.received();
    let token = form.required("token")?;
    if let Some(handle) = call.context.access_handle(token).or_else(|| refresh_handle(&call.context, token)) {
        end_session(&call, handle).await?;
    }
    Ok(json_response(StatusCode::OK, &json!({})))
}
