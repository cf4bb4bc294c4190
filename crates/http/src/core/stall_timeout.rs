//! A connection wrapper that times out stalled peers.
//!
//! It covers two cases that HTTP's own timeouts miss: a peer that connects and never shows its HTTP version, and a
//! client that does not read its response.

use crate::core::options::HttpOptions;
use std::future::Future;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

/// The HTTP/2 preface. The version is unknown until the input completes it or differs from it.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// A connection with stall timeouts.
pub(crate) struct StallTimeout<T> {
    io: T,
    /// The preface bytes received so far, or `None` once the version is known.
    preface: Option<usize>,
    opening: Pin<Box<Sleep>>,
    pace: Pace,
    /// Runs while a write waits for the peer.
    writing: Option<PendingWrite>,
    held: ConnectionResources,
}

/// Resources that a connection holds until it closes, even after an upgrade, and whether it was upgraded.
#[derive(Clone)]
pub(crate) struct ConnectionResources(Arc<ResourcesInner>);

struct ResourcesInner {
    socket: AtomicBool,
    _what: Box<dyn Send + Sync>,
}

impl ConnectionResources {
    pub(crate) fn new(what: impl Send + Sync + 'static) -> Self {
        Self(Arc::new(ResourcesInner { socket: AtomicBool::new(false), _what: Box::new(what) }))
    }

    /// Marks the connection as upgraded, so that the socket timeout applies.
    pub(crate) fn mark_upgraded(&self) {
        self.0.socket.store(true, Ordering::Relaxed);
    }

    fn is_socket(&self) -> bool {
        self.0.socket.load(Ordering::Relaxed)
    }
}

/// A write that waits for the peer.
struct PendingWrite {
    since: Instant,
    timer: Pin<Box<Sleep>>,
}

/// Enforces a minimum read rate.
///
/// A client has a budget of `wait_budget` for making the server wait, and earns some back with each byte it reads. One
/// that reads an occasional byte is disconnected, and one at the minimum rate never is. Time with nothing to send does
/// not count.
struct Pace {
    /// The timeout without any progress.
    idle: Duration,
    /// The same for an upgraded socket, which has no minimum rate.
    socket_idle: Duration,
    wait_budget: Duration,
    bytes_per_second_min: u64,
    /// The part of the budget that is used.
    waited: Duration,
}

impl Pace {
    fn new(options: &HttpOptions) -> Self {
        let idle = Duration::from_millis(options.write_idle_ms_max);
        let bytes_per_second_min = options.answer_bytes_per_second_min.max(1);
        let socket_idle = Duration::from_millis(options.socket_idle_ms_max);
        Self { idle, socket_idle, wait_budget: idle, bytes_per_second_min, waited: Duration::ZERO }
    }

    /// How long the next write may wait.
    fn time_left(&self) -> Duration {
        self.idle.min(self.wait_budget.saturating_sub(self.waited))
    }

    /// Records that the peer read `bytes` after a wait of `waited`.
    fn record_progress(&mut self, bytes: usize, waited: Duration) {
        let earned_us = (bytes as u64).saturating_mul(1_000_000) / self.bytes_per_second_min;
        self.waited = (self.waited + waited).saturating_sub(Duration::from_micros(earned_us));
    }
}

impl<T> StallTimeout<T> {
    /// Wraps `io`.
    pub(crate) fn new(io: T, options: &HttpOptions, held: ConnectionResources) -> Self {
        Self {
            io,
            held,
            preface: Some(0),
            opening: Box::pin(tokio::time::sleep(Duration::from_millis(options.head_ms_max))),
            pace: Pace::new(options),
            writing: None,
        }
    }

    /// Inspects the first bytes until the HTTP version is known.
    fn observe(&mut self, bytes: &[u8]) {
        let Some(seen) = self.preface else { return };
        let expected = PREFACE.get(seen..).unwrap_or_default();
        let length = bytes.len().min(expected.len());
        let undecided = bytes[..length] == expected[..length] && length < expected.len();
        self.preface = undecided.then_some(seen + length);
    }

