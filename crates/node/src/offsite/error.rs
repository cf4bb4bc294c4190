//! The errors of off-site backups and restores.

use crate::backup::{BackupError, RestoreError};
use highwater_objects::seal;
use std::io;
use std::path::{Path, PathBuf};

/// Why an off-site operation failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The bucket failed or refused a call.
    #[error("cannot {action} {url}: {why}")]
    Bucket {
        /// Such as `write to`.
        action: &'static str,
        /// The bucket.
        url: String,
        /// Its error.
        why: String,
    },
    /// The object with this name does not exist.
    #[error("the object {0} is missing from the bucket")]
    Missing(String),
    /// The object with this name fails verification.
    #[error("the object {0} in the bucket is corrupt")]
    Corrupt(String),
    /// An object has this unknown format version.
    #[error("the backup has format version {0}; use the Highwater release that wrote it")]
    Version(u16),
    /// The key is too short.
    #[error("an off-site key needs at least 32 bytes; create one with `openssl rand -hex 32`")]
    ShortKey,
    /// The objects have another key.
    #[error("wrong key: the backup was encrypted with another offsite_key_file")]
    WrongKey,
    /// The objects are encrypted, and no key was given.
    #[error("the backup is encrypted; give its key with --offsite-key-file")]
    KeyNeeded,
    /// A key was given, and the objects are not encrypted.
    #[error("a key was given, but the backup is not encrypted; omit offsite_key_file, or use a new prefix")]
    NotEncrypted,
    /// The prefix belongs to another cluster.
    #[error(
        "{url} holds the backups of another cluster, {owner}. To recover that cluster, run `highwater restore {url} \
         --data DIR`; otherwise use another prefix"
    )]
    OtherCluster {
        /// The bucket.
        url: String,
        /// Its cluster's ID.
        owner: String,
    },
    /// The server has a new peer address, and the bucket at this URL has writes that it lacks.
    #[error(
        "this cluster has no backup. It has new addresses and lacks writes, so it is taken for a copy. If it replaces \
         the original, run `highwater backup take-over`. Otherwise give `offsite` another prefix than {0}"
    )]
    CopiedCluster(String),
    /// No restore point matches.
    #[error("there is no such restore point")]
    NoPoint,
    /// Several servers wrote at the same time. It has the newest restore point of each.
    #[error("several servers have backed up to this prefix; choose with --point: {}", .0.join(", "))]
    Ambiguous(Vec<String>),
    /// A partition cannot be read.
    #[error("{name} cannot be backed up: {why}")]
    Partition {
        /// Such as `g3`.
        name: String,
        /// The cause.
        why: String,
    },
    /// The node lost the control group's leadership, or stopped, during a round.
    #[error("this node no longer runs the off-site backup")]
    Deposed,
    /// No consistent set of checkpoints was found.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The target of a restore cannot be used.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// Another restore is writing to this directory.
    #[error("another restore into {} is running", .0.display())]
    InUse(PathBuf),
}

impl From<seal::Error> for Error {
    fn from(error: seal::Error) -> Self {
        match error {
            seal::Error::ShortKey => Self::ShortKey,
            seal::Error::Version(version) => Self::Version(version),
            seal::Error::WrongKey => Self::WrongKey,
            seal::Error::KeyNeeded => Self::KeyNeeded,
            seal::Error::NotEncrypted => Self::NotEncrypted,
            seal::Error::Corrupt(name) => Self::Corrupt(name),
            other => Self::Corrupt(format!("({other})")),
        }
    }
}

impl Error {
    /// Whether an object is corrupt or missing.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Corrupt(_) | Self::Missing(_))
    }

    /// The bucket's own error, if that is why a restore failed.
    #[must_use]
    pub fn of_restore(error: RestoreError) -> Self {
        match error {
            RestoreError::Reader(error) => {
                error.downcast().map_or_else(|other| RestoreError::Reader(other).into(), |own| *own)
            }
            RestoreError::InUse(path) => Self::InUse(path),
            other => other.into(),
        }
    }

    pub(super) fn into_restore(self) -> RestoreError {
        if let Self::Restore(error) = self { error } else { RestoreError::Reader(Box::new(self)) }
    }

    pub(super) fn io(path: &Path) -> impl Fn(io::Error) -> Self + '_ {
        |error| RestoreError::Io { path: path.to_owned(), error }.into()
    }

    pub(super) fn partition(name: &str, why: impl ToString) -> Self {
        Self::Partition { name: name.to_owned(), why: why.to_string() }
    }
}
