//! GET with `live=sse`: a response of server-sent events that lasts about a minute.
//!
//! Each client reads existing data on its own, at its connection's pace. At the end of the stream it joins the shared
//! fan-out. A slow client drops out and catches up with its own larger reads, so writers never wait for it.
//!
//! A client needs no thread or task of its own, because its connection polls the response body. Dropping the body
//! leaves the fan-out.
//!
//! Source: Durable Streams protocol, section 5.8.

use crate::auth::{self, RequestHead};
use crate::error::Error;
use crate::names;
use crate::service::Service;
use crate::streams::cursor;
use crate::streams::event_source::{self, EventId};
use crate::streams::fanout::buffer::Event;
use crate::streams::fanout::encode::{Encoder, EventFormat, encode};
use crate::streams::fanout::{Fanouts, Membership, Polled, Reader, reserved_bytes};
use crate::streams::query::ReadQuery;
use crate::streams::state::Streams;
use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use highwater_base::{Incarnation, Offset};
use highwater_node::read_budget::{ClientId, Reservation};
use highwater_node::{ReadAnswer, ReadRequest, Unavailable};
use highwater_stream::{ReadFrom, StreamRejection};
use hyper::body::{Body as HttpBody, Frame};
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::{Instant, Sleep};

/// The most stream bytes in one data event, unless a JSON message is larger.
///
/// This size allows catch-up at full speed. A thousand stalled clients could hold 1 GiB, but the response budget limits
/// that.
const EVENT_BYTES_MAX: u64 = 1 << 20;

/// A response's lifetime. The client then reconnects, which lets caches collapse clients and renews authorization. It
/// is below the one-minute idle timeout of proxies.
const LIFETIME_MS: u64 = 54_000;

/// Jitter on the lifetime, so that clients do not all reconnect at once.
const LIFETIME_JITTER_MS: u64 = 5_000;

/// A read's result, or `None` if the server is stopping.
type Read = Option<Result<Result<ReadAnswer, StreamRejection>, Unavailable>>;

/// Responds to a read with events. `request` must not wait.
///
/// # Errors
/// Those of the first read. A later error ends the response, and the client gets it on reconnecting.
pub(crate) async fn read<S: Service>(
    app: &Streams<S>,
    mut request: ReadRequest,
    query: &ReadQuery,
    head: &RequestHead,
) -> Result<Response, Error> {
    let client = auth::client_id(head);
    let resumed = EventId::of(head);
    if let Some(id) = resumed {
        request.from = ReadFrom::At(id.next);
        request.incarnation = Some(id.incarnation);
    }
    request.length_max = request.length_max.min(EVENT_BYTES_MAX);
    let reader = app.fanouts.enter(app.options.event_readers_max).ok_or(Unavailable::LiveReadsExhausted)?;
    let first = app.service.read_begun(request.clone(), u64::MAX, client).await??;
    if resumed.is_some_and(|id| id.closed) && first.closed {
        // This status tells an `EventSource` to stop reconnecting.
        return Ok((StatusCode::NO_CONTENT, [(header::CACHE_CONTROL, names::NO_STORE)]).into_response());
    }
    let form = EventFormat::of(&first.content_type);
    let mut headers = HeaderMap::new();
    headers.insert(header::CONTENT_TYPE, event_source::CONTENT_TYPE);
    // A buffering proxy would delay live events.
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache, no-transform"));
    headers.insert(names::X_ACCEL_BUFFERING, HeaderValue::from_static("no"));
    crate::core::headers::set(&mut headers, names::STREAM_INCARNATION, first.incarnation);
    if form == EventFormat::Base64 {
        headers.insert(names::STREAM_SSE_DATA_ENCODING, HeaderValue::from_static("base64"));
    }
    let (now_s, entropy) = (cursor::now_s(), cursor::entropy());
    let feed = Feed {
        app: app.clone(),
        _reader: reader,
        client,
        encoder: resumed.map_or(Encoder::new(form), |id| Encoder::after(form, id)),
        incarnation: first.incarnation,
        sets_retry: event_source::is_event_source(head),
        cursor: cursor::next(now_s, query.cursor.map(cursor::interval), entropy),
        next: first.start,
        end: Instant::now() + Duration::from_millis(LIFETIME_MS + entropy % LIFETIME_JITTER_MS),
        lifetime: None,
        first: true,
        membership: None,
        step: Step::Encode(first),
        request,
    };
    Ok((headers, Body::new(feed)).into_response())
}

