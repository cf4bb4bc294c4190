//! Fetches an OAuth client's metadata, checks its redirect URIs, and authenticates it.
//!
//! A confidential client authenticates with an *assertion*: a single-use JWT signed with one of its published keys.

use super::{Failure, Outcome, failure};
use crate::call::{self, Received};
use crate::context::Context;
use crate::dpop::SKEW_SECONDS;
use crate::error::Error;
use crate::identity;
use crate::jose::{self, ClientToken};
use crate::query::Query;
use crate::request::oauth::ClientKey;
use crate::request::values;
use crate::response;
use axum::http::{StatusCode, Uri};
use highwater_base::Lock as _;
use highwater_repo::syntax::is_handle;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// How long metadata is cached, and so how long a withdrawn key or redirect URI may still be accepted.
const CACHE_MS: u64 = 10 * 60_000;
const LOOPBACK_CLIENT: &str = "http://localhost";
const ASSERTION_TYPE: &str = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer";
/// The name prefix of the stored values that record used assertions.
const ASSERTION_PREFIX: &str = "assertion.";
/// An assertion is accepted from `SKEW_SECONDS` before its `iat` through the whole second that long after it.
const ASSERTION_SECONDS: u64 = 2 * SKEW_SECONDS + 1;
/// The limit on stored assertions, since anyone can push an authorization request. Beyond it, the assertions of pushed
/// requests are recorded only in memory, so that a flood neither fills the state nor locks other clients out.
const PUSH_ASSERTIONS_MAX: usize = 10_000;

/// Where a client authenticates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Endpoint {
    Push,
    Token,
}

/// The parts of a client's metadata document that the server uses. Its name and logo are unverified, and never shown.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Client {
    client_id: String,
    application_type: Option<String>,
    redirect_uris: Vec<String>,
    pub scope: String,
    grant_types: Vec<String>,
    token_endpoint_auth_method: Option<String>,
    dpop_bound_access_tokens: bool,
    jwks: Option<Value>,
    jwks_uri: Option<String>,
}

fn invalid(why: impl Into<String>) -> Failure {
    failure("invalid_client", why)
}

/// Fetches a JSON document that a client names. A failure may be temporary, so it must not make the client drop its
/// session.
async fn fetch(call: &Received, url: &str) -> Outcome<Value> {
    let _permit = call.context.lookups.take(call.party, 1)?;
    let unavailable =
        |why: String| failure("invalid_client_metadata", format!("cannot fetch {url}: {why}")).temporary();
    if !url.starts_with("https://") {
        return Err(invalid(format!("{url} is not an HTTPS URL")));
    }
    let response =
        identity::fetch(&call.context.services.outbound, url).await.map_err(|error| unavailable(error.to_string()))?;
    if response.status() != StatusCode::OK {
        return Err(unavailable(format!("status {}", response.status())));
    }
    serde_json::from_slice(response.body()).map_err(|error| unavailable(error.to_string()))
}

/// A loopback redirect URI without its port, which the client picks when it starts.
fn without_port(text: &str) -> Option<String> {
    let uri: Uri = text.parse().ok()?;
    let host = uri.host().filter(|host| ["127.0.0.1", "[::1]"].contains(host))?;
    let is_plain = uri.scheme_str() == Some("http") && !uri.authority()?.as_str().contains('@');
    is_plain.then(|| format!("{host}{}?{}", uri.path(), uri.query().unwrap_or_default()))
}

/// The published key that signed an assertion.
fn signing_key(assertion: &ClientToken<'_>, keys: &[Value]) -> Option<ClientKey> {
    let kid = assertion.header["kid"].as_str().unwrap_or_default();
    let thumbprint = assertion.verify(keys.iter().find(|key| key["kid"] == kid)?)?;
    Some(ClientKey { kid: kid.to_owned(), thumbprint })
}

