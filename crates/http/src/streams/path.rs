//! Parses a request path into a stream or one of its sub-resources.
//!
//! A stream's path is any number of segments under `/v1/stream/`. Sub-resource suffixes are reserved regardless of
//! their values, so that adding one never changes a path's meaning.

use crate::error::{Code, Error};
use highwater_base::limits::PATH_BYTES_MAX;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// What a path names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Target {
    /// A stream, by its decoded path.
    Stream(String),
    /// A sub-resource of the stream at a path.
    Part(String, Part),
}

impl Target {
    /// The stream's path.
    pub(crate) fn stream(&self) -> &str {
        match self {
            Self::Stream(path) | Self::Part(path, _) => path,
        }
    }
}

/// A sub-resource of a stream. Offsets and incarnation IDs are not validated yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Part {
    /// `…/snapshot`, which no method serves.
    BareSnapshot,
    /// `…/snapshot/<offset>`, `…/snapshot/chunks` or `…/snapshot/manifest`.
    Snapshot(String),
    /// `…/snapshot/<offset>/parts`.
    StageParts(String),
    /// `…/snapshot/parts`.
    DiscardParts,
    /// `…/retention/<offset>`.
    Retention(String),
    /// `…/retention/policy`.
    RetentionPolicy,
    /// `…/incarnation/<id>/` and what follows.
    Immutable(String, Vec<String>),
}

/// Parses the percent-encoded path after `/v1/stream/`.
///
/// # Errors
/// `INVALID_STREAM_ID` if it cannot name a stream.
pub(crate) fn parse(encoded: &str) -> Result<Target, Error> {
    if is_plain(encoded) {
        return Ok(Target::Stream(encoded.to_owned()));
    }
    parse_segments(encoded)
}

fn parse_segments(encoded: &str) -> Result<Target, Error> {
    let segments = encoded.split('/').map(segment).collect::<Result<Vec<_>, _>>()?;
    if matches!(segments[0].as_str(), "__ds" | "__ursula") {
        return Err(invalid(format!("paths below {} are reserved", segments[0])));
    }
    let (stream, part) = match part(&segments) {
        Some((at, part)) => (&segments[..at], Some(part)),
        None => (&segments[..], None),
    };
    let path = stream.join("/");
    if path.len() > PATH_BYTES_MAX {
        return Err(invalid(format!("a stream path must be at most {PATH_BYTES_MAX} bytes, not {}", path.len())));
    }
    Ok(match part {
        Some(part) => Target::Part(path, part),
        None => Target::Stream(path),
    })
}

/// Whether a path needs no decoding and names a stream. This fast path allocates no string per segment.
fn is_plain(encoded: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_graphic() && byte != b'%';
    let named =
        |segment: &[u8]| matches!(segment, b"" | b"." | b".." | b"snapshot" | b"retention" | b"parts" | b"incarnation");
    encoded.len() <= PATH_BYTES_MAX
        && encoded.bytes().all(plain)
        && !encoded.starts_with("__")
        && !encoded.as_bytes().split(|byte| *byte == b'/').any(named)
}

/// Decodes and validates one segment.
fn segment(encoded: &str) -> Result<String, Error> {
    let decoded = decode(encoded).ok_or_else(|| invalid("a path must be UTF-8, percent-encoded".to_owned()))?;
    let problem = match decoded.as_str() {
        "" => "an empty segment",
        "." | ".." => "a segment that is . or ..",
        text if text.contains('/') => "an encoded slash",
        text if text.chars().any(char::is_control) => "a control character",
        _ => return Ok(decoded),
    };
    Err(invalid(format!("a stream's path must not have {problem}")))
}

fn invalid(message: String) -> Error {
    Error::new(Code::InvalidStreamId, message)
}

/// Finds a sub-resource suffix and its start. At least one segment must precede it.
fn part(segments: &[String]) -> Option<(usize, Part)> {
    let tail: Vec<&str> = segments.iter().skip(1).map(String::as_str).collect();
    let without_last = |count: usize| segments.len() - count;
    if let Some(immutable) = immutable(segments) {
        return Some(immutable);
    }
    match tail.as_slice() {
        [.., "snapshot", offset, "parts"] => Some((without_last(3), Part::StageParts((*offset).to_owned()))),
        [.., "snapshot", "parts"] => Some((without_last(2), Part::DiscardParts)),
        [.., "snapshot", offset] => Some((without_last(2), Part::Snapshot((*offset).to_owned()))),
        [.., "snapshot"] => Some((without_last(1), Part::BareSnapshot)),
        [.., "retention", "policy"] => Some((without_last(2), Part::RetentionPolicy)),
        [.., "retention", offset] => Some((without_last(2), Part::Retention((*offset).to_owned()))),
        _ => None,
    }
}

/// Matches `incarnation/<id>` and the segments after it.
fn immutable(segments: &[String]) -> Option<(usize, Part)> {
    let at = segments.iter().skip(1).position(|segment| segment == "incarnation")? + 1;
    let (incarnation, rest) = segments.get(at + 1..)?.split_first()?;
    Some((at, Part::Immutable(incarnation.clone(), rest.to_vec())))
}

/// Percent-encodes a stream's path for a URL.
pub(crate) fn encode(path: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.').remove(b'~');
    utf8_percent_encode(path, ESCAPED).to_string()
}

/// Percent-decodes; `None` for a broken escape or bytes that are not UTF-8.
pub(crate) fn decode(encoded: &str) -> Option<String> {
    // The library passes a broken escape through.
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    let decoded = percent_encoding::percent_decode_str(encoded).decode_utf8().ok()?;
    encoded.split('%').skip(1).all(is_escape).then(|| decoded.into_owned())
}

#[cfg(test)]
mod tests;
