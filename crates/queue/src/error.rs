//! The errors with which a queue rejects a request, and the validation helpers that produce them.
//!
//! A *spool* is a set of queues that share a replicated log. A *move* transfers a queue to another spool.

use crate::limits::{LEASES_MAX, MESSAGE_BYTES_MAX, NAME_BYTES_MAX, is_name};
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

/// A rejection. The request changed nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Error {
    /// A value is out of range.
    #[error("{field} {problem}")]
    Invalid {
        /// The field, as the HTTP API names it.
        field: String,
        /// What it must be.
        problem: String,
    },
    /// The message at this index of a send was rejected, and so was the whole send.
    #[error("message {0}: {1}")]
    Item(usize, ItemError),
    /// The bodies and attributes are too large.
    #[error("a message, or a batch, holds at most {MESSAGE_BYTES_MAX} bytes of bodies and attributes")]
    TooLarge,
    /// There is no such queue.
    #[error("the queue does not exist")]
    QueueNotFound,
    /// The queue exists with other settings.
    #[error("the queue already exists with other settings")]
    QueueExists,
    /// There is no such message.
    #[error("the queue has no message with this ID")]
    MessageNotFound,
    /// There is no such task.
    #[error("the task does not exist")]
    TaskNotFound,
    /// The queue named in this field is not in the same spool, or a move would separate the two queues.
    #[error("{0} must name an existing queue in the same spool that is not moving away")]
    OtherSpool(String),
    /// The lease has ended.
    #[error("not a current lease token: the message was delivered again, settled or removed, or the primary changed")]
    StaleToken,
    /// The queue has reached this limit.
    #[error("the queue has reached its limit on {0}")]
    QueueFull(String),
    /// Too many messages are leased.
    #[error("{LEASES_MAX} messages of the queue are leased. Settle some first")]
    TooManyLeases,
    /// The queue is moving to another spool.
    #[error("the queue is moving to another spool and takes no sends until it is empty")]
    Draining,
    /// The request conflicts with the state of the queue.
    #[error("{0}")]
    Conflict(String),
    /// The queue is in the last step of a move. The request can be repeated, in whichever spool then holds the queue.
    #[error("the queue is changing spools; try again")]
    Switching,
    /// The request would change a queue outside the name prefixes that the caller's API key allows.
    #[error("the key's prefixes do not cover every queue that this would change")]
    NotCovered,
    /// A move would separate queues that dead-letter settings link.
    #[error(
        "dead-letter settings link this queue to others, which must stay in one spool. Move them too with `linked`"
    )]
    Linked,
    /// There is no such schedule.
    #[error("the queue has no schedule with this name")]
    ScheduleNotFound,
    /// The request needs a later format version.
    #[error("this needs a newer release on every node of the cluster. Finish the upgrade first")]
    UpgradeNeeded,
}

/// Why one message was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum ItemError {
    /// This field is out of range, in this way.
    #[error("{0} {1}")]
    Invalid(String, String),
    /// It has a key, and the queue has no dedup window.
    #[error("key needs a queue with dedupWindowSeconds above 0")]
    NoDedupWindow,
    /// Its key was used for another body.
    #[error("key was used for a different body within the dedup window")]
    DedupKeyMismatch,
    /// An SQS message is above its queue's limit of this many bytes.
    #[error("the message must be at most {0} bytes")]
    TooLarge(u64),
    /// An SQS message has no dedup key, and its queue does not derive one from the body.
    #[error("the message needs a deduplication ID, or its queue content-based deduplication")]
    KeyRequired,
}

pub(crate) fn invalid(field: &str, problem: impl Into<String>) -> Error {
    Error::Invalid { field: field.to_owned(), problem: problem.into() }
}

pub(crate) fn conflict(reason: impl Into<String>) -> Error {
    Error::Conflict(reason.into())
}

pub(crate) fn check_range(field: &str, value: impl Into<Option<u64>>, range: RangeInclusive<u64>) -> Result<(), Error> {
    match value.into() {
        Some(value) if !range.contains(&value) => {
            Err(invalid(field, format!("must be between {} and {}", range.start(), range.end())))
        }
        _ => Ok(()),
    }
}

pub(crate) fn check_text(field: &str, text: Option<&String>, chars: RangeInclusive<usize>) -> Result<(), Error> {
    match text {
        Some(text) if !chars.contains(&text.chars().count()) => {
            Err(invalid(field, format!("must have {} to {} characters", chars.start(), chars.end())))
        }
        _ => Ok(()),
    }
}

pub(crate) fn check_count(field: &str, count: usize, range: RangeInclusive<usize>) -> Result<(), Error> {
    if range.contains(&count) {
        return Ok(());
    }
    Err(invalid(field, format!("must have {} to {} entries", range.start(), range.end())))
}

/// Checks the name of a queue, a spool or a schedule.
/// # Errors
/// `Invalid`.
pub fn check_name(field: &str, name: &str) -> Result<(), Error> {
    if is_name(name) {
        return Ok(());
    }
    Err(invalid(
        field,
        format!("must be 1 to {NAME_BYTES_MAX} letters, digits, '_', '-' or '.', and not begin with a dot"),
    ))
}
