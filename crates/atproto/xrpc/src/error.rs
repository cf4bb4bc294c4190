//! The table of XRPC error names, and error responses.

use axum::Json;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::json;
use std::borrow::Cow;

/// One row of the table.
#[derive(Debug, Clone, Copy)]
pub struct Row {
    /// The `error` field of the response body, which clients match on.
    pub name: &'static str,
    /// The HTTP status.
    pub status: u16,
    /// When it is sent.
    pub when: &'static str,
}

macro_rules! names {
    ($($variant:ident $([$wire:literal])? $status:literal $when:literal;)+) => {
        /// An XRPC error name.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Name {
            $(#[doc = $when] $variant,)+
        }

        impl Name {
            /// Its row of the table.
            #[must_use]
            pub fn row(self) -> &'static Row {
                &TABLE[self as usize]
            }
        }

        /// Every name, in the order of [`Name`].
        pub static TABLE: &[Row] = &[$(Row { name: [$($wire,)? stringify!($variant)][0], status: $status, when: $when },)+];
    };
}

names! {
    InvalidRequest 400 "A parameter, the body or a record is invalid.";
    InvalidSwap 400 "`swapCommit` or `swapRecord` does not match. Nothing was written.";
    RecordNotFound 400 "The record does not exist.";
    RepoNotFound 400 "The account does not exist, is not active yet, or was erased.";
    RepoTakendown 400 "The account is taken down.";
    RepoSuspended 400 "The account is locked by the operator.";
    RepoDeactivated 400 "The account is deactivated or decommissioned.";
    HeadNotFound 400 "As `RepoNotFound`, in the deprecated `getHead`.";
    BlockNotFound 400 "A block is not part of the repository.";
    BlobNotFound 400 "The blob does not exist.";
    BadExpiration 400 "The requested expiry is in the past or too far ahead: 60 seconds, or an hour with `lxm`.";
    InvalidHandle 400 "The handle is malformed.";
    UnsupportedDomain 400 "The handle is outside this server's zone.";
    HandleNotAvailable 400 "The handle is reserved, or is or was in use.";
    InvalidPassword 400 "The password must be 8 to 512 bytes.";
    IncompatibleDidDoc 400 "The DID cannot move to this server.";
    HandleNotFound 400 "The handle does not resolve.";
    InvalidToken 400 "The token is from another server, has the wrong type, or lacks permission.";
    ExpiredToken 400 "The token or session has expired. Refresh the session or log in again.";
    AuthMissing 401 "The method requires authentication.";
    AuthenticationRequired 401 "The name or the password is wrong.";
    AccountTakedown 401 "The account is locked or taken down.";
    AccountDeactivated 401 "The account is deactivated, not active yet, or decommissioned.";
    Forbidden 403 "The session lacks permission.";
    NotFound 404 "The path does not exist.";
    MethodNotAllowed 405 "Wrong HTTP method.";
    RequestTimeout 408 "The request body timed out.";
    PayloadTooLarge 413 "The body or the resulting commit is too large.";
    RecordTooLarge 413 "The record has more than 1,000,000 bytes.";
    BlobTooLarge 413 "The blob exceeds the size limit.";
    UnsupportedMediaType 415 "Wrong content type.";
    UpgradeRequired 426 "The method requires a WebSocket.";
    RateLimitExceeded 429 "Rate limit exceeded. Retry at `RateLimit-Reset`.";
    InternalServerError 500 "Internal error. A write may have been applied.";
    MethodNotImplemented 501 "The method is not implemented.";
    NotEnoughResources 503 "The server is overloaded, shutting down or out of disk space, or the account waits for the PLC directory. Nothing was written; retry later.";
    InvalidMimeType 400 "A record gives a blob another media type than `uploadBlob` returned.";
    InvalidSize 400 "A record gives a blob another size than `uploadBlob` returned.";
    UnknownFeed 400 "The feed's generator record cannot be fetched.";
    BlobQuotaExceeded 413 "The account's blobs would exceed `pds.blob_quota_bytes`.";
    UpstreamFailure 502 "The proxied service, PLC directory or SMTP server is unreachable, has a private address, or sent an unusable response.";
    UpstreamTimeout 504 "The proxied service did not respond in time. It may have applied the request.";
    InvalidInviteCode 400 "The invite code is unknown, disabled or used up.";
    InvalidEmail 400 "The address is not the account's.";
    TokenRequired 400 "Changing a confirmed address, or turning off two-factor login, needs the token that was emailed.";
    ScopeMissingError 403 "The OAuth session lacks the scope that the message names.";
    InvalidOauthToken ["invalid_token"] 401 "The OAuth access token has expired, was revoked, or is bound to another key. Refresh it.";
    InvalidDpopProof ["invalid_dpop_proof"] 401 "The DPoP proof is invalid or was used before.";
    UseDpopNonce ["use_dpop_nonce"] 401 "Retry with the nonce in the `DPoP-Nonce` header.";
    AuthFactorTokenRequired 401 "Log in again with the emailed code as `authFactorToken`.";
}

/// An XRPC error response.
#[derive(Debug)]
pub struct Error {
    name: Name,
    message: Cow<'static, str>,
    headers: Vec<(HeaderName, HeaderValue)>,
}

/// The result of a method handler.
pub type Result<T = Response> = std::result::Result<T, Error>;

impl Error {
    /// Creates an error with a human-readable message.
    pub fn new(name: Name, message: impl Into<Cow<'static, str>>) -> Self {
        Self { name, message: message.into(), headers: Vec::new() }
    }

    /// `InvalidRequest`.
    pub fn invalid(message: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Name::InvalidRequest, message)
    }

    /// Adds a response header.
    #[must_use]
    pub fn with(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.push((name, value));
        self
    }

    /// The error name.
    #[must_use]
    pub fn name(&self) -> Name {
        self.name
    }

    /// The human-readable message.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.message
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let row = self.name.row();
        let status = StatusCode::from_u16(row.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let body = Json(json!({ "error": row.name, "message": self.message }));
        let mut response = (status, [(header::CACHE_CONTROL, "no-store")], body).into_response();
        response.headers_mut().extend(self.headers);
        response.extensions_mut().insert(self.name);
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn error_table_is_unique_and_complete() {
        assert_eq!(TABLE.iter().map(|row| row.name).collect::<BTreeSet<_>>().len(), TABLE.len());
        for row in TABLE {
            assert!((400..600).contains(&row.status) && row.when.ends_with('.'), "{}", row.name);
            assert!(!row.when.contains('|'), "{}", row.name);
        }
    }
}
