//! The Amazon SQS JSON protocol, as a second front end over the queue service.
//!
//! `request`, `message`, `attributes` and `signature` parse without I/O. `send`, `receive`, `manage` and `tasks` run the
//! operations through the queue service's [`Call`], which applies the key's scopes, prefixes and plan.

mod action;
mod attributes;
mod authenticate;
mod error;
mod fuzz;
mod identifiers;
mod manage;
mod message;
mod receive;
mod request;
mod send;
mod signature;
mod tasks;

pub use fuzz::parse_sqs_request;

use crate::auth;
use crate::context::Context;
use crate::core::{headers, paths};
use crate::error::Error;
use crate::names;
use crate::queues::{Call, Queues};
use action::Action;
use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, header};
use axum::response::Response;
use bytes::Bytes;
use error::{ErrorCode, SqsError};
use highwater_node::Handle;
use request::{Operation, Parsed};
use serde_json::json;
use signature::Signature;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

const JSON: HeaderValue = HeaderValue::from_static("application/x-amz-json-1.0");
const REQUEST_ID: HeaderName = HeaderName::from_static("x-amzn-requestid");

/// How long a write waits for confirmations. With the search for a primary it stays below 20 seconds.
const CONFIRM_WAIT: Duration = Duration::from_secs(15);

/// The region in the ARNs of a response to an unsigned request.
const DEFAULT_REGION: &str = "us-east-1";

/// The state of the SQS endpoint.
#[derive(Clone)]
pub(crate) struct Sqs {
    context: Context<Handle>,
    queues: Queues,
}

impl Sqs {
    pub(crate) fn new(context: &Context<Handle>, queues: &Queues) -> Self {
        Self { context: context.clone(), queues: queues.clone() }
    }
}

/// Serves a request. It has an `Authority` only in open mode; otherwise its signature is checked here.
pub(crate) async fn dispatch(app: &Sqs, head: &mut Parts, body: Body) -> Response {
    let Some(target) = paths::sqs_action(&head.headers) else { return with_request_id(error::query_protocol()) };
    let result = match Action::named(target) {
        Ok(action) => serve(app, action, head, body).await,
        Err(error) => Err(error),
    };
    finish(result)
}

/// The response to a request that a shared layer rejected.
pub(crate) fn rejection(error: Error) -> Response {
    finish(Err(error.into()))
}

async fn serve(app: &Sqs, action: Action, head: &mut Parts, body: Body) -> Result<Response, SqsError> {
    let began = Instant::now();
    let signature = Signature::parse(&head.headers);
    authenticate::check_before_body(app, head, &signature)?;
    let body = app.queues.read_body(head, body, action.is_send()).await;
    let bytes = body.as_ref().cloned().unwrap_or_default();
    let result = match body {
        Ok(_) => authenticate_and_run(app, action, head, &signature, &bytes).await,
        Err(error) => Err(error.into()),
    };
    match result {
        // Celery workers exit on most errors, so a receive reports temporary trouble as an empty queue.
        Err(error) if action == Action::ReceiveMessage && error.is_temporary() => {
            app.context.counts.degraded_sqs_receives.fetch_add(1, Ordering::Relaxed);
            let wait = match request::parse(action, head.uri.path(), &bytes) {
                Ok(Parsed { operation: Operation::Receive(receive), .. }) => receive.wait_after_error(),
                _ => request::DEFAULT_ERROR_DELAY,
            };
            tokio::select! {
                () = sleep_until(began + wait) => {}
                () = app.context.closing.wait() => {}
            }
            Ok(ok(&json!({})))
        }
        result => result,
    }
}

async fn authenticate_and_run(
    app: &Sqs,
    action: Action,
    head: &mut Parts,
    signature: &Result<Signature, SqsError>,
    body: &Bytes,
) -> Result<Response, SqsError> {
    authenticate::authenticate(app, head, signature, body).await?;
    let Parsed { queue, operation } = request::parse(action, head.uri.path(), body)?;
    let mut call = Call::new(&app.queues, head, [&queue, ""])?;
    call.confirm_wait = Some(CONFIRM_WAIT);
    call.require(action.scopes())?;
    if action != Action::ListQueues {
        call.require_name(&queue)?;
    }
    if action.is_send() {
        call.admit(body.len() as u64)?;
    }
    let region = signature.as_ref().map_or(DEFAULT_REGION, |signature| signature.region.as_str());
    if action != Action::ReceiveMessage {
        return run(&mut call, operation, region).await;
    }
    let authority = call.authority;
    // Dropping a receive releases its leases.
    tokio::select! {
        biased;
        result = run(&mut call, operation, region) => Ok(auth::until(&app.context.service, authority, result?)),
        error = auth::ended(app.context.service.clone(), authority.clone()) => Err(error.into()),
        () = app.context.closing.wait() => Err(SqsError::new(ErrorCode::ServiceUnavailable, "this node is shutting down")),
    }
}

async fn run(call: &mut Call<'_>, operation: Operation, region: &str) -> Result<Response, SqsError> {
    let output = match operation {
        Operation::Receive(requested) => return receive::receive(call, &requested, region).await,
        Operation::Send(message) => send::send(call, *message).await?,
        Operation::SendBatch(entries) => send::send_batch(call, entries).await?,
        Operation::Settle(change) => receive::settle(call, change).await?,
        Operation::SettleBatch(entries) => receive::settle_batch(call, entries).await?,
        Operation::Manage(operation) => Box::pin(manage::run(call, operation, region)).await?,
        Operation::Task(operation) => Box::pin(tasks::run(call, operation, region)).await?,
    };
    Ok(ok(&output))
}

fn ok(output: &serde_json::Value) -> Response {
    Response::new(Body::from(output.to_string()))
}

fn finish(result: Result<Response, SqsError>) -> Response {
    let mut response = result.unwrap_or_else(SqsError::render);
    response.headers_mut().insert(header::CONTENT_TYPE, JSON);
    with_request_id(response)
}

fn with_request_id(mut response: Response) -> Response {
    headers::set_number(response.headers_mut(), REQUEST_ID, RandomState::new().hash_one(()));
    response.headers_mut().insert(header::CACHE_CONTROL, names::NO_STORE);
    response
}
