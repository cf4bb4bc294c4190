//! Manages blob files on disk. They hold uploads until their bytes are in the log, and blobs of the old directory
//! layout 1 until they are moved into the store.
//!
//! Each file is named by its CID, in one directory per account. A file is never deleted while the same blob is being
//! uploaded or a backup runs. Startup removes any orphan files left by a crash.

mod reader;
mod sweep;
#[cfg(test)]
mod tests;
mod upload;

pub use reader::BlobReader;
pub use sweep::Swept;
use upload::SpaceReservation;
pub use upload::{Stored, Upload};

use crate::error::Refused;
use highwater_base::Lock as _;
use highwater_disk::{Disk, create_directory_durably};
use highwater_pds::AccountId;
use highwater_pds::blob::TEMPORARY_MAX;
use highwater_repo::Cid;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use thiserror::Error;

/// Disk space that uploads must leave free for the WAL and checkpoints.
const FREE_BYTES_MIN: u64 = 256 << 20;

/// Why a blob could not be stored or read.
#[derive(Debug, Error)]
pub enum BlobError {
    /// The blob exceeds this size limit.
    #[error("the blob exceeds the limit of {0} bytes")]
    TooLarge(u64),
    /// The blob is empty.
    #[error("the blob is empty")]
    Empty,
    /// The disk is nearly full.
    #[error("the server has too little disk space for blobs; free some space and retry")]
    Full,
    /// There is no such file.
    #[error("blob not found")]
    Missing,
    /// The blob has a row, but its file is missing.
    #[error("the file for blob {0} is missing; restore it from a backup")]
    Lost(Cid),
    /// The file does not match the blob's CID or length.
    #[error("blob {0} is corrupt; upload it again or restore a backup")]
    Damaged(Cid),
    /// An I/O error.
    #[error("blob file I/O failed: {0}")]
    Io(io::Error),
    /// The store cannot be used at the moment, for example during a failover. Nothing is corrupt.
    #[error("{0}: try again")]
    Unavailable(&'static str),
}

impl From<io::Error> for BlobError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::StorageFull => Self::Full,
            _ => Self::Io(error),
        }
    }
}

/// Why an upload was not stored.
#[derive(Debug, Error)]
pub enum KeepError {
    /// Writing the file failed.
    #[error(transparent)]
    File(#[from] BlobError),
    /// The metadata row was rejected.
    #[error(transparent)]
    Row(#[from] Refused),
    /// The account has too many unreferenced blobs.
    #[error(
        "the account has {TEMPORARY_MAX} blobs that no record refers to: write the records, or wait until the blobs expire"
    )]
    Temporary,
    /// The account has reached its limit of blobs and blob references.
    #[error("the account has reached its limit of blobs and blob references: delete records that refer to blobs")]
    ListFull,
    /// The blob would take the account over this many bytes.
    #[error("the account's blobs would exceed its quota of {0} bytes: delete records that refer to blobs")]
    Quota(u64),
}

/// A successfully uploaded blob.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Kept {
    /// Its CID.
    pub cid: Cid,
    /// Its size.
    pub bytes: u64,
    /// Its media type.
    pub media_type: String,
}

/// Operations in progress that prevent file deletion.
#[derive(Debug, Default)]
struct DeletionBlockers {
    /// The number of uploads in progress for each blob.
    uploading: BTreeMap<(AccountId, Cid), usize>,
    /// The number of backups in progress.
    backups: usize,
    /// Deletions deferred until the backups end.
    deferred: BTreeSet<(AccountId, Cid)>,
}

/// The blob directory.
pub struct BlobFiles {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    blockers: Mutex<DeletionBlockers>,
    /// Bytes reserved by uploads in progress and not yet written.
    reserved_bytes: Arc<Mutex<u64>>,
    serial: AtomicU64,
}

