//! What a restore from a backup keeps of a message's failed deliveries.

use crate::details::Failure;
use crate::error::{Error, check_name, check_range, check_text};
use crate::limits::REASON_CHARS_MAX;
use serde::{Deserialize, Serialize};

/// Far above any queue's limit, and far below an overflow.
const ATTEMPTS_MAX: u64 = u32::MAX as u64;

/// A message's failed deliveries. The default is that of a message without any.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failures {
    /// The attempts in its own queue.
    pub attempts: u64,
    /// Why the last one failed.
    pub reason: Option<String>,
    /// In a dead-letter queue: where it came from.
    pub source: Option<Failure>,
}

impl Failures {
    /// Checks the ranges of its fields.
    /// # Errors
    /// `Invalid`.
    pub fn check(&self) -> Result<(), Error> {
        check_range("attempts", self.attempts, 0..=ATTEMPTS_MAX)?;
        check_text("reason", self.reason.as_ref(), 0..=REASON_CHARS_MAX)?;
        let Some(source) = &self.source else { return Ok(()) };
        check_range("sourceAttempts", source.attempts, 0..=ATTEMPTS_MAX)?;
        check_name("sourceQueue", &source.queue)
    }
}
