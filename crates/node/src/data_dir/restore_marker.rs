//! Detects and records that a data directory was restored from a backup (docs/formats/restored.md).
//!
//! Two small files are stored next to the cluster file. The *restore marker* is the operator's declaration of a
//! restore. It stays until every group has recorded a new history, which changes the incarnation ID of every stream.
//!
//! The *identity file* (`place`) contains its own file system identity, which a copy does not preserve. A mismatch
//! means that the directory looks restored; it causes a warning and never starts a new history. Each start writes a new
//! identity file, so that a backup copied over the existing files is detected too.

use crate::data_dir::cluster_file::{ClusterFile, ClusterFileError};
use crate::data_dir::copy_marker::CopyMarker;
use crate::data_dir::small_file::{self, write};
use bytes::Bytes;
use highwater_base::Random;
use highwater_base::codec::Writer;
use highwater_disk::{Disk, File, OpenMode};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use thiserror::Error;

/// The restore marker's file name.
pub const NAME_MARK: &str = "restored";
/// The identity file's name.
pub const NAME_IDENTITY: &str = "place";
pub(crate) const NAME_MARK_TEMPORARY: &str = "restored.tmp";
const NAME_IDENTITY_TEMPORARY: &str = "place.tmp";

const MAGIC_MARK: &[u8; 8] = b"HWRESTOR";
const MAGIC_IDENTITY: &[u8; 8] = b"HWPLACE\0";
const VERSION: u16 = 1;
/// Magic, version, one number and a digest.
const FILE_BYTES: usize = 8 + 2 + 8 + blake3::OUT_LEN;

/// Why the restore marker could not be written or read. No other file was changed.
#[derive(Debug, Error)]
pub enum RestoredError {
    /// A server runs on it.
    #[error("{} is in use by a running highwater server: stop it first, then mark the directory and start it again", .0.display())]
    InUse(PathBuf),
    /// It is not a data directory.
    #[error("{} is not a data directory: it has no file named `cluster`", .0.display())]
    NoDataDirectory(PathBuf),
    /// The cluster file.
    #[error(transparent)]
    ClusterFile(#[from] ClusterFileError),
    /// The marker exists but is invalid.
    #[error("cannot read the restore marker {path}: {reason}. Run `highwater mark-restored` again")]
    Mark {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// An I/O error.
    #[error("{path}: {error}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        error: io::Error,
    },
}

/// The restore marker: the operator's declaration that a directory was restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mark {
    /// Random, so that two restores of the same backup get different histories.
    pub nonce: u64,
}

/// A directory that was marked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Marked {
    /// The cluster that the directory belongs to.
    pub cluster_id: String,
    /// Its groups, each of which records a new history at the next start.
    pub groups: u32,
    /// Whether this replaced an earlier marker.
    pub again: bool,
}

/// The result of checking a directory's identity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DirectoryIdentity {
    /// The identity matches, or is unknown.
    Same,
    /// The directory is a copy.
    Other,
}

/// Marks a stopped server's directory as restored from an older copy, durably. The next start gives every stream a new
/// history before it serves.
/// # Errors
/// [`RestoredError`].
pub fn mark(disk: &dyn Disk, data: &Path, random: &mut dyn Random) -> Result<Marked, RestoredError> {
    let (cluster, _lock) = stopped(disk, data)?;
    let path = data.join(NAME_MARK);
    let again = disk.exists(&path).map_err(failed(&path))?;
    write_mark(disk, data, random).map_err(failed(&path))?;
    // Its replicas are rebuilt, so it may now take the place of a member that is gone.
    CopyMarker::store(None, disk, data).map_err(failed(data))?;
    renew_identity(disk, data).map_err(failed(&data.join(NAME_IDENTITY)))?;
    Ok(Marked { cluster_id: cluster.cluster_id, groups: cluster.groups, again })
}

/// Marks a stopped server's directory as a [rehearsal](super::rehearsal).
/// # Errors
/// [`RestoredError`].
pub fn mark_rehearsal(disk: &dyn Disk, data: &Path) -> Result<(), RestoredError> {
    let _lock = stopped(disk, data)?;
    super::rehearsal::mark(disk, data).map_err(failed(data))
}

/// Writes the marker durably. The directory must be locked, or not yet be a data directory.
pub(crate) fn write_mark(disk: &dyn Disk, data: &Path, random: &mut dyn Random) -> io::Result<()> {
    Mark { nonce: random.next_u64() }.write(disk, data)
}

/// Records that a stopped server's directory was moved, so that it no longer looks restored.
/// # Errors
/// [`RestoredError`].
pub fn moved(disk: &dyn Disk, data: &Path) -> Result<ClusterFile, RestoredError> {
    let (cluster, _lock) = stopped(disk, data)?;
    renew_identity(disk, data).map_err(failed(&data.join(NAME_IDENTITY)))?;
    Ok(cluster)
}

