//! Signs and verifies JSON Web Tokens: the subset of JOSE that the AT Protocol needs.
//!
//! A token never chooses its own algorithm. *Session tokens* are issued by this server with HMAC-SHA256 and one of two
//! constant headers. *Service tokens* are signed by an account's key, which determines the algorithm. The caller
//! supplies the time.
//!
//! Source: RFC 7515 (compact serialization), RFC 7519; atproto specification "XRPC", service auth.

pub(crate) mod inherited;
mod proof;
mod service;
mod session;
#[cfg(test)]
mod tests;

pub(crate) use proof::{ALGORITHMS, ClientToken, has_thumbprint, thumbprint};
pub use service::{
    SERVICE_METHOD_SECONDS_MAX, SERVICE_SECONDS_MAX, SERVICE_SKEW_SECONDS, ServiceClaims, ServiceError,
    ServiceExpected, mint_service, parse_service,
};
pub use session::{ACCESS_SECONDS, SessionClaims, SessionKey, TokenError, TokenScope};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::de::DeserializeOwned;

/// The token size limit: two 2,048-byte DIDs and the other claims, in base64.
pub const TOKEN_BYTES_MAX: usize = 8_192;

/// The three parts of a token in compact form.
#[derive(Debug, Clone, Copy)]
struct Parts<'a> {
    header: &'a str,
    payload: &'a str,
    signature: &'a str,
    /// The signing input: header, dot and payload.
    signed: &'a str,
}

/// Splits a token without decoding it.
fn split(token: &str) -> Option<Parts<'_>> {
    if token.len() > TOKEN_BYTES_MAX {
        return None;
    }
    let (signed, signature) = token.rsplit_once('.')?;
    let (header, payload) = signed.split_once('.')?;
    let plain =
        |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    (plain(header) && plain(payload) && plain(signature)).then_some(Parts { header, payload, signature, signed })
}

/// Decodes canonical base64url without padding.
fn decode(part: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(part).ok()
}

fn decode_json<T: DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&decode(part)?).ok()
}

fn encode(bytes: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// The SHA-256 digest of a text, in base64url.
pub(crate) fn digest(text: &str) -> String {
    encode(&<sha2::Sha256 as sha2::Digest>::digest(text))
}

/// The fuzzing entry point. Returns whether the bytes parse as any kind of token.
#[must_use]
pub fn fuzz_token(bytes: &[u8]) -> bool {
    let Ok(token) = std::str::from_utf8(bytes) else { return false };
    let key = SessionKey::new([7; 32]);
    key.verify(token, "did:web:pds.example", 0).is_ok()
        || parse_service(token).is_ok()
        || ClientToken::parse(token).is_some_and(|proof| proof.verify(&proof.header["jwk"]).is_some())
}

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::fuzz_token as token_anything;
