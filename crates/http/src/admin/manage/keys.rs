//! The `/v1/keys` handlers: create, list, expire and revoke API keys, and issue their SQS credentials.

use super::{caller_label, change as ordered, internal, invalid, json_response, present, read, write_response};
use crate::admin::state::Admin;
use crate::auth::RequestHead;
use crate::error::{Code, Error};
use crate::service::Service;
use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use highwater_api::access;
use highwater_base::Millis;
use highwater_control::{CreateKey, Credential, Key, KeyId, Operation, Outcome, Scope, Scopes, SqsCredential};
use serde::Deserialize;
use std::sync::Arc;

/// The header that makes key creation idempotent.
const REQUEST_ID: &str = "request-id";

/// The allowed delay between computing a relative expiry and the key's creation time.
const ORDERED_WITHIN_MS: u64 = 60_000;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct New {
    scopes: Vec<String>,
    #[serde(default)]
    prefixes: Vec<String>,
    account: Option<String>,
    expires_ms: Option<u64>,
    expires_in_s: Option<u64>,
    #[serde(default)]
    note: String,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Changes {
    #[serde(default, deserialize_with = "present")]
    expires_ms: Option<Option<u64>>,
    expires_in_s: Option<u64>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Revocation {
    #[serde(default)]
    last: bool,
}

/// GET `/v1/keys`.
pub(crate) async fn list<S: Service>(State(app): State<Admin<S>>) -> Result<Response, Error> {
    let (view, now) = (app.guard.view()?, app.service.wall());
    let keys = view.keys().map(|key| describe(key, now)).collect();
    Ok(json_response(StatusCode::OK, &access::Keys { keyed: view.is_keyed(), keys }))
}

/// GET `/v1/keys/{id}`.
pub(crate) async fn one<S: Service>(State(app): State<Admin<S>>, Path(id): Path<String>) -> Result<Response, Error> {
    let view = app.guard.view()?;
    let id = parse_id(&id)?;
    if view.key(id).is_none() {
        app.confirm_view(&view).await?;
    }
    let key = view.key(id).ok_or_else(|| not_found(format!("there is no key {id}")))?;
    Ok(json_response(StatusCode::OK, &describe(key, app.service.wall())))
}

/// POST `/v1/keys`: creates a key. Its secret appears only in this response.
pub(crate) async fn create<S: Service>(
    State(app): State<Admin<S>>,
    head: RequestHead,
    body: Body,
) -> Result<Response, Error> {
    let request = request_id(&head.headers)?;
    let new: New = read(&app, &head, body).await?;
    let service = &app.service;
    let credential = Credential::new(KeyId::new(service.draw()), std::array::from_fn(|_| service.draw()));
    let created_key = request.as_ref().and_then(|request| created_by(&app, request));
    let expires = match (new.expires_ms, new.expires_in_s) {
        (Some(_), Some(_)) => return Err(invalid("send either expires_ms or expires_in_s, not both".to_owned())),
        (Some(at), None) => Some(Millis(at)),
        (None, Some(seconds)) => {
            let earlier_expiry = created_key.and_then(|key| requested_expiry(&key, seconds));
            Some(earlier_expiry.unwrap_or_else(|| after(service.wall(), seconds)))
        }
        (None, None) => None,
    };
    let operation = Operation::CreateKey(CreateKey {
        id: credential.id,
        secret: credential.hash(),
        scopes: scopes(&new.scopes)?,
        prefixes: new.prefixes,
        account: new.account,
        expires,
        note: new.note,
        request,
    });
    let (outcome, durability) = ordered(&app, operation).await?;
    let now = service.wall();
    match outcome {
        Outcome::Key(key) => {
            let by = caller_label(&head);
            tracing::info!(event = "key_created", key = %key.id, scopes = %key.scopes, by, "API key created");
            let mut value = describe(&key, now);
            value.key = Some(credential.with_id(key.id).reveal());
            Ok(write_response(StatusCode::CREATED, &value, durability))
        }
        Outcome::KeyRepeated(key) => Ok(write_response(StatusCode::OK, &describe(&key, now), durability)),
        Outcome::Account { .. } | Outcome::Plan { .. } | Outcome::AccountDeleted(_) | Outcome::PlanDeleted(_) => {
            Err(internal())
        }
    }
}

/// POST `/v1/keys/{id}/sqs`: creates or replaces a key's SQS credential. Its secret appears only in this response.
pub(crate) async fn create_sqs<S: Service>(
    State(app): State<Admin<S>>,
    Path(id): Path<String>,
    head: RequestHead,
) -> Result<Response, Error> {
    let draw = |_| app.service.draw();
    let credential = SqsCredential::new(std::array::from_fn(draw), std::array::from_fn(draw));
    let operation = Operation::SetSqsCredential { id: parse_id(&id)?, credential: credential.clone() };
    let (Outcome::Key(key), durability) = ordered(&app, operation).await? else { return Err(internal()) };
    tracing::info!(event = "key_sqs_created", key = %key.id, by = caller_label(&head), "SQS credential created");
    let mut value = describe(&key, app.service.wall());
    value.sqs_secret_access_key = Some(credential.secret().to_owned());
    Ok(write_response(StatusCode::CREATED, &value, durability))
}

/// PATCH `/v1/keys/{id}`: sets or removes a key's expiry.
pub(crate) async fn change<S: Service>(
    State(app): State<Admin<S>>,
    Path(id): Path<String>,
    head: RequestHead,
    body: Body,
) -> Result<Response, Error> {
    let changes: Changes = read(&app, &head, body).await?;
    let expires = match (changes.expires_ms, changes.expires_in_s) {
        (Some(at), None) => at.map(Millis),
        (None, Some(seconds)) => Some(after(app.service.wall(), seconds)),
        _ => return Err(invalid("send exactly one of expires_ms (which may be null) and expires_in_s".to_owned())),
    };
    let operation = Operation::ExpireKey { id: parse_id(&id)?, expires };
    commit_and_respond(&app, operation, "key_expiry_changed", caller_label(&head)).await
}

/// DELETE `/v1/keys/{id}`: permanently revokes a key.
pub(crate) async fn revoke<S: Service>(
    State(app): State<Admin<S>>,
    Path(id): Path<String>,
    query: Query<Revocation>,
    head: RequestHead,
) -> Result<Response, Error> {
    let operation = Operation::RevokeKey { id: parse_id(&id)?, last: query.last };
    commit_and_respond(&app, operation, "key_revoked", caller_label(&head)).await
}

async fn commit_and_respond<S: Service>(
    app: &Admin<S>,
    operation: Operation,
    event: &'static str,
    by: String,
) -> Result<Response, Error> {
    let (Outcome::Key(key), durability) = ordered(app, operation).await? else { return Err(internal()) };
    tracing::info!(event, key = %key.id, by, "API key changed");
    Ok(write_response(StatusCode::OK, &describe(&key, app.service.wall()), durability))
}

/// Describes a key without its secret or hash.
#[must_use]
pub fn describe(key: &Key, now: Millis) -> access::Key {
    access::Key {
        id: key.id.to_string(),
        scopes: key.scopes.iter().map(|scope| scope.name().to_owned()).collect(),
        prefixes: key.prefixes.clone(),
        account: key.account.clone(),
        note: key.note.clone(),
        sqs_access_key_id: key.sqs.as_ref().map(|sqs| sqs.access_key_id.clone()),
        state: match () {
            () if key.revoked.is_some() => "revoked",
            () if key.is_expired(now) => "expired",
            () => "active",
        }
        .to_owned(),
        created_ms: key.created.0,
        expires_ms: key.expires.map(|at| at.0),
        revoked_ms: key.revoked.map(|at| at.0),
        key: None,
        sqs_secret_access_key: None,
    }
}

fn scopes(names: &[String]) -> Result<Scopes, Error> {
    let find = |name: &String| {
        let known = Scope::ALL.iter().find(|scope| scope.name() == name);
        known.copied().ok_or_else(|| {
            let all: Vec<&str> = Scope::ALL.iter().map(|scope| scope.name()).collect();
            invalid(format!("unknown scope {name:?}; the scopes are {}", all.join(", ")))
        })
    };
    names.iter().map(find).collect()
}

fn request_id(headers: &HeaderMap) -> Result<Option<String>, Error> {
    let Some(value) = headers.get(REQUEST_ID) else { return Ok(None) };
    let text = value.to_str().ok().filter(|text| !text.is_empty());
    text.map(|text| Some(text.to_owned()))
        .ok_or_else(|| invalid("Request-Id must be 1 to 64 visible ASCII characters".to_owned()))
}

fn parse_id(text: &str) -> Result<KeyId, Error> {
    // Do not echo the path, which may contain a whole key by mistake.
    let wrong = || not_found("invalid key ID in the path: use the 12 characters after hw_".to_owned());
    KeyId::parse(text).ok_or_else(wrong)
}

fn not_found(message: String) -> Error {
    Error::new(Code::KeyNotFound, message)
}

/// The key that an earlier request with this ID created.
fn created_by<S: Service>(app: &Admin<S>, request: &str) -> Option<Arc<Key>> {
    let view = app.guard.view().ok()?;
    view.keys().find(|key| key.request.as_deref() == Some(request)).cloned()
}

/// Returns the key's expiry if it matches `seconds` from its creation. A retry must reuse it, or it would describe a
/// different key.
fn requested_expiry(key: &Key, seconds: u64) -> Option<Millis> {
    let meant = after(key.created, seconds);
    key.expires.filter(|end| end.0.abs_diff(meant.0) <= ORDERED_WITHIN_MS)
}

fn after(now: Millis, seconds: u64) -> Millis {
    now.plus(seconds.saturating_mul(1_000))
}
