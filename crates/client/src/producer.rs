//! Parses responses to keyed writes: receipts and producer rejections.
//!
//! A keyed write has a producer key (ID, epoch and sequence number), which makes it idempotent. A claim is the write
//! with sequence number 0. It begins a new epoch and closes the previous one, which fences the previous writer.

use crate::headers::{HeaderFault, Headers, producer_number};
use highwater_api::Code;
use highwater_base::{Incarnation, Offset};

/// The epoch that a claim closed, and the last sequence number applied in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClosedEpoch {
    /// The closed epoch.
    pub epoch: u64,
    /// All numbers up to this one were applied, and no higher one will be.
    pub seq: u64,
}

/// The receipt of a successful keyed write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Receipt {
    /// The producer's current epoch.
    pub epoch: u64,
    /// The highest sequence number applied in that epoch.
    pub seq: u64,
    /// The epoch that this claim closed, if any.
    pub closed: Option<ClosedEpoch>,
    /// The write's start and end offsets, or `None` if the server has evicted them (`receipt-evicted`).
    pub range: Option<(Offset, Offset)>,
    /// The stream's incarnation ID.
    pub incarnation: Incarnation,
    /// Whether an earlier request with the same key had already applied it.
    pub repeat: bool,
    /// Whether the write closed the stream.
    pub closes_stream: bool,
}

/// What closed an epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClosedBy {
    /// A claim of a later epoch.
    Claim,
    /// A restore, or an accepted data loss, that changed the stream's history.
    History,
}

/// A rejection that concerns the producer key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProducerRejection {
    /// The epoch is closed.
    EpochClosed {
        /// What closed it.
        by: ClosedBy,
        /// The producer's current epoch.
        epoch: u64,
        /// The closed epoch and its last sequence number.
        closed: ClosedEpoch,
    },
    /// The epoch is below the current one.
    StaleEpoch {
        /// The current epoch.
        epoch: u64,
    },
    /// The key was already used with different bytes.
    KeyConflict {
        /// The current epoch.
        epoch: u64,
    },
    /// The server no longer remembers the epoch.
    Expired {
        /// The stream's epoch floor: a claim must be above it.
        epoch: u64,
    },
    /// The sequence number skips ahead.
    SeqGap {
        /// The next expected number.
        expected: u64,
        /// The number that was sent.
        received: u64,
    },
    /// The sequence number is above 0, but the epoch was never claimed.
    EpochNotClaimed,
}

impl ProducerRejection {
    /// The matching error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::EpochClosed { .. } => Code::ProducerEpochClosed.name(),
            Self::StaleEpoch { .. } => Code::ProducerEpochStale.name(),
            Self::KeyConflict { .. } => Code::ProducerKeyConflict.name(),
            Self::Expired { .. } => Code::ProducerExpired.name(),
            Self::SeqGap { .. } => Code::ProducerSeqConflict.name(),
            Self::EpochNotClaimed => Code::InvalidProducer.name(),
        }
    }
}

/// Whether `code` is a fencing error, which is valid at status 403 only with the producer headers.
#[must_use]
pub fn is_fence_code(code: &str) -> bool {
    matches!(
        Code::parse(code),
        Some(Code::ProducerEpochClosed | Code::ProducerEpochStale | Code::ProducerKeyConflict | Code::ProducerExpired)
    )
}

/// Parses the receipt of a successful keyed write.
/// # Errors
/// A header is missing or malformed. The write's outcome is then unknown.
pub fn receipt(status: u16, headers: &Headers) -> Result<Receipt, HeaderFault> {
    let evicted = match headers.parsed("producer-outcome", outcome)? {
        None => false,
        Some(Outcome::ReceiptEvicted) if status == 204 => true,
        Some(_) => return Err(HeaderFault::Stray("producer-outcome")),
    };
    if !matches!(status, 200 | 204) {
        return Err(HeaderFault::Missing("producer-epoch"));
    }
    let epoch = headers.required("producer-epoch", producer_number)?;
    let closed = closed_epoch(headers)?;
    if closed.is_some_and(|closed| closed.epoch >= epoch) {
        return Err(HeaderFault::Malformed("producer-closed-epoch"));
    }
    let range = if evicted {
        None
    } else {
        let start = headers.required("stream-offset", Offset::parse_padded)?;
        let end = headers.required("stream-next-offset", Offset::parse_padded)?;
        if end < start {
            return Err(HeaderFault::Malformed("stream-next-offset"));
        }
        Some((start, end))
    };
    Ok(Receipt {
        epoch,
        seq: headers.required("producer-seq", producer_number)?,
        closed,
        range,
        incarnation: headers.required("stream-incarnation", Incarnation::parse)?,
        repeat: status == 204,
        closes_stream: headers.flag("stream-closed")?,
    })
}

