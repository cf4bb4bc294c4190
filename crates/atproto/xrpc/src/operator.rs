//! The `/v1/pds` management API.
//!
//! The server that mounts these routes must authenticate requests first. Bodies are JSON, and errors have the same form
//! as in its other management routes: `{"error":{"code","message"}}`.

mod accounts;
mod check_relay;
mod identity;
mod import;
mod status;
mod takeover;

pub(crate) use status::back_up_leader;
pub use status::status;

pub(crate) use crate::call::blocking;
use crate::context::Context;
use crate::error::{self, Name};
use axum::body::{Body, to_bytes};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get, post};
use axum::{Json, Router};
use highwater_api::Code;
use highwater_host::{BackupError, CommitError, Host, ReadError, Refused};
use highwater_pds::relay::delivery::Lookup;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::sync::Arc;

/// The request body limit. The largest body is a handle and a password.
const BODY_BYTES_MAX: usize = 64 << 10;

/// The outcome of a crawl request to one relay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CrawlOutcome {
    /// The relay.
    pub url: String,
    /// `asked`, `recent` (skipped because it was just asked), `refused` or `failed`.
    pub outcome: &'static str,
    /// Human-readable details.
    pub message: Option<String>,
}

/// Sends crawl requests to relays.
pub trait Announcer: Send + Sync + 'static {
    /// Asks each relay to crawl this server and waits for the responses. `force` includes relays that were asked
    /// recently.
    fn announce(&self, host: &Host, force: bool) -> Vec<CrawlOutcome>;

    /// A JSON list of [`highwater_api::pds_status::Relay`], for the status.
    fn relays(&self) -> Value;

    /// For each relay that does not read the firehose, the reason and the remedy.
    fn problems(&self) -> Vec<String> {
        Vec::new()
    }

    /// For each relay that may or may not have the latest events, the reason and how to find out.
    fn notices(&self) -> Vec<String> {
        Vec::new()
    }

    /// Whether a relay has dropped the events of an active account.
    fn lacks_accounts(&self) -> bool {
        false
    }

    /// Every active account has been sent again, with its identity.
    fn accounts_resent(&self) {}

    /// A resync has left out the erased and inactive accounts, so the relays are asked about those.
    fn compare_hidden_accounts(&self) {}

    /// Asks the relay with this URL about an account, and waits for the response. `None` if it is not configured.
    fn look_up(&self, _relay: &str, _did: &str) -> Option<Lookup> {
        None
    }
}

/// The state shared by these handlers.
#[derive(Clone)]
pub(crate) struct Operator {
    pub context: Arc<Context>,
    pub announcer: Arc<dyn Announcer>,
}

/// The routes.
pub fn router(context: Arc<Context>, announcer: Arc<dyn Announcer>) -> Router {
    Router::new()
        .route("/v1/pds/accounts", allow_only("GET, POST", get(accounts::list).post(accounts::create)))
        .route("/v1/pds/accounts/{account}", allow_only("GET", get(accounts::one)))
        .route("/v1/pds/accounts/{account}/{what}", allow_only("POST", post(accounts::change)))
        .route("/v1/pds/accounts/{account}/check-relay", allow_only("POST", post(check_relay::check)))
        .route("/v1/pds/accounts/{account}/disable-2fa", allow_only("POST", post(identity::disable_two_factor)))
        .route("/v1/pds/accounts/{account}/document", allow_only("GET", get(identity::document)))
        .route("/v1/pds/accounts/{account}/handle", allow_only("POST", post(identity::handle)))
        .route("/v1/pds/accounts/{account}/import", allow_only("GET", get(import::state)))
        .route("/v1/pds/accounts/{account}/import-email", allow_only("POST", post(import::email)))
        .route("/v1/pds/accounts/{account}/revoke", allow_only("POST", post(identity::revoke)))
        .route("/v1/pds/accounts/{account}/rotate-key", allow_only("POST", post(identity::rotate_key)))
        .route("/v1/pds/accounts/{account}/sessions", allow_only("GET", get(identity::list_sessions)))
        .route("/v1/pds/accounts/{account}/token", allow_only("POST", post(identity::token)))
        .route("/v1/pds/invites", allow_only("POST", post(identity::invite)))
        .route("/v1/pds/reclaim", allow_only("POST", post(import::reclaim)))
        .route("/v1/pds/recover", allow_only("POST", post(import::recover)))
        .route("/v1/pds/repair", allow_only("POST", post(identity::repair)))
        .route("/v1/pds/takeover/begin", allow_only("POST", post(takeover::begin)))
        .route("/v1/pds/takeover/repository", allow_only("POST", post(takeover::repository)))
        .route("/v1/pds/takeover/blob", allow_only("POST", post(takeover::blob)))
        .route("/v1/pds/takeover/finish", allow_only("POST", post(takeover::finish)))
        .route("/v1/pds/status", allow_only("GET", get(status::status_page)))
        .route("/v1/pds/announce", allow_only("POST", post(status::announce)))
        .route("/v1/pds/backup", allow_only("POST", post(status::backup)))
        .fallback(async || Failure::new(Code::NotFound, "unknown path"))
        .with_state(Operator { context, announcer })
}

