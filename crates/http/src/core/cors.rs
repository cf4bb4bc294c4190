//! CORS and browser security headers, for all routes and for streams.

use crate::names;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};

/// Methods of a stream, as `Allow` and the preflight name them.
pub(crate) const METHODS: &str = "GET, HEAD, PUT, POST, DELETE, OPTIONS";

/// Request headers that a page may send.
const REQUEST_HEADERS: &str = "Content-Type, Authorization, If-None-Match, Range, Expect, Cache-Control, Last-Event-ID, \
    Stream-Seq, Stream-TTL, Stream-Expires-At, Stream-Closed, Stream-Incarnation, Stream-Forked-From, \
    Stream-Fork-Offset, Stream-Fork-Sub-Offset, Stream-Snapshot-Parts, Stream-Snapshot-Digest, \
    Producer-Id, Producer-Epoch, Producer-Seq, Producer-Digest";

/// Response headers that a page may read. Older browsers do not honour `*`.
const EXPOSED: HeaderValue = HeaderValue::from_static(
    "Stream-Next-Offset, Stream-Offset, Stream-Cursor, Stream-Up-To-Date, Stream-Closed, \
    Stream-Seq, Stream-Last-Seq, Stream-TTL, Stream-Expires-At, Stream-Incarnation, Stream-Previous-Incarnation, \
    Stream-Inherited-Offset, Stream-Retained-Offset, Stream-Snapshot-Offset, Stream-Snapshot-Digest, \
    Stream-Snapshot-Part, Stream-Immutable, Stream-SSE-Data-Encoding, Producer-Epoch, Producer-Seq, \
    Producer-Outcome, Producer-Closed-Epoch, Producer-Closed-Seq, Producer-Expected-Seq, Producer-Received-Seq, \
    Ursula-Protocol, Ursula-Cluster-Id, Ursula-Max-Request-Bytes, Ursula-Max-Snapshot-Bytes, \
    ETag, Location, Retry-After, Highwater-Durability",
);

/// The cross-origin rules of one service.
#[derive(Debug)]
pub struct Policy {
    /// Allowed methods.
    pub methods: &'static str,
    /// Allowed request headers.
    pub request_headers: &'static str,
    /// Response headers that a page may read.
    pub exposed: HeaderValue,
    /// How long a browser may cache a preflight.
    pub preflight_seconds: u32,
}

impl Policy {
    /// The response to OPTIONS. `requested` replaces the list of request headers, for services that accept any.
    #[must_use]
    pub fn preflight(&self, requested: Option<&HeaderValue>) -> Response {
        let text = HeaderValue::from_static;
        let headers = [
            (header::ALLOW, text(self.methods)),
            (header::ACCESS_CONTROL_ALLOW_METHODS, text(self.methods)),
            (header::ACCESS_CONTROL_ALLOW_HEADERS, requested.cloned().unwrap_or(text(self.request_headers))),
            (header::ACCESS_CONTROL_MAX_AGE, self.preflight_seconds.into()),
            (header::CACHE_CONTROL, names::NO_STORE),
        ];
        (StatusCode::NO_CONTENT, headers).into_response()
    }

    /// Lets every page read a response.
    pub fn allow_all(&self, headers: &mut HeaderMap) {
        self.allow(ANY_ORIGIN, headers);
        mark(headers);
    }

    fn allow(&self, origin: HeaderValue, headers: &mut HeaderMap) {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, self.exposed.clone());
        mark_shared(headers);
    }
}

static STREAMS: Policy =
    Policy { methods: METHODS, request_headers: REQUEST_HEADERS, exposed: EXPOSED, preflight_seconds: 600 };

/// The response to OPTIONS on a stream's path.
pub(crate) fn preflight() -> Response {
    STREAMS.preflight(None)
}

/// Which browser pages may read a response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum AllowedOrigins {
    /// Any page, because a key protects the data or the request is not from a page.
    All,
    /// Only the requesting origin, which is local or configured.
    Origin(HeaderValue),
    /// No page, because another site is calling a server in open mode.
    None,
}

/// Constant header values, validated at compile time.
const SANDBOX: HeaderValue = HeaderValue::from_static("sandbox; default-src 'none'");
const ANY_ORIGIN: HeaderValue = HeaderValue::from_static("*");
const CROSS_ORIGIN: HeaderValue = HeaderValue::from_static("cross-origin");
const SAME_ORIGIN: HeaderValue = HeaderValue::from_static("same-origin");
const NO_SNIFF: HeaderValue = HeaderValue::from_static("nosniff");

/// Adds CORS headers to a stream response, including errors.
///
/// The content security policy stops an HTML stream from running with this server's origin.
pub(crate) fn mark_stream(headers: &mut HeaderMap, allowed_origins: &AllowedOrigins) {
    headers.insert(header::CONTENT_SECURITY_POLICY, SANDBOX);
    vary_by_origin(headers);
    let origin = match allowed_origins {
        AllowedOrigins::All => ANY_ORIGIN,
        AllowedOrigins::Origin(origin) => origin.clone(),
        AllowedOrigins::None => return,
    };
    STREAMS.allow(origin, headers);
}

/// Adds the browser headers to a successful append whose request had no `Origin`. Browsers send that header with every
/// POST, and the response has no body and is not cached, so no client would use the other headers of [`mark_stream`].
/// They would be two thirds of the response's bytes.
pub(crate) fn mark_plain_append(headers: &mut HeaderMap) {
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, ANY_ORIGIN);
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, NO_SNIFF);
    mark_shared(headers);
}

/// Lets any page read a response. This is safe for the AT Protocol, whose secrets are bearer tokens.
pub(crate) fn mark_shared(headers: &mut HeaderMap) {
    headers.insert(names::CROSS_ORIGIN_RESOURCE_POLICY, CROSS_ORIGIN);
}

/// Stops a cache from serving one origin's response to another.
fn vary_by_origin(headers: &mut HeaderMap) {
    let kept = headers.get(header::CACHE_CONTROL).is_some_and(|value| value.as_bytes().starts_with(b"public"));
    if !kept {
        return;
    }
    let varied = headers.get(header::VARY).and_then(|value| value.to_str().ok());
    let all = varied.map_or_else(|| "origin".to_owned(), |varied| format!("{varied}, origin"));
    crate::core::headers::set(headers, header::VARY, all);
}

/// Adds the headers that every response has.
pub(crate) fn mark(headers: &mut HeaderMap) {
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, NO_SNIFF);
    headers.entry(names::CROSS_ORIGIN_RESOURCE_POLICY).or_insert(SAME_ORIGIN);
}
