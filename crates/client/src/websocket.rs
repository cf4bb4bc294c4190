//! A receive-only WebSocket client with read timeouts.
//!
//! It implements RFC 6455 without extensions, and sends only pings, pongs and the close frame.

mod connect;

pub use connect::{ConnectError, WebSocketOptions};

use bytes::Bytes;
use connect::Io;
use std::io;
use std::time::{Duration, Instant};
use thiserror::Error;
use tungstenite::error::CapacityError;
use tungstenite::protocol::CloseFrame;
use tungstenite::{Error as Failure, Message as Received};

/// A received message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    /// A binary message.
    Binary(Bytes),
    /// A text message. Highwater's servers send none.
    Text(Bytes),
    /// The response to a ping.
    Pong,
    /// The server closed the connection.
    Close {
        /// The close code, or 1005 if there was none.
        code: u16,
        /// The human-readable reason.
        reason: String,
    },
}

/// Why nothing more can be read.
#[derive(Debug, Error)]
pub enum WebSocketError {
    /// The connection broke, or ended without a close.
    #[error("the connection failed: {0}")]
    Io(#[from] io::Error),
    /// The server violated the protocol.
    #[error("the server violated the WebSocket protocol: {0}")]
    Protocol(&'static str),
    /// A message exceeds the size limit.
    #[error("a WebSocket message exceeds {0} bytes")]
    TooLarge(usize),
}

impl From<Failure> for WebSocketError {
    fn from(failure: Failure) -> Self {
        use tungstenite::error::ProtocolError::ResetWithoutClosingHandshake;
        match failure {
            Failure::Io(error) => Self::Io(error),
            Failure::Protocol(ResetWithoutClosingHandshake) => Self::Io(io::ErrorKind::UnexpectedEof.into()),
            Failure::ConnectionClosed | Failure::AlreadyClosed => Self::Io(io::ErrorKind::NotConnected.into()),
            Failure::Capacity(CapacityError::MessageTooLong { max_size, .. }) => Self::TooLarge(max_size),
            Failure::Utf8(_) => Self::Protocol("invalid UTF-8"),
            _ => Self::Protocol("invalid frame"),
        }
    }
}

/// An open WebSocket.
#[derive(Debug)]
pub struct WebSocket(tungstenite::WebSocket<Io>);

impl WebSocket {
    /// Connects to `http(s)://host[:port]/path[?query]`, or the same with `ws(s)`.
    /// # Errors
    /// [`ConnectError`], which includes the status and body of a rejection.
    pub fn connect(url: &str, options: &WebSocketOptions) -> Result<Self, ConnectError> {
        connect::connect(url, options).map(Self)
    }

    /// Returns the next message, or `None` if none is complete within `wait`. A partial message is kept.
    /// # Errors
    /// The connection failed or is closed.
    pub fn read(&mut self, wait: Duration) -> Result<Option<Message>, WebSocketError> {
        self.0.get_mut().deadline = Instant::now() + wait;
        while self.0.can_read() {
            return Ok(Some(match self.0.read() {
                Err(Failure::Io(error)) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
                Err(failure) => return Err(failure.into()),
                Ok(Received::Ping(_) | Received::Frame(_)) => continue,
                Ok(Received::Binary(bytes)) => Message::Binary(bytes),
                Ok(Received::Text(text)) => Message::Text(text.into()),
                Ok(Received::Pong(_)) => Message::Pong,
                Ok(Received::Close(frame)) => {
                    // Sends the reply, unless the server has gone already.
                    self.0.flush().ok();
                    let (code, reason) =
                        frame.map_or((1005, String::new()), |frame| (frame.code.into(), frame.reason.to_string()));
                    Message::Close { code, reason }
                }
            }));
        }
        Err(Failure::AlreadyClosed.into())
    }

    /// Sends a ping. The response arrives as [`Message::Pong`].
    /// # Errors
    /// The connection failed.
    pub fn ping(&mut self) -> Result<(), WebSocketError> {
        Ok(self.0.send(Received::Ping(Bytes::new()))?)
    }

    /// Closes, without waiting for the server.
    pub fn close(mut self) {
        self.0.close(Some(CloseFrame { code: 1000.into(), reason: "".into() })).ok();
    }
}

#[cfg(test)]
mod tests;