/// The body of one SSE response.
struct Feed<S> {
    app: Streams<S>,
    _reader: Reader,
    /// The client charged for the memory.
    client: ClientId,
    request: ReadRequest,
    encoder: Encoder,
    incarnation: Incarnation,
    /// Whether the first event sets the delay before a reconnect.
    sets_retry: bool,
    /// The cursor of the last control event; it never goes back.
    cursor: u64,
    /// The next offset to send.
    next: Offset,
    end: Instant,
    /// Wakes the response at the end of its lifetime.
    lifetime: Option<Pin<Box<Sleep>>>,
    /// Whether no event has been sent yet. The first is sent even if there is no data.
    first: bool,
    /// Its fan-out membership, which is kept while it reads on its own.
    membership: Option<Membership>,
    step: Step,
}

/// What the body does next.
enum Step {
    /// Encode this result.
    Encode(ReadAnswer),
    /// Wait for memory before encoding.
    Reserving(ReadAnswer, Pin<Box<dyn Future<Output = Option<Reservation>> + Send>>),
    /// Take or wait for a shared event.
    Share,
    /// Send these bytes and continue.
    Follow(Bytes),
    /// Wait for a read of its own.
    Read(Pin<Box<dyn Future<Output = Read> + Send>>),
    /// The response has ended.
    End,
}

impl<S: Service> Feed<S> {
    /// Reserves memory for a result's events.
    fn reserve(&self, answer: ReadAnswer) -> Step {
        let (budget, bytes) = (self.app.response_budget.clone(), reserved_bytes(&answer));
        let client = self.client;
        Step::Reserving(answer, Box::pin(async move { budget.wait(bytes, client).await }))
    }

    /// Encodes a result, if there is anything to send.
    fn encode(&mut self, answer: &ReadAnswer) -> Option<Vec<u8>> {
        self.cursor = self.cursor.max(cursor::next(cursor::now_s(), None, 0));
        let (mut events, _) = encode(&mut self.encoder, answer, self.cursor, self.first)?;
        if self.first && self.sets_retry {
            events = [event_source::RETRY_FIELD, &events].concat();
        }
        self.first = false;
        Some(events)
    }

    /// Adapts a shared event for this client, if there is anything to send.
    fn take(&mut self, event: &Event) -> Option<Bytes> {
        let Some(reservation) = self.app.shared.take_now(event.bytes.len() as u64, self.client) else {
            // A client with this much unread data gets no more shared events. It reads on its own and waits for memory.
            self.membership = None;
            self.step = self.start_read();
            return None;
        };
        self.next = event.next;
        self.encoder = event.after.clone();
        self.step = if event.closed { Step::End } else { Step::Share };
        if event.bytes.is_empty() {
            return None;
        }
        if self.cursor <= event.cursor || event.closed {
            self.cursor = self.cursor.max(event.cursor);
            return Some(reservation.around(event.bytes.clone()));
        }
        // The client's cursor is in the future and must not go backwards.
        let control = event.control(self.incarnation, self.cursor);
        if event.data == 0 {
            return Some(control);
        }
        self.step = Step::Follow(control);
        Some(reservation.around(event.bytes.slice(..event.data)))
    }

    /// Chooses the next step: the fan-out at the tail, or its own read if it is behind or uses another chunk size.
    fn next_step(&self, answer: &ReadAnswer) -> Step {
        match answer.closed {
            true => Step::End,
            false if answer.up_to_date && self.request.length_max == EVENT_BYTES_MAX => Step::Share,
            false => self.start_read(),
        }
    }

