//! The types of the engine's interface.

use highwater_base::{Digest, Incarnation, Offset};
use highwater_client::code::{Code, Coded};
use std::fmt;
use std::io;
use std::sync::Arc;
use thiserror::Error;

/// The number of a database page, counted from 1.
pub type PageNumber = u32;

/// A byte position in one commit log, counted from the log's creation.
///
/// Positions are local: a stream counts its own offsets, and a restored database starts a new log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct LogPosition(pub u64);

impl LogPosition {
    /// Bytes from `earlier` to `self`, or zero if `earlier` is greater.
    #[must_use]
    pub fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// The position `length` bytes later. Positions count bytes ever written, so 64 bits do not run out.
    #[must_use]
    pub fn plus(self, length: u64) -> Self {
        Self(self.0.saturating_add(length))
    }
}

impl fmt::Display for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:020}", self.0)
    }
}

/// What one transaction changed, apart from the page images themselves.
#[derive(Debug, Clone, Copy)]
pub struct CommitShape<'a> {
    /// Bytes of a page; must be the database's.
    pub page_size: u32,
    /// Pages of the database after the commit, as the commit frame says.
    pub pages_after: u32,
    /// The pages written, ascending, each once. Those past `pages_after` and the lock-byte page are left out of the
    /// record.
    pub pages: &'a [PageNumber],
}

/// The `PRAGMA synchronous` level, as it affects the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Synchronous {
    /// No automatic sync.
    Off,
    /// A background sync within 200 ms.
    #[default]
    Normal,
    /// One sync per commit.
    Full,
}

/// Why a database serves no more reads and writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StopReason {
    /// The reason an application can switch on.
    pub code: StopCode,
    /// What happened and what to do, for a person.
    pub text: String,
}

impl StopReason {
    /// A reason with its explanation.
    #[must_use]
    pub fn new(code: StopCode, text: impl Into<String>) -> Self {
        Self { code, text: text.into() }
    }
}

impl fmt::Display for StopReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code.as_str(), self.text)
    }
}

/// The kinds of [`StopReason`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopCode {
    /// Another process owns the database's stream.
    Fenced,
    /// The stream's history was rewritten by a restore of the server.
    History,
    /// The stream was deleted and created again.
    Recreated,
    /// The server expired our producer state, and another writer has written since.
    Expired,
    /// Something else wrote to the stream.
    ForeignWrite,
    /// The local log cannot be written any more: a write, truncation or sync failed and its outcome is unknown.
    LogFailed,
    /// The database was closed, or the process forked.
    Closed,
}

impl StopCode {
    /// All kinds, in the order of their numbers in `meta`.
    pub const ALL: [Self; 7] = [
        Self::Fenced,
        Self::History,
        Self::Recreated,
        Self::Expired,
        Self::ForeignWrite,
        Self::LogFailed,
        Self::Closed,
    ];

    /// The stop that has this code, if any does.
    pub(crate) fn of(code: Code) -> Option<Self> {
        Self::ALL.into_iter().find(|stop| stop.kind() == code)
    }

    /// The code's spelling.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.kind().name()
    }

    /// Whether this is a reset: the stream can no longer be continued from these files. A reset persists across
    /// restarts; a local failure is reassessed by recovery.
    #[must_use]
    pub fn is_reset(self) -> bool {
        !matches!(self, Self::LogFailed | Self::Closed)
    }
}

impl Coded for StopCode {
    fn kind(&self) -> Code {
        match self {
            Self::Fenced => Code::Fenced,
            Self::History => Code::History,
            Self::Recreated => Code::Recreated,
            Self::Expired => Code::Expired,
            Self::ForeignWrite => Code::ForeignWrite,
            Self::LogFailed => Code::LogFailed,
            Self::Closed => Code::Closed,
        }
    }
}

/// Why a write transaction may not start.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Refused {
    /// The replication backlog has reached its limit.
    #[error(
        "backlog_full: {pending_bytes} bytes of commits are unreplicated and the limit is {max_pending_bytes}. \
         Writes resume when replication catches up; see `highwater db status`"
    )]
    BacklogFull {
        /// Bytes logged and not acknowledged.
        pending_bytes: u64,
        /// The limit.
        max_pending_bytes: u64,
    },
    /// The database is stopped.
    #[error("{0}")]
    Stopped(StopReason),
}

impl Refused {
    /// The code an application can switch on.
    #[must_use]
    pub fn code(&self) -> &'static str {
        self.kind().name()
    }
}

impl Coded for Refused {
    fn kind(&self) -> Code {
        match self {
            Self::BacklogFull { .. } => Code::BacklogFull,
            Self::Stopped(reason) => reason.code.kind(),
        }
    }
}

