//! Why a start is refused, or a run ends.

use highwater_client::code::{Class, Code, Coded};
use highwater_sqlite::capture::{CaptureError, Condition};
use std::fmt::Display;
use std::path::PathBuf;

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// A failure of `protect`. Its message says what to do.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// One database cannot be captured.
    #[error("{}", .0.message)]
    Capture(Condition),
    /// The command line or a setting is wrong.
    #[error("{0}")]
    Usage(String),
    /// The server or the bucket does not respond.
    #[error("{0}")]
    Unavailable(String),
    /// The program would start without a database that is known to exist, or that must.
    #[error("database_missing: {0}")]
    EmptyStart(String),
    /// The URL is marked for another deployment.
    #[error("wrong_deployment: {0}")]
    WrongDeployment(String),
    /// The program uses a database whose stream belongs to another application.
    #[error(
        "other_owner: {} is not replicated, because another application is protected at its URL, below this directory's. \
         Give one of them another URL with `highwater db move`, or leave the file out with --exclude. If that \
         application is gone, delete the stream .protect at its URL",
        .0.display()
    )]
    OtherOwner(PathBuf),
    /// Another machine has started on the directory.
    #[error("fenced: another machine has started on this directory's URL")]
    TakenOver,
    /// The directory itself is gone.
    #[error("file_replaced: {} was deleted or replaced. The next start restores it if it is missing. To keep a directory that has taken its place, start once with --adopt", .0.display())]
    DirectoryReplaced(PathBuf),
    /// A file system within the directory has come or gone.
    #[error("file_replaced: {} was mounted or unmounted. Its stored files stay. Start again once it is mounted, or --exclude it", .0.display())]
    MountChanged(PathBuf),
    /// Anything else, such as an error of the operating system.
    #[error("{0}")]
    Other(String),
}

impl Error {
    pub(crate) fn no_thread(error: std::io::Error) -> Self {
        let advice = "Raise the limit on tasks (TasksMax, --pids-limit or ulimit -u), or use --exclude";
        Self::Other(format!("cannot start a thread: {error}. {advice}"))
    }

    /// The code in the manual and in the metrics.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::Capture(condition) => &condition.code,
            _ => self.kind().name(),
        }
    }

    /// Whether another machine has taken over.
    #[must_use]
    pub fn is_fenced(&self) -> bool {
        self.kind() == Code::Fenced
    }

    /// Whether the same request may succeed later.
    #[must_use]
    pub fn is_outage(&self) -> bool {
        self.class() == Class::Outage
    }

    /// Says what failed.
    pub(crate) fn io(what: impl Display) -> impl Fn(std::io::Error) -> Self {
        move |error| Self::Other(format!("{what}: {error}"))
    }
}

impl Coded for Error {
    fn kind(&self) -> Code {
        match self {
            Self::Capture(condition) => condition.kind(),
            Self::Unavailable(_) => Code::Unavailable,
            Self::EmptyStart(_) => Code::DatabaseMissing,
            Self::WrongDeployment(_) => Code::WrongDeployment,
            Self::OtherOwner(_) => Code::OtherOwner,
            Self::TakenOver => Code::Fenced,
            Self::DirectoryReplaced(_) | Self::MountChanged(_) => Code::FileReplaced,
            Self::Usage(_) | Self::Other(_) => Code::Other,
        }
    }
}

impl From<CaptureError> for Error {
    fn from(error: CaptureError) -> Self {
        Self::Capture(Condition::of(&error))
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        Self::Other(error.to_string())
    }
}
