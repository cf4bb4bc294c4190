//! JSON mode: splits bodies into stored messages, and joins messages into response arrays.
//!
//! A message is stored without insignificant whitespace and followed by a line feed. JSON escapes line feeds in
//! strings, so they mark the boundaries. Nothing else changes: numbers keep their digits, strings their escapes, and
//! objects their key order and duplicates.
//!
//! Source: Durable Streams protocol, section 9.1; RFC 8259.

use crate::core::tasks::spawn_blocking;
use bytes::Bytes;
use highwater_node::api::json::BOUNDARY;
use highwater_stream::BodyFault;
use thiserror::Error;

/// The nesting limit of a response, including its outer array.
///
/// Common parsers stop at 128, so one deeper message would make its stream unreadable for them.
const DEPTH_MAX: u32 = 127;

/// Larger bodies are split on a blocking thread. 256 KiB takes about 0.5 ms, which other requests can tolerate.
const INLINE_BYTES_MAX: usize = 256 << 10;

/// Why a body holds no messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub(crate) enum JsonError {
    /// It is not valid JSON.
    #[error("the body is not valid JSON: {what}, at byte {at}")]
    Invalid {
        /// The byte offset.
        at: usize,
        /// What is wrong there.
        what: &'static str,
    },
    /// It is an empty array.
    #[error("the body is an empty array")]
    Empty,
}

impl JsonError {
    /// The fault to pass to the stream.
    pub(crate) fn kind(self) -> BodyFault {
        match self {
            Self::Invalid { .. } => BodyFault::InvalidJson,
            Self::Empty => BodyFault::EmptyArray,
        }
    }
}

/// Returns the stored form of a body's messages: the elements of an array, or else the single value.
///
/// # Errors
/// The body is invalid or an empty array.
pub(crate) async fn messages(body: Bytes) -> Result<Bytes, JsonError> {
    if body.len() <= INLINE_BYTES_MAX {
        return split(&body).map(Bytes::from);
    }
    let split = spawn_blocking(move || split(&body).map(Bytes::from)).await;
    // The scanner should not panic. If it does, treat the body as invalid.
    split.unwrap_or(Err(JsonError::Invalid { at: 0, what: "it could not be read" }))
}

/// As [`messages`], on this thread.
pub(crate) fn split(body: &[u8]) -> Result<Vec<u8>, JsonError> {
    if let Err(error) = std::str::from_utf8(body) {
        return Err(JsonError::Invalid { at: error.valid_up_to(), what: "invalid UTF-8" });
    }
    // In an array, each line feed replaces a comma or bracket. A bare value needs one more byte.
    let mut scanner = Scanner { text: body, at: 0, out: Vec::with_capacity(body.len() + 1), depth: 1, arrays: 0 };
    scanner.body()?;
    Ok(scanner.out)
}

/// Joins complete stored messages into a response array.
pub(crate) fn array(messages: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(messages.len() + 2);
    out.push(b'[');
    let inner = messages.strip_suffix(&[BOUNDARY]).unwrap_or(messages);
    out.extend(inner.iter().map(|&byte| if byte == BOUNDARY { b',' } else { byte }));
    out.push(b']');
    out
}

/// A single-pass, non-recursive scanner that copies everything but whitespace.
struct Scanner<'a> {
    text: &'a [u8],
    at: usize,
    out: Vec<u8>,
    /// The number of open containers, including the response array.
    depth: u32,
    /// Which of them are arrays: one bit each, the innermost lowest.
    arrays: u128,
}

/// What may come next inside a message.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Expect {
    Value,
    ValueOrEnd,
    Name,
    NameOrEnd,
}

