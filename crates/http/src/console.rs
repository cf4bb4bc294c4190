//! The web console's files, built from `console/`. They hold no data and need no key.

use axum::Router;
use axum::http::header::{ACCEPT, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method};
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::get;

const PAGE: &str = include_str!("../console/index.html");

const FILES: [(&str, &str, &str); 5] = [
    ("/console", "text/html; charset=utf-8", PAGE),
    ("/console/", "text/html; charset=utf-8", PAGE),
    ("/console/console.js", "text/javascript; charset=utf-8", include_str!("../console/console.js")),
    ("/console/console.css", "text/css; charset=utf-8", include_str!("../console/console.css")),
    ("/console/licenses.txt", "text/plain; charset=utf-8", include_str!("../console/licenses.txt")),
];

const POLICY: &str = "default-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

pub(crate) fn routes() -> Router {
    FILES.into_iter().fold(Router::new(), |router, (path, content_type, body)| {
        let headers = [(CONTENT_TYPE, content_type), (CACHE_CONTROL, "no-cache"), (CONTENT_SECURITY_POLICY, POLICY)];
        router.route(path, get((headers, body)))
    })
}

fn is_browser_at_root(method: &Method, path: &str, headers: &HeaderMap) -> bool {
    path == "/"
        && method == Method::GET
        && headers.get(ACCEPT).is_some_and(|accept| accept.as_bytes().starts_with(b"text/html"))
}

/// Whether the console responds to this request.
pub(crate) fn serves(head: &Parts) -> bool {
    FILES.iter().any(|(path, ..)| *path == head.uri.path())
        || is_browser_at_root(&head.method, head.uri.path(), &head.headers)
}

/// Sends a browser from `/` to the console.
pub(crate) fn redirect(head: &Parts) -> Option<Response> {
    is_browser_at_root(&head.method, head.uri.path(), &head.headers).then(|| Redirect::to("/console").into_response())
}
