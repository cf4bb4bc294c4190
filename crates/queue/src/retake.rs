//! The setting `retakeSeconds`, and the request that it allows.
//!
//! A new primary knows no lease. For this period it delivers nothing, and a worker can *retake* the message that it is
//! running, under a new lease. Neither needs an encoding of its own: the setting is stored as a tag of its queue, so moves
//! and backups keep it, and the request is a receive of no further message.

use crate::api::{Manage, RETAKE_PREFIX, Receive, Request};
use crate::error::{Error, check_range};
use std::collections::BTreeMap;

/// The tag that holds the setting.
pub const TAG: &str = "highwater.retake_seconds";

/// The longest period.
pub const SECONDS_MAX: u64 = 300;

/// The setting of a queue with these tags. 0 is off.
#[must_use]
pub fn seconds(tags: &BTreeMap<String, String>) -> u64 {
    tags.get(TAG).and_then(|value| value.parse().ok()).unwrap_or(0).min(SECONDS_MAX)
}

/// The request that changes the setting.
/// # Errors
/// `Invalid`.
pub fn set_seconds(seconds: u64) -> Result<Request, Error> {
    check_range("retakeSeconds", seconds, 0..=SECONDS_MAX)?;
    Ok(Request::Manage(Manage::Tag([(TAG.to_owned(), (seconds > 0).then(|| seconds.to_string()))].into())))
}

/// The request for a new lease on a message. It returns that message or none, and can be repeated with the same `old_lease`.
///
/// A spool that has lost writes gives their IDs out again, so the caller must check that it got the same message.
#[must_use]
pub fn request(id: u64, old_lease: &str, lease_seconds: Option<u64>) -> Request {
    let receive_id = Some(format!("{RETAKE_PREFIX}{id}/{}", blake3::hash(old_lease.as_bytes())));
    Request::Receive(Receive { max: 0, lease_seconds, receive_id, ..Receive::default() })
}