    /// Starts its own read, which waits at the tail for the rest of the response's lifetime.
    fn start_read(&self) -> Step {
        let left = self.end.saturating_duration_since(Instant::now());
        let left_ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
        if left_ms == 0 {
            return Step::End;
        }
        let request = ReadRequest { from: ReadFrom::At(self.next), wait_ms: Some(left_ms), ..self.request.clone() };
        let (service, closing, client) = (self.app.service.clone(), self.app.closing.clone(), self.client);
        Step::Read(Box::pin(async move {
            tokio::select! {
                read = service.read_begun(request, u64::MAX, client) => Some(read),
                () = closing.wait() => None,
            }
        }))
    }

    /// Polls the fan-out.
    fn poll_fanout(&mut self, cx: &mut Context<'_>) -> Poll<Option<Arc<Event>>> {
        // Check the lifetime even if events are always ready.
        if Instant::now() >= self.end {
            self.step = Step::End;
            return Poll::Ready(None);
        }
        if self.membership.is_none() {
            self.membership = Fanouts::join(&self.app.fanouts, &self.app, &self.request, self.next, &self.encoder);
        }
        let polled = self
            .membership
            .as_mut()
            .map_or(Poll::Ready(Polled::Ended), |membership| membership.poll(self.next, &self.encoder, cx));
        self.step = match polled {
            Poll::Ready(Polled::Event(event)) => return Poll::Ready(Some(event)),
            Poll::Ready(Polled::Apart) => self.start_read(),
            // The client gets the error on reconnecting.
            Poll::Ready(Polled::Ended) => Step::End,
            Poll::Pending => {
                let end = self.end;
                let lifetime = self.lifetime.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(end)));
                if lifetime.as_mut().poll(cx).is_pending() {
                    self.step = Step::Share;
                    return Poll::Pending;
                }
                Step::End
            }
        };
        Poll::Ready(None)
    }
}

// The polled future is boxed, and no other field is pinned.
impl<S> Unpin for Feed<S> {}

impl<S: Service> HttpBody for Feed<S> {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let this = &mut *self;
        loop {
            this.step = match std::mem::replace(&mut this.step, Step::End) {
                Step::Encode(answer) => this.reserve(answer),
                Step::Reserving(answer, mut reservation) => match reservation.as_mut().poll(cx) {
                    Poll::Pending => {
                        this.step = Step::Reserving(answer, reservation);
                        return Poll::Pending;
                    }
                    // The memory budget is exhausted, so end early and let the client reconnect.
                    Poll::Ready(None) => Step::End,
                    Poll::Ready(Some(held)) => {
                        // Continue from this result's end, in the same incarnation.
                        this.next = answer.next;
                        this.request.incarnation = Some(answer.incarnation);
                        this.step = this.next_step(&answer);
                        match this.encode(&answer) {
                            Some(events) => {
                                return Poll::Ready(Some(Ok(Frame::data(held.around(events.into())))));
                            }
                            None => continue,
                        }
                    }
                },
                Step::Share => match this.poll_fanout(cx) {
                    Poll::Pending => return Poll::Pending,
                    Poll::Ready(event) => match event.and_then(|event| this.take(&event)) {
                        Some(bytes) => return Poll::Ready(Some(Ok(Frame::data(bytes)))),
                        None => continue,
                    },
                },
                Step::Follow(bytes) => {
                    this.step = Step::Share;
                    return Poll::Ready(Some(Ok(Frame::data(bytes))));
                }
                Step::Read(mut read) => match read.as_mut().poll(cx) {
                    Poll::Pending => {
                        this.step = Step::Read(read);
                        return Poll::Pending;
                    }
                    Poll::Ready(Some(Ok(Ok(answer)))) => Step::Encode(answer),
                    // The client gets the error on reconnecting.
                    Poll::Ready(_) => Step::End,
                },
                Step::End => return Poll::Ready(None),
            };
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self.step, Step::End)
    }
}

impl<S> std::fmt::Debug for Feed<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Feed").field("request", &self.request).finish_non_exhaustive()
    }
}
