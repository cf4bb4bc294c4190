//! The WebSocket opening handshake (RFC 6455, section 4.2).

use crate::error::{Error, Name, Result};
use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, Response, StatusCode, header};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use hyper::upgrade::OnUpgrade;

/// The WebSocket protocol version.
const VERSION: &str = "13";

/// Validates an upgrade request, and returns the pending upgrade and the response that accepts it.
/// # Errors
/// `UpgradeRequired` if it is not an upgrade; `InvalidRequest` if it is malformed.
pub fn accept(head: &mut Parts) -> Result<(OnUpgrade, Response<Body>)> {
    let lists = |name: HeaderName, word: &str| {
        let values = head.headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
        values.flat_map(|value| value.split(',')).any(|part| part.trim().eq_ignore_ascii_case(word))
    };
    let connection = head.extensions.get::<OnUpgrade>().is_some();
    if !connection || !lists(header::CONNECTION, "upgrade") || !lists(header::UPGRADE, "websocket") {
        let required = Error::new(Name::UpgradeRequired, "this method requires a WebSocket over HTTP/1.1");
        return Err(required
            .with(header::UPGRADE, HeaderValue::from_static("websocket"))
            .with(header::CONNECTION, HeaderValue::from_static("upgrade")));
    }
    if head.headers.get(header::SEC_WEBSOCKET_VERSION).is_none_or(|version| version != VERSION) {
        let version = HeaderValue::from_static(VERSION);
        return Err(Error::invalid("Sec-WebSocket-Version must be 13").with(header::SEC_WEBSOCKET_VERSION, version));
    }
    let key = head.headers.get(header::SEC_WEBSOCKET_KEY).map(HeaderValue::as_bytes);
    let is_valid = |key: &&[u8]| BASE64_STANDARD.decode(key).is_ok_and(|nonce| nonce.len() == 16);
    let key = key.filter(is_valid).ok_or_else(|| Error::invalid("Sec-WebSocket-Key must hold 16 bytes in base64"))?;
    let accepted = tungstenite::handshake::derive_accept_key(key);
    let upgrade = head.extensions.remove::<OnUpgrade>();
    let upgrade =
        upgrade.ok_or_else(|| Error::new(Name::UpgradeRequired, "cannot upgrade this connection to a WebSocket"))?;
    let response = Response::builder()
        .status(StatusCode::SWITCHING_PROTOCOLS)
        .header(header::CONNECTION, "upgrade")
        .header(header::UPGRADE, "websocket")
        .header(header::SEC_WEBSOCKET_ACCEPT, accepted)
        .body(Body::empty());
    Ok((upgrade, response.map_err(|_| Error::new(Name::InternalServerError, "cannot build the handshake response"))?))
}