/// Parses the producer headers of a 4xx response. Returns `None` if there are none.
/// # Errors
/// A header is missing or malformed. The response is then not a producer rejection.
pub fn rejection(status: u16, headers: &Headers) -> Result<Option<ProducerRejection>, HeaderFault> {
    match status {
        400 => match headers.parsed("producer-expected-seq", producer_number)? {
            None => Ok(None),
            Some(0) => Ok(Some(ProducerRejection::EpochNotClaimed)),
            Some(_) => Err(HeaderFault::Malformed("producer-expected-seq")),
        },
        409 => match headers.parsed("producer-expected-seq", producer_number)? {
            None if headers.has("producer-received-seq") => Err(HeaderFault::Missing("producer-expected-seq")),
            None => Ok(None),
            Some(expected) => {
                let received = headers.required("producer-received-seq", producer_number)?;
                Ok(Some(ProducerRejection::SeqGap { expected, received }))
            }
        },
        403 => forbidden(headers),
        _ => Ok(None),
    }
}

/// Parses a 403. It must have the current epoch and one outcome, and the closed epoch only with `epoch-closed`.
fn forbidden(headers: &Headers) -> Result<Option<ProducerRejection>, HeaderFault> {
    const PRODUCER: [&str; 4] = ["producer-epoch", "producer-outcome", "producer-closed-epoch", "producer-closed-seq"];
    const FOREIGN: [&str; 3] = ["producer-seq", "producer-expected-seq", "producer-received-seq"];
    if !PRODUCER.iter().chain(&FOREIGN).any(|name| headers.has(name)) {
        return Ok(None);
    }
    if let Some(stray) = FOREIGN.into_iter().find(|name| headers.has(name)) {
        return Err(HeaderFault::Stray(stray));
    }
    let epoch = headers.required("producer-epoch", producer_number)?;
    let closed = closed_epoch(headers)?;
    let stray = |answer| match closed {
        None => Ok(Some(answer)),
        Some(_) => Err(HeaderFault::Stray("producer-closed-epoch")),
    };
    match headers.required("producer-outcome", outcome)? {
        Outcome::ReceiptEvicted => Err(HeaderFault::Stray("producer-outcome")),
        Outcome::StaleEpoch => stray(ProducerRejection::StaleEpoch { epoch }),
        Outcome::KeyConflict => stray(ProducerRejection::KeyConflict { epoch }),
        Outcome::ProducerExpired => stray(ProducerRejection::Expired { epoch }),
        Outcome::EpochClosed(by) => {
            let closed = closed.ok_or(HeaderFault::Missing("producer-closed-epoch"))?;
            // A claim closes an earlier epoch; a restore or an accepted data loss closes the current one.
            let fits = match by {
                ClosedBy::Claim => closed.epoch < epoch,
                ClosedBy::History => closed.epoch == epoch,
            };
            if !fits {
                return Err(HeaderFault::Malformed("producer-closed-epoch"));
            }
            Ok(Some(ProducerRejection::EpochClosed { by, epoch, closed }))
        }
    }
}

fn closed_epoch(headers: &Headers) -> Result<Option<ClosedEpoch>, HeaderFault> {
    let epoch = headers.parsed("producer-closed-epoch", producer_number)?;
    let seq = headers.parsed("producer-closed-seq", producer_number)?;
    match (epoch, seq) {
        (Some(epoch), Some(seq)) => Ok(Some(ClosedEpoch { epoch, seq })),
        (None, None) => Ok(None),
        (None, _) => Err(HeaderFault::Missing("producer-closed-epoch")),
        (_, None) => Err(HeaderFault::Missing("producer-closed-seq")),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    ReceiptEvicted,
    EpochClosed(ClosedBy),
    KeyConflict,
    ProducerExpired,
    StaleEpoch,
}

/// Parses `Producer-Outcome`, a structured-field token with parameters. Only the `by` parameter is used.
///
/// Source: RFC 9651 section 3.3; a repeated parameter keeps its last value.
fn outcome(text: &str) -> Option<Outcome> {
    let mut parts = split_parameters(text)?.into_iter();
    let token = parts.next()?;
    let mut by = None;
    for parameter in parts {
        let parameter = parameter.trim_start_matches(' ');
        let (key, value) = match parameter.split_once('=') {
            Some((key, value)) => (key, Some(value)),
            None => (parameter, None),
        };
        if !is_key(key) || !value.is_none_or(is_bare_item) {
            return None;
        }
        if key == "by" {
            by = Some(match value? {
                "claim" => ClosedBy::Claim,
                "history" => ClosedBy::History,
                _ => return None,
            });
        }
    }
    match (token, by) {
        ("receipt-evicted", None) => Some(Outcome::ReceiptEvicted),
        ("epoch-closed", Some(by)) => Some(Outcome::EpochClosed(by)),
        ("key-conflict", None) => Some(Outcome::KeyConflict),
        ("producer-expired", None) => Some(Outcome::ProducerExpired),
        ("stale-epoch", None) => Some(Outcome::StaleEpoch),
        _ => None,
    }
}

/// Splits at semicolons outside quoted strings. Returns `None` if a string is unterminated.
fn split_parameters(text: &str) -> Option<Vec<&str>> {
    let (mut parts, mut start, mut quoted, mut escaped) = (Vec::new(), 0, false, false);
    for (at, byte) in text.bytes().enumerate() {
        match byte {
            _ if escaped => escaped = false,
            b'\\' if quoted => escaped = true,
            b'"' => quoted = !quoted,
            b';' if !quoted => {
                parts.push(&text[start..at]);
                start = at + 1;
            }
            _ => {}
        }
    }
    parts.push(&text[start..]);
    (!quoted).then_some(parts)
}

fn is_key(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_lowercase() || c == '*')
        && text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b"_-.*".contains(&b))
}

