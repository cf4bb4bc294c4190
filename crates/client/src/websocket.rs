//! A WebSocket, read without waiting longer than asked: for streams that a server sends and nobody answers.
//!
//! Source: RFC 6455. Pings are answered while reading; nothing else is sent but pings and the end. There are no extensions.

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

/// What came.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    /// A message of bytes.
    Binary(Bytes),
    /// A message of text, which the streams here do not have.
    Text(Bytes),
    /// The answer to a ping.
    Pong,
    /// The server closed, with a code and a reason; nothing follows.
    Close {
        /// 1005 if it gave none.
        code: u16,
        /// For people.
        reason: String,
    },
}

/// Why nothing more can be read.
#[derive(Debug, Error)]
pub enum WebSocketError {
    /// The connection broke, or ended without a close.
    #[error("the connection failed: {0}")]
    Io(#[from] io::Error),
    /// The server broke the protocol.
    #[error("the server violated the WebSocket protocol: {0}")]
    Protocol(&'static str),
    /// A message beyond what is taken.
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

/// A WebSocket that is open.
#[derive(Debug)]
pub struct WebSocket(tungstenite::WebSocket<Io>);

impl WebSocket {
    /// Connects to `http(s)://host[:port]/path[?query]`, or the same with `ws(s)`.
    /// # Errors
    /// Why there is no WebSocket; a server's refusal with its status and what it said.
    pub fn connect(url: &str, options: &WebSocketOptions) -> Result<Self, ConnectError> {
        connect::connect(url, options).map(Self)
    }

    /// The next message; `None` if none came whole within `wait`. What came of one is kept.
    /// # Errors
    /// Why nothing more can be read, also behind a close.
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

    /// Asks the server for a sign of life, which comes as [`Message::Pong`].
    /// # Errors
    /// If the connection broke.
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