impl Scanner<'_> {
    fn body(&mut self) -> Result<(), JsonError> {
        self.space();
        if self.peek() != Some(b'[') {
            self.message()?;
            return self.end();
        }
        self.at += 1;
        self.space();
        if self.peek() == Some(b']') {
            self.at += 1;
            self.end()?;
            return Err(JsonError::Empty);
        }
        loop {
            self.message()?;
            self.space();
            match self.peek() {
                Some(b',') => self.at += 1,
                Some(b']') => {
                    self.at += 1;
                    return self.end();
                }
                _ => return Err(self.fault("expected , or ] after an array element")),
            }
        }
    }

    /// Copies one value of any depth, followed by a line feed.
    fn message(&mut self) -> Result<(), JsonError> {
        let floor = self.depth;
        let mut expect = Expect::Value;
        loop {
            self.space();
            let closes = match expect {
                Expect::ValueOrEnd => self.peek() == Some(b']'),
                Expect::NameOrEnd => self.peek() == Some(b'}'),
                Expect::Value | Expect::Name => false,
            };
            if closes {
                self.close();
            } else if matches!(expect, Expect::Name | Expect::NameOrEnd) {
                self.name()?;
                expect = Expect::Value;
                continue;
            } else if let Some(inside) = self.value()? {
                expect = inside;
                continue;
            }
            match self.after_value(floor)? {
                Some(next) => expect = next,
                None => {
                    self.out.push(BOUNDARY);
                    return Ok(());
                }
            }
        }
    }

    /// Copies a scalar or opens a container, and returns what must follow.
    fn value(&mut self) -> Result<Option<Expect>, JsonError> {
        match self.peek() {
            Some(b'[') => self.open(true).map(|()| Some(Expect::ValueOrEnd)),
            Some(b'{') => self.open(false).map(|()| Some(Expect::NameOrEnd)),
            Some(b'"') => self.string().map(|()| None),
            Some(b'-' | b'0'..=b'9') => self.number().map(|()| None),
            Some(b't') => self.literal(b"true").map(|()| None),
            Some(b'f') => self.literal(b"false").map(|()| None),
            Some(b'n') => self.literal(b"null").map(|()| None),
            Some(_) => Err(self.fault("expected a value")),
            None => Err(self.fault("unexpected end of input")),
        }
    }

    /// Closes the containers that end after a value. Returns what must follow, or `None` at the end of the message.
    fn after_value(&mut self, floor: u32) -> Result<Option<Expect>, JsonError> {
        while self.depth > floor {
            self.space();
            let in_array = self.arrays & 1 == 1;
            match self.peek() {
                Some(b',') => {
                    self.take(1);
                    return Ok(Some(if in_array { Expect::Value } else { Expect::Name }));
                }
                Some(b']') if in_array => self.close(),
                Some(b'}') if !in_array => self.close(),
                _ if in_array => return Err(self.fault("expected , or ] after an array element")),
                _ => return Err(self.fault("expected , or } after an object member")),
            }
        }
        Ok(None)
    }

    fn open(&mut self, array: bool) -> Result<(), JsonError> {
        if self.depth == DEPTH_MAX {
            return Err(self.fault("nested too deeply"));
        }
        self.depth += 1;
        self.arrays = self.arrays << 1 | u128::from(array);
        self.take(1);
        Ok(())
    }

    fn close(&mut self) {
        self.depth -= 1;
        self.arrays >>= 1;
        self.take(1);
    }

    fn name(&mut self) -> Result<(), JsonError> {
        if self.peek() != Some(b'"') {
            return Err(self.fault("expected a quoted object key"));
        }
        self.string()?;
        self.space();
        if self.peek() != Some(b':') {
            return Err(self.fault("expected : after an object key"));
        }
        self.take(1);
        Ok(())
    }

    fn string(&mut self) -> Result<(), JsonError> {
        let mut end = self.at + 1;
        loop {
            match self.text.get(end) {
                Some(b'"') => break,
                Some(b'\\') => end = self.escape(end)?,
                Some(0..0x20) => return Err(JsonError::Invalid { at: end, what: "a control character in a string" }),
                Some(_) => end += 1,
                None => return Err(JsonError::Invalid { at: end, what: "unterminated string" }),
            }
        }
        self.take(end + 1 - self.at);
        Ok(())
    }

    /// Where an escape that begins at `at` ends.
    fn escape(&self, at: usize) -> Result<usize, JsonError> {
        let invalid = Err(JsonError::Invalid { at, what: "invalid escape sequence" });
        match self.text.get(at + 1) {
            Some(b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't') => Ok(at + 2),
            Some(b'u') => match self.text.get(at + 2..at + 6) {
                Some(digits) if digits.iter().all(u8::is_ascii_hexdigit) => Ok(at + 6),
                _ => invalid,
            },
            _ => invalid,
        }
    }

    fn number(&mut self) -> Result<(), JsonError> {
        let mut end = self.at + usize::from(self.peek() == Some(b'-'));
        let whole = self.digits(end)?;
        if self.text[end] == b'0' && whole > end + 1 {
            return Err(JsonError::Invalid { at: end, what: "a number with a leading zero" });
        }
        end = whole;
        if self.text.get(end) == Some(&b'.') {
            end = self.digits(end + 1)?;
        }
        if matches!(self.text.get(end), Some(b'e' | b'E')) {
            let sign = usize::from(matches!(self.text.get(end + 1), Some(b'+' | b'-')));
            end = self.digits(end + 1 + sign)?;
        }
        self.take(end - self.at);
        Ok(())
    }

    /// Where the digits that begin at `at` end; there is at least one.
    fn digits(&self, at: usize) -> Result<usize, JsonError> {
        let count = self.text[at.min(self.text.len())..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        if count == 0 { Err(JsonError::Invalid { at, what: "a number without a digit" }) } else { Ok(at + count) }
    }

    fn literal(&mut self, word: &[u8]) -> Result<(), JsonError> {
        if !self.text[self.at..].starts_with(word) {
            return Err(self.fault("expected a value"));
        }
        self.take(word.len());
        Ok(())
    }

    fn end(&mut self) -> Result<(), JsonError> {
        self.space();
        if self.at == self.text.len() { Ok(()) } else { Err(self.fault("unexpected data after the value")) }
    }

    fn space(&mut self) {
        while matches!(self.peek(), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            self.at += 1;
        }
    }

    fn peek(&self) -> Option<u8> {
        self.text.get(self.at).copied()
    }

    fn take(&mut self, count: usize) {
        self.out.extend_from_slice(&self.text[self.at..self.at + count]);
        self.at += count;
    }

    fn fault(&self, what: &'static str) -> JsonError {
        JsonError::Invalid { at: self.at, what }
    }
}

#[cfg(test)]
mod tests;