impl Client {
    /// The client, with its published keys if it is confidential. A cached copy is used only if it has the key of the
    /// form's assertion and `fits` the request, so that whatever a client adds works at once.
    pub async fn load(
        call: &Received,
        id: &str,
        form: &Query,
        fits: impl Fn(&Self, &[Value]) -> bool,
    ) -> Outcome<(Self, Option<Vec<Value>>)> {
        if let Some(rest) = id.strip_prefix(LOOPBACK_CLIENT) {
            return Ok((Self::loopback(id, rest)?, None));
        }
        let now_ms = call.context.clock.monotonic();
        let cached = call.context.clients.locked().get(id).filter(|(expires_ms, _)| now_ms < *expires_ms).cloned();
        let cached = cached.and_then(|(_, json)| serde_json::from_str::<(Self, Option<Vec<Value>>)>(&json).ok());
        if let Some((client, keys)) = cached {
            let has_key = match (form.optional("client_assertion")?.and_then(ClientToken::parse), &keys) {
                (Some(assertion), Some(keys)) => signing_key(&assertion, keys).is_some(),
                (assertion, keys) => assertion.is_none() && keys.is_none(),
            };
            if has_key && fits(&client, keys.as_deref().unwrap_or_default()) {
                return Ok((client, keys));
            }
        }
        let client = Self::download(call, id).await?;
        let keys = client.keys(call).await?;
        let json = serde_json::json!([client, keys]).to_string();
        call.context.clients.locked().put(id.to_owned(), (now_ms + CACHE_MS, json));
        Ok((client, keys))
    }

    async fn download(call: &Received, id: &str) -> Outcome<Self> {
        let uri = id.parse::<Uri>().ok().filter(|_| !id.contains('#'));
        let host =
            uri.as_ref().and_then(Uri::authority).filter(|host| !host.as_str().contains('@') && is_handle(host.host()));
        host.ok_or_else(|| invalid("client_id must be the HTTPS URL of the client's metadata, or http://localhost"))?;
        let client: Self =
            serde_json::from_value(fetch(call, id).await?).map_err(|error| invalid(error.to_string()))?;
        let method = client.token_endpoint_auth_method.as_deref();
        for (holds, why) in [
            (client.client_id == id, "its client_id differs from its URL"),
            (client.dpop_bound_access_tokens, "dpop_bound_access_tokens must be true"),
            (client.has_grant("authorization_code"), "grant_types must include authorization_code"),
            (
                matches!(method, None | Some("none" | "private_key_jwt")),
                "token_endpoint_auth_method must be none or private_key_jwt",
            ),
        ] {
            if !holds {
                return Err(failure("invalid_client_metadata", format!("invalid client metadata: {why}")));
            }
        }
        Ok(client)
    }

    /// A client under development, whose ID holds its metadata.
    fn loopback(id: &str, rest: &str) -> Outcome<Self> {
        let rest = rest.strip_prefix('/').unwrap_or(rest);
        let query = if rest.is_empty() { Some("") } else { rest.strip_prefix('?') };
        let query = Query::parse(Some(query.ok_or_else(|| invalid("a localhost client_id has no port or path"))?))?;
        let mut redirect_uris: Vec<String> = query.all("redirect_uri").map(str::to_owned).collect();
        if redirect_uris.is_empty() {
            redirect_uris = vec!["http://127.0.0.1/".into(), "http://[::1]/".into()];
        }
        Ok(Self {
            client_id: id.to_owned(),
            application_type: Some("native".into()),
            redirect_uris,
            scope: query.optional("scope")?.unwrap_or("atproto").to_owned(),
            grant_types: vec!["authorization_code".into(), "refresh_token".into()],
            ..Self::default()
        })
    }

    pub fn has_grant(&self, grant: &str) -> bool {
        self.grant_types.iter().any(|one| one == grant)
    }

    /// Checks the requested redirect URI, which may be omitted if the client has only one.
    pub fn redirect_uri(&self, requested: Option<&str>) -> Outcome<String> {
        let only = self.redirect_uris.first().filter(|_| self.redirect_uris.len() == 1).map(String::as_str);
        let uri =
            requested.or(only).ok_or_else(|| failure("invalid_request", "the parameter redirect_uri is missing"))?;
        let is_native = self.application_type.as_deref() == Some("native");
        let is_allowed = match without_port(uri) {
            _ if uri.contains('#') || !uri.bytes().all(|byte| byte.is_ascii_graphic()) => false,
            Some(wanted) => {
                is_native && self.redirect_uris.iter().any(|own| without_port(own).as_ref() == Some(&wanted))
            }
            None if self.client_id.starts_with(LOOPBACK_CLIENT) => false,
            None => {
                self.redirect_uris.iter().any(|own| own == uri)
                    && (uri.starts_with("https://") || is_native && self.is_own_scheme(uri))
            }
        };
        if is_allowed {
            Ok(uri.to_owned())
        } else {
            Err(failure("invalid_request", format!("this client may not redirect to {uri}")))
        }
    }

