//! Fuzzing entry points for the request parsers.

use crate::core::headers;
use crate::streams::{event_source, expiry, fields, fork, json, path, query, subscriptions};
use axum::http::{HeaderMap, HeaderName, HeaderValue};

/// Runs the request parsers on a target and headers, and discards the results.
///
/// Headers that are invalid HTTP are skipped, because they never reach a handler.
pub fn parse_anything(target: &str, header: &[(&str, &[u8])]) {
    let (encoded, query_text) = target.split_once('?').unwrap_or((target, ""));
    drop(path::parse(encoded));
    drop(query::parse(query_text));
    let _position = event_source::EventId::parse(query_text);
    let mut headers = HeaderMap::new();
    for (name, value) in header {
        if let (Ok(name), Ok(value)) = (HeaderName::try_from(*name), HeaderValue::from_bytes(value)) {
            headers.append(name, value);
        }
    }
    drop(fields::incarnation(&headers));
    drop(fields::closes(&headers));
    drop(fields::content_type(&headers));
    drop(fields::stream_seq(&headers));
    drop(fields::producer(&headers));
    drop(fork::parse(&headers));
    drop(expiry::parse(&headers));
    let _matches = fields::none_match(&headers, "\"tag\"");
    let _waits = headers::expects_continue(&headers);
}

/// Runs the subscription parsers on a body, then splits it into JSON messages and renders them as a read response.
/// Returns `None` if it cannot be split.
#[must_use]
pub fn json_anything(body: &[u8]) -> Option<Vec<u8>> {
    subscriptions::parse_anything(body);
    json::split(body).ok().map(|messages| json::array(&messages))
}
