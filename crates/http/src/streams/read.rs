//! GET on a stream: catch-up reads, which return existing bytes, and long polls, which wait for new ones.

use crate::auth::{self, RequestHead};
use crate::core::headers::set;
use crate::error::{Code, Error};
use crate::names;
use crate::service::Service;
use crate::streams::chunked::{CHUNK_BYTES, ChunkedBody};
use crate::streams::cursor;
use crate::streams::fields;
use crate::streams::json;
use crate::streams::query::{self, Live, ReadQuery};
use crate::streams::sse;
use crate::streams::state::Streams;
use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use highwater_node::api::json::is_json;
use highwater_node::read_budget::{ClientId, Reservation};
use highwater_node::{ReadAnswer, ReadRequest, Unavailable};
use highwater_stream::{ReadFrom, StreamRejection};

/// The same URL gives other bytes after an append, or once the stream is recreated, so a cache must check the ETag.
const REVALIDATE: HeaderValue = HeaderValue::from_static("public, no-cache");

/// For a long poll whose URL names an offset in one incarnation. It is just long enough for a shared cache to serve the
/// requests that it held back. A reader learns this URL only at the stream's end, so the response is newer than its last.
const COLLAPSE: HeaderValue = HeaderValue::from_static("public, max-age=0, s-maxage=2");

/// Handles GET on a stream.
pub(crate) async fn read<S: Service>(app: &Streams<S>, path: String, head: &RequestHead) -> Result<Response, Error> {
    let incarnation = fields::incarnation(&head.headers)?;
    let query = query::parse(head.uri.query().unwrap_or_default())?;
    let wait_ms = match query.live {
        Live::LongPoll { wait_ms } => Some(wait_ms),
        Live::No | Live::Sse => None,
    };
    let (from, length_max, leader) = (query.from, query.bytes_max, query.leader);
    let request = ReadRequest { path, incarnation, from, length_max, leader, wait_ms };
    if query.live == Live::Sse {
        return sse::read(app, request, &query, head).await;
    }
    let client = auth::client_id(head);
    let answer = match begin(app, request.clone(), client).await? {
        Err(StreamRejection::NotJsonBoundary) => return Err(Box::pin(inside_message(app, request, client)).await),
        answer => answer?,
    };
    let bytes = if S::READS_HOLD_ROOM { 0 } else { answer.body.len() as u64 };
    let reservation = app.response_budget.wait(bytes, client).await;
    let reservation =
        reservation.ok_or_else(|| Error::new(Code::LiveReadBackpressure, Code::LiveReadBackpressure.row().when))?;
    let rest = ChunkedBody::remainder(app, request, client, &answer);
    Ok(render(answer, reservation, rest, &query, head))
}

/// The error for an offset inside a JSON message. It names the next message, so that a client can start near any offset.
async fn inside_message<S: Service>(app: &Streams<S>, request: ReadRequest, client: ClientId) -> Error {
    let error = Error::from(StreamRejection::NotJsonBoundary);
    let Some(node) = app.of_node() else { return error };
    let request = ReadRequest { length_max: CHUNK_BYTES, wait_ms: None, ..request };
    match node.service.next_json_boundary(request, client).await {
        Some(next) => error.with(names::STREAM_NEXT_OFFSET, next),
        None => error,
    }
}

/// Renders a read response. `rest` streams whatever its body does not hold.
fn render<S: Service>(
    answer: ReadAnswer,
    reservation: Reservation,
    rest: Option<ChunkedBody<S>>,
    query: &ReadQuery,
    head: &RequestHead,
) -> Response {
    let live = query.live != Live::No;
    let mut headers = HeaderMap::new();
    set(&mut headers, names::STREAM_NEXT_OFFSET, answer.next);
    set(&mut headers, names::STREAM_INCARNATION, answer.incarnation);
    if answer.up_to_date {
        headers.insert(names::STREAM_UP_TO_DATE, names::TRUE);
    }
    if answer.closed {
        headers.insert(names::STREAM_CLOSED, names::TRUE);
    }
    let ends_live = live && answer.body.is_empty() && answer.closed;
    // A catch-up read ends with a cursor, so that the first long poll can be collapsed too.
    if live && !ends_live || answer.up_to_date && !answer.closed {
        let cursor = cursor::for_poll(cursor::now_s(), query.cursor, answer.incarnation, answer.next);
        set(&mut headers, names::STREAM_CURSOR, cursor);
    }
    if live && answer.body.is_empty() {
        headers.insert(header::CACHE_CONTROL, names::NO_STORE);
        return (StatusCode::NO_CONTENT, headers).into_response();
    }
    let now = query.from == ReadFrom::Now;
    // An empty result soon becomes stale, so it is not cached either.
    let fresh = now || query.leader || answer.body.is_empty() || head.headers.contains_key(names::STREAM_INCARNATION);
    let is_pinned = matches!(query.from, ReadFrom::At(_))
        && query.cursor.is_some_and(|cursor| cursor::is_for(cursor, answer.incarnation));
    let cached = if live && is_pinned { COLLAPSE } else { REVALIDATE };
    headers.insert(header::CACHE_CONTROL, if fresh { names::NO_STORE } else { cached });
    if !fresh {
        // A cache must not serve a conditional request from an unconditional one, which would skip the precondition.
        headers.insert(header::VARY, HeaderValue::from_static("stream-incarnation"));
    }
    if !now {
        let tag = entity_tag(&answer);
        set(&mut headers, header::ETAG, &tag);
        if fields::none_match(&head.headers, &tag) {
            return (StatusCode::NOT_MODIFIED, headers).into_response();
        }
    }
    set(&mut headers, header::CONTENT_TYPE, &answer.content_type);
    let body = if is_json(&answer.content_type) { json::array(&answer.body).into() } else { answer.body };
    let first = reservation.around(body);
    let body = match rest {
        Some(rest) => Body::new(rest.with_first(first)),
        None => Body::from(first),
    };
    (StatusCode::OK, headers, body).into_response()
}

/// An ETag that covers the incarnation ID, the range, and the up-to-date and closed flags.
fn entity_tag(answer: &ReadAnswer) -> String {
    let end = if answer.up_to_date { ":u" } else { "" };
    let closed = if answer.closed { ":c" } else { "" };
    format!("\"{}:{}:{}{end}{closed}\"", answer.incarnation, answer.start.0, answer.next.0)
}

/// Starts a read, which stops waiting at shutdown. For a large result, `body` holds only the first chunk.
async fn begin<S: Service>(
    app: &Streams<S>,
    request: ReadRequest,
    client: ClientId,
) -> Result<Result<ReadAnswer, StreamRejection>, Unavailable> {
    if request.wait_ms.is_none() {
        return app.service.read_begun(request, CHUNK_BYTES, client).await;
    }
    let at_once = ReadRequest { wait_ms: None, ..request.clone() };
    tokio::select! {
        answer = app.service.read_begun(request, CHUNK_BYTES, client) => answer,
        () = app.closing.wait() => app.service.read_begun(at_once, CHUNK_BYTES, client).await,
    }
}
