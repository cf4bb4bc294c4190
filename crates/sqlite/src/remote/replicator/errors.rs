//! The replicator's errors.

use super::machine::Condition;
use super::setup::{key_advice, path_advice};
use crate::local::bind::BindError;
use crate::local::engine::{StopCode, StopReason};
use highwater_client::backend::Transport;
use highwater_client::code::{Code, Coded};
use highwater_client::{SetupError, UrlError};
use thiserror::Error;

/// Why `synced()`, which waits for the server to acknowledge commits, failed. Replication continues unless the error is
/// `Stopped`.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum SyncedError {
    /// The wait timed out.
    #[error(
        "synced_timeout: {commits} {} not acknowledged after {waited_ms} ms; replication continues{}",
        if *.commits == 1 { "commit" } else { "commits" },
        cause_suffix(trouble)
    )]
    Timeout {
        /// Commits up to the target that the stream has not acknowledged.
        commits: u64,
        /// Milliseconds waited.
        waited_ms: u64,
        /// The replication state and last error, as the database's status reports them. Empty if unknown.
        trouble: String,
    },
    /// The database stopped, for example because another writer fenced it or its stream was replaced.
    #[error("{0}")]
    Stopped(StopReason),
    /// The process forked, and this is the child.
    #[error(
        "forked: a database opened before fork() replicates only in the process that opened it; open it again here"
    )]
    Forked,
}

/// The suffix that adds the cause to a timeout message.
pub(crate) fn cause_suffix(trouble: &str) -> String {
    if trouble.is_empty() { String::new() } else { format!(" ({trouble})") }
}

impl SyncedError {
    pub(crate) fn deposed() -> Self {
        let text = "another machine took the database over, so what was read here may be outdated. The stream has \
                    every commit of this file, which is a standby now; read again";
        Self::Stopped(StopReason::new(StopCode::Fenced, text))
    }

    /// The code an application can switch on.
    #[must_use]
    pub fn code(&self) -> &'static str {
        self.kind().name()
    }
}

impl Coded for SyncedError {
    fn kind(&self) -> Code {
        match self {
            Self::Timeout { .. } => Code::SyncedTimeout,
            Self::Stopped(reason) => reason.code.kind(),
            Self::Forked => Code::Forked,
        }
    }
}

/// Why a stream cannot be used for a database. The message says what to do.
#[derive(Debug, Error)]
pub enum StreamError {
    /// The URL is invalid.
    #[error("url: {0}")]
    Url(#[from] UrlError),
    /// The certificates cannot be used.
    #[error("ca_file: {0}")]
    Setup(#[from] SetupError),
    /// The address does not belong to a Highwater server.
    #[error(
        "no_server_identity: {url} is not a stream of a Highwater server ({found}){}; check the host and port, and that \
         no proxy removes headers",
        path_advice(url)
    )]
    NoServerIdentity {
        /// The address.
        url: String,
        /// A description of the response.
        found: String,
    },
    /// The server uses another protocol version.
    #[error("protocol_mismatch: {url} uses protocol {found}, but this client uses {expected}; use matching releases")]
    ProtocolMismatch {
        /// The address.
        url: String,
        /// The server's protocol version.
        found: u32,
        /// This client's protocol version.
        expected: u32,
    },
    /// The stream does not exist.
    #[error("not_found: there is no stream at {url}")]
    NotFound {
        /// The address.
        url: String,
    },
    /// The stream holds something that is not a database of this format.
    #[error("rejected: {url} holds {found}; choose another URL")]
    Foreign {
        /// The address.
        url: String,
        /// What it holds.
        found: String,
    },
    /// A database file cannot be bound (attached) to the stream, because the stream already holds a database.
    #[error(
        "not_empty: {url} already holds a database; restore it to a new path with `highwater db restore {url} FILE`, \
         or bind this file to another URL"
    )]
    NotEmpty {
        /// The address.
        url: String,
    },
    /// The stream holds no commit yet.
    #[error("empty: the stream at {url} holds no commit yet")]
    Empty {
        /// The address.
        url: String,
    },
    /// The stream is closed.
    #[error("closed: the stream at {url} is closed to writes")]
    Closed {
        /// The address.
        url: String,
    },
    /// Retention removed the start of the stream, so reading must begin from a snapshot.
    #[error(
        "retained: retention has removed that part of {url}, which starts at offset {retained}; `highwater db history URL` \
         shows what can be restored"
    )]
    Retained {
        /// The address.
        url: String,
        /// The offset of the oldest byte that remains.
        retained: u64,
    },
    /// The server or a proxy rejected the request, or a wrong setting prevents it.
    #[error("{code}: {}", describe_refusal(Code::named(code), url, found))]
    Refused {
        /// The error code, as the database's status would report it.
        code: &'static str,
        /// The address. Empty if the setting is wrong for any address.
        url: String,
        /// The response.
        found: String,
    },
    /// There was no response.
    #[error("unreachable: no response from {url} ({found}); check that the server runs, and the URL's host and port")]
    Unreachable {
        /// The address.
        url: String,
        /// The connection error.
        found: String,
    },
    /// The stream's data is corrupt.
    #[error("damaged: the stream {url} cannot be read past offset {offset}: {found}")]
    Damaged {
        /// The address.
        url: String,
        /// The offset of the corruption.
        offset: u64,
        /// What is wrong there.
        found: String,
    },
    /// The stream was restored or recreated during the read.
    #[error("recreated: the stream {url} was replaced during the read; try again")]
    Replaced {
        /// The address.
        url: String,
    },
    /// An error in the local files.
    #[error(transparent)]
    Files(#[from] BindError),
    /// The stream ends before the requested commit.
    #[error("not_found: {url} has no commit {commit}; its last commit is {last}")]
    NoCommit {
        /// The address.
        url: String,
        /// The requested commit.
        commit: u64,
        /// The stream's last commit.
        last: u64,
    },
}

