//! Why a queue request failed.

use serde::Deserialize;
use std::time::Duration;

/// An error response.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Problem {
    /// The HTTP status.
    pub status: u16,
    /// What to match on, such as `stale_token`.
    pub code: String,
    /// The explanation.
    pub detail: String,
}

/// Why a request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QueueError {
    /// The server did not execute it.
    #[error("{}: {}", .0.code, .0.detail)]
    Rejected(Problem),
    /// It did not reach a server.
    #[error("{0}; nothing was sent")]
    NotSent(String),
    /// It may have taken effect.
    #[error("the outcome is unknown: {0}")]
    Unconfirmed(String),
}

impl QueueError {
    /// Whether the cause may be temporary. That does not make a retry safe.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        !matches!(self, Self::Rejected(problem) if !matches!(problem.status, 429 | 503 | 507))
    }
}

/// A failed attempt, and how long the server wants its client to wait.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Failed {
    pub error: QueueError,
    pub retry_after: Duration,
}

impl From<QueueError> for Failed {
    fn from(error: QueueError) -> Self {
        Self { error, retry_after: Duration::ZERO }
    }
}
