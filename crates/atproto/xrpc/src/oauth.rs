//! The OAuth authorization server. `request::oauth` checks its tokens on XRPC requests.
//!
//! A pushed authorization request is not stored until the account's owner has logged in. Until then, it is signed and
//! encoded in its own `request_uri`, except for a long scope.
//!
//! Source: atproto OAuth specification; RFC 6749, 7009, 7523, 7636, 9126, 9207.

mod account;
mod approval;
mod browser;
mod client;
mod consent;
mod login;
mod long_scopes;
mod page;
mod push;
mod reset;
pub(crate) mod sessions;
mod sets;
mod stored_sets;
mod token;

use crate::call::{Call, Received};
use crate::context::Context;
use crate::dpop::ProofError;
use crate::error::{Error, Name};
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use serde_json::{Value, json};
use std::sync::Arc;

/// An error response of RFC 6749.
#[derive(Debug)]
pub(crate) struct Failure {
    status: StatusCode,
    code: &'static str,
    description: String,
    /// Whether the same request may succeed later, although the status does not say so.
    is_temporary: bool,
}

impl Failure {
    fn temporary(self) -> Self {
        Self { is_temporary: true, ..self }
    }

    /// Turns a temporary failure into a 503. Clients drop their session when the token endpoint rejects them.
    fn for_token_endpoint(self) -> Self {
        if !self.is_temporary {
            return self;
        }
        Self { status: StatusCode::SERVICE_UNAVAILABLE, code: "temporarily_unavailable", ..self }
    }
}

type Outcome<T = Response> = Result<T, Failure>;

fn failure(code: &'static str, description: impl Into<String>) -> Failure {
    Failure { status: StatusCode::BAD_REQUEST, code, description: description.into(), is_temporary: false }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let status = StatusCode::from_u16(error.name().row().status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        match error.name() {
            // The operator can undo a lock or a takedown, and neither ends the account's sessions.
            Name::AccountTakedown => failure("invalid_grant", error.message()).temporary(),
            // An account that is only deactivated can use its sessions, so this one was decommissioned.
            Name::ExpiredToken | Name::AuthenticationRequired | Name::AccountDeactivated => {
                failure("invalid_grant", error.message())
            }
            Name::RequestTimeout => failure("invalid_request", error.message()).temporary(),
            _ if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => {
                Self { status, ..failure("temporarily_unavailable", error.message()) }
            }
            _ => failure("invalid_request", error.message()),
        }
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        json_response(self.status, &json!({ "error": self.code, "error_description": self.description }))
    }
}

fn json_response(status: StatusCode, body: &Value) -> Response {
    (status, [(header::CACHE_CONTROL, "no-store")], Json(body)).into_response()
}

/// Verifies the request's DPoP proof, and returns the thumbprint of its key.
fn proof_key(call: &Received) -> Outcome<String> {
    let context = &call.context;
    context.proofs.verify(&call.head, &context.options.public_url, None, &*context.clock).map_err(|error| match error {
        ProofError::Nonce => failure("use_dpop_nonce", "retry with the nonce in the DPoP-Nonce header"),
        ProofError::Invalid(why) => failure("invalid_dpop_proof", why),
        ProofError::Busy => crate::response::busy("too many DPoP proofs; try again in a moment".into()).into(),
    })
}

fn admit(context: Arc<Context>, request: Request) -> Outcome<Call> {
    let (head, body) = request.into_parts();
    let call = Call::new(context, head, body);
    call.context.limits.request(call.party(), call.context.clock.wall())?;
    Ok(call)
}

pub(crate) fn routes() -> Router<Arc<Context>> {
    type Shared = State<Arc<Context>>;
    // Errors are JSON for programs, and pages for people.
    macro_rules! api {
        ($handler:path) => {
            |State(context): Shared, request: Request| async move { $handler(admit(context, request)?).await }
        };
    }
    macro_rules! page {
        ($handler:path) => {
            |State(context): Shared, request: Request| async move {
                let outcome = async { $handler(admit(context, request)?).await };
                outcome.await.unwrap_or_else(|failure| page::error(&failure))
            }
        };
    }
    let account_page = get(page!(account::show)).post(page!(account::submit));
    Router::new()
        .route("/.well-known/oauth-authorization-server", get(server_metadata))
        .route("/.well-known/oauth-protected-resource", get(resource_metadata))
        .route("/oauth/par", post(api!(push::push)))
        .route("/oauth/authorize", get(page!(consent::show)).post(page!(consent::decide)))
        .route("/oauth/token", post(api!(token::exchange)))
        .route("/oauth/revoke", post(api!(token::revoke)))
        .route("/oauth/sessions", account_page.clone())
        .route("/oauth/reset-password", get(page!(reset::show)).post(page!(reset::submit)))
        .route("/account", account_page)
}

/// Replaces the error of a request that no leader completed with a page, if `path` is a page of [`routes`].
pub(crate) fn outage_response(path: &str, error: Response) -> Response {
    if !matches!(path, "/oauth/authorize" | "/oauth/sessions" | "/oauth/reset-password" | "/account") {
        return error;
    }
    let text = "The server could not finish this request. Reload this page in a moment, and resend the form if asked.";
    let mut page = page::render(error.status(), &json!({ "title": "Try again", "error": text }));
    if let Some(delay) = error.headers().get(header::RETRY_AFTER) {
        page.headers_mut().insert(header::RETRY_AFTER, delay.clone());
    }
    page
}

async fn resource_metadata(State(context): State<Arc<Context>>) -> Json<Value> {
    let url = &context.options.public_url;
    Json(
        json!({ "resource": url, "authorization_servers": [url], "bearer_methods_supported": ["header"], "scopes_supported": [] }),
    )
}

async fn server_metadata(State(context): State<Arc<Context>>) -> Json<Value> {
    let url = &context.options.public_url;
    // Clients need the algorithm listed that they chose with the reference PDS. The official one prefers ES256K, which
    // is slower, so other servers do not offer it.
    let was_taken_over = context.host.state(highwater_pds::takeover::last_account).is_some();
    let algorithms: &[&str] = if was_taken_over { &crate::jose::ALGORITHMS } else { &["ES256"] };
    Json(json!({
        "issuer": url,
        "authorization_endpoint": format!("{url}/oauth/authorize"),
        "token_endpoint": format!("{url}/oauth/token"),
        "revocation_endpoint": format!("{url}/oauth/revoke"),
        "pushed_authorization_request_endpoint": format!("{url}/oauth/par"),
        "require_pushed_authorization_requests": true,
        "require_request_uri_registration": true,
        "request_uri_parameter_supported": true,
        "response_types_supported": ["code"],
        "response_modes_supported": ["query", "fragment"],
        "grant_types_supported": ["authorization_code", "refresh_token"],
        "code_challenge_methods_supported": ["S256"],
        "token_endpoint_auth_methods_supported": ["none", "private_key_jwt"],
        "token_endpoint_auth_signing_alg_values_supported": algorithms,
        "dpop_signing_alg_values_supported": algorithms,
        "scopes_supported": ["atproto", "transition:generic", "transition:chat.bsky", "transition:email"],
        "prompt_values_supported": ["none", "login", "consent", "select_account", "create"],
        "subject_types_supported": ["public"],
        "authorization_response_iss_parameter_supported": true,
        "client_id_metadata_document_supported": true,
        "protected_resources": [url],
    }))
}
