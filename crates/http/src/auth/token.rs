//! Short-lived tokens, which carry some of an API key's rights on streams. See `docs/formats/token.md`.
//!
//! The signing key is derived from the API key's secret. The server stores only the public key, so its files and backups
//! cannot sign a token.

use super::jwt;
use axum::http::request::Parts;
use highwater_base::Millis;
use highwater_control::limits::{covers, is_prefix};
use highwater_control::{Credential, Key, KeyId, Scope, Scopes, View};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::borrow::Cow;
use std::sync::Arc;

/// A single token cannot be revoked, so none lasts longer than a day.
pub(crate) const LIFETIME_S_MAX: u64 = 86_400;

/// How far the signer's clock may be ahead.
const SKEW_S_MAX: u64 = 300;

/// Fits the longest path, even if each of its bytes needs an escape.
const TOKEN_BYTES_MAX: usize = 4_096;

/// The scopes that apply to streams.
pub(super) const STREAM_SCOPES: &[Scope] = &[Scope::Read, Scope::Append, Scope::Create, Scope::Snapshot, Scope::Delete];

/// A token's payload. An unknown claim could be a restriction, so it is rejected.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Claims {
    pub exp: u64,
    pub scope: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stream: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
}

/// What a token allows, provided that its key does too.
#[derive(Debug)]
pub(crate) struct Grant {
    pub expires: Millis,
    pub scopes: Scopes,
    pub path: String,
    pub is_prefix: bool,
    /// Whether the request has the token in its URL.
    pub is_from_url: bool,
}

impl Claims {
    /// # Errors
    /// What is wrong with the claims.
    pub(crate) fn grant(&self) -> Result<Grant, &'static str> {
        let is_valid =
            |scopes: &Scopes| !scopes.is_empty() && scopes.iter().all(|scope| STREAM_SCOPES.contains(&scope));
        let scopes = Scopes::parse(&self.scope).filter(is_valid);
        let scopes = scopes.ok_or("a token has one or more of the scopes read, append, create, snapshot and delete")?;
        let path = self.stream.clone().xor(self.prefix.clone()).ok_or("give either a stream or a prefix")?;
        if !is_prefix(&path) {
            return Err("a stream or prefix is a path such as chat/room, without a leading or trailing slash");
        }
        let expires = Millis(self.exp.saturating_mul(1_000));
        Ok(Grant { expires, scopes, path, is_prefix: self.prefix.is_some(), is_from_url: false })
    }

    /// Returns the token, and the public key that verifies it.
    pub(crate) fn sign(&self, credential: &Credential) -> (String, [u8; 32]) {
        let seed: [u8; 32] = Sha256::digest(format!("highwater token 1:{}", credential.reveal())).into();
        (jwt::sign(credential.id.to_string(), &seed, self), jwt::public_key(&seed))
    }
}

impl Grant {
    pub(super) fn permits(&self, scope: Scope, path: &str) -> bool {
        self.scopes.contains(scope) && if self.is_prefix { covers(&self.path, path) } else { self.path == path }
    }
}

/// The key and grant of an authentic token. Either may have expired.
pub(super) fn verify(view: &View, token: &str, at: Millis) -> Option<(Arc<Key>, Grant)> {
    if token.len() > TOKEN_BYTES_MAX {
        return None;
    }
    let key = view.key(KeyId::parse(&jwt::key_id(token)?)?)?;
    let grant = jwt::verify::<Claims>(token, key.token_key.as_ref()?)?.grant().ok()?;
    (grant.expires.since(at) <= (LIFETIME_S_MAX + SKEW_S_MAX) * 1_000).then(|| (Arc::clone(key), grant))
}

/// The token in a request's query (RFC 6750, section 2.3).
pub(crate) fn in_url(head: &Parts) -> Option<Cow<'_, str>> {
    form_urlencoded::parse(head.uri.query()?.as_bytes())
        .find(|(name, _)| name == "access_token")
        .map(|(_, token)| token)
}