    /// Fails a write if the peer has read too little for too long.
    fn enforce_timeout<R>(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<io::Result<R>>,
        bytes: impl Fn(&R) -> usize,
    ) -> Poll<io::Result<R>> {
        if let Poll::Ready(result) = &written {
            let waited = self.writing.take().map_or(Duration::ZERO, |waiting| waiting.since.elapsed());
            if let (Ok(taken), true) = (result, !waited.is_zero() || !self.pace.waited.is_zero()) {
                self.pace.record_progress(bytes(taken), waited);
            }
            return written;
        }
        let left = if self.held.is_socket() { self.pace.socket_idle } else { self.pace.time_left() };
        let waiting = self.writing.get_or_insert_with(|| {
            let since = Instant::now();
            PendingWrite { since, timer: Box::pin(tokio::time::sleep_until(since + left)) }
        });
        match waiting.timer.as_mut().poll(cx) {
            Poll::Ready(()) => Poll::Ready(Err(io::ErrorKind::TimedOut.into())),
            Poll::Pending => Poll::Pending,
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for StallTimeout<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buffer.filled().len();
        let read = Pin::new(&mut this.io).poll_read(cx, buffer);
        if this.preface.is_some() {
            if read.is_ready() {
                this.observe(&buffer.filled()[before..]);
            } else if this.opening.as_mut().poll(cx).is_ready() {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
        }
        read
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for StallTimeout<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.io).poll_write(cx, bytes);
        this.enforce_timeout(cx, written, |taken| *taken)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // With TLS, a flush sends what an earlier write only encrypted, so it can stall too.
        let this = self.get_mut();
        let flushed = Pin::new(&mut this.io).poll_flush(cx);
        this.enforce_timeout(cx, flushed, |()| 0)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let shut = Pin::new(&mut this.io).poll_shutdown(cx);
        this.enforce_timeout(cx, shut, |()| 0)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        // `send` skips the file system layer that `writev` passes, which costs more than a short copy.
        let mut short = [0; 1_024];
        if slices.iter().map(|slice| slice.len()).sum::<usize>() <= short.len() {
            let length = io::Write::write_vectored(&mut &mut short[..], slices)?;
            return self.poll_write(cx, &short[..length]);
        }
        let this = self.get_mut();
        let written = Pin::new(&mut this.io).poll_write_vectored(cx, slices);
        this.enforce_timeout(cx, written, |taken| *taken)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    fn timed<T>(io: T, head_ms_max: u64, write_idle_ms_max: u64) -> StallTimeout<T> {
        let options = HttpOptions { head_ms_max, write_idle_ms_max, socket_idle_ms_max: 500, ..HttpOptions::default() };
        StallTimeout::new(io, &options, ConnectionResources::new(()))
    }

    /// A rate-limited relay stops reading for a minute and then continues.
    #[tokio::test]
    async fn upgraded_socket_has_a_longer_finite_timeout() {
        let (ours, _theirs) = tokio::io::duplex(16);
        let mut timed = timed(ours, 1_000, 20);
        timed.held.mark_upgraded();
        let begun = Instant::now();
        let error = timed.write_all(&[0; 64]).await.expect_err("the write should time out, as the peer never reads");
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert!(begun.elapsed() >= Duration::from_millis(500), "an upgraded socket should get the longer timeout");
    }

    #[test]
    fn version_is_detected_from_the_preface() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
        let _inside = runtime.enter();
        for (chunks, open) in [
            (&[&b"G"[..]][..], false),
            (&[b"P"], true),
            (&[b"PO"], false),
            (&[b"P", b"RI * HTTP/2.0\r\n\r\n"], true),
            (&[b"PRI * HTTP/2.0\r\n\r\nSM", b"\r\n\r\n"], false),
            (&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\nmore"], false),
        ] {
            let mut timed = timed((), 1, 1);
            chunks.iter().for_each(|chunk| timed.observe(chunk));
            assert_eq!(timed.preface.is_some(), open, "{chunks:?}");
        }
    }

    #[tokio::test]
    async fn stalled_reader_is_disconnected() {
        let (ours, _theirs) = tokio::io::duplex(16);
        let mut timed = timed(ours, 1_000, 20);
        let error = timed.write_all(&[0; 64]).await.expect_err("the write should time out, as the peer never reads");
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }

    /// Regression: an occasional byte kept a connection and its response alive indefinitely.
    #[test]
    fn minimum_read_rate_is_enforced() {
        let options =
            HttpOptions { write_idle_ms_max: 10_000, answer_bytes_per_second_min: 1_000, ..HttpOptions::default() };
        let mut trickle = Pace::new(&options);
        let cut = (1..100).find(|_| {
            trickle.record_progress(1, Duration::from_secs(1));
            trickle.time_left() < Duration::from_secs(1)
        });
        assert_eq!(cut, Some(10), "after ten seconds of waiting in all");
        let mut floor = Pace::new(&options);
        for _ in 0..100_000 {
            floor.record_progress(2_000, Duration::from_secs(2));
            assert_eq!(floor.time_left(), Duration::from_secs(10));
        }
    }

    #[tokio::test]
    async fn silent_peer_is_disconnected() {
        let (ours, mut theirs) = tokio::io::duplex(16);
        theirs.write_all(b"PRI").await.expect("the pipe has space");
        let mut timed = timed(ours, 20, 1_000);
        let error = timed.read_exact(&mut [0; 4]).await.expect_err("the peer is silent");
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }
}
