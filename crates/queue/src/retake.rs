//! The setting `retakeSeconds`, and the request that it allows.
//!
//! A new primary knows no lease. For this period it delivers nothing, and a worker can *retake* the message that it is
//! running, under a new lease. Neither needs an encoding of its own: the setting is stored as a tag of its queue, so moves
//! and backups keep it, and the request is a receive of no further message.

use crate::api::{Manage, RETAKE_PREFIX, Receive, Request};
use crate::error::{Error, check_range};
pub(crate) use crate::queue::Claim;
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

/// The most that [`with_claim`] returns. A receive ID has room for it.
const TOKEN_BYTES_MAX: usize = 100;

impl Claim {
    pub fn of(token: &str) -> Option<Self> {
        let number = |text| u64::from_str_radix(text, 16).ok();
        let (signed, rest) = token.split_once('.')?;
        let (epoch, attempt) = rest.split_once('.')?;
        Some(Self { epoch: number(epoch)?, delivery: number(signed.split('-').nth(1)?)?, attempt: number(attempt)? })
    }
}

/// A signed token as a queue with retakes issues it.
pub(crate) fn with_claim(signed: &str, epoch: u64, attempt: u64) -> String {
    format!("{signed}.{epoch:x}.{attempt:x}")
}

pub(crate) fn without_claim(token: &str) -> &str {
    token.split_once('.').map_or(token, |(signed, _)| signed)
}

/// The request for a new lease on a message. It returns that message or none, and can be repeated with the same `old_lease`.
///
/// A spool that has lost writes gives their IDs out again, so the caller must check that it got the same message.
#[must_use]
pub fn request(id: u64, old_lease: &str, lease_seconds: Option<u64>) -> Request {
    // Any other text is no token, and gets no message.
    let is_token = |text: &&str| text.len() <= TOKEN_BYTES_MAX && text.bytes().all(|byte| byte.is_ascii_graphic());
    let token = Some(old_lease.trim()).filter(is_token).unwrap_or_default();
    let receive_id = Some(format!("{RETAKE_PREFIX}{id}/{token}"));
    Request::Receive(Receive { max: 0, lease_seconds, receive_id, ..Receive::default() })
}
