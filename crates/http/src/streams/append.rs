//! POST on a stream: appends bytes, claims a producer epoch (which fences the previous writer), or closes the stream.

use crate::auth::RequestHead;
use crate::core::body;
use crate::core::headers;
use crate::error::{Code, Error};
use crate::service::Service;
use crate::streams::fields;
use crate::streams::json::{self, JsonError};
use crate::streams::state::Streams;
use crate::streams::{owner, response};
use axum::body::Body;
use axum::http::HeaderMap;
use axum::response::Response;
use bytes::Bytes;
use highwater_base::Incarnation;
use highwater_node::api::json::{BOUNDARY, is_json};
use highwater_stream::{Append, BodyFault, ProducerKey, StreamRejection};
use hyper::body::Body as _;

/// The body size from which the producer key is checked before the body is read. Above it, the check is cheaper than
/// the transfer.
const EARLY_BYTES_MIN: u64 = 64 << 10;

/// The parsed headers of an append.
#[derive(Default)]
struct AppendHead {
    incarnation: Option<Incarnation>,
    producer: Option<ProducerKey>,
    content_type: Option<String>,
    stream_seq: Option<String>,
    close: bool,
    owner_epoch: Option<u64>,
}

impl AppendHead {
    fn parse(headers: &HeaderMap) -> Result<Self, Error> {
        // One pass over the names is cheaper than seven lookups that usually miss.
        if !headers.keys().any(|name| ["stream-", "producer-"].iter().any(|prefix| name.as_str().starts_with(prefix))) {
            return Ok(Self { content_type: fields::content_type(headers)?, ..Self::default() });
        }
        Ok(Self {
            incarnation: fields::incarnation(headers)?,
            producer: fields::producer(headers)?,
            content_type: fields::content_type(headers)?,
            stream_seq: fields::stream_seq(headers)?,
            close: fields::closes(headers)?,
            owner_epoch: fields::owner_epoch(headers)?,
        })
    }
}

/// Handles POST on a stream. The protocol fixes the order of checks: headers, routing, a retry or key conflict that the
/// headers already show, backpressure, body, and last the checks against the stream's state.
pub(crate) async fn append<S: Service>(
    app: &Streams<S>,
    path: String,
    head: &RequestHead,
    body: Body,
) -> Result<Response, Error> {
    let requested = AppendHead::parse(&head.headers)?;
    app.service.route(&path)?;
    if let (Some(incarnation), Some(key)) = (requested.incarnation, &requested.producer)
        && (headers::expects_continue(&head.headers) || body.size_hint().exact() >= Some(EARLY_BYTES_MIN))
        && let Some(earlier) = Box::pin(app.service.early(&path, incarnation, key)).await?
    {
        return response::write(earlier, head);
    }
    let whole = app.read_body(body, head).await?;
    let digest = requested.producer.as_ref().and_then(|key| key.digest);
    let digest_matches = body::digest_matches(&whole.bytes, digest).await;
    let is_json = requested.content_type.as_deref().is_some_and(is_json);
    let (body, fault) = if is_json { Box::pin(messages(whole.bytes)).await } else { (whole.bytes, None) };
    let body_fault = if digest_matches { fault.map(JsonError::kind) } else { Some(BodyFault::DigestMismatch) };
    let append = Append {
        incarnation: requested.incarnation,
        producer: requested.producer,
        body_fault,
        content_type: requested.content_type,
        stream_seq: requested.stream_seq,
        close: requested.close,
        body,
    };
    let operation = owner::append(app, append, requested.owner_epoch);
    let answer = app.service.write(path, operation, whole.admission).await?;
    if let (Err(StreamRejection::InvalidJson), Some(fault)) = (&answer.result, fault) {
        return Err(Error::new(Code::InvalidJson, fault.to_string()));
    }
    response::write(answer, head)
}

/// Splits a JSON body into messages. For an invalid body, only the fault is passed on, and the stream decides whether
/// to report it.
async fn messages(body: Bytes) -> (Bytes, Option<JsonError>) {
    if body.is_empty() {
        return (body, None);
    }
    match json::messages(body).await {
        Ok(messages) => (messages, None),
        Err(fault) => (Bytes::from_static(&[BOUNDARY]), Some(fault)),
    }
}
