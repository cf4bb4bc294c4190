//! Backup plans (the list of files to copy) and errors, and the interface through which a backup reads the PDS's files.

use super::Unavailable;
use bytes::Bytes;
use highwater_base::OwnerId;
use highwater_cluster::PartitionId;
use serde::{Deserialize, Serialize};
use std::io;
use thiserror::Error;

/// Milliseconds without a read after which a backup is considered abandoned and ends.
pub const IDLE_MS_MAX: u64 = 300_000;

/// Why a backup cannot be taken or read.
#[derive(Debug, Error)]
pub enum BackupError {
    /// A group has no valid checkpoint at the moment.
    #[error("{group} cannot be backed up: {why}. {}", advice(*group, why))]
    Group {
        /// The group.
        group: OwnerId,
        /// The cause.
        why: Unavailable,
    },
    /// The backup or the file does not exist. The backup may have expired.
    #[error("no such backup or backup file. A backup expires after five idle minutes; start a new one")]
    Unknown,
    /// The limit on concurrent backups is reached.
    #[error("four backups are already running; wait for one to finish")]
    TooMany,
    /// Spools were added or removed, or queues moved, during every attempt to checkpoint them.
    #[error("cannot start a backup while spools and queues keep moving; try again when the moves have finished")]
    SpoolsChanging,
    /// An I/O error.
    #[error("{path}: {error}")]
    Io {
        /// The file.
        path: String,
        /// The I/O error.
        error: io::Error,
    },
}

fn advice(group: OwnerId, why: &Unavailable) -> &'static str {
    match why {
        Unavailable::NoLeader { .. } if group == PartitionId::Control.owner() => {
            "Start a majority of the nodes, or see `highwater cluster recover --help`"
        }
        Unavailable::NoLeader { .. } | Unavailable::ApplyStopped | Unavailable::StoredBytesDamaged(_) => {
            "Pass --except-damaged to back up the other groups"
        }
        _ => "Run `highwater status`, and try again",
    }
}

/// One file of a backup being taken.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFile {
    /// Its path in the data directory.
    pub path: String,
    /// Bytes of it that belong to the backup.
    pub bytes: u64,
}

/// The contents of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPlan {
    /// Identifies the backup until it ends.
    pub id: String,
    /// The source cluster.
    pub cluster_id: String,
    /// The source node.
    pub node: u64,
    /// Raft groups of streams.
    pub groups: u32,
    /// Milliseconds since the Unix epoch when it began.
    pub began_ms: u64,
    /// Corrupt groups that were omitted on request.
    #[serde(default)]
    pub absent: Vec<AbsentGroup>,
    /// Whether its checkpoints were taken so far apart that it may hold a database commit without the queue message
    /// that the commit's outbox sent.
    #[serde(default)]
    pub may_lack_jobs: bool,
    /// Its files, in order of their paths.
    pub files: Vec<BackupFile>,
}

/// A group that was omitted from a backup because it is corrupt on the source node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbsentGroup {
    /// Its folder below `store/`: `g3`, or `control`.
    pub group: String,
    /// What is wrong with it.
    pub why: String,
}

/// The prefix of PDS files, in a backup and in a data directory.
pub const PREFIX: &str = "pds/";
/// The name of the virtual file that lists the PDS's files: one line per file, with its length, a space and its path.
/// Its first read takes the PDS snapshot.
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
