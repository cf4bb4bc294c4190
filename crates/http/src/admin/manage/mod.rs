//! The admin routes `/v1/keys`, `/v1/accounts` and `/v1/plans`.
//!
//! Bodies are JSON, errors have the stream API's form, and times are milliseconds since the Unix epoch. The router has
//! already authorized the request.

mod accounts;
pub(crate) mod keys;
mod plans;

use crate::admin::state::Admin;
use crate::auth::{Authority, RequestHead};
use crate::context::Context;
use crate::core::headers;
use crate::error::{Code, Error};
use crate::names;
use crate::service::Service;
use axum::Router;
use axum::body::Body;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get, post};
use highwater_control::{Operation, Outcome};
use highwater_node::Durability;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::json;

/// The routes.
pub(crate) fn routes<S: Service>() -> Router<Admin<S>> {
    Router::new()
        .route("/v1/keys", with_allowed_methods("GET, POST", get(keys::list::<S>).post(keys::create::<S>)))
        .route(
            "/v1/keys/{id}",
            with_allowed_methods(
                "GET, PATCH, DELETE",
                get(keys::one::<S>).patch(keys::change::<S>).delete(keys::revoke::<S>),
            ),
        )
        .route("/v1/keys/{id}/sqs", with_allowed_methods("POST", post(keys::create_sqs::<S>)))
        .route("/v1/accounts", with_allowed_methods("GET, POST", get(accounts::list::<S>).post(accounts::create::<S>)))
        .route(
            "/v1/accounts/{name}",
            with_allowed_methods(
                "GET, PATCH, DELETE",
                get(accounts::one::<S>).patch(accounts::change::<S>).delete(accounts::remove::<S>),
            ),
        )
        .route("/v1/plans", with_allowed_methods("GET, POST", get(plans::list::<S>).post(plans::create::<S>)))
        .route(
            "/v1/plans/{name}",
            with_allowed_methods(
                "GET, PATCH, DELETE",
                get(plans::one::<S>).patch(plans::change::<S>).delete(plans::remove::<S>),
            ),
        )
}

/// Adds a 405 response that lists the allowed methods.
pub(super) fn with_allowed_methods<S: Clone + Send + Sync + 'static>(
    allow: &'static str,
    methods: MethodRouter<S>,
) -> MethodRouter<S> {
    methods.fallback(async move || Error::method_not_allowed(allow))
}

/// Reads a JSON body. Unknown fields are rejected, because a misspelled limit would silently not apply.
pub(super) async fn read<S: Service, T: DeserializeOwned>(
    app: &Context<S>,
    head: &RequestHead,
    body: Body,
) -> Result<T, Error> {
    app.read_json(head, body).await
}

/// Proposes a change to the control group, the Raft group that holds keys, accounts and plans.
async fn change<S: Service>(app: &Admin<S>, operation: Operation) -> Result<(Outcome, Durability), Error> {
    let answer = app.service.control(operation).await?;
    Ok((answer.result?, answer.durability))
}

/// Identifies the caller for the log.
pub(super) fn caller_label(head: &RequestHead) -> String {
    let key = head.authority.as_ref().and_then(Authority::key_id);
    key.map_or_else(|| "open mode".to_owned(), |id| id.to_string())
}

fn write_response(status: StatusCode, value: &impl Serialize, durability: Durability) -> Response {
    let mut response = json_response(status, value);
    headers::durability(response.headers_mut(), durability);
    response
}

pub(super) fn json_response(status: StatusCode, value: &impl Serialize) -> Response {
    let kind = (header::CONTENT_TYPE, axum::http::HeaderValue::from_static("application/json"));
    (status, [kind, (header::CACHE_CONTROL, names::NO_STORE)], format!("{}\n", json!(value))).into_response()
}

pub(crate) fn invalid(message: String) -> Error {
    Error::new(Code::InvalidRequest, message)
}

fn internal() -> Error {
    Error::new(Code::Internal, "internal error: unexpected reply type")
}

/// Distinguishes `null` from an absent field. Use it with a default of `None`.
fn present<'de, T: Deserialize<'de>, D: Deserializer<'de>>(deserializer: D) -> Result<Option<T>, D::Error> {
    T::deserialize(deserializer).map(Some)
}
