//! Moves a data file to the object store: verifies it, uploads it, reads it back, and removes the local copy.
//!
//! A local *marker* file records the uploaded object's name, and whether the move is complete.

use super::marker::{FileDigest, Marker};
use super::{ColdError, ColdFile, ColdTier, GenerationId, RemoteLocation};
use crate::data::{BLOCK_BYTES, BLOCK_HEADER_BYTES, DataFault, PAGE_BYTES};
use crate::data::{check_file_header, is_block, next_block};
use crate::files::Files;
use crate::reader::StoreReader;
use crate::scrub::Pace;
use bytes::Bytes;
use highwater_disk::{File, OpenMode};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use thiserror::Error;

/// Bytes that are read or written at a time.
pub(super) const CHUNK_BYTES: u64 = 1 << 20;

/// Why a move, recall or erasure failed. The data is intact where it was.
#[derive(Debug, Error)]
pub enum MoveError {
    /// The store was opened without an object store.
    #[error("no object store is configured")]
    NoStore,
    /// The object store failed.
    #[error("{object}: {error}")]
    Tier {
        /// The object's full URL.
        object: String,
        /// The error.
        error: ColdError,
    },
    /// The object that was read back differs from the file.
    #[error("{0} failed verification after upload")]
    Differs(String),
    /// The local file is corrupt. It stays on disk, where the scrub finds it.
    #[error("{}, byte {position}: {fault}; the corrupt file was not offloaded", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Position in it, in bytes.
        position: u64,
        /// What is wrong.
        fault: DataFault,
    },
    /// A local file operation failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// Its error.
        source: io::Error,
    },
    /// The `pace` callback asked to stop.
    #[error("stopped")]
    Stopped,
}

/// Identifies an upload. Both numbers are part of the object's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UploadId {
    /// The directory's current generation.
    pub life: GenerationId,
    /// A random number for this move. A resumed move keeps its earlier one.
    pub nonce: u64,
}

impl Files {
    pub(super) fn tier_error(&self, file: u32, cold: &RemoteLocation) -> impl Fn(ColdError) -> MoveError + use<> {
        let object = self.object_url(file, cold);
        move |error| MoveError::Tier { object: object.clone(), error }
    }

    pub(super) fn tier(&self) -> Result<&Arc<dyn ColdTier>, MoveError> {
        self.tier.as_ref().map(|store| &store.0).ok_or(MoveError::NoStore)
    }

    pub(super) fn object(&self, file: u32, cold: &RemoteLocation) -> Result<ColdFile, MoveError> {
        let tier = Arc::clone(self.tier()?);
        Ok(ColdFile { tier, name: cold.name(self.owner, file), bytes: cold.bytes })
    }

    pub(super) fn write_marker(&self, file: u32, cold: RemoteLocation, digest: FileDigest) -> Result<(), MoveError> {
        let written = Marker { cold, digest }.write(&*self.disk, &self.directory, self.owner, file);
        let path = super::marker::path(&self.directory, file);
        written.map_err(|source| MoveError::Io { path, source })
    }
}

impl StoreReader {
    /// Moves a data file to the object store and returns its size, or `None` if it is no longer eligible. Blocks on the
    /// disk and the object store. `pace` is called before each transfer.
    ///
    /// Run only one move, recall or erasure per store at a time.
    /// # Errors
    /// [`MoveError`]. The file stays on disk.
    pub fn offload(&self, file: u32, id: UploadId, pace: Pace<'_>) -> Result<Option<u64>, MoveError> {
        self.files.offload(file, id, pace)
    }
}