impl BlobFiles {
    /// Uses `directory`, which need not exist yet.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>, directory: PathBuf) -> Self {
        Self { disk, directory, blockers: Mutex::default(), reserved_bytes: Arc::default(), serial: AtomicU64::new(0) }
    }

    fn blockers(&self) -> MutexGuard<'_, DeletionBlockers> {
        self.blockers.locked()
    }

    fn directory_of(&self, account: AccountId) -> PathBuf {
        self.directory.join(account.0.to_string())
    }

    /// The path of a blob's file.
    #[must_use]
    pub fn path(&self, account: AccountId, cid: &Cid) -> PathBuf {
        self.directory_of(account).join(cid.to_string())
    }

    /// Starts an upload of at most `bytes_max` bytes.
    /// # Errors
    /// `Full` or an I/O error.
    pub fn begin(&self, account: AccountId, bytes_max: u64) -> Result<Upload, BlobError> {
        let directory = self.directory_of(account);
        if !self.disk.exists(&directory)? {
            create_directory_durably(&*self.disk, &directory)?;
        }
        let reservation = self.reserve_space(&directory, bytes_max)?;
        let serial = self.serial.fetch_add(1, Ordering::Relaxed);
        let path = directory.join(format!("{}{serial:016x}{}", sweep::UPLOAD_PREFIX, sweep::UPLOAD_SUFFIX));
        Upload::create(Arc::clone(&self.disk), account, path, reservation)
    }

    /// Reserves disk space for an upload. Without reservations, concurrent uploads would all count on the same free
    /// bytes.
    fn reserve_space(&self, directory: &Path, bytes: u64) -> Result<SpaceReservation, BlobError> {
        let mut reserved_bytes = self.reserved_bytes.locked();
        let total = reserved_bytes.saturating_add(bytes);
        if self.disk.free_bytes(directory)? < FREE_BYTES_MIN.saturating_add(total) {
            return Err(BlobError::Full);
        }
        *reserved_bytes = total;
        drop(reserved_bytes);
        Ok(SpaceReservation::new(Arc::clone(&self.reserved_bytes), bytes))
    }

    /// Makes an upload durable under its CID. The caller must then write the row and call [`Self::finish_upload`], even if
    /// writing the row fails. The file cannot be deleted until then.
    /// # Errors
    /// `Empty` or an I/O error. Any leftover file is removed at the next startup.
    pub fn store(&self, upload: Upload) -> Result<Stored, BlobError> {
        let (account, cid) = (upload.account(), upload.cid()?);
        // Register before the rename, so that a concurrent deletion of the same blob cannot remove the new file.
        *self.blockers().uploading.entry((account, cid)).or_default() += 1;
        let stored = upload.store(cid, &self.path(account, &cid));
        if stored.is_err() {
            self.release(account, cid);
        }
        stored
    }

    fn release(&self, account: AccountId, cid: Cid) {
        let mut blockers = self.blockers();
        if let Some(uploads) = blockers.uploading.get_mut(&(account, cid)) {
            *uploads -= 1;
            if *uploads == 0 {
                blockers.uploading.remove(&(account, cid));
            }
        }
    }

    /// Ends an upload, and deletes its file unless `held` reports that the file is still needed.
    /// # Errors
    /// I/O errors.
    pub fn finish_upload(&self, stored: &Stored, held: impl FnOnce() -> bool) -> Result<(), BlobError> {
        self.release(stored.account, stored.cid);
        self.remove_if_unused(stored.account, stored.cid, held)
    }

    /// Deletes a blob's file, unless `held` reports that it is still needed, the blob is being uploaded, or a backup is
    /// running. The deletion is not synced, because startup would repeat it.
    /// # Errors
    /// I/O errors.
    pub fn remove_if_unused(&self, account: AccountId, cid: Cid, held: impl FnOnce() -> bool) -> Result<(), BlobError> {
        let mut blockers = self.blockers();
        if blockers.uploading.contains_key(&(account, cid)) {
            return Ok(());
        }
        if blockers.backups > 0 {
            blockers.deferred.insert((account, cid));
            return Ok(());
        }
        if held() {
            return Ok(());
        }
        match self.disk.remove(&self.path(account, &cid)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Suspends deletions until [`Self::end_backup`], so that a backup can copy every blob that has a row now.
    pub fn begin_backup(&self) {
        self.blockers().backups += 1;
    }

    /// Ends a backup and performs the deferred deletions, except for files that `held` reports as still needed.
    /// # Errors
    /// The first I/O error. The remaining files are still processed.
    pub fn end_backup(&self, held: impl Fn(AccountId, &Cid) -> bool) -> Result<(), BlobError> {
        let deferred = {
            let mut blockers = self.blockers();
            blockers.backups = blockers.backups.saturating_sub(1);
            if blockers.backups > 0 { BTreeSet::new() } else { std::mem::take(&mut blockers.deferred) }
        };
        let settled =
            deferred.into_iter().map(|(account, cid)| self.remove_if_unused(account, cid, || held(account, &cid)));
        settled.fold(Ok(()), Result::and)
    }

    /// Opens a blob whose expected size is `bytes`.
    /// # Errors
    /// `Missing`, `Damaged` if the size differs, or an I/O error.
    pub fn open(&self, account: AccountId, cid: Cid, bytes: u64) -> Result<BlobReader, BlobError> {
        BlobReader::of_file(Arc::clone(&self.disk), self.path(account, &cid), cid, bytes)
    }

    /// The root of the blob directory.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }
}