    /// Whether a URI's scheme is the client's host name reversed, as in `com.example.app:/callback`.
    fn is_own_scheme(&self, uri: &str) -> bool {
        let Ok(id) = self.client_id.parse::<Uri>() else { return false };
        let scheme = id.host().unwrap_or_default().rsplit('.').collect::<Vec<_>>().join(".");
        uri.strip_prefix(&format!("{scheme}:/")).is_some_and(|rest| !rest.starts_with('/'))
    }

    /// The client's published keys, or `None` for a public client.
    async fn keys(&self, call: &Received) -> Outcome<Option<Vec<Value>>> {
        if self.token_endpoint_auth_method.as_deref() != Some("private_key_jwt") {
            return Ok(None);
        }
        let set = match (&self.jwks, &self.jwks_uri) {
            (Some(set), None) => set.clone(),
            (None, Some(url)) => fetch(call, url).await?,
            _ => return Err(failure("invalid_client_metadata", "a confidential client needs either jwks or jwks_uri")),
        };
        // An error page in JSON must not count as the withdrawal of every key.
        let no_list = || failure("invalid_client_metadata", "the client's key set has no list of keys").temporary();
        Ok(Some(set["keys"].as_array().cloned().ok_or_else(no_list)?))
    }

    /// Verifies a confidential client's assertion against its `keys`, and returns the key that signed it.
    pub async fn authenticate(
        &self,
        call: &Received,
        form: &Query,
        keys: Option<&[Value]>,
        endpoint: Endpoint,
    ) -> Outcome<Option<ClientKey>> {
        let Some(keys) = keys else { return Ok(None) };
        let context = &call.context;
        let has_type = form.optional("client_assertion_type")? == Some(ASSERTION_TYPE);
        let assertion = form.optional("client_assertion")?.filter(|_| has_type).and_then(ClientToken::parse);
        let assertion = assertion.ok_or_else(|| invalid("this client must send an ES256 client_assertion"))?;
        let key = signing_key(&assertion, keys)
            .ok_or_else(|| invalid("no published key of the client signed its assertion"))?;
        let (claims, issuer, now) = (&assertion.claims, context.options.public_url.as_str(), context.seconds());
        let is_for_us =
            claims["aud"] == issuer || claims["aud"].as_array().is_some_and(|all| all.iter().any(|one| one == issuer));
        let is_current =
            assertion.is_fresh(now, SKEW_SECONDS) && claims["exp"].as_f64().is_none_or(|exp| exp as u64 > now);
        if claims["iss"] != self.client_id || claims["sub"] != self.client_id || !is_for_us || !is_current {
            return Err(invalid("the client assertion has expired, or has the wrong iss, sub or aud"));
        }
        let id = claims["jti"].as_str().ok_or_else(|| invalid("the client assertion has no jti"))?;
        self.spend_assertion(context, id, endpoint).await?;
        Ok(Some(key))
    }

    /// Records an assertion's ID, and rejects one that was used before. Unlike a DPoP proof, an assertion has no nonce
    /// that a failover would invalidate, so its ID is stored in the replicated state.
    async fn spend_assertion(&self, context: &Context, id: &str, endpoint: Endpoint) -> Outcome<()> {
        // The check in memory is atomic, which the one against the state is not.
        let is_new = context.assertions.insert((&self.client_id, id), context.clock.monotonic());
        let is_new = is_new.ok_or_else(|| response::busy("too many client assertions; try again later".into()))?;
        let name = format!("{ASSERTION_PREFIX}{}", jose::digest(&format!("{} {id}", self.client_id)));
        if !is_new || context.value::<bool>(&name).is_some() {
            return Err(invalid("the client assertion was used before"));
        }
        let now = context.host.now();
        let stored_count = || context.host.state(|state| state.values.with_prefix(ASSERTION_PREFIX, now).count());
        if endpoint == Endpoint::Push && stored_count() >= PUSH_ASSERTIONS_MAX {
            return Ok(());
        }
        let spent = values::stored(name, &true, Some(now.plus_seconds(ASSERTION_SECONDS)));
        let host = context.host.clone();
        let stored = call::blocking(move || host.store_values(vec![spent])).await?;
        Ok(stored.map_err(Error::from)?)
    }
}
