//! Pushed authorization requests (RFC 9126), with which an OAuth client starts a login.
//!
//! The client posts its parameters and gets a `request_uri` to open in the browser. That URI holds the signed request.

use super::client::{Client, Endpoint};
use super::long_scopes::{self, LongScope};
use super::{Failure, Outcome, failure, json_response, proof_key, sets};
use crate::call::{Call, Received};
use crate::context::Context;
use crate::dpop;
use crate::request::oauth::ClientKey;
use crate::scope::Permission;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::ops::Not;

const PREFIX: &str = "urn:ietf:params:oauth:request_uri:";
const PURPOSE: &str = "request";
/// The purpose of a request without its client ID and scope, which are stored.
const SHORTENED_PURPOSE: &str = "shortened request";
const SCOPE_BYTES_MAX: usize = 16 << 10;
pub(super) const REQUEST_SECONDS: u64 = 600;
/// The authorization URL must fit in the 8 KiB request line that common proxies allow.
const URI_BYTES_MAX: usize = 6_000;

/// A checked authorization request.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Pushed {
    pub client_id: String,
    pub client_key: Option<ClientKey>,
    pub dpop_key: Option<String>,
    pub redirect_uri: String,
    pub in_fragment: bool,
    pub state: Option<String>,
    pub scope: String,
    pub challenge: String,
    pub login_hint: Option<String>,
    /// `prompt=none`.
    pub is_silent: bool,
    /// `prompt=create`.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_sign_up: bool,
    /// `prompt=login`.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub needs_password: bool,
    pub may_refresh: bool,
    expires: u64,
}

pub(super) fn expired_or_used() -> Failure {
    failure("invalid_request", "This request has expired or was already used. Start again in the app.")
}

impl Pushed {
    /// Reads a `request_uri` that has not expired. It may have been granted.
    pub fn open(context: &Context, uri: &str) -> Outcome<Self> {
        let request = uri.strip_prefix(PREFIX).and_then(|signed| Self::decode(context, signed));
        request.filter(|request| context.seconds() < request.expires).ok_or_else(expired_or_used)
    }

    fn decode(context: &Context, signed: &str) -> Option<Self> {
        context.verified(PURPOSE, signed).or_else(|| {
            let (digest, rest): (String, Self) = context.verified(SHORTENED_PURPOSE, signed)?;
            let LongScope { client_id, scope } = long_scopes::find(context, &digest)?;
            Some(Self { client_id, scope, ..rest })
        })
    }

    async fn uri(&self, call: &Received) -> Outcome<String> {
        let fitting = |signed: String| Some(format!("{PREFIX}{signed}")).filter(|uri| uri.len() <= URI_BYTES_MAX);
        if let Some(uri) = fitting(call.context.sign(PURPOSE, self)?) {
            return Ok(uri);
        }
        let long = LongScope { client_id: self.client_id.clone(), scope: self.scope.clone() };
        let digest = long_scopes::keep(call, long, REQUEST_SECONDS).await?;
        let rest = Self { client_id: String::new(), scope: String::new(), ..self.clone() };
        fitting(call.context.sign(SHORTENED_PURPOSE, &(digest, rest))?)
            .ok_or_else(|| failure("invalid_request", "the request exceeds 4 kB without its scope; shorten its state"))
    }

    /// The name of the server value that records that a request with this challenge was granted.
    pub fn granted_name(&self) -> String {
        format!("challenge.{}", self.challenge)
    }

    pub fn was_granted(&self, context: &Context) -> bool {
        context.value::<bool>(&self.granted_name()).is_some()
    }
}

/// The requested scopes that this server can parse. Others may come from a newer specification.
fn checked_scope(requested: &str, client: &Client) -> Outcome<String> {
    if requested.len() > SCOPE_BYTES_MAX {
        return Err(failure(
            "invalid_scope",
            format!("the scope exceeds {SCOPE_BYTES_MAX} bytes; use a permission set"),
        ));
    }
    let declared = std::collections::BTreeSet::from_iter(client.scope.split_ascii_whitespace());
    let mut scopes = Vec::new();
    for scope in requested.split_ascii_whitespace().filter(|scope| Permission::parse(scope).is_some()) {
        if !declared.contains(scope) {
            return Err(failure("invalid_scope", format!("the scope {scope} is not declared in the client metadata")));
        }
        if !scopes.contains(&scope) {
            scopes.push(scope);
        }
    }
    if !scopes.contains(&"atproto") {
        return Err(failure("invalid_scope", "the scope atproto is required"));
    }
    Ok(scopes.join(" "))
}

/// `POST /oauth/par`
pub(super) async fn push(mut call: Call) -> Outcome {
    let form = call.form().await?;
    let call = call.received();
    let (context, text) = (&call.context, |name| form.optional(name).map(|value| value.map(str::to_owned)));
    // Many clients send their first proof only with the token request.
    let proven = call.head.headers.contains_key(dpop::HEADER).then(|| proof_key(&call)).transpose()?;
    let named = text("dpop_jkt")?;
    if proven.is_some() && named.is_some() && proven != named {
        return Err(failure("invalid_dpop_proof", "dpop_jkt is not the key of the DPoP proof"));
    }
    if form.required("response_type")? != "code" {
        return Err(failure("unsupported_response_type", "response_type must be code"));
    }
    let challenge = form.required("code_challenge")?;
    let is_digest =
        challenge.len() == 43 && challenge.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if form.optional("code_challenge_method")? != Some("S256") || !is_digest {
        return Err(failure("invalid_request", "the request needs a code_challenge with the method S256"));
    }
    let in_fragment = match form.optional("response_mode")? {
        None | Some("query") => false,
        Some("fragment") => true,
        Some(_) => return Err(failure("invalid_request", "response_mode must be query or fragment")),
    };
    let client_id = form.required("client_id")?;
    let redirect_uri = form.optional("redirect_uri")?;
    let scope = form.optional("scope")?.unwrap_or_default();
    let prompt = form.optional("prompt")?.unwrap_or_default();
    let fits = |client: &Client, _: &[Value]| {
        client.redirect_uri(redirect_uri).is_ok() && checked_scope(scope, client).is_ok()
    };
    let (client, keys) = Client::load(&call, client_id, &form, fits).await?;
    let client_key = client.authenticate(&call, &form, keys.as_deref(), Endpoint::Push).await?;
    let request = Pushed {
        client_id: client_id.to_owned(),
        client_key,
        dpop_key: proven.or(named),
        redirect_uri: client.redirect_uri(redirect_uri)?,
        in_fragment,
        state: text("state")?,
        scope: checked_scope(scope, &client)?,
        challenge: challenge.to_owned(),
        login_hint: text("login_hint")?.filter(|hint| !hint.is_empty()),
        is_silent: prompt == "none",
        is_sign_up: prompt.split(' ').any(|word| word == "create"),
        needs_password: prompt.split(' ').any(|word| word == "login"),
        may_refresh: client.has_grant("refresh_token"),
        expires: context.seconds() + REQUEST_SECONDS,
    };
    sets::expand(&call, &request.scope).await?;
    let uri = request.uri(&call).await?;
    if request.was_granted(context)
        || context.challenges.insert((challenge, ""), context.clock.monotonic()) == Some(false)
    {
        return Err(failure("invalid_request", "this code_challenge was used before"));
    }
    Ok(json_response(StatusCode::CREATED, &json!({ "request_uri": uri, "expires_in": REQUEST_SECONDS })))
}