/// Why a commit was not logged. The log is as before the call, unless the error is `Stopped`.
#[derive(Debug, Error)]
pub enum AppendFailed {
    /// The disk is full: for the log, or for the growth of the database file that the commit would need later.
    #[error("disk_full: not enough disk space for the commit; free some space and retry")]
    Full,
    /// The log could not be written, or a page could not be read.
    #[error("the commit could not be logged: {0}")]
    Io(#[from] io::Error),
    /// The database is stopped.
    #[error("{0}")]
    Stopped(StopReason),
    /// The commit's page size is not the database's.
    #[error("page_size: the database has pages of {expected} bytes, the commit has {found}; rebind to change it")]
    PageSize {
        /// The database's.
        expected: u32,
        /// The commit's.
        found: u32,
    },
    /// The commit's page 1 takes the database out of WAL mode.
    #[error("journal_mode: a bound database must stay in WAL mode")]
    LeavesWal,
    /// The previous record was neither confirmed nor removed.
    #[error("the previous record was neither confirmed nor removed")]
    Unconfirmed,
    /// The pages are not ascending, or the database would have none.
    #[error("the commit's page list is empty or unsorted")]
    Shape,
}

/// The stream that a database is bound to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Binding {
    /// The stream's URL.
    pub url: String,
    /// The stream's incarnation ID at the bind or restore.
    pub incarnation: Incarnation,
    /// The cluster ID at that time.
    pub cluster_id: String,
    /// The server's protocol version at that time.
    pub protocol: u32,
    /// Bytes of a database page.
    pub page_size: u32,
    /// The ID of the local commit log; a copy of the folder has the same one.
    pub lineage: [u8; 16],
}

/// The in-flight record of a batch, saved before the batch is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InFlightBatch {
    /// The incarnation ID of the target stream.
    pub incarnation: Incarnation,
    /// The producer epoch.
    pub epoch: u64,
    /// The producer sequence number.
    pub seq: u64,
    /// The first log byte in it.
    pub from: LogPosition,
    /// The log byte after its last.
    pub to: LogPosition,
    /// The digest of the request's body.
    pub digest: Digest,
    /// The stream offset at which it must land.
    pub stream_offset: Offset,
}

/// What the stream acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Acknowledgement {
    /// Every log byte below is held by the stream.
    pub upto: LogPosition,
    /// The end of the last acknowledged write.
    pub stream_end: Offset,
    /// The sequence number of the next append.
    pub next_seq: u64,
}

/// The result of a successful claim: the write that makes this database the stream's owner, under a new epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClaimWon {
    /// The producer epoch, now ours.
    pub epoch: u64,
    /// The end of the claim's own bytes in the stream.
    pub stream_end: Offset,
    /// Where sending continues. It may be below the acknowledged position: a claim discards a partly sent record, which
    /// is then sent again from its start.
    pub resume: LogPosition,
    /// The sequence number of the next append, 1 after a claim.
    pub next_seq: u64,
}

/// The log and replication positions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// The stream has every log byte below this position, which may be inside a record.
    pub acknowledged: LogPosition,
    /// The last commit whose record is complete in the stream.
    pub acknowledged_lsn: u64,
    /// The end of the last acknowledged write in the stream.
    pub stream_end: Offset,
    /// The producer epoch last claimed; 0 for none.
    pub epoch: u64,
    /// The sequence number of the next append under that epoch.
    pub next_seq: u64,
    /// The batch whose outcome is not known yet.
    pub in_flight: Option<InFlightBatch>,
    /// The last confirmed commit.
    pub last_lsn: u64,
    /// The end of its record.
    pub confirmed_end: LogPosition,
}

/// Called after a commit was confirmed.
pub type Wake = Box<dyn Fn() + Send + Sync>;

/// Provides the replicator's part of the status page: `(role, replication, ownership)`.
pub type StatusSource = Arc<dyn Fn() -> StatusParts + Send + Sync>;

/// The replicator's part of the status page.
#[derive(Debug, Clone, PartialEq)]
pub struct StatusParts {
    /// `owner`, `unclaimed`, `reader` …
    pub role: String,
    /// The `replication` object.
    pub replication: serde_json::Value,
    /// The `ownership` object.
    pub ownership: serde_json::Value,
}

/// Without a replicator, the page still has the same fields.
impl Default for StatusParts {
    fn default() -> Self {
        Self {
            role: String::new(),
            replication: serde_json::json!({
                "condition": null, "since": null, "attempts": 0, "retry_in_ms": null, "last_error": null,
                "batch_bytes_max": null, "synced_waiting": 0,
            }),
            ownership: serde_json::json!({ "state": "unclaimed", "reason": null, "text": null }),
        }
    }
}

#[doc(hidden)]
#[deprecated = "renamed to `InFlightBatch`"]
pub use self::InFlightBatch as Seal;
