//! GET and HEAD of immutable resources: chunks and snapshots of one incarnation.
//!
//! An incarnation is one history of a stream: its ID changes when the stream is recreated or the server is restored.
//! The path has that ID and the offset in canonical form, so each resource has one URL and can be cached forever.

use crate::auth::{self, RequestHead};
use crate::core::headers::set;
use crate::error::{Code, Error};
use crate::names;
use crate::service::Service;
use crate::streams::fields;
use crate::streams::json;
use crate::streams::snapshot;
use crate::streams::state::Streams;
use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::BytesMut;
use highwater_base::{Incarnation, Offset};
use highwater_node::{ReadAnswer, ReadRequest};
use highwater_stream::ReadFrom;

/// Chunks end at multiples of this size.
const CHUNK_BYTES: u64 = 4 << 20;

/// `Cache-Control` for immutable responses.
const IMMUTABLE: HeaderValue = HeaderValue::from_static("public, max-age=31536000, immutable");

/// Handles GET and HEAD on an immutable path. `rest` is the part after the incarnation ID.
pub(crate) async fn read<S: Service>(
    app: &Streams<S>,
    path: String,
    incarnation: &str,
    rest: &[String],
    head: &RequestHead,
) -> Result<Response, Error> {
    let [kind, offset] = rest else { return Err(not_found()) };
    if !matches!(kind.as_str(), "chunk" | "snapshot") {
        return Err(not_found());
    }
    if head.uri.query().is_some() {
        return Err(Error::new(Code::QueryNotAccepted, "an immutable path must not have a query string"));
    }
    let incarnation = Incarnation::parse(incarnation).ok_or_else(|| {
        Error::new(Code::InvalidResource, "the incarnation ID must be exactly as the server returned it")
    })?;
    let offset = snapshot::offset(offset)
        .ok()
        .filter(|_| offset.len() == 20)
        .ok_or_else(|| Error::new(Code::InvalidResource, "the offset must be 20 decimal digits"))?;
    if kind == "snapshot" {
        let mark = |headers: &mut HeaderMap| drop(headers.insert(names::STREAM_IMMUTABLE, names::TRUE));
        return snapshot::answer(app, path, Some(incarnation), offset, head, IMMUTABLE, mark).await;
    }
    chunk(app, path, incarnation, offset, head).await
}

fn not_found() -> Error {
    Error::new(Code::NotFound, "the incarnation ID must be followed by chunk/<offset> or snapshot/<offset>")
}

/// Serves the bytes from `offset` to the end of its chunk or to the tail.
async fn chunk<S: Service>(
    app: &Streams<S>,
    path: String,
    incarnation: Incarnation,
    offset: Offset,
    head: &RequestHead,
) -> Result<Response, Error> {
    let end = (offset.0 / CHUNK_BYTES).saturating_add(1).saturating_mul(CHUNK_BYTES);
    let reservation = app.response_budget.wait(end - offset.0, auth::client_id(head)).await;
    let reservation =
        reservation.ok_or_else(|| Error::new(Code::LiveReadBackpressure, Code::LiveReadBackpressure.row().when))?;
    let answer = read_to(app, path, incarnation, offset, end).await?;
    // A chunk is final if it ends below the tail or the stream is closed.
    let marked = answer.closed || !answer.up_to_date;
    let mut headers = HeaderMap::new();
    set(&mut headers, names::STREAM_INCARNATION, answer.incarnation);
    set(&mut headers, names::STREAM_OFFSET, answer.start);
    set(&mut headers, names::STREAM_NEXT_OFFSET, answer.next);
    if marked {
        headers.insert(names::STREAM_IMMUTABLE, names::TRUE);
    }
    if answer.closed {
        headers.insert(names::STREAM_CLOSED, names::TRUE);
    }
    headers.insert(header::CACHE_CONTROL, if marked { IMMUTABLE } else { names::NO_STORE });
    let closed = if answer.closed { ":c" } else { "" };
    let tag = format!("\"{}:{}:{}{closed}\"", answer.incarnation, answer.start.0, answer.next.0);
    set(&mut headers, header::ETAG, &tag);
    if fields::none_match(&head.headers, &tag) {
        return Ok((StatusCode::NOT_MODIFIED, headers).into_response());
    }
    set(&mut headers, header::CONTENT_TYPE, &answer.content_type);
    let json = highwater_node::api::json::is_json(&answer.content_type);
    let body = if json { json::array(&answer.body).into() } else { answer.body };
    if head.method == Method::HEAD {
        set(&mut headers, header::CONTENT_LENGTH, body.len());
        return Ok((StatusCode::OK, headers).into_response());
    }
    Ok((StatusCode::OK, headers, Body::from(reservation.around(body))).into_response())
}

/// Reads up to `end` or the tail, with as many reads as needed.
async fn read_to<S: Service>(
    app: &Streams<S>,
    path: String,
    incarnation: Incarnation,
    offset: Offset,
    end: u64,
) -> Result<ReadAnswer, Error> {
    let request = |from: Offset| ReadRequest {
        path: path.clone(),
        incarnation: Some(incarnation),
        from: ReadFrom::At(from),
        length_max: end - from.0,
        leader: false,
        wait_ms: None,
    };
    let mut answer = app.service.read(request(offset)).await??;
    // A read over many small appends ends early, but the chunk must not depend on how it was written.
    while answer.next.0 < end && !answer.up_to_date {
        let more = app.service.read(request(answer.next)).await??;
        // The next JSON message may cross the boundary, in which case the chunk ends before it.
        if more.next.0 > end || more.body.is_empty() {
            break;
        }
        let mut body = BytesMut::from(answer.body);
        body.extend_from_slice(&more.body);
        answer = ReadAnswer { start: answer.start, body: body.freeze(), ..more };
    }
    Ok(answer)
}
