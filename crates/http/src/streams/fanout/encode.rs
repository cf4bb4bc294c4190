//! Encodes a stream's bytes as server-sent events.
//!
//! Source: Durable Streams protocol, section 5.8; the event stream format of the HTML standard (9.2.6).

use crate::streams::event_source::EventId;
use crate::streams::json;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use highwater_base::{Incarnation, Offset};
use highwater_node::ReadAnswer;
use highwater_node::api::json::is_json;
use std::io::Write as _;

/// The size allowance for a control event and the framing of a data event.
pub(crate) const EVENT_OVERHEAD_BYTES: usize = 320;

/// The encoding of data events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum EventFormat {
    /// As text, a `data` line for each of its lines.
    Text,
    /// As one complete JSON array.
    Json,
    /// As base64, because SSE carries only text.
    Base64,
}

impl EventFormat {
    /// The form that a normalised content type asks for.
    pub(crate) fn of(content_type: &str) -> Self {
        if is_json(content_type) {
            Self::Json
        } else if content_type.starts_with("text/") {
            Self::Text
        } else {
            Self::Base64
        }
    }
}

/// The most bytes of an incomplete UTF-8 character.
const HELD_BYTES_MAX: usize = 3;

/// Encodes consecutive chunks of a stream as data events.
///
/// Between text chunks it keeps an incomplete character, and whether the last byte was a carriage return, so that a
/// split CRLF counts as one line end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Encoder {
    form: EventFormat,
    /// The start of a character that ends in the next chunk.
    held: Vec<u8>,
    after_return: bool,
}

impl Encoder {
    pub(crate) fn new(form: EventFormat) -> Self {
        Self { form, held: Vec::new(), after_return: false }
    }

    /// An encoder that continues after an event.
    pub(crate) fn after(form: EventFormat, id: EventId) -> Self {
        Self { after_return: id.after_return && form == EventFormat::Text, ..Self::new(form) }
    }

    /// The reader's position once the bytes up to `next` are encoded.
    pub(crate) fn position(&self, incarnation: Incarnation, next: Offset, closed: bool) -> EventId {
        let next = Offset(next.0.saturating_sub(self.held()));
        EventId { incarnation, next, after_return: self.after_return, closed }
    }

    /// The number of bytes not yet emitted.
    pub(crate) fn held(&self) -> u64 {
        self.held.len() as u64
    }

    /// Appends a chunk's data event to `out`, if it has anything to emit. With `last`, an incomplete character is
    /// emitted too.
    pub(crate) fn data(&mut self, chunk: &[u8], last: bool, out: &mut Vec<u8>) {
        match self.form {
            EventFormat::Text => self.text(chunk, last, out),
            EventFormat::Json if chunk.is_empty() => {}
            EventFormat::Json => event(out, &json::array(chunk)),
            EventFormat::Base64 if chunk.is_empty() => {}
            EventFormat::Base64 => {
                out.extend_from_slice(b"event: data\ndata:");
                base64(chunk, out);
                out.extend_from_slice(b"\n\n");
            }
        }
    }

    fn text(&mut self, chunk: &[u8], last: bool, out: &mut Vec<u8>) {
        let joined;
        let mut text = chunk;
        if !self.held.is_empty() {
            joined = [self.held.as_slice(), chunk].concat();
            text = &joined;
        }
        let complete = if last { text.len() } else { complete_bytes(text) };
        let (mut shown, held) = text.split_at(complete);
        // The held bytes are the end of `text`, so replace them all.
        let held = held.to_vec();
        if self.after_return && !shown.is_empty() {
            shown = shown.strip_prefix(b"\n").unwrap_or(shown);
            self.after_return = false;
        }
        if !shown.is_empty() {
            self.after_return = shown.ends_with(b"\r");
            out.extend_from_slice(b"event: data\n");
            lines(shown, out);
            out.push(b'\n');
        }
        self.held = held;
    }
}

/// Encodes a read result, and returns the events with the data event's length. Returns `None` if there is nothing to
/// send, unless this is the `first` result.
pub(crate) fn encode(encoder: &mut Encoder, answer: &ReadAnswer, cursor: u64, first: bool) -> Option<(Vec<u8>, usize)> {
    let mut events = Vec::with_capacity(answer.body.len() + EVENT_OVERHEAD_BYTES);
    encoder.data(&answer.body, answer.closed, &mut events);
    // Send nothing for an empty wait or an incomplete character.
    if events.is_empty() && !first && !answer.closed {
        return None;
    }
    let id = encoder.position(answer.incarnation, answer.next, answer.closed);
    // The data event needs its own ID, because the connection may end before the control event.
    if !events.is_empty() {
        add_id(EventId { closed: false, ..id }, &mut events);
    }
    let data = events.len();
    control(id.next, (!answer.closed).then_some(cursor), answer.up_to_date, answer.closed, &mut events);
    add_id(id, &mut events);
    Some((events, data))
}

/// Gives the last event in `out` an ID. It comes last, because some clients expect `data` right after `event`.
pub(crate) fn add_id(id: EventId, out: &mut Vec<u8>) {
    out.pop();
    writeln!(out, "id:{id}\n").expect("writing to memory succeeds");
}

/// Appends a control event to `out`.
pub(crate) fn control(next: Offset, cursor: Option<u64>, up_to_date: bool, closed: bool, out: &mut Vec<u8>) {
    // Offsets are digits, so nothing here needs an escape.
    let mut text = format!("event: control\ndata:{{\"streamNextOffset\":\"{next}\"");
    if let Some(cursor) = cursor {
        text.push_str(&format!(",\"streamCursor\":\"{cursor}\""));
    }
    if up_to_date {
        text.push_str(",\"upToDate\":true");
    }
    if closed {
        text.push_str(",\"streamClosed\":true");
    }
    text.push_str("}\n\n");
    out.extend_from_slice(text.as_bytes());
}

/// A data event of one line.
fn event(out: &mut Vec<u8>, line: &[u8]) {
    out.extend_from_slice(b"event: data\ndata:");
    out.extend_from_slice(line);
    out.extend_from_slice(b"\n\n");
}

/// Writes each line after `data:`. Lines end with LF, CR or CRLF. Clients strip one space after the colon, so a leading
/// space is doubled.
fn lines(text: &[u8], out: &mut Vec<u8>) {
    let mut rest = text;
    loop {
        let end = rest.iter().position(|byte| matches!(byte, b'\n' | b'\r')).unwrap_or(rest.len());
        let (line, after_line) = rest.split_at(end);
        out.extend_from_slice(if line.starts_with(b" ") { b"data: " } else { b"data:" });
        out.extend_from_slice(line);
        out.push(b'\n');
        rest = match after_line {
            [] => return,
            [b'\r', b'\n', rest @ ..] | [_, rest @ ..] => rest,
        };
    }
}

/// The length of `text` without a trailing incomplete character. Invalid bytes count as complete, since nothing can
/// complete them.
fn complete_bytes(text: &[u8]) -> usize {
    let tail = text.len().saturating_sub(HELD_BYTES_MAX);
    let Some(lead) = (tail..text.len()).rev().find(|&at| text[at] & 0xc0 != 0x80) else { return text.len() };
    match std::str::from_utf8(&text[lead..]) {
        Err(error) if error.error_len().is_none() => lead + error.valid_up_to(),
        _ => text.len(),
    }
}

/// Appends padded base64, without a temporary buffer.
fn base64(bytes: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    out.resize(start + bytes.len().div_ceil(3) * 4, 0);
    STANDARD.encode_slice(bytes, &mut out[start..]).expect("the buffer has the encoded length");
}

#[cfg(test)]
mod tests;
