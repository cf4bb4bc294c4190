//! Drives one subscriber's WebSocket until it closes.

use super::message::{Control, Incoming};
use super::outgoing::Outgoing;
use crate::options::StreamOptions;
use bytes::Bytes;
use std::future::Future;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep_until, timeout_at};

/// The read buffer size. Subscribers send little besides pongs.
const READ_BYTES: usize = 1_024;

/// Close codes (RFC 6455, section 7.4.1).
const NORMAL: u16 = 1000;
/// Policy violation. The preceding error frame gives the reason.
pub const POLICY: u16 = 1008;

/// The next output for a subscriber.
#[derive(Debug)]
pub enum Next {
    /// Frames, in order.
    Frames(Vec<Bytes>),
    /// Close, with an optional error frame, a close code and a reason.
    End(Option<Bytes>, u16, &'static str),
    /// Drop the connection without a close frame, so that the subscriber reconnects.
    Break(&'static str),
}

/// A source of frames for one subscriber.
pub trait Frames: Send + 'static {
    /// Waits for the next output. This is cancel-safe.
    fn next(&mut self) -> impl Future<Output = Next> + Send;
}

/// Why a socket ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ended {
    /// The subscriber closed or lost the connection.
    Gone,
    /// It read nothing for too long.
    Stalled,
    /// It violated the protocol.
    Violation(&'static str),
    /// The server closed the connection.
    Closed(&'static str),
}

/// Serves a subscriber until the connection ends. `stop` resolves with a reason when the server stops.
///
/// On `stop` and [`Next::Break`] the connection is dropped without a close frame, because only that makes every
/// consumer reconnect:
/// - `WebSocketKeepAlive` in npm's `@atproto/ws-client` and `xrpc-server` reconnects only after an abnormal end. It
///   treats any close code, even 1012, as the end of the stream.
/// - PyPI's `atproto` stops permanently on 1000 and 1001, and raises on an error frame.
/// - The relay (`HandleRepoStream` in indigo) reconnects in every case.
pub async fn serve<T, F>(
    io: T,
    mut frames: F,
    options: &StreamOptions,
    stop: impl Future<Output = &'static str>,
) -> Ended
where
    T: AsyncRead + AsyncWrite + Unpin,
    F: Frames,
{
    let (mut reader, mut writer) = tokio::io::split(io);
    let (mut incoming, mut outgoing) = (Incoming::default(), Outgoing::default());
    let mut controls = Vec::new();
    let mut buffer = [0; READ_BYTES];
    let ping = Duration::from_millis(options.ping_ms);
    let mut pings = interval_at(Instant::now() + ping, ping);
    pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let write_timeout = Duration::from_millis(options.write_idle_ms_max);
    // When the pending output last made progress.
    let mut waiting: Option<Instant> = None;
    let mut unflushed = false;
    tokio::pin!(stop);
    let (last, code, reason) = loop {
        let waits = !outgoing.is_empty() || unflushed;
        waiting = waits.then(|| waiting.unwrap_or_else(Instant::now));
        let since = waiting.unwrap_or_else(Instant::now);
        tokio::select! {
            reason = &mut stop => return Ended::Closed(reason),
            read = reader.read(&mut buffer) => match read {
                Ok(0) | Err(_) => return Ended::Gone,
                Ok(bytes) => {
                    if let Err(violation) = incoming.take(&buffer[..bytes], &mut controls) {
                        let last = (None, violation.1, violation.0);
                        let _closed = end(&mut reader, &mut writer, (None, &mut outgoing), last, options).await;
                        return Ended::Violation(violation.0);
                    }
                    for controls in controls.drain(..) {
                        match controls {
                            Control::Ping(payload) => outgoing.pong(&payload),
                            Control::Close(code) => {
                                let last = (None, code.unwrap_or(NORMAL), "");
                                let _closed = end(&mut reader, &mut writer, (None, &mut outgoing), last, options).await;
                                return Ended::Gone;
                            }
                        }
                    }
                }
            },
            wrote = write(&mut writer, &mut outgoing, &mut unflushed), if waits => match wrote {
                Ok(()) => waiting = None,
                Err(_) => return Ended::Gone,
            },
            next = frames.next(), if outgoing.wants_messages() => match next {
                Next::Frames(frames) => outgoing.messages(frames),
                Next::End(last, code, reason) => break (last, code, reason),
                Next::Break(reason) => return Ended::Closed(reason),
            },
            _ = pings.tick() => outgoing.ping(),
            () = sleep_until(since + write_timeout), if waits => return Ended::Stalled,
        }
    };
    let last = (last, code, reason);
    let _closed = end(&mut reader, &mut writer, (Some(&mut incoming), &mut outgoing), last, options).await;
    Ended::Closed(reason)
}

/// Writes one chunk, or flushes what TLS has buffered. This is cancel-safe.
async fn write<T: AsyncWrite + Unpin>(writer: &mut T, outgoing: &mut Outgoing, unflushed: &mut bool) -> io::Result<()> {
    match outgoing.next() {
        Some(next) => {
            let bytes = writer.write(next).await?;
            if bytes == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            outgoing.wrote(bytes);
            *unflushed = true;
        }
        None => {
            writer.flush().await?;
            *unflushed = false;
        }
    }
    Ok(())
}

/// Sends the final messages and waits for the client's close frame, so that closing the socket does not discard them.
/// `incoming` is `None` if the client has already closed or cannot.
async fn end<R, W>(
    reader: &mut R,
    writer: &mut W,
    (mut incoming, outgoing): (Option<&mut Incoming>, &mut Outgoing),
    (last, code, reason): (Option<Bytes>, u16, &str),
    options: &StreamOptions,
) -> io::Result<()>
where
    R: AsyncRead + Unpin,
    W: AsyncWrite + Unpin,
{
    outgoing.close(last, code, reason);
    let closing = async {
        let (mut buffer, mut controls) = ([0; READ_BYTES], Vec::new());
        let mut unflushed = true;
        loop {
            let waits = !outgoing.is_empty() || unflushed;
            if !waits && incoming.is_none() {
                return writer.shutdown().await;
            }
            tokio::select! {
                wrote = write(writer, outgoing, &mut unflushed), if waits => wrote?,
                read = reader.read(&mut buffer) => {
                    let bytes = read?;
                    if bytes == 0 {
                        return Ok(());
                    }
                    let is_valid = incoming.as_mut().is_none_or(|incoming| incoming.take(&buffer[..bytes], &mut controls).is_ok());
                    if !is_valid || controls.drain(..).any(|controls| matches!(controls, Control::Close(_))) {
                        incoming = None;
                    }
                }
            }
        }
    };
    let close_timeout = Duration::from_millis(options.close_ms_max);
    timeout_at(Instant::now() + close_timeout, closing).await?
}
