//! Request and response types for the HTTP layer.

use crate::headers::Headers;
use bytes::Bytes;
use thiserror::Error;
use ureq::http::Method;

/// An HTTP request.
#[derive(Debug, Clone)]
pub(crate) struct Request<'a> {
    pub(crate) method: Method,
    pub(crate) url: String,
    pub(crate) headers: Vec<(&'static str, String)>,
    pub(crate) body: Option<&'a [u8]>,
    /// The response size limit. A larger response counts as none.
    pub(crate) answer_bytes_max: u64,
}

/// A complete HTTP response.
#[derive(Debug, Clone)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) headers: Headers,
    pub(crate) body: Bytes,
}

/// What is known about a request that got no complete response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Why {
    /// The token file could not be read. Nothing was sent.
    Token,
    /// The connection was refused. Nothing was sent.
    Refused,
    /// The request may have been applied.
    Unknown,
}

/// A request got no complete response.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{said}")]
pub struct Unanswered {
    /// Whether it was sent.
    pub why: Why,
    /// The human-readable cause.
    pub said: String,
}