fn is_bare_item(text: &str) -> bool {
    is_token(text) || is_number(text) || is_string(text) || is_byte_sequence(text) || text == "?0" || text == "?1"
}

fn is_token(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '*')
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~:/".contains(&b))
}

/// An integer of up to 15 digits, or a decimal of up to 12 and 3 digits.
fn is_number(text: &str) -> bool {
    let digits = |part: &str, most: usize| (1..=most).contains(&part.len()) && part.bytes().all(|b| b.is_ascii_digit());
    let text = text.strip_prefix('-').unwrap_or(text);
    match text.split_once('.') {
        None => digits(text, 15),
        Some((whole, fraction)) => digits(whole, 12) && digits(fraction, 3),
    }
}

/// Quoted printable ASCII, in which a backslash escapes only a quote or a backslash.
fn is_string(text: &str) -> bool {
    let Some(inner) = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) else { return false };
    let mut bytes = inner.bytes();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' if matches!(bytes.next(), Some(b'"' | b'\\')) => {}
            b'"' | b'\\' => return false,
            0x20..=0x7e => {}
            _ => return false,
        }
    }
    true
}

fn is_byte_sequence(text: &str) -> bool {
    text.len() >= 2
        && text
            .strip_prefix(':')
            .and_then(|rest| rest.strip_suffix(':'))
            .is_some_and(|inner| inner.bytes().all(|b| b.is_ascii_alphanumeric() || b"+/=".contains(&b)))
}

#[doc(hidden)]
#[deprecated = "renamed to `ProducerRejection`"]
pub use self::ProducerRejection as ProducerRefusal;

#[doc(hidden)]
#[deprecated = "renamed to `rejection`"]
pub use self::rejection as refusal;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn outcome_is_a_token_with_parameters() {
        assert_eq!(outcome("epoch-closed;by=claim"), Some(Outcome::EpochClosed(ClosedBy::Claim)));
        assert_eq!(outcome("epoch-closed; by=history"), Some(Outcome::EpochClosed(ClosedBy::History)));
        assert_eq!(outcome(r#"stale-epoch;why="a;b\"";n=-1.5;b=:aGk=:;t"#), Some(Outcome::StaleEpoch));
        for bad in [
            "",
            "epoch-closed",
            "stale-epoch;by=claim",
            "epoch-closed;by=me",
            "epoch-closed;by",
            "stale-epoch ;a=1",
            "stale-epoch;A=1",
            "stale-epoch;a=\"",
            "stale-epoch;a=:",
            "stale-epoch;",
            "STALE-EPOCH",
        ] {
            assert_eq!(outcome(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn stray_header_invalidates_a_producer_403() {
        let base = [("Producer-Epoch", "7"), ("Producer-Outcome", "stale-epoch")];
        assert_eq!(rejection(403, &Headers::new(base)), Ok(Some(ProducerRejection::StaleEpoch { epoch: 7 })));
        for stray in [("Producer-Seq", "1"), ("Producer-Closed-Epoch", "6"), ("Producer-Epoch", "7")] {
            assert!(rejection(403, &Headers::new(base.into_iter().chain([stray]))).is_err(), "{stray:?}");
        }
        assert_eq!(rejection(403, &Headers::new([("x", "y")])), Ok(None));
    }

    proptest! {
        #[test]
        fn outcome_parser_never_panics(text in "\\PC{0,60}") {
            let _ = outcome(&text);
        }

        #[test]
        fn unknown_parameters_change_nothing(key in "[a-z*][a-z0-9_.*-]{0,8}", value in "[a-zA-Z*][a-zA-Z0-9:/.-]{0,8}") {
            prop_assume!(key != "by");
            let text = format!("key-conflict;{key}={value}");
            prop_assert_eq!(outcome(&text), Some(Outcome::KeyConflict));
        }
    }
}
