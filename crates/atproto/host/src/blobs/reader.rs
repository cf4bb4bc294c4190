//! Reads a blob and verifies its hash.

use super::BlobError;
use super::upload::cid_of;
use bytes::Bytes;
use highwater_disk::{Disk, File, OpenMode};
use highwater_repo::Cid;
use sha2::{Digest as _, Sha256};
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;

/// Bytes per read.
const CHUNK_BYTES: u64 = 64 << 10;

/// Reads a blob sequentially. The last chunk is returned only if the hash matches, so a client never receives a
/// complete corrupt blob.
pub struct BlobReader {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    cid: Cid,
    bytes: u64,
    at: u64,
    hasher: Sha256,
}

impl BlobReader {
    pub(super) fn new(disk: Arc<dyn Disk>, path: PathBuf, cid: Cid, bytes: u64) -> Result<Self, BlobError> {
        let reader = Self { disk, path, cid, bytes, at: 0, hasher: Sha256::new() };
        if reader.open()?.length()? == bytes { Ok(reader) } else { Err(BlobError::Damaged(cid)) }
    }

    /// Opened for each chunk, so that slow downloads hold no file descriptors.
    fn open(&self) -> Result<Arc<dyn File>, BlobError> {
        self.disk.open(&self.path, OpenMode::Read).map_err(|error| match error.kind() {
            ErrorKind::NotFound => BlobError::Missing,
            _ => error.into(),
        })
    }

    /// Returns the next chunk, or `None` at the end.
    /// # Errors
    /// `Damaged`, `Missing` if the blob was deleted during the read, or an I/O error.
    pub fn read(&mut self) -> Result<Option<Bytes>, BlobError> {
        if self.at == self.bytes {
            return Ok(None);
        }
        let mut chunk = vec![0; CHUNK_BYTES.min(self.bytes - self.at) as usize];
        self.open()?.read_exact_at(&mut chunk, self.at)?;
        self.at += chunk.len() as u64;
        self.hasher.update(&chunk);
        if self.at == self.bytes && cid_of(self.hasher.clone()) != Some(self.cid) {
            return Err(BlobError::Damaged(self.cid));
        }
        Ok(Some(chunk.into()))
    }
}
