//! Drains request bodies that the handler did not read.
//!
//! If the connection closed with unread bytes, a client that sends its whole body before reading would see a reset,
//! which means an unknown outcome. The rest of a rejected request's body is therefore read and discarded after the
//! response, within limits. Beyond them the connection is closed or the HTTP/2 stream is reset.
//!
//! HTTP/2 allows a reset without error after a complete response, but clients still lose the response. No reset is sent
//! once the body has ended.

use crate::core::headers;
use crate::core::options::HttpOptions;
use crate::core::tasks::boxed;
use axum::BoxError;
use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, Version, header};
use axum::response::Response;
use bytes::Bytes;
use highwater_base::Lock as _;
use http_body_util::BodyExt;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Receives a request body that its handler drops unread.
type Slot = Arc<Mutex<Option<Body>>>;

/// A request's body. One that comes straight from its connection is not boxed yet.
pub(crate) trait RequestBody: HttpBody<Data = Bytes, Error: Into<BoxError>> + Unpin + Send + 'static {}

impl<B: HttpBody<Data = Bytes, Error: Into<BoxError>> + Unpin + Send + 'static> RequestBody for B {}

/// Wraps a request's body so that it outlives the handler, and returns a handle to it.
pub(crate) fn watch(head: &Parts, body: impl RequestBody) -> (Body, Option<UnreadBody>) {
    if body.is_end_stream() {
        return (Body::new(body), None);
    }
    let slot = Slot::default();
    let expected = head.version <= Version::HTTP_11 && headers::expects_continue(&head.headers);
    let unread_body = UnreadBody { slot: slot.clone(), expected };
    (Body::new(Watched { body: Some(body), slot }), Some(unread_body))
}

/// The body of a request, if its handler left it.
pub(crate) struct UnreadBody {
    slot: Slot,
    /// Whether an HTTP/1.1 client is waiting for `100 Continue`, and so may never send the body.
    expected: bool,
}

impl UnreadBody {
    /// Drains the rest of the body once `response` is sent.
    pub(crate) fn follow(self, response: &mut Response, options: &HttpOptions) {
        let left = self.slot.locked().take();
        let Some(left) = left else { return };
        // A client must learn that its body is too large, however large that is. The time limits still apply.
        let is_too_large = response.status() == StatusCode::PAYLOAD_TOO_LARGE;
        let drain = Drain {
            bytes_max: if is_too_large { u64::MAX } else { options.request_bytes_max.saturating_mul(2) },
            total: Duration::from_millis(options.drain_ms_max),
            idle: Duration::from_millis(options.drain_idle_ms_max),
        };
        if self.expected {
            // The next bytes could be the body or a new request, so close the connection.
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        let body = std::mem::take(response.body_mut());
        *response.body_mut() = Body::new(DrainOnDrop { body, left: Some((left, drain)) });
    }
}

/// A request body that moves to its slot if dropped before its end.
struct Watched<B: RequestBody> {
    body: Option<B>,
    slot: Slot,
}

impl<B: RequestBody> HttpBody for Watched<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let frame = Pin::new(body).poll_frame(cx);
        if let Poll::Ready(None | Some(Err(_))) = frame {
            // Nothing is left to drain, whatever the decoder reports.
            self.body = None;
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(HttpBody::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), HttpBody::size_hint)
    }
}

impl<B: RequestBody> Drop for Watched<B> {
    fn drop(&mut self) {
        if let Some(body) = self.body.take().filter(|body| !body.is_end_stream()) {
            *self.slot.locked() = Some(Body::new(body));
        }
    }
}

/// The limits of one drain.
#[derive(Debug, Clone, Copy)]
struct Drain {
    bytes_max: u64,
    total: Duration,
    idle: Duration,
}

impl Drain {
    /// Discards `body`. Dropping it early closes the connection or resets the stream.
    async fn run(self, mut body: Body) {
        let end = Instant::now() + self.total;
        let mut bytes = 0;
        while let Ok(Some(Ok(frame))) = timeout_at(end.min(Instant::now() + self.idle), body.frame()).await {
            bytes += frame.data_ref().map_or(0, |data| data.len() as u64);
            if bytes > self.bytes_max {
                break;
            }
        }
    }
}

/// A response body that starts the drain when dropped, by which time the connection has the whole response.
struct DrainOnDrop {
    body: Body,
    left: Option<(Body, Drain)>,
}

impl HttpBody for DrainOnDrop {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for DrainOnDrop {
    fn drop(&mut self) {
        if let (Some((left, drain)), Ok(runtime)) = (self.left.take(), tokio::runtime::Handle::try_current()) {
            runtime.spawn(boxed(drain.run(left)));
        }
    }
}
