//! Writes an upload to a temporary file while hashing it.

use super::BlobError;
use highwater_base::Lock as _;
use highwater_disk::{Disk, File, OpenMode};
use highwater_pds::blob::HEAD_BYTES;
use highwater_pds::{AccountId, Authority};
use highwater_repo::Cid;
use highwater_repo::cid::{CID_BYTES, Codec};
use sha2::{Digest as _, Sha256};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

/// Disk space reserved for the unwritten part of an upload.
pub(super) struct SpaceReservation {
    reserved_bytes: Arc<Mutex<u64>>,
    left: u64,
}

impl SpaceReservation {
    /// The caller has already added `left` to `reserved_bytes`.
    pub(super) fn new(reserved_bytes: Arc<Mutex<u64>>, left: u64) -> Self {
        Self { reserved_bytes, left }
    }

    /// Releases bytes that now show in the disk's own usage.
    fn release(&mut self, bytes: u64) {
        let bytes = bytes.min(self.left);
        self.left -= bytes;
        *self.reserved_bytes.locked() -= bytes;
    }
}

impl Drop for SpaceReservation {
    fn drop(&mut self) {
        self.release(self.left);
    }
}

/// An upload in progress. Dropping it removes its temporary file.
pub struct Upload {
    disk: Arc<dyn Disk>,
    account: AccountId,
    authority: Authority,
    path: PathBuf,
    file: Arc<dyn File>,
    hasher: Sha256,
    head: Vec<u8>,
    bytes: u64,
    bytes_max: u64,
    reservation: SpaceReservation,
    renamed: bool,
}

/// A blob whose file is durable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stored {
    /// The owner.
    pub account: AccountId,
    /// Its CID.
    pub cid: Cid,
    /// Its size.
    pub bytes: u64,
    /// Its first bytes, used to detect the media type.
    pub head: Vec<u8>,
}

/// Builds the raw-codec CID of the hashed bytes.
pub(super) fn cid_of(hasher: Sha256) -> Option<Cid> {
    let empty = Cid::of(Codec::Raw, b"").to_bytes();
    let mut bytes: [u8; CID_BYTES] = empty;
    let digest = hasher.finalize();
    bytes[CID_BYTES - digest.len()..].copy_from_slice(&digest);
    Cid::from_bytes(&bytes).ok()
}

impl Upload {
    pub(super) fn create(
        disk: Arc<dyn Disk>,
        account: AccountId,
        path: PathBuf,
        reservation: SpaceReservation,
    ) -> Result<Self, BlobError> {
        let file = disk.open(&path, OpenMode::Create)?;
        file.set_length(0)?;
        let (authority, hasher, head, bytes_max) = (Authority::Server, Sha256::new(), Vec::new(), reservation.left);
        Ok(Self {
            disk,
            account,
            authority,
            path,
            file,
            hasher,
            head,
            bytes: 0,
            bytes_max,
            reservation,
            renamed: false,
        })
    }

    /// Appends bytes.
    /// # Errors
    /// `TooLarge` or an I/O error.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), BlobError> {
        if self.bytes + bytes.len() as u64 > self.bytes_max {
            return Err(BlobError::TooLarge(self.bytes_max));
        }
        self.file.write_at(bytes, self.bytes)?;
        self.bytes += bytes.len() as u64;
        self.reservation.release(bytes.len() as u64);
        self.hasher.update(bytes);
        let head_left = HEAD_BYTES - self.head.len();
        self.head.extend_from_slice(&bytes[..bytes.len().min(head_left)]);
        Ok(())
    }

    pub(crate) fn with_authority(mut self, authority: Authority) -> Self {
        self.authority = authority;
        self
    }

    /// Raises the size limit without reserving more disk space.
    pub fn allow(&mut self, bytes_max: u64) {
        self.bytes_max = self.bytes_max.max(bytes_max);
    }

    /// The bytes written so far.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The credential that started the upload.
    #[must_use]
    pub fn authority(&self) -> &Authority {
        &self.authority
    }

    /// The owner.
    #[must_use]
    pub fn account(&self) -> AccountId {
        self.account
    }

    /// The CID of the bytes written so far.
    /// # Errors
    /// Nothing was written.
    pub fn cid(&self) -> Result<Cid, BlobError> {
        if self.bytes == 0 {
            return Err(BlobError::Empty);
        }
        cid_of(self.hasher.clone()).ok_or(BlobError::Empty)
    }

    /// Syncs the file, renames it and syncs the directory.
    pub(super) fn store(mut self, cid: Cid, path: &Path) -> Result<Stored, BlobError> {
        self.file.sync_all()?;
        self.disk.rename(&self.path, path)?;
        self.renamed = true;
        if let Some(directory) = path.parent() {
            self.disk.sync_directory(directory)?;
        }
        Ok(Stored { account: self.account, cid, bytes: self.bytes, head: std::mem::take(&mut self.head) })
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if !self.renamed
            && let Err(error) = self.disk.remove(&self.path)
        {
            tracing::debug!(%error, "cannot remove an aborted upload; the next start will remove it");
        }
    }
}