fn describe_refusal(code: Code, url: &str, found: &str) -> String {
    if !Transport::of(url).has_server {
        return format!("{url}: {found}");
    }
    let separator = if url.is_empty() { "" } else { ": " };
    let about_path = if code == Code::Forbidden { path_advice(url) } else { "" };
    format!("{url}{separator}{found}{about_path}{}", key_advice(code))
}

impl StreamError {
    pub(crate) fn unavailable(url: String, found: &str) -> Self {
        Self::refused(Code::Unavailable, url, found.to_owned())
    }

    pub(crate) fn refused(code: Code, url: String, found: String) -> Self {
        Self::Refused { code: code.name(), url, found }
    }

    /// The condition that the status shows for it, unless that is `retrying`.
    pub(crate) fn condition(&self) -> Option<Condition> {
        let conditions = [
            Condition::Unauthorized,
            Condition::Forbidden,
            Condition::PaymentRequired,
            Condition::RequestTooLarge,
            Condition::Redirected,
            Condition::NoServerIdentity,
            Condition::ProtocolMismatch,
            Condition::Rejected,
        ];
        conditions.into_iter().find(|condition| condition.kind() == self.kind())
    }

    /// The code an application can switch on.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::Refused { code, .. } => code,
            _ => self.kind().name(),
        }
    }
}

impl Coded for StreamError {
    fn kind(&self) -> Code {
        match self {
            Self::Url(_) => Code::Url,
            Self::Setup(_) => Code::CaFile,
            Self::NoServerIdentity { .. } => Code::NoServerIdentity,
            Self::ProtocolMismatch { .. } => Code::ProtocolMismatch,
            Self::NotFound { .. } | Self::NoCommit { .. } => Code::NotFound,
            Self::Foreign { .. } => Code::Rejected,
            Self::NotEmpty { .. } => Code::NotEmpty,
            Self::Empty { .. } => Code::Empty,
            Self::Closed { .. } => Code::Closed,
            Self::Retained { .. } => Code::Retained,
            Self::Refused { code, .. } => Code::named(code),
            Self::Unreachable { .. } => Code::Unreachable,
            Self::Damaged { .. } => Code::Damaged,
            Self::Replaced { .. } => Code::Recreated,
            Self::Files(error) => error.kind(),
        }
    }
}
