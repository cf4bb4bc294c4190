//! Pushed authorization requests (RFC 9126), with which an OAuth client starts a login.
//!
//! The client posts its parameters and gets a `request_uri` to open in the browser. That URI holds the signed request.

use super::client::{Client, Endpoint};
use super::{Outcome, failure, json_response, proof_key, sets};
use crate::call::Call;
use crate::context::Context;
use crate::dpop;
use crate::request::oauth::ClientKey;
use crate::scope::Permission;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::json;

const PREFIX: &str = "urn:ietf:params:oauth:request_uri:";
const PURPOSE: &str = "request";
const REQUEST_SECONDS: u64 = 600;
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
    pub may_refresh: bool,
    expires: u64,
}

impl Pushed {
    /// Reads a `request_uri` that has not expired or been granted.
    pub fn open(context: &Context, uri: &str) -> Outcome<Self> {
        let request = uri.strip_prefix(PREFIX).and_then(|signed| context.verified::<Self>(PURPOSE, signed));
        let request = request.filter(|request| context.seconds() < request.expires && !request.was_granted(context));
        request.ok_or_else(|| {
            failure("invalid_request", "This request has expired or was already used. Start again in the app.")
        })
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
    let mut scopes = Vec::new();
    for scope in requested.split_ascii_whitespace().filter(|scope| Permission::parse(scope).is_some()) {
        if !client.scope.split_ascii_whitespace().any(|declared| declared == scope) {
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
    let client = Client::load(&call, client_id).await?;
    let keys = client.keys(&call).await?;
    let client_key = client.authenticate(&call, &form, keys.as_deref(), Endpoint::Push).await?;
    let request = Pushed {
        client_id: client_id.to_owned(),
        client_key,
        dpop_key: proven.or(named),
        redirect_uri: client.redirect_uri(form.optional("redirect_uri")?)?,
        in_fragment,
        state: text("state")?,
        scope: checked_scope(form.optional("scope")?.unwrap_or_default(), &client)?,
        challenge: challenge.to_owned(),
        login_hint: text("login_hint")?.filter(|hint| !hint.is_empty()),
        is_silent: form.optional("prompt")? == Some("none"),
        may_refresh: client.has_grant("refresh_token"),
        expires: context.seconds() + REQUEST_SECONDS,
    };
    let uri = format!("{PREFIX}{}", context.sign(PURPOSE, &request)?);
    if uri.len() > URI_BYTES_MAX {
        return Err(failure("invalid_request", "the request exceeds 4 kB; shorten its state, or use a permission set"));
    }
    sets::expand(&call, &request.scope).await?;
    if request.was_granted(context)
        || context.challenges.insert((challenge, ""), context.clock.monotonic()) == Some(false)
    {
        return Err(failure("invalid_request", "this code_challenge was used before"));
    }
    Ok(json_response(StatusCode::CREATED, &json!({ "request_uri": uri, "expires_in": REQUEST_SECONDS })))
}
