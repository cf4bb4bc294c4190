//! A request, its response, and the absence of one.

use crate::headers::Headers;
use bytes::Bytes;
use thiserror::Error;
use ureq::http::Method;

/// A request as it is sent.
#[derive(Debug, Clone)]
pub(crate) struct Request<'a> {
    pub(crate) method: Method,
    pub(crate) url: String,
    pub(crate) headers: Vec<(&'static str, String)>,
    pub(crate) body: Option<&'a [u8]>,
    /// Bytes of the answer's body beyond which it is no answer.
    pub(crate) answer_bytes_max: u64,
}

/// An answer as it arrived, whole.
#[derive(Debug, Clone)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) headers: Headers,
    pub(crate) body: Bytes,
}

/// What is known of a request without a whole answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Why {
    /// The token's file could not be read: nothing was sent.
    Token,
    /// Nothing listens at the address, or not yet: nothing was sent.
    Refused,
    /// It may have been carried out.
    Unknown,
}

/// A request got no whole answer.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{said}")]
pub struct Unanswered {
    /// What is known of it.
    pub why: Why,
    /// The cause, for people.
    pub said: String,
}
