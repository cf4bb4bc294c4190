//! Splits HTTP bodies into chunks (`Part`) for forwarding between nodes, and reassembles them.

use super::message::{Data, Part};
use axum::body::{Body, HttpBody};
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::{Frame, SizeHint};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::mpsc;

/// A part is sent once it has this many bytes.
const PART_BYTES: usize = 256 << 10;
/// A smaller part is sent once no bytes have arrived for this long, so that a streamed body stays streamed.
const PART_PAUSE: Duration = Duration::from_millis(20);
/// The idle timeout of a body.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Reads the next part of a body. `None` if it failed or stalled.
pub(super) async fn read_part(body: &mut Body) -> Option<Part> {
    let mut data = BytesMut::new();
    let mut is_last = body.is_end_stream();
    while !is_last && data.len() < PART_BYTES {
        let wait = if data.is_empty() { IDLE_TIMEOUT } else { PART_PAUSE };
        match tokio::time::timeout(wait, body.frame()).await {
            Ok(Some(frame)) => {
                data.extend_from_slice(frame.ok()?.data_ref().map_or(&[], |bytes| &bytes[..]));
                is_last = body.is_end_stream();
            }
            Ok(None) => is_last = true,
            Err(_) if data.is_empty() => return None,
            Err(_) => break,
        }
    }
    Some(Part { data: Data(data.freeze()), is_last })
}

/// Creates a body that yields `first` and then the parts from the returned sender. The body fails if the sender is
/// dropped before the last part.
pub(super) fn channel(first: Part, length: Option<u64>) -> (mpsc::Sender<Part>, Body) {
    let (sender, parts) = mpsc::channel(1);
    (sender, Body::new(PartsBody { first: Some(first), parts, remaining: length, has_ended: false }))
}

struct PartsBody {
    first: Option<Part>,
    parts: mpsc::Receiver<Part>,
    remaining: Option<u64>,
    has_ended: bool,
}

impl HttpBody for PartsBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        while !self.has_ended {
            let part = match self.first.take() {
                Some(first) => Some(first),
                None => ready!(self.parts.poll_recv(cx)),
            };
            let Some(Part { data: Data(data), is_last }) = part else {
                return Poll::Ready(Some(Err(io::Error::other("the transfer between two nodes was interrupted"))));
            };
            self.has_ended = is_last;
            self.remaining = self.remaining.map(|remaining| remaining.saturating_sub(data.len() as u64));
            if !data.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
        }
        Poll::Ready(None)
    }

    fn is_end_stream(&self) -> bool {
        self.has_ended
    }

    fn size_hint(&self) -> SizeHint {
        self.remaining.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}
