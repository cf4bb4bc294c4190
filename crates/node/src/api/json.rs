//! Message boundaries in JSON streams.
//!
//! Each message is stored without insignificant white space and is terminated by a line feed. A message never contains
//! a line feed, so reads begin and end just after one.

use crate::api::ReadAnswer;
use highwater_base::Offset;
use highwater_base::limits::REQUEST_BYTES_MAX;

/// The message terminator.
pub const BOUNDARY: u8 = b'\n';

/// The size of the largest message: one body and its terminator.
pub const MESSAGE_BYTES_MAX: u64 = REQUEST_BYTES_MAX + 1;

/// Whether a normalised content type asks for JSON mode.
#[must_use]
pub fn is_json(content_type: &str) -> bool {
    let rest = content_type.trim_start().strip_prefix("application/json").map(str::trim_start);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(';'))
}

/// The length of the first message, if it is complete.
#[must_use]
pub fn first_bytes(bytes: &[u8]) -> Option<usize> {
    bytes.iter().position(|byte| *byte == BOUNDARY).map(|at| at + 1)
}

/// Truncates a response after its last complete message. Returns `false` if it has only part of one.
pub fn cut(answer: &mut ReadAnswer) -> bool {
    let complete_bytes = complete_messages_bytes(&answer.body);
    if complete_bytes == 0 && !answer.body.is_empty() {
        return false;
    }
    if complete_bytes < answer.body.len() {
        answer.body.truncate(complete_bytes);
        answer.next = Offset(answer.start.0 + complete_bytes as u64);
        // The truncated bytes are still to be read.
        answer.up_to_date = false;
        answer.closed = false;
    }
    true
}

/// The length of the complete messages at the start of `bytes`.
#[must_use]
pub fn complete_messages_bytes(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|byte| *byte == BOUNDARY).map_or(0, |at| at + 1)
}

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::complete_messages_bytes as whole_bytes;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_type_parameters_are_ignored() {
        for (content_type, json) in [
            ("application/json", true),
            ("application/json; charset=utf-8", true),
            ("application/jsonl", false),
            ("application/ld+json", false),
            ("text/plain; a=application/json", false),
            ("text/json", false),
            ("", false),
        ] {
            assert_eq!(is_json(content_type), json, "{content_type}");
        }
    }

    #[test]
    fn complete_messages_end_at_the_last_boundary() {
        for (bytes, complete_bytes) in [(&b""[..], 0), (b"1", 0), (b"1\n", 2), (b"1\n23", 2), (b"1\n2\n", 4)] {
            assert_eq!(complete_messages_bytes(bytes), complete_bytes);
        }
    }
}
