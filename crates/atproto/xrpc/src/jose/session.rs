//! Session tokens, which this server issues and verifies itself.

use super::{decode, decode_json, encode, split};
use highwater_pds::credentials::{Grant, REFRESH_SECONDS, SessionId};
use hmac::{Hmac, KeyInit as _, Mac as _};
use serde::{Deserialize, Serialize};
use sha2::Sha256;
use std::fmt;
use thiserror::Error;

/// The lifetime of an access token. Locking an account takes effect sooner, because every request reads its status.
pub const ACCESS_SECONDS: u64 = 120 * 60;

/// The exact headers. A token with any other spelling is not ours.
const ACCESS_HEADER: &str = r#"{"typ":"at+jwt","alg":"HS256"}"#;
const REFRESH_HEADER: &str = r#"{"typ":"refresh+jwt","alg":"HS256"}"#;

/// The `scope` claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenScope {
    /// Full access.
    #[serde(rename = "com.atproto.access")]
    Access,
    /// App password access.
    #[serde(rename = "com.atproto.appPass")]
    AppPass,
    /// Privileged app password access.
    #[serde(rename = "com.atproto.appPassPrivileged")]
    AppPassPrivileged,
    /// A refresh token, which can only be exchanged for new tokens.
    #[serde(rename = "com.atproto.refresh")]
    Refresh,
    /// The owner of a taken-down account, who may only appeal and export.
    #[serde(rename = "com.atproto.takendown")]
    TakenDown,
}

impl TokenScope {
    /// The scope of a session's access tokens.
    #[must_use]
    pub fn of(grant: &Grant) -> Self {
        match grant {
            Grant::Full => Self::Access,
            // The refresh scope grants no access, so a session token can never be used in place of an OAuth token.
            Grant::OAuth(_) => Self::Refresh,
            Grant::AppPassword { privileged: false, .. } => Self::AppPass,
            Grant::AppPassword { privileged: true, .. } => Self::AppPassPrivileged,
        }
    }
}

/// The claims of a session token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionClaims {
    /// Its scope.
    pub scope: TokenScope,
    /// The account's DID.
    pub subject: String,
    /// The session ID.
    pub session: SessionId,
    /// The session's generation, which increases each time its tokens are rotated.
    pub generation: u32,
    /// When it was issued, in seconds since 1970.
    pub issued: u64,
}

impl SessionClaims {
    /// The expiry time (exclusive), in seconds since 1970.
    #[must_use]
    pub fn expires(&self) -> u64 {
        let lifetime = if self.scope == TokenScope::Refresh { REFRESH_SECONDS } else { ACCESS_SECONDS };
        self.issued.saturating_add(lifetime)
    }
}

/// Why a session token was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum TokenError {
    /// It is malformed.
    #[error("malformed session token")]
    Form,
    /// Its signature is invalid.
    #[error("the token was not issued by this server, or was changed")]
    Signature,
    /// It is for another server.
    #[error("the token is for another server")]
    Audience,
    /// It has expired.
    #[error("the token has expired")]
    Expired,
}

/// The key that signs session tokens.
#[derive(Clone)]
pub struct SessionKey([u8; 32]);

impl fmt::Debug for SessionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SessionKey")
    }
}

/// The payload of a token.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Payload {
    scope: TokenScope,
    aud: String,
    sub: String,
    iat: u64,
    exp: u64,
    jti: String,
}

impl SessionKey {
    /// Creates a key from its secret.
    #[must_use]
    pub fn new(secret: [u8; 32]) -> Self {
        Self(secret)
    }

    fn mac(&self, signed: &str) -> Hmac<Sha256> {
        let mut mac = Hmac::<Sha256>::new_from_slice(&self.0).expect("HMAC takes keys of any length");
        mac.update(signed.as_bytes());
        mac
    }

    /// Signs a value for one purpose. The line break keeps the signed text apart from that of any session token.
    pub(crate) fn sign_value(&self, purpose: &str, value: &impl Serialize) -> String {
        let payload = encode(serde_json::json!(value).to_string().as_bytes());
        let signature = encode(&self.mac(&format!("{purpose}\n{payload}")).finalize().into_bytes());
        format!("{payload}.{signature}")
    }

    /// The value that [`Self::sign_value`] signed for this purpose.
    pub(crate) fn verified_value<T: serde::de::DeserializeOwned>(&self, purpose: &str, text: &str) -> Option<T> {
        let (payload, signature) = text.split_once('.')?;
        self.mac(&format!("{purpose}\n{payload}")).verify_slice(&decode(signature)?).ok()?;
        decode_json(payload)
    }

    /// Signs a token for `audience`. The same claims always give the same token.
    #[must_use]
    pub fn mint(&self, claims: &SessionClaims, audience: &str) -> String {
        let header = if claims.scope == TokenScope::Refresh { REFRESH_HEADER } else { ACCESS_HEADER };
        let payload = Payload {
            scope: claims.scope,
            aud: audience.to_owned(),
            sub: claims.subject.clone(),
            iat: claims.issued,
            exp: claims.expires(),
            jti: format!("{}.{}", claims.session, claims.generation),
        };
        let payload = serde_json::to_vec(&payload).expect("text and numbers are JSON");
        let signed = format!("{}.{}", encode(header.as_bytes()), encode(&payload));
        let signature = encode(&self.mac(&signed).finalize().into_bytes());
        format!("{signed}.{signature}")
    }

    /// Verifies a token and returns its claims. `now` is in seconds since 1970.
    ///
    /// The header must be one of two constants, so a token cannot choose its algorithm. The signature is compared in
    /// constant time before the payload is parsed.
    /// # Errors
    /// [`TokenError`].
    pub fn verify(&self, token: &str, audience: &str, now: u64) -> Result<SessionClaims, TokenError> {
        let parts = split(token).ok_or(TokenError::Form)?;
        let refresh = match () {
            () if parts.header == encode(ACCESS_HEADER.as_bytes()) => false,
            () if parts.header == encode(REFRESH_HEADER.as_bytes()) => true,
            () => return Err(TokenError::Form),
        };
        let signature = decode(parts.signature).ok_or(TokenError::Form)?;
        self.mac(parts.signed).verify_slice(&signature).map_err(|_| TokenError::Signature)?;
        let payload: Payload = decode_json(parts.payload).ok_or(TokenError::Form)?;
        let (session, generation) = payload.jti.split_once('.').ok_or(TokenError::Form)?;
        let session = SessionId::parse(session).ok_or(TokenError::Form)?;
        let generation = generation.parse().map_err(|_| TokenError::Form)?;
        if refresh != (payload.scope == TokenScope::Refresh) {
            return Err(TokenError::Form);
        }
        if payload.aud != audience {
            return Err(TokenError::Audience);
        }
        if now >= payload.exp {
            return Err(TokenError::Expired);
        }
        Ok(SessionClaims { scope: payload.scope, subject: payload.sub, session, generation, issued: payload.iat })
    }
}
