//! The PDS runtime's error types, one for each kind of request.

use highwater_pds::{AccessError, Unserved};
use highwater_repo::Cid;
use highwater_repo::mst::TreeError;
use highwater_repo::write::WriteError;
use std::path::PathBuf;
use thiserror::Error;

/// Why a transaction was not committed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum CommitError {
    /// The disk or the WAL is full.
    #[error(
        "cannot write because the disk or the WAL is full; acknowledged data is safe. Free disk space or check \
         `highwater pds status` for checkpoint errors, then retry"
    )]
    Full,
    /// Firehose sequence numbers are exhausted.
    #[error("cannot send events: firehose sequence numbers are exhausted")]
    Numbers,
    /// It depended on a transaction that was rejected.
    #[error("an earlier write that this one depended on was rejected: try again")]
    Overtaken,
    /// The write queue is full.
    #[error("the write queue is full: try again later")]
    Busy,
    /// This node no longer leads the PDS. Nothing was written.
    #[error("the PDS is moving to another node: try again")]
    NotLeader,
    /// The server stopped or its disk failed. The outcome is unknown until the next startup.
    #[error("the PDS has stopped accepting writes: {0}")]
    Stopped(String),
}

pub(crate) fn stopped<T, E: From<CommitError>>() -> Result<T, E> {
    Err(CommitError::Stopped("the PDS writer has stopped".into()).into())
}

