//! Routes requests to method handlers.

use crate::call::Call;
use crate::context::Context;
use crate::error::{Error, Name, Result};
use crate::methods::{self, Method, Verb};
use crate::{compression, dpop, moderator, names, oauth, pages, proxy};
use axum::Router;
use axum::extract::{Path, Request, State};
use axum::http::{self, HeaderName, HeaderValue, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get};
use highwater_http::cors::Policy;
use std::sync::Arc;

/// Any web origin is allowed, because XRPC requests are authenticated by bearer tokens, never by cookies.
static CORS: Policy = Policy {
    methods: "GET, HEAD, POST, OPTIONS",
    request_headers: "Authorization, Content-Type, DPoP, Atproto-Proxy, Atproto-Accept-Labelers, If-None-Match",
    exposed: HeaderValue::from_static(
        "DPoP-Nonce, WWW-Authenticate, RateLimit-Limit, RateLimit-Remaining, RateLimit-Reset, RateLimit-Policy, \
         Retry-After, ETag, Atproto-Repo-Rev, Atproto-Content-Labelers, Atproto-Upstream-Lag",
    ),
    preflight_seconds: 86_400,
};

/// All routes: `/xrpc/`, `/oauth/`, the well-known files and the plain pages.
pub fn router(context: Arc<Context>) -> Router {
    Router::new()
        .route("/xrpc/{method}", any(xrpc))
        .route("/.well-known/did.json", get(names::did_document))
        .route("/.well-known/atproto-did", get(names::handle_did))
        .route("/tls-check", get(names::tls_check))
        .route("/robots.txt", get(pages::robots))
        .route("/", get(names::root))
        .merge(oauth::routes())
        .layer(middleware::from_fn_with_state(Arc::clone(&context), cors_and_dpop_nonce))
        .with_state(context)
}

/// Middleware for every route, which handles CORS and DPoP nonces.
async fn cors_and_dpop_nonce(State(context): State<Arc<Context>>, request: Request, next: Next) -> Response {
    let needs_nonce = request.headers().contains_key(dpop::HEADER) || request.uri().path().starts_with("/oauth/");
    let mut response = match *request.method() {
        http::Method::OPTIONS => CORS.preflight(request.headers().get(header::ACCESS_CONTROL_REQUEST_HEADERS)),
        _ => next.run(request).await,
    };
    CORS.allow_all(response.headers_mut());
    if needs_nonce && let Ok(nonce) = HeaderValue::try_from(context.proofs.nonce(context.clock.monotonic())) {
        response.headers_mut().insert("dpop-nonce", nonce);
    }
    response
}

async fn xrpc(State(context): State<Arc<Context>>, Path(nsid): Path<String>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let accepts_gzip = compression::is_accepted(&head.headers);
    let call = Call::new(Arc::clone(&context), head, body);
    let client = call.party();
    let response = dispatch(&nsid, call).await.unwrap_or_else(IntoResponse::into_response);
    compression::compress(response, accepts_gzip, &context.encoders, client)
}

async fn dispatch(nsid: &str, mut call: Call) -> Result {
    let method = methods::find(nsid);
    let operator = method.filter(|method| method.is_operators() && call.uses_basic_auth()).map(|_| call.admin());
    let rate = call.context.limits.request(call.party(), call.context.clock.wall())?;
    let outcome = async move {
        operator.transpose()?;
        call.is_moderator = moderator::authenticate(&call.context, &call.head, nsid).await?;
        if proxy::handles(&call, nsid, method.is_some())? {
            return Box::pin(proxy::forward(call, nsid)).await;
        }
        let method =
            method.ok_or_else(|| Error::new(Name::MethodNotImplemented, "this XRPC method is not implemented"))?;
        handle(method, call).await
    };
    let mut response = outcome.await.unwrap_or_else(IntoResponse::into_response);
    for (name, value) in rate.iter().flat_map(crate::limits::Rate::headers) {
        response.headers_mut().entry(name).or_insert(value);
    }
    Ok(response)
}

async fn handle(method: &Method, call: Call) -> Result {
    let fits = match method.verb {
        Verb::Query => matches!(call.head.method, http::Method::GET | http::Method::HEAD),
        Verb::Procedure => call.head.method == http::Method::POST,
        Verb::Subscription => call.head.method == http::Method::GET,
    };
    if !fits {
        let allowed: (HeaderName, HeaderValue) = (header::ALLOW, HeaderValue::from_static(method.verb.allowed()));
        return Err(Error::new(Name::MethodNotAllowed, "wrong HTTP method for this XRPC method; see the Allow header")
            .with(allowed.0, allowed.1));
    }
    (method.answer)(call).await
}
