//! Handlers for stream snapshots. A snapshot is a client's state at an offset of a stream, which lets older data be
//! deleted. It is published in one request or in parts, and read by range.

pub(crate) mod chunks;
mod manifest;
mod publish;
mod range;
mod read;
mod transfer;

pub(crate) use publish::{discard, publish, stage};
pub(crate) use read::{answer, read};

use crate::error::{Code, Error};
use crate::service::Service;
use crate::streams::state::Streams;
use highwater_base::{Incarnation, Offset};
use highwater_node::ReadRequest;
use highwater_stream::{ReadFrom, StreamRejection};

/// Digits of the largest offset.
const OFFSET_DIGITS_MAX: usize = 20;

/// Parses an offset in a path: up to 20 decimal digits.
///
/// # Errors
/// `INVALID_OFFSET`.
pub(crate) fn offset(text: &str) -> Result<Offset, Error> {
    let digits = (1..=OFFSET_DIGITS_MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit());
    let offset = text.parse().ok().filter(|_| digits).map(Offset);
    offset.ok_or_else(|| Error::new(Code::InvalidOffset, "the offset in the path must be up to 20 decimal digits"))
}

/// Checks that an offset of a JSON stream is on a message boundary. Other problems with the offset are reported when
/// the command is applied.
///
/// # Errors
/// `NOT_JSON_BOUNDARY`; `JSON_BOUNDARY_UNVERIFIED` if it cannot be checked now.
pub(crate) async fn check_boundary<S: Service>(
    app: &Streams<S>,
    path: &str,
    incarnation: Option<Incarnation>,
    offset: Offset,
) -> Result<(), Error> {
    let Ok(head) = app.service.head(path).await? else { return Ok(()) };
    if !highwater_node::api::json::is_json(&head.content_type) {
        return Ok(());
    }
    let (path, from) = (path.to_owned(), ReadFrom::At(offset));
    let request = ReadRequest { path, incarnation, from, length_max: 1, leader: true, wait_ms: None };
    match app.service.read(request).await {
        Ok(Err(inside @ StreamRejection::NotJsonBoundary)) => Err(inside.into()),
        Ok(_) => Ok(()),
        Err(why) => {
            tracing::warn!(%why, "cannot check whether the offset is a JSON message boundary");
            Err(Error::new(Code::JsonBoundaryUnverified, Code::JsonBoundaryUnverified.row().when))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offset_in_a_path_is_up_to_twenty_digits() {
        for (text, value) in [("0", 0), ("7", 7), ("007", 7), ("00000000000000004096", 4096)] {
            assert_eq!(offset(text).map_err(|error| error.code()), Ok(Offset(value)));
        }
        for text in ["", "-1", "now", "+5", "5x", "1_0", "000000000000000000001", "99999999999999999999", " 5"] {
            assert_eq!(offset(text).map_err(|error| error.code()), Err(Code::InvalidOffset), "{text:?}");
        }
    }
}
