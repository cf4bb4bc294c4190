//! Encodes the server's WebSocket frames and parses the client's, using tungstenite.

use bytes::Bytes;
use std::io;
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::{Role, WebSocketConfig, WebSocketContext};
use tungstenite::{Error, Message};

/// The size limit of a control message.
const CONTROL_BYTES_MAX: u64 = 125;
/// The size limit of a client's data message. Such messages are ignored, but they are buffered first.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// A WebSocket opcode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Binary data.
    Binary = 0x2,
    /// Closes the connection.
    Close = 0x8,
    /// Requests a pong.
    Ping = 0x9,
    /// Responds to a ping.
    Pong = 0xa,
}

/// Encodes a frame header.
#[must_use]
pub fn header(kind: Kind, bytes: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(10);
    let header = FrameHeader { opcode: (kind as u8).into(), ..FrameHeader::default() };
    header.format(bytes as u64, &mut out).expect("a Vec accepts every write");
    out
}

/// Encodes a complete small frame.
#[must_use]
pub fn short(kind: Kind, payload: &[u8]) -> Bytes {
    let mut out = header(kind, payload.len());
    out.extend_from_slice(payload);
    out.into()
}

/// Encodes a close frame.
#[must_use]
pub fn close(code: u16, reason: &str) -> Bytes {
    let mut payload = code.to_be_bytes().to_vec();
    payload.extend(reason.bytes().take(CONTROL_BYTES_MAX as usize - 2));
    short(Kind::Close, &payload)
}

/// A control message from the client that needs a response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Control {
    /// A ping, with the payload to echo.
    Ping(Vec<u8>),
    /// A close frame, with its code.
    Close(Option<u16>),
}

/// The reason and close code for a client that broke the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Violation(pub &'static str, pub u16);

/// Parses what a client sends.
#[derive(Debug)]
pub struct Incoming(WebSocketContext);

impl Default for Incoming {
    fn default() -> Self {
        let limit = Some(MESSAGE_BYTES_MAX);
        let config = WebSocketConfig::default().read_buffer_size(256).max_message_size(limit).max_frame_size(limit);
        Self(WebSocketContext::new(Role::Server, Some(config)))
    }
}

impl Incoming {
    /// Parses `bytes` and appends any control messages that need a response.
    /// # Errors
    /// [`Violation`]. Nothing more may be read.
    pub fn take(&mut self, bytes: &[u8], controls: &mut Vec<Control>) -> Result<(), Violation> {
        let mut received = Received(bytes);
        while self.0.can_read() {
            match self.0.read(&mut received) {
                Ok(Message::Ping(payload)) => controls.push(Control::Ping(payload.into())),
                // The library has replaced an illegal code with 1002.
                Ok(Message::Close(frame)) => controls.push(Control::Close(frame.map(|frame| frame.code.into()))),
                Ok(_) => {}
                Err(Error::Io(_)) => break,
                Err(Error::Utf8(_)) => return Err(Violation("invalid UTF-8", 1007)),
                Err(Error::Capacity(_)) => return Err(Violation("message too large", 1009)),
                Err(_) => return Err(Violation("protocol error", 1002)),
            }
        }
        Ok(())
    }
}

/// Bytes as a non-blocking stream. The library's own replies are discarded, because ours must be ordered with the events.
struct Received<'a>(&'a [u8]);

impl io::Read for Received<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.0.is_empty() { Err(io::ErrorKind::WouldBlock.into()) } else { self.0.read(buffer) }
    }
}

impl io::Write for Received<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A frame as a client sends it.
    fn masked(first: u8, payload: &[u8]) -> Vec<u8> {
        let mut out = vec![first];
        match payload.len() {
            length @ 0..=125 => out.push(0x80 | length as u8),
            length @ 126..=0xffff => {
                out.push(0x80 | 126);
                out.extend((length as u16).to_be_bytes());
            }
            length => {
                out.push(0x80 | 127);
                out.extend((length as u64).to_be_bytes());
            }
        }
        let mask = [1, 2, 3, 4];
        out.extend(mask);
        out.extend(payload.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask));
        out
    }

    fn controls(bytes: &[u8], chunk: usize) -> Result<Vec<Control>, Violation> {
        let (mut incoming, mut controls) = (Incoming::default(), Vec::new());
        for chunk in bytes.chunks(chunk) {
            incoming.take(chunk, &mut controls)?;
        }
        Ok(controls)
    }

    #[test]
    fn control_messages_are_found_however_input_is_split() {
        let sent = [
            masked(0x82, b"data"),
            masked(0x01, &[7; 300]),
            masked(0x89, b"are you there?"),
            masked(0x80, &[7; 60_000]),
            masked(0x8a, b"pong"),
            masked(0x89, b""),
            masked(0x88, &[0x03, 0xe8, b'x']),
        ]
        .concat();
        let expected =
            [Control::Ping(b"are you there?".to_vec()), Control::Ping(Vec::new()), Control::Close(Some(1000))];
        for chunk in [1, 2, 3, 7, 100, 4_096, sent.len()] {
            assert_eq!(controls(&sent, chunk).expect("fine"), expected, "chunks of {chunk}");
        }
        assert_eq!(controls(&masked(0x88, b""), 1), Ok(vec![Control::Close(None)]));
    }

    #[test]
    fn protocol_violations_are_rejected() {
        let mut unmasked = masked(0x82, b"x");
        unmasked[1] &= 0x7f;
        let bad = [
            unmasked,
            masked(0xc2, b"reserved"),
            masked(0x83, b"unknown"),
            masked(0x80, b"goes on"),
            [masked(0x02, b"begins"), masked(0x82, b"again")].concat(),
            masked(0x09, b"a ping in parts"),
            masked(0x89, &[0; 126]),
            masked(0x88, b"x"),
            masked(0x82, &[0; 70_000]),
        ];
        for (number, bytes) in bad.iter().enumerate() {
            assert!(controls(bytes, bytes.len()).is_err(), "case {number}");
        }
    }

    #[test]
    fn length_uses_shortest_encoding() {
        assert_eq!(header(Kind::Binary, 125), [0x82, 125]);
        assert_eq!(header(Kind::Binary, 126), [0x82, 126, 0, 126]);
        assert_eq!(header(Kind::Binary, 65_535), [0x82, 126, 0xff, 0xff]);
        assert_eq!(header(Kind::Binary, 65_536), [0x82, 127, 0, 0, 0, 0, 0, 1, 0, 0]);
        assert_eq!(short(Kind::Pong, b"a"), [0x8a, 1, b'a'][..]);
        assert_eq!(close(1001, "bye"), [0x88, 5, 0x03, 0xe9, b'b', b'y', b'e'][..]);
        assert_eq!(close(1001, &"x".repeat(500)).len(), 127);
    }
}