/// Adds a 405 response that lists the allowed methods.
fn allow_only<S: Clone + Send + Sync + 'static>(allow: &'static str, methods: MethodRouter<S>) -> MethodRouter<S> {
    methods.fallback(async move || {
        let mut response =
            Failure::new(Code::MethodNotAllowed, format!("method not allowed; use {allow}")).into_response();
        response.headers_mut().insert(header::ALLOW, axum::http::HeaderValue::from_static(allow));
        response
    })
}

/// A management API error.
#[derive(Debug)]
pub(crate) struct Failure {
    code: Code,
    message: String,
}

/// The error codes and statuses used here. Each is also in the server's error table.
pub const CODES: [(&str, u16); 11] = [
    ("INVALID_REQUEST", 400),
    ("NOT_FOUND", 404),
    ("ACCOUNT_NOT_FOUND", 404),
    ("METHOD_NOT_ALLOWED", 405),
    ("ALREADY_EXISTS", 409),
    ("ACCOUNT_STATE", 409),
    ("INTERNAL", 500),
    ("STORED_BYTES_DAMAGED", 500),
    ("PDS_BUSY", 503),
    ("PDS_UNAVAILABLE", 503),
    ("WAL_DISK_PRESSURE", 503),
];

impl Failure {
    pub(crate) fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let mut response = highwater_http::Error::new(self.code, self.message).into_response();
        // The metrics count only the errors of the node's own routes by code.
        response.extensions_mut().remove::<Code>();
        response
    }
}

impl From<CommitError> for Failure {
    fn from(why: CommitError) -> Self {
        let code = match why {
            CommitError::Full => Code::WalDiskPressure,
            CommitError::Overtaken | CommitError::Busy | CommitError::NotLeader => Code::PdsBusy,
            CommitError::Stopped(_) | CommitError::Numbers => Code::PdsUnavailable,
        };
        Self::new(code, why.to_string())
    }
}

/// Unlike XRPC clients, the operator gets the details of the corruption.
fn corrupt(message: String) -> Failure {
    tracing::error!(
        event = "stored_bytes_damaged",
        message,
        "an admin request read corrupt PDS data; restore a backup"
    );
    Failure::new(Code::StoredBytesDamaged, message)
}

impl From<Refused> for Failure {
    fn from(refused: Refused) -> Self {
        let message = refused.to_string();
        match refused {
            Refused::NoAccount => Self::new(Code::AccountNotFound, message),
            Refused::Invalid(_) => Self::new(Code::InvalidRequest, message),
            Refused::Read(ReadError::Unavailable(_)) => Self::new(Code::PdsBusy, message),
            Refused::Turn(highwater_pds::Refused::HeadBlock(_)) | Refused::Read(_) => corrupt(message),
            Refused::Turn(highwater_pds::Refused::Stale(_)) => Self::new(Code::PdsBusy, message),
            Refused::Turn(_) | Refused::Withdrawn(_) => Self::new(Code::AccountState, message),
            Refused::Undrawn(_) => Self::new(Code::Internal, message),
            Refused::Taken(_) => Self::new(Code::AlreadyExists, message),
            Refused::Unsettled(why) => why.into(),
        }
    }
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        let code = match error {
            BackupError::NotEmpty(_) => Code::InvalidRequest,
            BackupError::Checkpoint(_) => Code::PdsUnavailable,
            BackupError::Io { .. } => Code::Internal,
        };
        Self::new(code, error.to_string())
    }
}

impl From<error::Error> for Failure {
    fn from(error: error::Error) -> Self {
        let code = match error.name() {
            Name::NotEnoughResources | Name::UpstreamFailure => Code::PdsBusy,
            Name::AccountTakedown | Name::AccountDeactivated | Name::ExpiredToken => Code::AccountState,
            Name::InternalServerError => Code::Internal,
            _ => Code::InvalidRequest,
        };
        Self::new(code, error.message())
    }
}

pub(crate) type Outcome<T = Response> = Result<T, Failure>;

pub(crate) fn json_response(value: &impl Serialize) -> Response {
    ([(header::CACHE_CONTROL, "no-store")], Json(json!(value))).into_response()
}

/// Reads a JSON body. Unknown fields are rejected.
pub(crate) async fn read<T: DeserializeOwned>(body: Body) -> Outcome<T> {
    read_up_to(body, BODY_BYTES_MAX).await
}

async fn read_up_to<T: DeserializeOwned>(body: Body, bytes_max: usize) -> Outcome<T> {
    let bytes = to_bytes(body, bytes_max).await;
    let bytes =
        bytes.map_err(|error| Failure::new(Code::InvalidRequest, format!("cannot read the request body: {error}")))?;
    let json: &[u8] = if bytes.is_empty() { b"{}" } else { &bytes };
    serde_json::from_slice(json)
        .map_err(|error| Failure::new(Code::InvalidRequest, format!("invalid request body: {error}")))
}

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::CrawlOutcome as Asked;
