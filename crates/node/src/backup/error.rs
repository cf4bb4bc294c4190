//! The errors of a restore.

use super::manifest::ManifestError;
use crate::data_dir::cluster_file::ClusterFileError;
use std::io;
use std::path::{Path, PathBuf};
use thiserror::Error;

/// Why a restore failed. A server does not start on the partial result.
#[derive(Debug, Error)]
pub enum RestoreError {
    /// The target directory is not empty.
    #[error(
        "{} is not empty (it contains `{name}`). Restore into an empty directory, and keep the old data until the \
         restored server runs",
        directory.display()
    )]
    NotEmpty {
        /// The directory.
        directory: PathBuf,
        /// A name in it.
        name: String,
    },
    /// The manifest.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    /// The backup omits groups, and the caller did not accept that.
    #[error(
        "the backup omits corrupt or unavailable groups: {}. Use another backup, or pass --except-damaged to restore \
         without their streams",
        absent.join(", ")
    )]
    Absent {
        /// The groups.
        absent: Vec<String>,
    },
    /// The cluster file and the manifest disagree on the number of groups.
    #[error(
        "the backup is inconsistent: its cluster file lists {cluster} groups and its manifest {manifest}. Use \
         another backup"
    )]
    Groups {
        /// By the cluster file.
        cluster: u32,
        /// By the manifest.
        manifest: u32,
    },
    /// A file in the backup is corrupt.
    #[error("{} is corrupt: {what}. Use another backup, or pass --except-damaged to restore the rest", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        what: String,
    },
    /// The backup's cluster file.
    #[error(transparent)]
    ClusterFile(#[from] ClusterFileError),
    /// Another restore is writing to this directory.
    #[error("another restore into {} is running", .0.display())]
    InUse(PathBuf),
    /// The backup does not have the requested stream or queue.
    #[error("it is not in this backup")]
    NoItem,
    /// The object store is down or belongs to another cluster, and nothing has been offloaded to it.
    #[error("cannot use the object store: {0}")]
    NoObjectStore(String),
    /// Files could not be offloaded.
    #[error("cannot offload to the object store: {0}. With --object-store '', all files stay on the disk")]
    ObjectStore(String),
    /// An error of the backup's format, such as the bucket's.
    #[error(transparent)]
    Reader(Box<dyn std::error::Error + Send + Sync>),
    /// The WAL could not be created.
    #[error("cannot create the WAL: {0}")]
    Log(String),
    /// An I/O error.
    #[error("{}: {error}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        error: io::Error,
    },
}

pub(crate) fn failed(path: &Path) -> impl FnOnce(io::Error) -> RestoreError + use<> {
    let path = path.to_owned();
    |error| RestoreError::Io { path, error }
}