pub(crate) fn stopped(disk: &dyn Disk, data: &Path) -> Result<(ClusterFile, Arc<dyn File>), RestoredError> {
    let cluster = ClusterFile::read(disk, data)?.ok_or_else(|| RestoredError::NoDataDirectory(data.to_owned()))?;
    let path = data.join("lock");
    let lock = disk.open(&path, OpenMode::Create).map_err(failed(&path))?;
    if lock.try_lock().map_err(failed(&path))? {
        Ok((cluster, lock))
    } else {
        Err(RestoredError::InUse(data.to_owned()))
    }
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> RestoredError + use<> {
    let path = path.to_owned();
    |error| RestoredError::Io { path, error }
}

impl Mark {
    pub(crate) fn write(self, disk: &dyn Disk, data: &Path) -> io::Result<()> {
        write(disk, data, NAME_MARK_TEMPORARY, NAME_MARK, &encode(MAGIC_MARK, self.nonce))
    }

    /// Reads the marker, if there is one. The caller must hold the directory's lock.
    /// # Errors
    /// `Mark` if it is invalid, or an I/O error.
    pub fn read(disk: &dyn Disk, data: &Path) -> Result<Option<Self>, RestoredError> {
        let path = data.join(NAME_MARK);
        let Some(bytes) = read(disk, &path).map_err(failed(&path))? else { return Ok(None) };
        match decode(MAGIC_MARK, bytes) {
            Ok(nonce) => Ok(Some(Self { nonce })),
            Err(reason) => Err(RestoredError::Mark { path, reason: reason.to_string() }),
        }
    }

    /// Removes the marker durably, once every group has recorded its history.
    /// # Errors
    /// Any I/O error. A leftover marker has no effect at the next start.
    pub fn remove(disk: &dyn Disk, data: &Path) -> io::Result<()> {
        disk.remove(&data.join(NAME_MARK))?;
        disk.sync_directory(data)
    }
}

impl DirectoryIdentity {
    /// Checks the directory's identity and, if it matches, renews the identity file. The caller must hold the
    /// directory's lock.
    /// # Errors
    /// Any I/O error.
    pub fn check(disk: &dyn Disk, data: &Path) -> io::Result<Self> {
        let path = data.join(NAME_IDENTITY);
        let stored = read(disk, &path)?.map(|bytes| decode(MAGIC_IDENTITY, bytes));
        let Some(Ok(stored)) = stored else {
            renew_identity(disk, data)?;
            return Ok(Self::Same);
        };
        let found = disk.open(&path, OpenMode::Read)?.identity()?;
        if found.is_some_and(|found| found != stored) {
            return Ok(Self::Other);
        }
        // On a full disk, keep the old file and start anyway.
        if let Err(error) = renew_identity(disk, data) {
            tracing::warn!(%error, "cannot update the directory identity file `place`");
        }
        Ok(Self::Same)
    }
}

/// Atomically replaces the identity file. It must be a new file, so that copies of the old one no longer match.
pub(crate) fn renew_identity(disk: &dyn Disk, data: &Path) -> io::Result<()> {
    let temporary = data.join(NAME_IDENTITY_TEMPORARY);
    match disk.remove(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let file = disk.open(&temporary, OpenMode::Create)?;
    let Some(identity) = file.identity()? else {
        // This file system has no file identities.
        drop(file);
        return disk.remove(&temporary);
    };
    file.write_at(&encode(MAGIC_IDENTITY, identity), 0)?;
    file.sync_all()?;
    disk.rename(&temporary, &data.join(NAME_IDENTITY))?;
    disk.sync_directory(data)
}

/// Reads at most one byte more than a valid file has.
fn read(disk: &dyn Disk, path: &Path) -> io::Result<Option<Bytes>> {
    let file = match disk.open(path, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let mut bytes = vec![0; FILE_BYTES + 1];
    let length = file.read_at(&mut bytes, 0)?;
    bytes.truncate(length);
    Ok(Some(bytes.into()))
}

fn encode(magic: &[u8; 8], number: u64) -> Vec<u8> {
    let mut writer = Writer::new();
    writer.raw(magic).u16(VERSION).u64(number);
    small_file::with_digest(writer)
}

fn decode(magic: &[u8; 8], bytes: Bytes) -> Result<u64, small_file::RecordError> {
    let mut reader = small_file::checked(magic, VERSION, &bytes)?;
    let number = reader.u64()?;
    reader.finish()?;
    Ok(number)
}

#[cfg(test)]
mod tests;

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::DirectoryIdentity as Place;

#[doc(hidden)]
pub use self::NAME_IDENTITY as NAME_PLACE;
