//! Header helpers that all services use.

use crate::error::{Code, Error};
use crate::names;
use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use highwater_base::Offset;
use highwater_node::Durability;
use std::cell::Cell;
use std::fmt::Display;
use std::io::Write as _;

/// The usual number of headers in a write's response.
const HEADERS_USUAL: usize = 12;

thread_local! {
    /// The emptied map of this thread's latest request.
    static SPARE: Cell<Option<HeaderMap>> = const { Cell::new(None) };
}

/// An empty map for a response. hyper parses the next request into it, so the maps circulate without allocations.
pub(crate) fn for_response() -> HeaderMap {
    let mut headers = SPARE.take().unwrap_or_default();
    headers.reserve(HEADERS_USUAL);
    headers
}

/// Keeps the map of a completed request for [`for_response`].
pub(crate) fn recycle(mut headers: HeaderMap) {
    headers.clear();
    SPARE.set(Some(headers));
}

/// Whether a request has a header. Comparing a dozen names is cheaper than the hash of `contains_key`.
#[inline]
pub(crate) fn has(headers: &HeaderMap, name: &HeaderName) -> bool {
    headers.keys().any(|present| present == name)
}

/// As `HeaderMap::get`, but faster for a header that most requests lack.
#[inline]
pub(crate) fn get_rare<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a HeaderValue> {
    if has(headers, name) { headers.get(name) } else { None }
}

/// Sets a header. The value must be ASCII.
pub(crate) fn set(headers: &mut HeaderMap, name: HeaderName, value: impl Display) {
    // Avoid allocating a string for short values.
    let mut short = [0; 64];
    let mut rest = &mut short[..];
    let fits = write!(rest, "{value}").is_ok();
    let left = rest.len();
    let value = match fits {
        true => HeaderValue::from_bytes(&short[..short.len() - left]),
        false => HeaderValue::try_from(value.to_string()),
    };
    if let Ok(value) = value {
        headers.insert(name, value);
    }
}

/// As [`set`], without the formatter, which pads one character at a time.
pub(crate) fn set_offset(headers: &mut HeaderMap, name: HeaderName, offset: Offset) {
    let mut buffer = itoa::Buffer::new();
    let digits = buffer.format(offset.0).as_bytes();
    let mut padded = [b'0'; 20];
    padded[20 - digits.len()..].copy_from_slice(digits);
    headers.insert(name, HeaderValue::from_bytes(&padded).expect("digits are a header value"));
}

/// Sets a header to a number, faster than [`set`].
pub(crate) fn set_number(headers: &mut HeaderMap, name: HeaderName, number: u64) {
    headers.insert(name, decimal(number));
}

/// Unlike `HeaderValue::from`, this allocates once, and not at all for one digit.
pub(crate) fn decimal(number: u64) -> HeaderValue {
    if number < 10 {
        return HeaderValue::from_static(&"0123456789"[number as usize..][..1]);
    }
    HeaderValue::from_str(itoa::Buffer::new().format(number)).expect("digits are a header value")
}

/// Reports how many replicas had synced the write, out of how many, as an RFC 9651 dictionary.
pub(crate) fn durability(headers: &mut HeaderMap, durability: Durability) {
    let usual = match (durability.synced, durability.of) {
        (1, 1) => const { HeaderValue::from_static("synced=1, of=1") },
        (2, 3) => const { HeaderValue::from_static("synced=2, of=3") },
        (3, 3) => const { HeaderValue::from_static("synced=3, of=3") },
        (synced, of) => return set(headers, names::HIGHWATER_DURABILITY, format_args!("synced={synced}, of={of}")),
    };
    headers.insert(names::HIGHWATER_DURABILITY, usual);
}

/// Returns a header's single value, trimmed.
///
/// # Errors
/// `code` if it is repeated or not ASCII.
pub(crate) fn single<'a>(headers: &'a HeaderMap, name: &HeaderName, code: Code) -> Result<Option<&'a str>, Error> {
    let mut values = headers.get_all(name).iter();
    let Some(value) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(Error::new(code, format!("{name} must not be repeated")));
    }
    let text = value.to_str().map_err(|_| Error::new(code, format!("{name} must be visible ASCII")))?;
    Ok(Some(text.trim_ascii()))
}

/// Whether the client waits for `100 Continue` before it sends the body.
pub(crate) fn expects_continue(headers: &HeaderMap) -> bool {
    get_rare(headers, &header::EXPECT).is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recycled_map_echoes_no_request_header() {
        recycle(HeaderMap::from_iter([(header::AUTHORIZATION, HeaderValue::from_static("Bearer secret"))]));
        assert!(for_response().is_empty());
    }

    #[test]
    fn fast_number_formatting_matches_display() {
        for number in [0, 7, 10, 1 << 53, u64::MAX] {
            assert_eq!(decimal(number), number.to_string());
            let mut headers = HeaderMap::new();
            set_offset(&mut headers, names::STREAM_OFFSET, Offset(number));
            assert_eq!(headers[names::STREAM_OFFSET], Offset(number).to_string());
        }
    }
}
