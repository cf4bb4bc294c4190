//! A request or response body with size and time limits.

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use thiserror::Error;
use tokio::time::{Instant, Sleep, sleep_until};

/// How slowly a body may arrive.
#[derive(Debug, Clone, Copy)]
pub struct Pace {
    /// The longest wait for the next byte.
    pub idle: Duration,
    /// Time before the minimum rate applies.
    pub grace: Duration,
    /// Minimum average rate.
    pub bytes_per_second_min: u64,
    /// Time for the whole body, whatever its rate.
    pub total: Duration,
}

impl Pace {
    /// Limits only the total time.
    #[must_use]
    pub fn within(total: Duration) -> Self {
        Self { idle: total, grace: total, bytes_per_second_min: 1, total }
    }
}

/// Why a body was not read to its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum BodyError {
    /// It has more than this many bytes.
    #[error("the body exceeds the limit of {0} bytes")]
    TooLarge(u64),
    /// It arrived too slowly.
    #[error("timed out reading the body")]
    Timeout,
    /// The connection failed.
    #[error("the body is incomplete")]
    Incomplete,
}

/// A body that fails when it exceeds its limits.
#[derive(Debug)]
pub struct Bounded {
    body: Body,
    bytes_max: u64,
    pace: Pace,
    started: Instant,
    received: u64,
    /// Set only while waiting, so a body that is already buffered needs no timer.
    timer: Option<Pin<Box<Sleep>>>,
}

impl Bounded {
    /// Starts the clock.
    /// # Errors
    /// `TooLarge` if the declared length is over the limit.
    pub fn new(body: Body, bytes_max: u64, pace: Pace) -> Result<Self, BodyError> {
        if body.size_hint().lower() > bytes_max {
            return Err(BodyError::TooLarge(bytes_max));
        }
        Ok(Self { body, bytes_max, pace, started: Instant::now(), received: 0, timer: None })
    }

    /// The next chunk, or `None` at the end.
    /// # Errors
    /// [`BodyError`].
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, BodyError> {
        while let Some(frame) = self.frame().await {
            if let Ok(data) = frame?.into_data() {
                return Ok(Some(data));
            }
        }
        Ok(None)
    }

    /// Reads all of it. `reserve` is called with the total bytes held each time a chunk arrives.
    /// # Errors
    /// Those of `reserve`, and [`BodyError`].
    pub async fn read<E: From<BodyError>>(mut self, mut reserve: impl FnMut(u64) -> Result<(), E>) -> Result<Bytes, E> {
        let declared = self.size_hint().exact();
        let mut bytes = BytesMut::new();
        while let Some(data) = self.chunk().await? {
            if bytes.is_empty() && declared == Some(self.received) {
                reserve(self.received)?;
                return Ok(data);
            }
            // Capacity for a declared length costs memory only once it is written. Otherwise the buffer grows by
            // doubling, and all of it counts.
            match declared {
                Some(declared) if bytes.capacity() == 0 => bytes.reserve(usize::try_from(declared).unwrap_or(0)),
                _ => bytes.reserve(data.len()),
            }
            reserve(if declared.is_some() { self.received } else { bytes.capacity() as u64 })?;
            bytes.extend_from_slice(&data);
        }
        Ok(bytes.freeze())
    }

    fn deadline(&self) -> Instant {
        let earned = Duration::from_secs(self.received / self.pace.bytes_per_second_min.max(1));
        let end = self.started + self.pace.total.min(self.pace.grace + earned);
        end.min(Instant::now() + self.pace.idle)
    }
}

impl HttpBody for Bounded {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) else {
            let deadline = self.deadline();
            let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
            return timer.as_mut().poll(cx).map(|()| Some(Err(BodyError::Timeout)));
        };
        self.timer = None;
        Poll::Ready(frame.map(|frame| {
            let frame = frame.map_err(|_| BodyError::Incomplete)?;
            self.received += frame.data_ref().map_or(0, Bytes::len) as u64;
            if self.received > self.bytes_max { Err(BodyError::TooLarge(self.bytes_max)) } else { Ok(frame) }
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
