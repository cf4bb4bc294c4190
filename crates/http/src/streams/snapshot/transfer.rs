//! Streams a snapshot in chunks, at the client's pace.

use crate::service::Service;
use crate::streams::state::Streams;
use bytes::Bytes;
use highwater_node::read_budget::ClientId;
use highwater_stream::{SnapshotPart, SnapshotScope};
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll};
use thiserror::Error;

/// The chunk size. It is large enough for full disk speed, and a slow client holds only one.
const CHUNK_BYTES_MAX: u64 = 1 << 20;

/// Why a download was aborted. The client sees the connection break and retries.
#[derive(Debug, Error)]
pub(crate) enum Aborted {
    #[error("the snapshot was replaced during the download")]
    Replaced,
    #[error("the response memory budget is exhausted")]
    OutOfMemoryBudget,
    #[error("the snapshot could not be read")]
    Unreadable,
}

type Chunk = Result<Bytes, Aborted>;

/// A snapshot download in progress.
pub(crate) struct Transfer<S> {
    app: Streams<S>,
    /// The client charged for the memory.
    client: ClientId,
    path: String,
    /// The remaining parts and their ranges, in reverse order.
    parts: Vec<(u64, Range<u64>)>,
    left: u64,
    next: Option<Pin<Box<dyn Future<Output = Chunk> + Send>>>,
}

/// Maps a range of a snapshot to ranges of its parts.
fn parts_of(parts: &[SnapshotPart], range: &Range<u64>) -> Vec<(u64, Range<u64>)> {
    let mut start = 0;
    let mut found = Vec::new();
    for part in parts {
        let end = start + part.length;
        let (from, to) = (range.start.max(start), range.end.min(end));
        if from < to {
            found.push((part.object, from - start..to - start));
        }
        start = end;
    }
    found.reverse();
    found
}

impl<S: Service> Transfer<S> {
    /// Sends the bytes `range` of a snapshot.
    pub(crate) fn new(
        app: &Streams<S>,
        client: ClientId,
        path: String,
        scope: &SnapshotScope,
        range: &Range<u64>,
    ) -> Self {
        let parts = parts_of(&scope.parts, range);
        Self { app: app.clone(), client, path, parts, left: range.end - range.start, next: None }
    }

    /// Starts reading the next chunk.
    fn start_read(&self, object: u64, range: Range<u64>) -> Pin<Box<dyn Future<Output = Chunk> + Send>> {
        let (app, path, client) = (self.app.clone(), self.path.clone(), self.client);
        Box::pin(async move {
            let bytes = range.end - range.start;
            let reservation = app.response_budget.wait(bytes, client).await.ok_or(Aborted::OutOfMemoryBudget)?;
            match app.service.read_part(&path, object, range).await {
                Ok(Some(bytes)) if !bytes.is_empty() => Ok(reservation.around(bytes)),
                Ok(_) => Err(Aborted::Replaced),
                Err(why) => {
                    tracing::warn!(path, %why, "snapshot download aborted");
                    Err(Aborted::Unreadable)
                }
            }
        })
    }

    fn advance(&mut self, bytes: u64) {
        self.left -= bytes;
        if let Some((_, range)) = self.parts.last_mut() {
            range.start += bytes;
            if range.is_empty() {
                self.parts.pop();
            }
        }
    }
}

// The polled future is boxed, and no other field is pinned.
impl<S> Unpin for Transfer<S> {}

impl<S: Service> HttpBody for Transfer<S> {
    type Data = Bytes;
    type Error = Aborted;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Aborted>>> {
        let this = &mut *self;
        let mut next = match (this.next.take(), this.parts.last()) {
            (Some(next), _) => next,
            (None, None) => return Poll::Ready(None),
            (None, Some((object, range))) => {
                let chunk = range.start..range.end.min(range.start + CHUNK_BYTES_MAX);
                this.start_read(*object, chunk)
            }
        };
        match next.as_mut().poll(cx) {
            Poll::Pending => {
                this.next = Some(next);
                Poll::Pending
            }
            Poll::Ready(Ok(bytes)) => {
                this.advance(bytes.len() as u64);
                Poll::Ready(Some(Ok(Frame::data(bytes))))
            }
            Poll::Ready(Err(cut)) => {
                this.parts.clear();
                Poll::Ready(Some(Err(cut)))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.next.is_none() && self.parts.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_is_split_across_parts() {
        let parts = [(1, 10), (2, 0), (3, 5)].map(|(object, length)| SnapshotPart { object, length });
        for (range, expected) in [
            (0..15, vec![(3, 0..5), (1, 0..10)]),
            (0..10, vec![(1, 0..10)]),
            (9..11, vec![(3, 0..1), (1, 9..10)]),
            (10..15, vec![(3, 0..5)]),
            (14..15, vec![(3, 4..5)]),
            (3..3, vec![]),
        ] {
            assert_eq!(parts_of(&parts, &range), expected, "{range:?}");
        }
    }
}
