//! Passes each request of a connection to axum's router, or directly to its handler on hot paths.

use crate::core::paths::{below_streams, is_queue_api, is_sqs, is_xrpc};
use crate::core::policy::Arrival;
use crate::core::wakeups::IncomingBody;
use axum::Router;
use axum::body::Body;
use axum::http::Request;
use axum::response::Response;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use tower::ServiceExt;

/// The future of a response.
pub(crate) type ResponseFuture = Pin<Box<dyn Future<Output = Result<Response, Infallible>> + Send>>;

/// Serves a request without axum's router.
type Direct = dyn Fn(Request<IncomingBody>, Arrival) -> ResponseFuture + Send + Sync;

/// All routes. Hot paths bypass axum's router, whose layers cost about as much as the rest of a small append.
#[derive(Clone)]
pub(crate) struct Routes {
    pub others: Router,
    /// Serves the paths of `is_direct`. Without it, the router serves them too.
    pub direct: Option<Arc<Direct>>,
}

impl From<Router> for Routes {
    fn from(others: Router) -> Self {
        Self { others, direct: None }
    }
}

impl Routes {
    /// Routes a request.
    pub(crate) fn answer(&self, mut request: Request<IncomingBody>, arrival: Arrival) -> ResponseFuture {
        match &self.direct {
            Some(direct) if is_direct(&request) => direct(request, arrival),
            _ => {
                request.extensions_mut().insert(arrival);
                Box::pin(self.others.clone().oneshot(request.map(Body::new)))
            }
        }
    }
}

/// Whether a request bypasses the router.
fn is_direct(request: &Request<IncomingBody>) -> bool {
    let path = request.uri().path();
    below_streams(path).is_some()
        || is_queue_api(path)
        || is_xrpc(path)
        || is_sqs(request.method(), path, request.headers())
}
