//! PUT: creates a stream, or confirms one with the same settings.

use crate::auth::{Authority, RequestHead};
use crate::context::Context;
use crate::error::{Code, Error};
use crate::service::Service;
use crate::streams::expired_branch;
use crate::streams::expiry;
use crate::streams::fields;
use crate::streams::fork;
use crate::streams::json::{self, JsonError};
use crate::streams::response;
use crate::streams::state::Streams;
use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use highwater_control::{Resource, Scope};
use highwater_node::Handle;
use highwater_node::api::json::is_json;
use highwater_node::api::usage::LimitReservation;
use highwater_stream::fork::Request;
use highwater_stream::owner::DATABASE_CONTENT_TYPE;
use highwater_stream::{Create, Operation};

/// The default content type of a stream.
const CONTENT_TYPE_DEFAULT: &str = "application/octet-stream";

/// Handles PUT on a stream.
pub(crate) async fn create<S: Service>(
    app: &Streams<S>,
    path: String,
    head: &RequestHead,
    body: Body,
) -> Result<Response, Error> {
    let headers = &head.headers;
    if fields::has_producer_headers(headers) {
        return Err(Error::new(Code::InvalidProducer, "producer headers are not allowed when creating a stream"));
    }
    let incarnation = fields::incarnation(headers)?;
    let closed = fields::closes(headers)?;
    let content_type = fields::content_type(headers)?;
    let fork = fork::parse(headers)?;
    let expiry = expiry::parse(headers)?;
    app.service.route(&path)?;
    let _reservation = match app.of_node() {
        Some(node) => reserve(&node.service, &path, head).await?,
        None => LimitReservation::default(),
    };
    if let Some(fork) = fork {
        let node = app.of_node().ok_or_else(|| Error::unsupported("forks"))?;
        return create_fork(node, path, Request { content_type, expiry, closed, incarnation, ..fork }, head, body)
            .await;
    }
    let content_type = content_type.unwrap_or_else(|| CONTENT_TYPE_DEFAULT.to_owned());
    if let Some(node) = app.of_node().filter(|_| content_type == DATABASE_CONTENT_TYPE) {
        expired_branch::check(&node.service, &path).await?;
    }
    let whole = app.read_body(body, head).await?;
    let body = if is_json(&content_type) { messages(whole.bytes).await? } else { whole.bytes };
    let operation = Operation::Create(Create {
        content_type,
        closed,
        incarnation,
        new_incarnation: app.service.issue_incarnation(),
        expiry,
        body,
    });
    let answer = app.service.write(path, operation, whole.admission).await?;
    response::write(answer, head)
}

/// Counts a new stream against the account that owns its bucket, whichever key creates it.
pub(super) async fn reserve(node: &Handle, path: &str, head: &RequestHead) -> Result<LimitReservation, Error> {
    let Some(account) = Authority::of(head)?.view.owner_of(path) else { return Ok(LimitReservation::default()) };
    match node.reserve(&account.name, Resource::Streams, 1).await {
        Ok(reservation) => Ok(reservation),
        Err(_) if node.head(path).await?.is_ok() => Ok(LimitReservation::default()),
        Err(reached) => Err(Error::new(Code::LimitReached, reached.0)),
    }
}

/// The initial messages of a JSON stream. An empty body or array has none.
async fn messages(body: Bytes) -> Result<Bytes, Error> {
    if body.is_empty() {
        return Ok(body);
    }
    match json::messages(body).await {
        Ok(messages) => Ok(messages),
        Err(JsonError::Empty) => Ok(Bytes::new()),
        Err(fault) => Err(Error::new(Code::InvalidJson, fault.to_string())),
    }
}

async fn create_fork(
    app: &Context<Handle>,
    path: String,
    mut request: Request,
    head: &RequestHead,
    body: Body,
) -> Result<Response, Error> {
    let reader = Authority::of(head)?.permit(&[Scope::Read], &request.source)?;
    let whole = app.read_body(body, head).await?;
    reader.recheck(&*app.guard.view()?, app.service.wall())?;
    if request.content_type.is_none() && !whole.bytes.is_empty() {
        // The body is parsed by the source's content type, so pin that type in the request. On a retry the source may
        // be gone, and the existing fork gives the type.
        let known = match app.service.head(&request.source).await? {
            Err(_) => app.service.head(&path).await?,
            source => source,
        };
        request.content_type = Some(known.map_or(CONTENT_TYPE_DEFAULT.to_owned(), |stream| stream.content_type));
    }
    let body =
        if request.content_type.as_deref().is_some_and(is_json) { messages(whole.bytes).await? } else { whole.bytes };
    response::write(app.service.fork(path, request, body, whole.admission).await?, head)
}
