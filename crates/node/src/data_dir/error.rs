//! The errors of opening a data directory.

use super::cluster_file::ClusterFileError;
use super::restore_marker::RestoredError;
use highwater_wal::AppendError;
use std::io;
use std::path::PathBuf;
use thiserror::Error;

/// Why a node did not open. Existing data is unchanged.
#[derive(Debug, Error)]
pub enum OpenError {
    /// Another process has the directory open.
    #[error("{} is in use: another highwater server has it open. Stop that one, or choose another directory", .0.display())]
    InUse(PathBuf),
    /// The directory has data but no cluster file.
    #[error(
        "{} holds data and no file named `cluster`: it was not made by this program, or is an incomplete copy. \
         Restore the file, or choose an empty directory",
        .0.display()
    )]
    NoClusterFile(PathBuf),
    /// The directory contains unrelated files.
    #[error("{} is not empty (it holds `{name}`) and is not a data directory: choose an empty one, or finish the command that was filling it", directory.display())]
    NotEmpty {
        /// The directory.
        directory: PathBuf,
        /// A name in it.
        name: String,
    },
    /// The WAL is missing.
    #[error(
        "{} has lost its log: what was acknowledged since the last checkpoints is missing. Restore the directory `wal` \
         with the rest of the copy",
        .0.display()
    )]
    LogMissing(PathBuf),
    /// The settings conflict with each other or with the directory.
    #[error("{0}")]
    Settings(String),
    /// The cluster file.
    #[error(transparent)]
    ClusterFile(#[from] ClusterFileError),
    /// The log does not open.
    #[error("cannot open the WAL: {0}")]
    Log(#[from] highwater_wal::OpenError),
    /// The WAL or an essential thread failed after opening.
    #[error("the node failed: {0}")]
    LogFailed(String),
    /// The first records could not be written.
    #[error("cannot create the data directory: {0}")]
    Bootstrap(AppendError),
    /// The restore marker cannot be read.
    #[error(transparent)]
    Restored(#[from] RestoredError),
    /// The object store belongs to another cluster, or is required but not configured.
    #[error("{0}")]
    ObjectStore(String),
    /// An I/O error.
    #[error("{}: {error}", path.display())]
    Io {
        /// The affected path.
        path: PathBuf,
        /// The I/O error.
        error: io::Error,
    },
}
