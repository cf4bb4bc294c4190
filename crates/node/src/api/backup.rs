//! Backup plans and errors, and the interface through which a backup reads the PDS's files.

use super::Unavailable;
use bytes::Bytes;
use highwater_base::OwnerId;
use serde::{Deserialize, Serialize};
use std::io;
use thiserror::Error;

/// Milliseconds without a read after which a backup ends: whoever took it has gone.
pub const IDLE_MS_MAX: u64 = 300_000;

/// Why a backup cannot be taken or read.
#[derive(Debug, Error)]
pub enum BackupError {
    /// A group has no sound checkpoint now.
    #[error("{group} cannot be backed up: {why}. Pass --except-damaged to back up the other groups")]
    Group {
        /// The group.
        group: OwnerId,
        /// Why.
        why: Unavailable,
    },
    /// There is no such backup, or no such file in it; it may have ended for want of reads.
    #[error("no such backup or backup file. A backup expires after five idle minutes; start a new one")]
    Unknown,
    /// As many are under way as may be.
    #[error("four backups are already running; wait for one to finish")]
    TooMany,
    /// The system failed.
    #[error("{path}: {error}")]
    Io {
        /// The file.
        path: String,
        /// The system's error.
        error: io::Error,
    },
}

/// One file of a backup being taken.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFile {
    /// Its path in the data directory.
    pub path: String,
    /// Bytes of it that belong to the backup.
    pub bytes: u64,
}

/// What a backup consists of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPlan {
    /// Names the backup until it ends.
    pub id: String,
    /// The cluster whose it is.
    pub cluster_id: String,
    /// The node that it is taken from.
    pub node: u64,
    /// Raft groups of streams.
    pub groups: u32,
    /// Milliseconds since the Unix epoch when it began.
    pub began_ms: u64,
    /// Groups that are damaged and left out, as was asked for.
    #[serde(default)]
    pub absent: Vec<AbsentGroup>,
    /// Its files, in order of their paths.
    pub files: Vec<BackupFile>,
}

/// A group that a backup does not hold, because it is damaged where the backup was taken.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbsentGroup {
    /// Its folder below `store/`: `g3`, or `control`.
    pub group: String,
    /// What is wrong with it.
    pub why: String,
}

/// The prefix of PDS files, in a backup and in a data directory.
pub const PREFIX: &str = "pds/";
/// The listing: one line per file, with its length, a space and its path. The first read takes the PDS snapshot.
pub(crate) const LISTING: &str = "pds.files";

/// PDS files that stay unchanged until this is dropped. Paths are relative to the PDS directory.
pub trait Files: Send + Sync {
    /// Their paths and lengths.
    fn list(&self) -> Vec<(&str, u64)>;

    /// Up to `length` bytes of a file; fewer only at its end.
    /// # Errors
    /// `NotFound` for a path that is not listed, or the system's.
    fn read(&self, path: &str, offset: u64, length: u64) -> io::Result<Bytes>;
}

/// Takes a snapshot of the PDS; `None` if there is nothing to back up.
pub type Provider = Box<dyn Fn() -> Result<Option<Box<dyn Files>>, String> + Send + Sync>;
