//! Streams a large catch-up read in chunks, reading the next while one is sent.
//!
//! The response head, with the total length, is sent once the first chunk is ready. A later failure (deletion,
//! corruption or no memory) aborts the connection, and the client gets the error when it retries. A response of any
//! length holds at most two chunks.

use crate::service::Service;
use crate::streams::state::Streams;
use bytes::Bytes;
use highwater_base::Offset;
use highwater_node::read_budget::ClientId;
use highwater_node::{ReadAnswer, ReadRequest, Unavailable};
use highwater_stream::ReadFrom;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll};
use thiserror::Error;

/// The chunk size: large enough to amortize the thread handoff, and small enough to stay in the CPU cache.
pub(crate) const CHUNK_BYTES: u64 = 1 << 20;

/// How often a chunk waits for memory before the response is aborted. A waiting response holds at most one chunk, and
/// stalled clients are disconnected much sooner.
const MEMORY_WAITS_MAX: u32 = 6;

/// Why a response was aborted.
#[derive(Debug, Error)]
pub(crate) enum Aborted {
    #[error("the stream was deleted or recreated during the read")]
    Gone,
    #[error("the response memory budget is exhausted")]
    OutOfMemoryBudget,
    #[error("cannot read the remaining data")]
    Unreadable,
}

type Chunk = Result<Bytes, Aborted>;

/// The unsent chunks of a response.
pub(crate) struct ChunkedBody<S> {
    app: Streams<S>,
    /// The request for the next chunk.
    request: ReadRequest,
    /// The client charged for the memory.
    client: ClientId,
    /// The next offset to read, and the end of the response.
    at: Offset,
    end: Offset,
    /// Bytes not yet sent.
    left: u64,
    ready: Option<Bytes>,
    next: Option<Pin<Box<dyn Future<Output = Chunk> + Send>>>,
}

impl<S: Service> ChunkedBody<S> {
    /// The part of `answer` that its body does not hold, or `None` if the body is complete.
    pub(crate) fn remainder(
        app: &Streams<S>,
        request: ReadRequest,
        client: ClientId,
        answer: &ReadAnswer,
    ) -> Option<Self> {
        let (at, end) = (Offset(answer.start.0 + answer.body.len() as u64), answer.next);
        let json = highwater_node::api::json::is_json(&answer.content_type);
        if json || at >= end {
            return None;
        }
        let request = ReadRequest { incarnation: Some(answer.incarnation), leader: false, wait_ms: None, ..request };
        Some(Self { app: app.clone(), request, client, at, end, left: end.since(at), ready: None, next: None })
    }

    /// Prepends the first chunk.
    pub(crate) fn with_first(self, first: Bytes) -> Self {
        Self { left: self.left + first.len() as u64, ready: Some(first), ..self }
    }

    /// Reads the next chunk.
    fn start_read(&self) -> Pin<Box<dyn Future<Output = Chunk> + Send>> {
        let length_max = self.end.since(self.at);
        let request = ReadRequest { from: ReadFrom::At(self.at), length_max, ..self.request.clone() };
        Box::pin(read_chunk(self.app.clone(), request, self.client))
    }

    /// Polls the read of the next chunk, starting it if necessary.
    fn poll_next_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Chunk>> {
        if self.next.is_none() {
            if self.at >= self.end {
                return Poll::Ready(None);
            }
            self.next = Some(self.start_read());
        }
        let Some(next) = &mut self.next else { return Poll::Ready(None) };
        let chunk = std::task::ready!(next.as_mut().poll(cx));
        self.next = None;
        if let Ok(bytes) = &chunk {
            self.at.0 += bytes.len() as u64;
        }
        Poll::Ready(Some(chunk))
    }
}

/// Reads a chunk with its memory reservation.
async fn read_chunk<S: Service>(app: Streams<S>, request: ReadRequest, client: ClientId) -> Chunk {
    let mut waits = 0;
    let answer = loop {
        match app.service.read_begun(request.clone(), CHUNK_BYTES, client).await {
            Err(Unavailable::ReadBytesExhausted) if waits < MEMORY_WAITS_MAX => waits += 1,
            Err(Unavailable::ReadBytesExhausted) => return Err(Aborted::OutOfMemoryBudget),
            Err(why) => {
                tracing::warn!(path = request.path, %why, "response aborted");
                return Err(Aborted::Unreadable);
            }
            Ok(Err(_)) => return Err(Aborted::Gone),
            Ok(Ok(answer)) => break answer,
        }
    };
    if answer.body.is_empty() {
        return Err(Aborted::Gone);
    }
    let bytes = if S::READS_HOLD_ROOM { 0 } else { answer.body.len() as u64 };
    let reservation = app.response_budget.wait(bytes, client).await.ok_or(Aborted::OutOfMemoryBudget)?;
    Ok(reservation.around(answer.body))
}

// The polled future is boxed, and no other field is pinned.
impl<S> Unpin for ChunkedBody<S> {}

impl<S: Service> HttpBody for ChunkedBody<S> {
    type Data = Bytes;
    type Error = Aborted;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Aborted>>> {
        let this = &mut *self;
        let chunk = match this.ready.take() {
            Some(ready) => ready,
            None => match std::task::ready!(this.poll_next_chunk(cx)) {
                None => return Poll::Ready(None),
                Some(Ok(chunk)) => chunk,
                Some(Err(cut)) => {
                    this.at = this.end;
                    return Poll::Ready(Some(Err(cut)));
                }
            },
        };
        // Read ahead while this chunk is sent. An error is reported when its chunk is due.
        if let Poll::Ready(Some(next)) = this.poll_next_chunk(cx) {
            match next {
                Ok(bytes) => this.ready = Some(bytes),
                Err(cut) => this.next = Some(Box::pin(std::future::ready(Err(cut)))),
            }
        }
        this.left = this.left.saturating_sub(chunk.len() as u64);
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.left == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left)
    }
}
