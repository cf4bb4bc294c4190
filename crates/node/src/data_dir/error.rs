//! The errors of opening a data directory.

use super::cluster_file::ClusterFileError;
use super::restore_marker::RestoredError;
use highwater_wal::AppendError;
use std::io;
use std::path::PathBuf;
use thiserror::Error;

/// Why a node did not open. What was on disk stays as it was.
#[derive(Debug, Error)]
pub enum OpenError {
    /// Another process has the directory open.
    #[error("{} is in use: another highwater server has it open. Stop that one, or choose another directory", .0.display())]
    InUse(PathBuf),
    /// Data without the file that says whose it is.
    #[error(
        "{} holds data and no file named `cluster`: it was not made by this program, or is an incomplete copy. \
         Restore the file, or choose an empty directory",
        .0.display()
    )]
    NoClusterFile(PathBuf),
    /// A directory of something else.
    #[error("{} is not empty (it holds `{name}`) and is not a data directory: choose an empty one", directory.display())]
    NotEmpty {
        /// The directory.
        directory: PathBuf,
        /// A name in it.
        name: String,
    },
    /// A directory whose log is gone.
    #[error(
        "{} has lost its log: what was acknowledged since the last checkpoints is missing. Restore the directory `wal` \
         with the rest of the copy",
        .0.display()
    )]
    LogMissing(PathBuf),
    /// The settings contradict themselves or the directory.
    #[error("{0}")]
    Settings(String),
    /// The cluster file.
    #[error(transparent)]
    ClusterFile(#[from] ClusterFileError),
    /// The log does not open.
    #[error("cannot open the WAL: {0}")]
    Log(#[from] highwater_wal::OpenError),
    /// The log, or a thread that the node cannot do without, failed after it had opened.
    #[error("the node failed: {0}")]
    LogFailed(String),
    /// The first records could not be written.
    #[error("cannot create the data directory: {0}")]
    Bootstrap(AppendError),
    /// The mark of a restore does not read.
    #[error(transparent)]
    Restored(#[from] RestoredError),
    /// The object store is another cluster's, or is needed and not set.
    #[error("{0}")]
    ObjectStore(String),
    /// The system failed.
    #[error("{}: {error}", path.display())]
    Io {
        /// What was tried on.
        path: PathBuf,
        /// The system's error.
        error: io::Error,
    },
}
