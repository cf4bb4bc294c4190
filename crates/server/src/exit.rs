//! Errors that choose the process's exit status.

use std::fmt;

/// The exit statuses. Clap also exits with 2 for a usage error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// The operation failed.
    Failed = 1,
    /// The command line or the settings are wrong; nothing was done.
    Wrong = 2,
    /// The requested object does not exist.
    NotFound = 3,
    /// The data differs from what it was compared with.
    Differs = 4,
    /// A temporary failure, such as a network error, a lock or a timeout. The command can be retried.
    Later = 5,
    /// The command skipped some parts, as requested. The message names them.
    Partly = 6,
}

/// An error with its own exit status.
#[derive(Debug)]
struct WithStatus {
    status: Status,
    message: String,
}

impl fmt::Display for WithStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for WithStatus {}

/// An error that ends the program with `status`.
pub fn with(status: Status, message: impl Into<String>) -> anyhow::Error {
    WithStatus { status, message: message.into() }.into()
}

/// Marks an error as a usage or settings error, unless it already has a status.
pub fn usage_error(error: anyhow::Error) -> anyhow::Error {
    if error.downcast_ref::<WithStatus>().is_some() { error } else { with(Status::Wrong, format!("{error:#}")) }
}

/// The status that an error was given.
pub fn status_of(error: &anyhow::Error) -> Option<Status> {
    error.downcast_ref::<WithStatus>().map(|error| error.status)
}
