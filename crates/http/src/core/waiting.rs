//! Serves the probes of a node that waits for its cluster, and rejects all other requests.

use crate::core::closing::Closing;
use crate::core::connection::Acceptor;
use crate::core::listener::{Listener, ServeError, listen};
use crate::core::options::HttpOptions;
use crate::core::policy::Arrival;
use crate::error::{Code, Error};
use axum::Router;
use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use std::sync::Arc;
use tokio::sync::watch;

/// Serves until the sender of `reason` is dropped.
///
/// # Errors
/// As [`crate::Server::serve`].
pub async fn serve_waiting(
    listeners: Vec<Listener>,
    options: HttpOptions,
    mut reason: watch::Receiver<String>,
) -> Result<(), ServeError> {
    let current = reason.clone();
    let router =
        Router::new().fallback(move |request: Request| std::future::ready(respond(&request, &current.borrow())));
    let acceptor = Acceptor::new(options, Closing::default(), Arc::default());
    let shutdown = async move { while reason.changed().await.is_ok() {} };
    listen(Arc::new(acceptor), Arc::default(), listeners, router.into(), shutdown).await
}

fn respond(request: &Request, reason: &str) -> Response {
    let Arrival { peer, front, .. } = Arrival::of(request.extensions());
    // The reason names peers and spools, and no key can be checked yet.
    let is_operator = front.services.admin && front.client(peer.ip(), request.headers()).is_loopback();
    let message = format!("this node waits for its cluster: {}", if is_operator { reason } else { "see its log" });
    let no_store = [(header::CACHE_CONTROL, "no-store")];
    match request.uri().path() {
        "/healthz" => (no_store, "ok\n").into_response(),
        "/readyz" => (StatusCode::SERVICE_UNAVAILABLE, no_store, message + "\n").into_response(),
        _ => Error::new(Code::NoLeader, message).into_response(),
    }
}
