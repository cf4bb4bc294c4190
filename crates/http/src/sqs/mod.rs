//! The Amazon SQS protocols, as a second front end over the queue service. The actions take and return JSON; `form`
//! and `xml` translate the Query protocol to and from that.
//!
//! `request`, `message`, `attributes` and `signature` parse without I/O. `send`, `receive`, `manage` and `tasks` run the
//! operations through the queue service's [`Call`], which applies the key's scopes, prefixes and plan.

mod action;
mod attributes;
mod authenticate;
mod error;
mod form;
mod fuzz;
mod identifiers;
mod manage;
mod message;
mod receive;
mod request;
mod send;
mod signature;
mod tasks;
mod xml;

pub use fuzz::parse_sqs_request;

use crate::auth::{self, RequestHead};
use crate::context::Context;
use crate::core::metrics::Work;
use crate::core::{headers, paths};
use crate::error::Error;
use crate::names;
use crate::queues::{Call, Queues};
use action::Action;
use axum::body::Body;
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
const XML: HeaderValue = HeaderValue::from_static("text/xml");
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
pub(crate) async fn dispatch(app: &Sqs, head: &mut RequestHead, body: Body) -> Response {
    let began = Instant::now();
    let request_id = new_request_id();
    let signature = Signature::parse(&head.headers);
    let (action, body) = match read(app, head, &signature, body).await {
        Ok(read) => read,
        Err(error) => return finish(head, request_id, Err(error)),
    };
    let result = match serve(app, action, head, &signature, body, began).await {
        Ok(response) if paths::is_sqs_query(&head.headers) => to_xml(action, response, request_id).await,
        result => result,
    };
    let mut response = finish(head, request_id, result);
    if paths::is_sqs_query(&head.headers) && (action.is_send() || action == Action::ReceiveMessage) {
        response.extensions_mut().insert(if action.is_send() { Work::Send } else { Work::Wait });
    }
    response
}

/// The response to a request that a shared layer rejected.
pub(crate) fn rejection(head: &RequestHead, error: Error) -> Response {
    finish(head, new_request_id(), Err(error.into()))
}

/// A request's action and body. The action of a JSON request is known even if its body cannot be read.
async fn read(
    app: &Sqs,
    head: &RequestHead,
    signature: &Result<Signature, SqsError>,
    body: Body,
) -> Result<(Action, Result<Bytes, Error>), SqsError> {
    let target = paths::sqs_action(&head.headers).map(Action::named).transpose()?;
    authenticate::check_before_body(app, head, signature)?;
    let body = app.queues.read_body(head, body, target.is_none_or(Action::is_send)).await;
    if let Some(action) = target {
        return Ok((action, body));
    }
    let form = body?;
    Ok((form::action(&form)?, Ok(form)))
}

fn parse(action: Action, head: &RequestHead, body: &[u8]) -> Result<Parsed, SqsError> {
    let json = if paths::is_sqs_query(&head.headers) { &form::to_json(body)?[..] } else { body };
    request::parse(action, head.uri.path(), json)
}

/// An XML body. It keeps the JSON that it replaces, which holds the response's share of the memory budget.
struct Translated {
    xml: Vec<u8>,
    _json: Bytes,
}

impl AsRef<[u8]> for Translated {
    fn as_ref(&self) -> &[u8] {
        &self.xml
    }
}

async fn to_xml(action: Action, response: Response, request_id: u64) -> Result<Response, SqsError> {
    let json = axum::body::to_bytes(response.into_body(), usize::MAX).await.map_err(|_| SqsError::unexpected())?;
    let output = serde_json::from_slice(&json).map_err(|_| SqsError::unexpected())?;
    let xml = xml::response(&format!("{action:?}"), output, request_id);
    Ok(Response::new(Bytes::from_owner(Translated { xml, _json: json }).into()))
}

async fn serve(
    app: &Sqs,
    action: Action,
    head: &mut RequestHead,
    signature: &Result<Signature, SqsError>,
    body: Result<Bytes, Error>,
    began: Instant,
) -> Result<Response, SqsError> {
    let bytes = body.as_ref().cloned().unwrap_or_default();
    let result = match body {
        Ok(_) => authenticate_and_run(app, action, head, signature, &bytes).await,
        Err(error) => Err(error.into()),
    };
    match result {
        // Celery workers exit on most errors, so a receive reports temporary trouble as an empty queue.
        Err(error) if action == Action::ReceiveMessage && error.is_temporary() => {
            app.context.counts.degraded_sqs_receives.fetch_add(1, Ordering::Relaxed);
            let wait = match parse(action, head, &bytes) {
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
    head: &mut RequestHead,
    signature: &Result<Signature, SqsError>,
    body: &Bytes,
) -> Result<Response, SqsError> {
    authenticate::authenticate(app, head, signature, body).await?;
    let Parsed { queue, operation } = parse(action, head, body)?;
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

fn new_request_id() -> u64 {
    RandomState::new().hash_one(())
}

fn finish(head: &RequestHead, request_id: u64, result: Result<Response, SqsError>) -> Response {
    let is_query = paths::is_sqs_query(&head.headers);
    let mut response = result.unwrap_or_else(|error| error.render(is_query, request_id));
    response.headers_mut().insert(header::CONTENT_TYPE, if is_query { XML } else { JSON });
    headers::set_number(response.headers_mut(), REQUEST_ID, request_id);
    response.headers_mut().insert(header::CACHE_CONTROL, names::NO_STORE);
    response
}
