//! Response bodies that are streamed from disk.

use crate::call;
use axum::body::Body;
use bytes::Bytes;
use hyper::body::Frame;
use std::error::Error;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;

/// Chunks read ahead of the client.
const READ_AHEAD_CHUNKS: usize = 1;
/// How long a client may take to accept the next chunk of at most 256 KiB.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

/// A source of chunks, read on a blocking thread.
pub(crate) trait Source: Send + 'static {
    /// A read error.
    type Error: Error + Send + Sync + Unpin + 'static;

    /// Returns the next chunk, or `None` at the end.
    fn chunk(&mut self) -> Result<Option<Bytes>, Self::Error>;
}

/// Streams `source` one chunk ahead of the client. A read error aborts the response, so a partial body never looks
/// complete. So does a stalled client, because the source may hold a permit that others need.
pub(crate) fn body<S: Source>(source: S, what: &'static str) -> Body {
    let (send, chunks) = mpsc::channel(READ_AHEAD_CHUNKS);
    tokio::spawn(read(source, what, send));
    Body::new(Chunks::<S::Error> { chunks, ended: false })
}

async fn read<S: Source>(mut source: S, what: &'static str, send: mpsc::Sender<Chunk<S::Error>>) {
    loop {
        // Reserve channel capacity first, so that nothing is read for a client that has gone.
        let Ok(permit) = timeout(CHUNK_TIMEOUT, send.reserve()).await else {
            tracing::warn!(event = "answer_cut", what, "response aborted: the client stopped reading");
            return;
        };
        let Ok(permit) = permit else { return };
        let read = call::blocking(move || {
            let chunk = source.chunk();
            (source, chunk)
        });
        let Ok((rest, chunk)) = read.await else { return };
        source = rest;
        match chunk {
            Ok(Some(chunk)) => permit.send(Chunk::Bytes(chunk)),
            Ok(None) => return permit.send(Chunk::End),
            Err(error) => {
                tracing::error!(event = "answer_broke_off", what, %error, "response aborted: cannot read the remaining data");
                return permit.send(Chunk::BodyAborted(error));
            }
        }
    }
}

enum Chunk<E> {
    Bytes(Bytes),
    BodyAborted(E),
    End,
}

/// The body that receives the chunks.
struct Chunks<E> {
    chunks: mpsc::Receiver<Chunk<E>>,
    ended: bool,
}

/// Why a body was aborted.
#[derive(Debug, thiserror::Error)]
enum BodyAborted<E> {
    #[error(transparent)]
    Source(E),
    #[error("the response was aborted")]
    Aborted,
}

impl<E: Error + Send + Sync + Unpin + 'static> hyper::body::Body for Chunks<E> {
    type Data = Bytes;
    type Error = BodyAborted<E>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        if self.ended {
            return Poll::Ready(None);
        }
        let chunk = ready!(self.chunks.poll_recv(context));
        self.ended = !matches!(chunk, Some(Chunk::Bytes(_)));
        Poll::Ready(match chunk {
            Some(Chunk::Bytes(bytes)) => Some(Ok(Frame::data(bytes))),
            Some(Chunk::BodyAborted(error)) => Some(Err(BodyAborted::Source(error))),
            Some(Chunk::End) => None,
            None => Some(Err(BodyAborted::Aborted)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt;
    use std::convert::Infallible;

    /// Yields a fixed number of chunks, and signals when it is dropped.
    struct Counted(usize, Option<tokio::sync::oneshot::Sender<()>>);

    impl Source for Counted {
        type Error = Infallible;

        fn chunk(&mut self) -> Result<Option<Bytes>, Infallible> {
            let left = self.0.checked_sub(1);
            self.0 = left.unwrap_or_default();
            Ok(left.map(|_| Bytes::from_static(b"chunk")))
        }
    }

    impl Drop for Counted {
        fn drop(&mut self) {
            let _sent = self.1.take().map(|sender| sender.send(()));
        }
    }

    /// An HTTP/2 client can request a repository and never open its flow-control window.
    #[tokio::test(start_paused = true)]
    async fn stalled_client_is_aborted_and_releases_the_source() {
        let (sender, gone) = tokio::sync::oneshot::channel();
        let begun = tokio::time::Instant::now();
        let mut body = body(Counted(5, Some(sender)), "a test");
        gone.await.expect("the source is dropped without a read");
        assert_eq!(begun.elapsed(), CHUNK_TIMEOUT);
        let first = body.frame().await.expect("a buffered chunk").expect("a chunk");
        assert_eq!(first.into_data().expect("bytes"), Bytes::from_static(b"chunk"));
        body.frame().await.expect("another frame").expect_err("the body is incomplete");
        assert!(body.frame().await.is_none());
    }

    #[tokio::test]
    async fn reading_client_gets_the_whole_body() {
        let collected = body(Counted(5, None), "a test").collect().await.expect("intact").to_bytes();
        assert_eq!(collected, b"chunk".repeat(5));
    }
}
