//! Mounts the PDS routes on the node's listeners.
//!
//! The caller supplies the routers. `/xrpc` and `/.well-known` do their own authentication, while this crate still
//! applies connection limits, the open mode rules and logging. `/v1/pds` requires an admin key, which is checked before
//! its router is called.
//!
//! Every request has a [`ConnectInfo`] with the client's address. An upgraded connection keeps its permit until it
//! closes, and its owner must close it when [`crate::Server::closing`] begins.

use crate::core::paths::is_xrpc;
use crate::core::policy::Arrival;
use crate::error::{Code, Error};
use axum::Router;
use axum::body::Body;
use axum::extract::connect_info::ConnectInfo;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::{Json, extract::Request};
use serde_json::{Value, json};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use tower::ServiceExt;

/// One metric sample.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Number {
    /// Its family's name, without `_total`.
    pub name: &'static str,
    /// `gauge` or `counter`.
    pub kind: &'static str,
    /// Its help text.
    pub help: &'static str,
    /// Its value.
    pub value: u64,
}

/// Supplies a mounted service's part of the status page and the metrics.
pub trait StatusSource: Send + Sync {
    /// Its part of the status; may block for a moment.
    fn status(&self) -> Value;

    /// Its metrics; may block for a moment.
    fn numbers(&self) -> Vec<Number>;

    /// Why the service is unavailable, or `None` if it is serving. Must not block.
    fn unavailable(&self) -> Option<String> {
        None
    }
}

/// The routers of a running service.
#[derive(Clone)]
pub struct Routers {
    /// `/xrpc`, `/oauth`, `/account`, `/.well-known` and `/robots.txt`.
    pub xrpc: Router,
    /// `/v1/pds`.
    pub operator: Router,
}

impl Routers {
    /// Passes a request to the router of its path.
    pub async fn respond(&self, request: Request) -> Response {
        let router = if is_xrpc(request.uri().path()) { &self.xrpc } else { &self.operator };
        match router.clone().oneshot(request).await {
            Ok(response) => response,
            Err(never) => match never {},
        }
    }
}

/// The response to a request for `path` while the service is unavailable.
#[must_use]
pub fn unavailable(path: &str, why: &str) -> Response {
    if is_xrpc(path) {
        // The reason names files and commands, and XRPC callers are anonymous.
        xrpc_error(&Error::new(Code::PdsUnavailable, "the PDS is unavailable"))
    } else {
        Error::new(Code::PdsUnavailable, why.to_owned()).into_response()
    }
}

/// A service mounted next to the node.
#[derive(Clone)]
pub struct Mounted {
    /// Its routers, or the reason why it is unavailable.
    pub routers: Result<Routers, String>,
    /// Its status and metrics.
    pub told: Arc<dyn StatusSource>,
}

impl fmt::Debug for Mounted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.routers.as_ref().map_or_else(|why| why.as_str(), |_| "serves");
        f.debug_tuple("Mounted").field(&state).finish()
    }
}

/// Serves a request for a mounted path.
pub(crate) async fn serve(mounted: Option<&Mounted>, arrival: &Arrival, mut request: Request) -> Response {
    let xrpc = is_xrpc(request.uri().path());
    let Some(mounted) = mounted else {
        let error = Error::new(Code::NotFound, "the PDS is disabled on this server (pds.enabled is false)");
        return if xrpc { xrpc_error(&error) } else { error.into_response() };
    };
    let routers = match &mounted.routers {
        Ok(routers) => routers,
        Err(why) => return unavailable(request.uri().path(), why),
    };
    let client = SocketAddr::new(arrival.client, arrival.peer.port());
    request.extensions_mut().insert(ConnectInfo(client));
    routers.respond(request.map(Body::new)).await
}

/// Renders an error of this crate as an XRPC error response.
pub(crate) fn xrpc_error(error: &Error) -> Response {
    let words = error.code().row().name.split('_').map(|word| {
        let (first, rest) = word.split_at(1);
        format!("{first}{}", rest.to_ascii_lowercase())
    });
    let body = json!({ "error": words.collect::<String>(), "message": error.message() });
    let mut response = (StatusCode::from_u16(error.status()).unwrap_or_default(), Json(body)).into_response();
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, crate::names::NO_STORE);
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
    if let Some(seconds) = error.code().row().retry_after {
        headers.insert(header::RETRY_AFTER, HeaderValue::from(seconds));
    }
    response.extensions_mut().insert(error.code());
    response
}

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::StatusSource as Told;
