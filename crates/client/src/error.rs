//! The error of a request, by what it says about the request's effect.

use crate::cause::Cause;
use crate::classify::{Answer, Outcome};
use crate::nodes::NodesError;
use crate::queue::{Problem, QueueError};
use crate::roots::SetupError;
use crate::url::UrlError;
use std::time::Duration;

/// Why a request failed, and whether it may have taken effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A setting is wrong, and no retry can help. The message says what to change.
    #[error("{0}")]
    Setup(String),
    /// The server did not execute the request.
    #[error("{message}")]
    #[non_exhaustive]
    Rejected {
        /// The HTTP status.
        status: u16,
        /// What to match on, such as `STREAM_CLOSED`. It is empty if the response had no body.
        code: String,
        /// The explanation.
        message: String,
        /// How long the server asks a stream's client to wait.
        retry_after: Option<Duration>,
    },
    /// The request reached no server, so repeating it is safe.
    #[error("{0}; nothing was sent")]
    NotSent(String),
    /// The request may have taken effect. Only a read, or a write with a key, is safe to repeat.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
}

impl Error {
    /// Whether the cause may pass. That does not make a retry safe.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Setup(_) => false,
            Self::Rejected { status, .. } => matches!(status, 408 | 429 | 503 | 507),
            Self::NotSent(_) | Self::Unknown(_) => true,
        }
    }
}

impl<T> Answer<T> {
    /// The success value, for use with `?`.
    /// # Errors
    /// Every other outcome. A redirect counts as rejected.
    pub fn into_result(self) -> Result<T, Error> {
        if let Outcome::Done(done) = self.outcome {
            return Ok(done);
        }
        let message = self.describe();
        Err(match self.outcome {
            Outcome::Unknown if self.is_unsent() => Error::NotSent(message),
            Outcome::Unknown => Error::Unknown(message),
            Outcome::Refused(rejection) if Cause::of_bucket(&self.code).is_some() => {
                Error::Rejected { status: self.status, code: rejection.code, message, retry_after: None }
            }
            _ => {
                let retry_after = self.retry_after_ms.map(Duration::from_millis);
                Error::Rejected { status: self.status, code: self.code, message, retry_after }
            }
        })
    }
}

impl From<QueueError> for Error {
    fn from(error: QueueError) -> Self {
        let message = error.to_string();
        match error {
            QueueError::Rejected(Problem { status, code, .. }) => {
                Self::Rejected { status, code, message, retry_after: None }
            }
            QueueError::NotSent(cause) => Self::NotSent(cause),
            QueueError::Unconfirmed(cause) => Self::Unknown(cause),
        }
    }
}

impl From<SetupError> for Error {
    fn from(error: SetupError) -> Self {
        Self::Setup(error.to_string())
    }
}

impl From<UrlError> for Error {
    fn from(error: UrlError) -> Self {
        Self::Setup(error.to_string())
    }
}

impl From<NodesError> for Error {
    fn from(error: NodesError) -> Self {
        Self::Setup(error.to_string())
    }
}
