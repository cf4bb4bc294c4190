//! Limits on a request's head.
//!
//! For HTTP/1.1 the parser enforces them, responding without a body and closing the connection. HTTP/2 has no limit on
//! the header count and no byte limit that is reported to clients, so they are checked here.

use crate::error::{Code, Error};
use axum::http::request::Parts;

/// The head size limit. It fits a 1 KiB path, every protocol header and a browser's own.
pub(crate) const HEAD_BYTES_MAX: u32 = 64 << 10;

/// The limit on the header count, equal to the HTTP/1.1 parser's.
const HEADERS_MAX: usize = 100;

/// Checks a head against the limits.
///
/// # Errors
/// `REQUEST_HEADERS_TOO_LARGE`.
pub(crate) fn check_head(head: &Parts) -> Result<(), Error> {
    let fields = head.headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum::<usize>();
    let target = head.uri.path().len() + head.uri.query().map_or(0, str::len);
    if head.headers.len() <= HEADERS_MAX && fields + target <= HEAD_BYTES_MAX as usize {
        return Ok(());
    }
    let message = format!("the request exceeds the limit of {HEADERS_MAX} headers or {HEAD_BYTES_MAX} header bytes");
    Err(Error::new(Code::RequestHeadersTooLarge, message))
}
