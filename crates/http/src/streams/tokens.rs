//! `POST /v1/tokens`: derives a short-lived token from the caller's API key.

use crate::auth::token::{Claims, LIFETIME_S_MAX};
use crate::auth::{self, Authority, RequestHead};
use crate::context::Context;
use crate::error::{Code, Error};
use crate::names;
use crate::service::Service;
use axum::Json;
use axum::body::Body;
use axum::http::{Method, header};
use axum::response::{IntoResponse, Response};
use highwater_control::{Credential, Operation};
use serde::Deserialize;
use serde_json::json;

const LIFETIME_S_DEFAULT: u64 = 900;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct NewToken {
    stream: Option<String>,
    prefix: Option<String>,
    scopes: Option<Vec<String>>,
    expires_in_s: Option<u64>,
}

/// Only a key's first token writes anything.
pub(crate) async fn create<S: Service>(app: &Context<S>, head: &RequestHead, body: Body) -> Result<Response, Error> {
    if head.method != Method::POST {
        return Err(Error::method_not_allowed("POST"));
    }
    let authority = Authority::of(head)?;
    let presented = head.headers.get(header::AUTHORIZATION).and_then(|value| auth::bearer(value.to_str().ok()?));
    let key = authority.key_id().and_then(|id| authority.view.key(id));
    let (Some(key), Some(credential)) = (key, presented.and_then(Credential::parse)) else {
        return Err(invalid(
            "a token is derived from an API key, and this server has none; run `highwater key create`",
        ));
    };
    let new: NewToken = app.read_json(head, body).await?;
    let lifetime_s = new.expires_in_s.unwrap_or(LIFETIME_S_DEFAULT);
    if !(1..=LIFETIME_S_MAX).contains(&lifetime_s) {
        return Err(invalid("a token lasts from 1 second to 24 hours"));
    }
    let claims = Claims {
        exp: app.service.wall().0.div_ceil(1_000) + lifetime_s,
        scope: new.scopes.map_or_else(|| "read".to_owned(), |scopes| scopes.join(" ")),
        stream: new.stream,
        prefix: new.prefix,
    };
    let grant = claims.grant().map_err(invalid)?;
    // The slash puts a prefix of one segment into its bucket.
    let path = if grant.is_prefix { format!("{}/", grant.path) } else { grant.path };
    if let Some(scope) = grant.scopes.iter().find(|scope| !authority.view.permits(key, *scope, &path)) {
        app.confirm_view(&authority.view).await?;
        let message = format!("the key {} does not have the scope {} on this path", key.id, scope.name());
        return Err(Error::new(Code::Forbidden, message));
    }
    let (token, token_key) = claims.sign(&credential);
    if key.token_key != Some(token_key) {
        app.service.control(Operation::SetTokenKey { id: key.id, token_key }).await?.result?;
    }
    let expires = key.expires.map_or(grant.expires, |expires| expires.min(grant.expires));
    let body = json!({ "token": token, "expires_ms": expires.0 });
    Ok(([(header::CACHE_CONTROL, names::NO_STORE)], Json(body)).into_response())
}

fn invalid(message: &'static str) -> Error {
    Error::new(Code::InvalidRequest, message)
}
