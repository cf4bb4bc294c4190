//! Reads a blob and verifies its hash.

use super::BlobError;
use super::upload::cid_of;
use bytes::Bytes;
use highwater_disk::{Disk, File, OpenMode};
use highwater_repo::Cid;
use sha2::{Digest as _, Sha256};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Bytes per read.
const CHUNK_BYTES: u64 = 64 << 10;

/// Reads a blob sequentially. The last chunk is returned only if the hash matches, so a client never receives a
/// complete corrupt blob.
pub struct BlobReader {
    /// Reads this many bytes at this offset.
    source: Box<dyn Fn(u64, u64) -> Result<Bytes, BlobError> + Send + Sync>,
    cid: Cid,
    bytes: u64,
    at: u64,
    hasher: Sha256,
}

fn open(disk: &dyn Disk, path: &Path) -> Result<Arc<dyn File>, BlobError> {
    disk.open(path, OpenMode::Read).map_err(|error| match error.kind() {
        ErrorKind::NotFound => BlobError::Missing,
        _ => error.into(),
    })
}

impl BlobReader {
    pub(crate) fn new(
        cid: Cid,
        bytes: u64,
        source: impl Fn(u64, u64) -> Result<Bytes, BlobError> + Send + Sync + 'static,
    ) -> Self {
        Self { source: Box::new(source), cid, bytes, at: 0, hasher: Sha256::new() }
    }

    pub(super) fn of_file(disk: Arc<dyn Disk>, path: PathBuf, cid: Cid, bytes: u64) -> Result<Self, BlobError> {
        if open(&*disk, &path)?.length()? != bytes {
            return Err(BlobError::Damaged(cid));
        }
        Ok(Self::new(cid, bytes, move |offset, length| {
            let mut chunk = vec![0; length as usize];
            // Opened for each chunk, so that slow downloads hold no file descriptors.
            open(&*disk, &path)?.read_exact_at(&mut chunk, offset)?;
            Ok(chunk.into())
        }))
    }

    /// Reads from `fallback` once the file is gone.
    pub(crate) fn with_fallback(
        self,
        fallback: impl Fn(u64, u64) -> Result<Bytes, BlobError> + Send + Sync + 'static,
    ) -> Self {
        let Self { source, cid, bytes, .. } = self;
        Self::new(cid, bytes, move |offset, length| match source(offset, length) {
            Err(BlobError::Missing) => fallback(offset, length),
            other => other,
        })
    }

    /// Returns the next chunk, or `None` at the end.
    /// # Errors
    /// `Damaged`, `Missing` if the blob was deleted during the read, or an I/O error.
    pub fn read(&mut self) -> Result<Option<Bytes>, BlobError> {
        if self.at == self.bytes {
            return Ok(None);
        }
        let chunk = (self.source)(self.at, CHUNK_BYTES.min(self.bytes - self.at))?;
        self.at += chunk.len() as u64;
        self.hasher.update(&chunk);
        if self.at == self.bytes && cid_of(self.hasher.clone()) != Some(self.cid) {
            return Err(BlobError::Damaged(self.cid));
        }
        Ok(Some(chunk))
    }
}