/// Why an account was not created or changed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Refused {
    /// There is no such account.
    #[error("account not found")]
    NoAccount,
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The account's status does not allow the change.
    #[error(transparent)]
    Turn(highwater_pds::Refused),
    /// The credential was revoked, or the account's status does not allow the request.
    #[error(transparent)]
    Withdrawn(#[from] AccessError),
    /// The account's stored data could not be read. This is a server error.
    #[error("nothing was changed: {0}")]
    Read(ReadError),
    /// No key or name could be generated. This is a server error.
    #[error("{0}")]
    Undrawn(String),
    /// The handle is or was in use. Handles are never reused.
    #[error("the handle {0} is taken")]
    Taken(String),
    /// The transaction was not committed.
    #[error(transparent)]
    Unsettled(#[from] CommitError),
}

/// Why a record write was rejected.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum WriteRefused {
    /// There is no such account, or it may not write.
    #[error(transparent)]
    Account(#[from] Unserved),
    /// The account's status forbids writes, or the commit is too large for a firehose message.
    #[error(transparent)]
    Turn(highwater_pds::Refused),
    /// The credential was revoked, or the account's status does not allow the request.
    #[error(transparent)]
    Withdrawn(#[from] AccessError),
    /// A record refers to a missing blob, or describes a blob incorrectly.
    #[error(transparent)]
    Blob(highwater_pds::blob::ReferenceError),
    /// `swapCommit` does not match the latest commit.
    #[error("the repository's latest commit does not match swapCommit")]
    SwapCommit {
        /// The latest commit.
        commit: Option<Cid>,
    },
    /// `swapRecord` does not match the current record.
    #[error("the record at {path} does not match swapRecord")]
    SwapRecord {
        /// The key.
        path: String,
        /// The current record's CID.
        record: Option<Cid>,
    },
    /// The writes are invalid.
    #[error(transparent)]
    Write(WriteError),
    /// A write is malformed, for example by a missing or unexpected record.
    #[error("{0}")]
    Invalid(String),
    /// Stored data could not be read.
    #[error(transparent)]
    Read(ReadError),
    /// The transaction was not committed.
    #[error(transparent)]
    Unsettled(#[from] CommitError),
}

/// Why a read failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ReadError {
    /// The account is missing or inactive.
    #[error(transparent)]
    Account(#[from] Unserved),
    /// The block does not exist.
    #[error("block {0} not found")]
    NoBlock(Cid),
    /// Too many exports are running.
    #[error("too many repository exports are running: try again later")]
    Busy,
    /// Stored data is corrupt.
    #[error("stored data is corrupt: {0}")]
    Damaged(String),
    /// The repository tree is invalid or incomplete.
    #[error(transparent)]
    Tree(#[from] TreeError),
    /// The data cannot be read at the moment, for example during a failover. Nothing is corrupt.
    #[error("{0}: try again")]
    Unavailable(&'static str),
}

impl ReadError {
    /// Treats a missing block as corruption, for blocks that the repository itself refers to.
    #[must_use]
    pub(crate) fn of_repository(self) -> Self {
        match self {
            Self::NoBlock(cid) => Self::Damaged(format!("block {cid} is missing")),
            other => other,
        }
    }
}

impl From<ReadError> for Refused {
    fn from(error: ReadError) -> Self {
        Self::Read(error.of_repository())
    }
}

impl From<ReadError> for WriteRefused {
    fn from(error: ReadError) -> Self {
        Self::Read(error.of_repository())
    }
}

/// Why a firehose subscription was rejected.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum CursorRefused {
    /// The cursor is above any sequence number that this server could have issued.
    #[error("the cursor {cursor} is above the latest sequence number, {ceiling}")]
    Future {
        /// The cursor.
        cursor: u64,
        /// The highest sequence number that could have been issued.
        ceiling: u64,
    },
    /// The server stopped.
    #[error("cannot accept another subscriber: {0}")]
    Stopped(String),
}

/// Why the PDS could not be opened. Its files are unchanged.
#[derive(Debug, Error)]
pub enum OpenError {
    /// A newer version of Highwater wrote the directory.
    #[error("{} has unsupported format version {layout}; use the newer version of Highwater that wrote it", path.display())]
    Layout {
        /// The file with the unknown version.
        path: PathBuf,
        /// Its version.
        layout: u16,
    },
    /// A metadata file is corrupt.
    #[error("{} is corrupt: {what}. Restore it, or the whole directory, from a backup", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        what: String,
    },
    /// The directory is not empty but has no layout file.
    #[error("{} contains `{name}` but no `pds.layout`: it is not a PDS directory, or is an incomplete copy", path.display())]
    NoLayout {
        /// The directory.
        path: PathBuf,
        /// One of its entries.
        name: String,
    },
    /// The directory is empty, but a witness file shows that it once had accounts.
    #[error(
        "{} has no PDS data, but {what}; nothing was changed, because an empty PDS would reuse sequence numbers. \
         Mount the right volume, run `highwater pds restore`, or abandon the accounts with `highwater pds forget`",
        directory.display()
    )]
    AccountsGone {
        /// The PDS directory.
        directory: PathBuf,
        /// What the witness file shows.
        what: String,
    },
    /// The directory is not the one that this server last ran on.
    #[error(
    "{} is an older copy, another server's, or was copied while its server ran; nothing was changed. Put the right \
     directory back, or run `highwater pds mark-restored` to continue from this one",
    .0.display()
)]
    Foreign(PathBuf),
    /// The PDS's replica on this node failed its checks or stopped.
    #[error("the PDS cannot run on this node: {0}. Restore a backup")]
    Replica(String),
    /// The cluster did not accept a restored PDS.
    #[error("cannot replace the cluster's PDS yet: {0}")]
    Cluster(String),
    /// The existing accounts belong to a different zone.
    #[error(
        "{} has {accounts} accounts in the zone {theirs}, which cannot change to {zone} because their DIDs contain \
         it; nothing was changed. Set pds.zone = \"{theirs}\" and restart{listen}, or use another data directory",
        directory.display(),
        listen = theirs.strip_prefix("localhost").map_or(String::new(), |port| format!(" with a listener on 127.0.0.1{port}"))
    )]
    ZoneOther {
        /// The PDS directory.
        directory: PathBuf,
        /// Accounts in it, erased ones included.
        accounts: u64,
        /// The zone of the first account.
        theirs: String,
        /// The configured zone.
        zone: String,
    },
    /// The settings are invalid.
    #[error("{0}")]
    Settings(String),
    /// The encryption key does not match the directory.
    #[error("{0}")]
    Key(String),
    /// The WAL is missing.
    #[error("{} has no WAL, so writes since the last checkpoint are missing. Restore a complete backup, including the \
         `log` directory", .0.display())]
    LogMissing(PathBuf),
    /// The WAL cannot be opened.
    #[error("cannot open the PDS WAL: {0}")]
    Log(#[from] highwater_wal::OpenError),
    /// The WAL has lost acknowledged records.
    #[error(
        "the PDS WAL is corrupt in segment {segment} at byte {offset}, and acknowledged data is lost. Nothing was \
         changed; restore a backup"
    )]
    LogDamaged {
        /// The segment.
        segment: u64,
        /// The byte offset in the segment.
        offset: u64,
    },
    /// The WAL's `state` file is missing or corrupt.
    #[error("the PDS WAL cannot be verified because its `state` file is missing or corrupt. Restore a backup")]
    LogStateLost,
    /// The checkpoint is newer than the WAL, so the files were copied from a running server.
    #[error(
        "the checkpoint covers record {applied}, but the WAL ends at {log_end}: these files were copied while the \
         server ran. Nothing was changed; restore a volume snapshot, a stopped server's copy or a `highwater pds \
         backup`"
    )]
    CopiedLive {
        /// The last record that the checkpoint covers.
        applied: u64,
        /// The last record in the WAL.
        log_end: u64,
    },
    /// Records between the checkpoint and the start of the WAL are missing.
    #[error(
        "records are missing between the last readable checkpoint ({applied}) and the start of the WAL \
         ({log_begin}). No file was removed; restore a backup"
    )]
    Gap {
        /// The last record that the checkpoint covers.
        applied: u64,
        /// The first WAL record after the checkpoint.
        log_begin: u64,
    },
    /// The store cannot be opened.
    #[error("cannot open the PDS store: {0}")]
    Store(#[from] highwater_store::OpenError),
    /// A WAL record is invalid or inconsistent with earlier ones.
    #[error("WAL record {lsn}: {what}")]
    Record {
        /// Its log sequence number.
        lsn: u64,
        /// What is wrong.
        what: String,
    },
    /// The blob directory cannot be read.
    #[error("cannot open the `blobs` directory: {0}")]
    Blobs(String),
    /// The restore failed. Its marker stays, so it resumes at the next startup.
    #[error("the restore stopped: {0}. It resumes at the next start")]
    Restore(String),
    /// A write during startup failed.
    #[error(transparent)]
    Unsettled(#[from] CommitError),
    /// An I/O error.
    #[error("{}: {error}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        error: std::io::Error,
    },
}

impl OpenError {
    /// Whether another server has the directory open.
    #[must_use]
    pub fn is_in_use(&self) -> bool {
        matches!(self, Self::Log(highwater_wal::OpenError::Locked(_)))
    }

    /// Whether the data comes from a newer version of Highwater, as opposed to being corrupt.
    #[must_use]
    pub fn is_later_version(&self) -> bool {
        matches!(
            self,
            Self::Layout { .. }
                | Self::Log(highwater_wal::OpenError::Version { .. })
                | Self::Store(highwater_store::OpenError::Version { .. })
        )
    }

    pub(crate) fn io(path: &std::path::Path) -> impl FnOnce(std::io::Error) -> Self + use<> {
        let path = path.to_path_buf();
        |error| Self::Io { path, error }
    }
}

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::CommitError as Unsettled;