impl Files {
    pub(super) fn offload(&self, file: u32, id: UploadId, pace: Pace<'_>) -> Result<Option<u64>, MoveError> {
        let tier = Arc::clone(self.tier()?);
        let Some(begun) = self.may_offload(file) else { return Ok(None) };
        let path = self.path(file);
        let io = |source| MoveError::Io { path: path.clone(), source };
        let local = match self.disk.open(&path, OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(io)?,
        };
        let bytes = local.length().map_err(io)?;
        self.verify_blocks(file, &*local, bytes)?;
        let digest = digest(&*local, bytes, &mut |_| true).map_err(io)?.ok_or(MoveError::Stopped)?;

        // Sync the name in a marker before uploading, so that a crash leaves no unknown object.
        let fresh = RemoteLocation { generation: id.life, nonce: id.nonce, bytes: 0, moved: false };
        let uploading = begun.filter(|begun| begun.generation == id.life).unwrap_or(fresh);
        if begun != Some(uploading) {
            self.write_marker(file, uploading, [0; blake3::OUT_LEN])?;
            self.set_cold(file, uploading);
        }
        let failed = self.tier_error(file, &uploading);
        let mut at = 0;
        let mut stopped = false;
        let mut next_chunk = || {
            let length = CHUNK_BYTES.min(bytes - at);
            if length > 0 && !pace(length) {
                stopped = true;
                return Err(io::ErrorKind::Interrupted.into());
            }
            let mut chunk = vec![0; length as usize];
            local.read_exact_at(&mut chunk, at)?;
            at += length;
            Ok(Bytes::from(chunk))
        };
        let put = tier.put(&uploading.name(self.owner, file), bytes, &mut next_chunk);
        if stopped {
            return Err(MoveError::Stopped);
        }
        put.map_err(&failed)?;

        let moved = RemoteLocation { bytes, moved: true, ..uploading };
        let object = self.object(file, &moved)?;
        let read_back = digest_of_object(&object, bytes, pace).map_err(&failed)?.ok_or(MoveError::Stopped)?;
        if read_back != digest {
            return Err(MoveError::Differs(self.object_url(file, &moved)));
        }
        if !pace(0) {
            return Err(MoveError::Stopped);
        }
        self.write_marker(file, moved, digest)?;
        // From now on, a reader that misses the file goes to the object store.
        self.set_cold(file, moved);
        assert!(self.is_offloaded(file), "the local file goes only once readers use its object");
        match self.disk.remove(&path) {
            // A checkpoint may have deleted it during the upload.
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io(error)),
            _ => Ok(Some(bytes)),
        }
    }

    /// Verifies a file's blocks. A torn tail after the last complete block is not corruption.
    fn verify_blocks(&self, file: u32, local: &dyn File, bytes: u64) -> Result<(), MoveError> {
        let path = self.path(file);
        let io = |source| MoveError::Io { path: path.clone(), source };
        let corrupt = |position, fault| MoveError::Damaged { path: path.clone(), position, fault };
        let mut header = [0; BLOCK_HEADER_BYTES];
        let read = local.read_at(&mut header, 0).map_err(io)?;
        check_file_header(&header[..read], self.owner, file).map_err(|fault| corrupt(0, fault))?;
        let mut window = Window { local, start: 0, bytes: Vec::new() };
        let mut at = u64::from(PAGE_BYTES);
        let mut first_invalid = None;
        while at + (BLOCK_HEADER_BYTES as u64) < bytes {
            let block = window.at(at).map_err(io)?;
            if let Some(next) = next_block(block, file) {
                // A valid block follows invalid bytes, so those are not a torn tail.
                if let Some(position) = first_invalid {
                    return Err(corrupt(position, DataFault::Checksum));
                }
                at += next;
                continue;
            }
            let padding = block.iter().take(BLOCK_HEADER_BYTES).all(|byte| *byte == 0);
            if !padding {
                let following = at + BLOCK_BYTES as u64;
                if following < bytes && is_block(window.at(following).map_err(io)?, file) {
                    return Err(corrupt(first_invalid.unwrap_or(at), DataFault::Checksum));
                }
                first_invalid = first_invalid.or(Some(at));
            }
            at = (at + 1).next_multiple_of(u64::from(PAGE_BYTES));
        }
        Ok(())
    }
}

/// A buffered part of a file, large enough for any block.
struct Window<'a> {
    local: &'a dyn File,
    start: u64,
    bytes: Vec<u8>,
}

impl Window<'_> {
    /// The bytes from `at`: at least one block's worth, or the rest of the file.
    fn at(&mut self, at: u64) -> io::Result<&[u8]> {
        let end = self.start + self.bytes.len() as u64;
        if at < self.start || at + BLOCK_BYTES as u64 > end {
            self.bytes.resize(16 * BLOCK_BYTES, 0);
            let read = self.local.read_at(&mut self.bytes, at)?;
            self.bytes.truncate(read);
            self.start = at;
        }
        Ok(&self.bytes[(at - self.start) as usize..])
    }
}

/// The digest of a file of `bytes` bytes; `None` if `pace` said to stop.
pub(super) fn digest(file: &dyn File, bytes: u64, pace: Pace<'_>) -> io::Result<Option<FileDigest>> {
    let mut hasher = blake3::Hasher::new();
    let mut at = 0;
    let mut chunk = Vec::new();
    while at < bytes {
        let length = CHUNK_BYTES.min(bytes - at);
        if !pace(length) {
            return Ok(None);
        }
        chunk.resize(length as usize, 0);
        let read = file.read_at(&mut chunk, at)?;
        hasher.update(&chunk[..read]);
        at += length;
    }
    Ok(Some(*hasher.finalize().as_bytes()))
}

fn digest_of_object(object: &ColdFile, bytes: u64, pace: Pace<'_>) -> Result<Option<FileDigest>, ColdError> {
    let read = digest(object, bytes, pace);
    read.map_err(|error| super::cause(&error).cloned().unwrap_or_else(|| ColdError::Unreachable(error.to_string())))
}
