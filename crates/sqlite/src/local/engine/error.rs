//! Why a database does not open.

use crate::formats::layout::captured_by;
use crate::formats::meta::MetaError;
use crate::local::engine::{Layout, StopReason};
use crate::local::log::ScanError;
use highwater_client::code::{Class, Code, Coded};
use std::fmt::Display;
use std::io;
use thiserror::Error;

/// Why a database does not open. The message says what to do.
#[derive(Debug, Error)]
pub enum OpenError {
    /// There is no binding.
    #[error("not_bound: {path} is not bound to a stream; bind it with `highwater db bind {path} URL`")]
    NotBound {
        /// The database's path.
        path: String,
    },
    /// Another process, or another part of this one, has it open.
    #[error(
        "busy: {path} is open in the process {pid}; close it there first. A database is shared only between connections, and only of one extension release"
    )]
    Busy {
        /// The database's path.
        path: String,
        /// The owner's process ID, or 0 if unknown.
        pid: u32,
    },
    /// A program without the extension has the file open.
    #[error("in_use: another program has {path} open without the highwater extension; close it there, then try again")]
    InUse {
        /// The database's path.
        path: String,
    },
    /// The database file is gone.
    #[error("database_missing: {}", about_mirror(path, "it is missing").unwrap_or_else(|| format!(
        "{path} is missing, but its -highwater directory exists and may hold unreplicated commits. \
         Keep it, and restore to another path with `highwater db restore {url} FILE`"
    )))]
    Missing {
        /// The database's path.
        path: String,
        /// The stream's URL.
        url: String,
    },
    /// Something else changed the file.
    #[error("foreign_write: {}", about_mirror(path, "it does not match its log").unwrap_or_else(|| format!(
        "{path} was changed by another program while it was closed ({what}); nothing was touched. \
         To keep and replicate the change, run `highwater db adopt {path}`. Otherwise \
         restore to another path with `highwater db restore {url} FILE`, or rename this file and bind it to a new \
         stream"
    )))]
    Foreign {
        /// The database's path.
        path: String,
        /// What was found.
        what: String,
        /// The stream's URL.
        url: String,
    },
    /// The log is corrupt.
    #[error("log_damaged: {}", about_mirror(path, damage).unwrap_or_else(|| format!(
        "{damage}; nothing was changed. Keep {path} and its -highwater directory, and restore to \
         another path with `highwater db restore {url} FILE`"
    )))]
    Damaged {
        /// The database's path.
        path: String,
        /// Where and why.
        damage: ScanError,
        /// The stream's URL.
        url: String,
    },
    /// `meta` cannot be read.
    #[error("meta_damaged: {}", about_mirror(path.trim_end_matches("-highwater/meta"), error).unwrap_or_else(|| format!(
        "{path} cannot be read: {error}; keep the directory, and restore the database from its stream"
    )))]
    Meta {
        /// The file.
        path: String,
        /// Why.
        error: MetaError,
    },
    /// The database has stopped permanently, for example because another owner fenced it or its stream was replaced.
    #[error("{reason}; `highwater db restore {url} FILE` restores the stream's version to another path")]
    Reset {
        /// What happened.
        reason: StopReason,
        /// The stream's URL.
        url: String,
    },
    /// An I/O error.
    #[error("io: {path}: {error}")]
    Io {
        /// The database's path.
        path: String,
        /// The I/O error.
        error: io::Error,
    },
}

/// The message about corruption in `path`, if that is capture's mirror. The extension's advice would make the
/// corrupt copy the database.
pub(crate) fn about_mirror(path: &str, what: impl Display) -> Option<String> {
    let file = captured_by(path.as_ref())?.display();
    Some(format!(
        "capture's private copy of {file} cannot be used ({what}). The file itself is not affected, and the next start \
         of capture rebuilds a damaged copy"
    ))
}

impl OpenError {
    /// The code an application can switch on.
    #[must_use]
    pub fn code(&self) -> &'static str {
        self.kind().name()
    }

    /// Whether the database is only in use, so that a later open may succeed.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.class() == Class::Busy
    }

    pub(crate) fn io(layout: &Layout) -> impl Fn(io::Error) -> Self + use<> {
        let path = layout.database.display().to_string();
        move |error| Self::Io { path: path.clone(), error }
    }
}

impl Coded for OpenError {
    fn kind(&self) -> Code {
        match self {
            Self::NotBound { .. } => Code::NotBound,
            Self::Busy { .. } => Code::Busy,
            Self::InUse { .. } => Code::InUse,
            Self::Missing { .. } => Code::DatabaseMissing,
            Self::Foreign { .. } => Code::ForeignWrite,
            Self::Damaged { .. } => Code::LogDamaged,
            Self::Meta { .. } => Code::MetaDamaged,
            Self::Reset { reason, .. } => reason.code.kind(),
            Self::Io { .. } => Code::Io,
        }
    }
}
