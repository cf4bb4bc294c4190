//! Service auth tokens, which an account presents to other services. They are signed with the key in its DID document.

use super::{decode, decode_json, encode, split};
use highwater_repo::key::{Curve, PublicKey, SIGNATURE_BYTES, SigningKey};
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Maximum lifetime of a token for one method, in seconds. A token cannot be revoked, so it can stay valid this long
/// after its account is locked.
pub const SERVICE_METHOD_SECONDS_MAX: u64 = 3_600;

/// Maximum lifetime of a token for any method, and the default lifetime.
pub const SERVICE_SECONDS_MAX: u64 = 60;

/// The allowed clock skew between servers.
pub const SERVICE_SKEW_SECONDS: u64 = 5;

/// The claims of a service token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceClaims {
    /// When it was issued, in seconds since 1970.
    pub iat: u64,
    /// The issuer's DID.
    pub iss: String,
    /// The audience: a DID, optionally with a service fragment.
    pub aud: String,
    /// The expiry time (exclusive), in seconds since 1970.
    pub exp: u64,
    /// The only method allowed, or `None` for any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lxm: Option<String>,
    /// A unique token ID.
    pub jti: String,
}

#[derive(Debug, Serialize, Deserialize)]
struct Header {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    typ: Option<String>,
    alg: String,
    /// Critical extensions. None is supported.
    #[serde(default, skip_serializing)]
    crit: Option<serde_json::Value>,
}

/// Why a service token was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum ServiceError {
    /// It is malformed.
    #[error("malformed service auth token")]
    Form,
    /// Its algorithm does not match the account's key.
    #[error("the token's algorithm does not match the account's key")]
    Algorithm,
    /// Its signature is invalid.
    #[error("the token is not signed by its issuer")]
    Signature,
    /// It is for another service.
    #[error("the token is for another service")]
    Audience,
    /// It is for another method, or names none.
    #[error("the token is for another method")]
    Method,
    /// It has expired.
    #[error("the token has expired")]
    Expired,
    /// It is valid for more than an hour, or was issued in the future.
    #[error("the token's lifetime exceeds {SERVICE_METHOD_SECONDS_MAX} seconds")]
    Lifetime,
}

fn algorithm(curve: Curve) -> &'static str {
    match curve {
        Curve::K256 => "ES256K",
        Curve::P256 => "ES256",
    }
}

fn curve_of(key: &PublicKey) -> Curve {
    match key {
        PublicKey::K256(_) => Curve::K256,
        PublicKey::P256(_) => Curve::P256,
    }
}

/// Signs a service token. The caller must limit its lifetime.
#[must_use]
pub fn mint_service(key: &SigningKey, claims: &ServiceClaims) -> String {
    let header = Header { typ: Some("JWT".into()), alg: algorithm(curve_of(&key.public())).into(), crit: None };
    let part = |json: serde_json::Result<Vec<u8>>| encode(&json.expect("text and numbers are JSON"));
    let signed = format!("{}.{}", part(serde_json::to_vec(&header)), part(serde_json::to_vec(claims)));
    let signature = encode(&key.sign(signed.as_bytes()));
    format!("{signed}.{signature}")
}

/// A parsed token whose signature and claims have not been verified.
#[derive(Debug, Clone)]
pub struct UnverifiedToken {
    claims: ServiceClaims,
    curve: Curve,
    signed: String,
    signature: [u8; SIGNATURE_BYTES],
}

/// The claims that a token must have.
#[derive(Debug, Clone, Copy)]
pub struct ServiceExpected<'a> {
    /// The DID of the service called. The token's audience may add any fragment.
    pub audience: &'a str,
    /// The method that was called.
    pub method: &'a str,
    /// Seconds since 1970.
    pub now: u64,
}

/// Parses a token, so that its issuer's key can be looked up.
/// # Errors
/// `Form` or `Algorithm`.
pub fn parse_service(token: &str) -> Result<UnverifiedToken, ServiceError> {
    let parts = split(token).ok_or(ServiceError::Form)?;
    let header: Header = decode_json(parts.header).ok_or(ServiceError::Form)?;
    // Reject other token types, such as session tokens.
    let foreign = header.typ.as_deref().is_some_and(|typ| !typ.eq_ignore_ascii_case("JWT"));
    if foreign || header.crit.is_some() {
        return Err(ServiceError::Form);
    }
    let curve = match header.alg.as_str() {
        "ES256K" => Curve::K256,
        "ES256" => Curve::P256,
        _ => return Err(ServiceError::Algorithm),
    };
    let claims = decode_json(parts.payload).ok_or(ServiceError::Form)?;
    let signature = decode(parts.signature).and_then(|bytes| bytes.try_into().ok()).ok_or(ServiceError::Form)?;
    Ok(UnverifiedToken { claims, curve, signed: parts.signed.to_owned(), signature })
}

impl UnverifiedToken {
    /// The claimed issuer.
    #[must_use]
    pub fn issuer(&self) -> &str {
        &self.claims.iss
    }

    /// The name of [`Self::verify`] in an earlier release, kept for compatibility.
    #[doc(hidden)]
    pub fn judge(self, key: &PublicKey, expected: &ServiceExpected) -> Result<ServiceClaims, ServiceError> {
        self.verify(key, expected)
    }

    /// Verifies the token with its issuer's key. High-S signatures are rejected, so that a token has only one form.
    /// # Errors
    /// [`ServiceError`].
    pub fn verify(self, key: &PublicKey, expected: &ServiceExpected) -> Result<ServiceClaims, ServiceError> {
        if self.curve != curve_of(key) {
            return Err(ServiceError::Algorithm);
        }
        key.verify(self.signed.as_bytes(), &self.signature).map_err(|_| ServiceError::Signature)?;
        let claims = self.claims;
        let audience = claims.aud.split_once('#').map_or(claims.aud.as_str(), |(did, _)| did);
        if audience != expected.audience {
            return Err(ServiceError::Audience);
        }
        if claims.lxm.as_deref() != Some(expected.method) {
            return Err(ServiceError::Method);
        }
        if expected.now >= claims.exp {
            return Err(ServiceError::Expired);
        }
        let latest = expected.now + SERVICE_SKEW_SECONDS;
        if claims.iat > latest || claims.exp > latest + SERVICE_METHOD_SECONDS_MAX {
            return Err(ServiceError::Lifetime);
        }
        Ok(claims)
    }
}
