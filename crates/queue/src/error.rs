//! Why a request was rejected.

use crate::limits::{LEASES_MAX, MESSAGE_BYTES_MAX};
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
    /// The queue named in this field is not in the same spool, or would not be after a move.
    #[error("{0} must name an existing queue in the same spool")]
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
}

pub(crate) fn invalid(field: &str, problem: impl Into<String>) -> Error {
    Error::Invalid { field: field.to_owned(), problem: problem.into() }
}

pub(crate) fn check_range(field: &str, value: impl Into<Option<u64>>, range: RangeInclusive<u64>) -> Result<(), Error> {
    let outside = value.into().filter(|value| !range.contains(value));
    outside.map_or(Ok(()), |_| Err(invalid(field, format!("must be between {} and {}", range.start(), range.end()))))
}

pub(crate) fn check_text(field: &str, text: Option<&String>, chars: RangeInclusive<usize>) -> Result<(), Error> {
    let outside = text.filter(|text| !chars.contains(&text.chars().count()));
    outside
        .map_or(Ok(()), |_| Err(invalid(field, format!("must have {} to {} characters", chars.start(), chars.end()))))
}
