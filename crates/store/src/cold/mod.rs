//! Offloads data files to an object store.
//!
//! A full, old data file may move to an object store, so that the disk holds only recent data. It keeps its number and
//! its bytes, so the index does not change. A *marker* file records where it went, and reads fetch its blocks from
//! there. `docs/formats/store.md` describes the format.
//!
//! A move has these steps:
//! 1. Verify the file's blocks.
//! 2. Sync an "uploading" marker, which fixes the object's name.
//! 3. Upload the object and read it back.
//! 4. Sync a "moved" marker, then remove the file.
//!
//! So one complete copy is always known, and every object is named by a marker until it is deleted. Only objects that a
//! marker of this directory names are deleted. A directory that is restored from a backup gets a new generation
//! ([`GenerationId`]) and never changes the objects of another.
//!
//! Checkpoints never call the object store, so it cannot block the WAL. Offloaded extents are not merged, and a file
//! that is half dead is *recalled* (downloaded again) before it is compacted.

mod discarded;
mod erase;
mod file;
mod folder;
mod incoming;
pub(crate) mod marker;
mod plan;
mod recall;
mod upload;

pub use discarded::DiscardedObjects;
pub use erase::Erased;
pub use folder::Folder;
pub use incoming::IncomingStore;
pub use plan::{ColdCandidate, ColdPlan};
pub use upload::{MoveError, UploadId};

pub(crate) use file::{ColdFile, cause};

use bytes::Bytes;
use highwater_base::OwnerId;
use highwater_disk::Disk;
use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;
use thiserror::Error;

/// An object store error.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ColdError {
    /// The object does not exist.
    #[error("object not found")]
    Missing,
    /// The object store failed, timed out, rejected the request, or belongs to another cluster. Its data may be intact.
    #[error("{0}")]
    Unreachable(String),
    /// The data to upload could not be read.
    #[error("{0}")]
    Source(String),
}

/// Returns the next chunk of an upload; an empty chunk ends it.
pub type ChunkSource<'a> = &'a mut dyn FnMut() -> io::Result<Bytes>;

/// An object store. Calls block, so only I/O threads make them, never one that applies commands, writes the WAL or runs
/// checkpoints.
///
/// Names are segments of `[a-z0-9-]`, separated by `/`. An implementation must put a timeout on every call.
pub trait ColdTier: Send + Sync + 'static {
    /// Writes an object durably, replacing any with the same name.
    /// # Errors
    /// `Unreachable`, after which none, part or all of the object may exist; `Source` if `next_chunk` failed.
    fn put(&self, name: &str, bytes: u64, next_chunk: ChunkSource<'_>) -> Result<(), ColdError>;

    /// Reads up to `length` bytes of an object from `offset` on; fewer only at its end.
    /// # Errors
    /// `Missing` or `Unreachable`.
    fn read(&self, name: &str, offset: u64, length: u64) -> Result<Bytes, ColdError>;

    /// Deletes an object and any remains of an interrupted `put`. A missing object is not an error.
    /// # Errors
    /// `Unreachable`.
    fn delete(&self, name: &str) -> Result<(), ColdError>;

    /// The names and sizes of the objects directly in `folder`. What an interrupted `put` left may end in `.tmp`.
    /// # Errors
    /// `Unreachable`, also if this store cannot list. Offloading never does.
    fn list(&self, _folder: &str) -> Result<Vec<(String, u64)>, ColdError> {
        Err(ColdError::Unreachable("this object store cannot list its objects".to_owned()))
    }

    /// Whether a call may never return, as on a hung mount.
    fn can_hang(&self) -> bool {
        true
    }

    /// Its location for display, without credentials.
    fn place(&self) -> String;
}

/// The object store of a node, as an option of its stores.
#[derive(Clone)]
pub struct ColdStore(pub Arc<dyn ColdTier>);

impl fmt::Debug for ColdStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ColdStore").field(&self.0.place()).finish()
    }
}

/// The generation ID of a data directory. It is random, and changes when the directory is restored from a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GenerationId(pub u64);

/// Decodes and re-encodes a marker, for fuzzing. `None` if it is not a valid marker of this file.
#[doc(hidden)]
#[must_use]
pub fn reencode_marker(bytes: &[u8], owner: OwnerId, file: u32) -> Option<Vec<u8>> {
    let marker = marker::Marker::decode(bytes, owner, file).ok()?;
    Some(marker.encode(owner, file))
}

/// Counts the offloaded data files of the store in `directory`, from file names alone.
/// # Errors
/// If the directory cannot be listed. A missing directory has no files.
pub fn moved_files(disk: &dyn Disk, directory: &Path) -> io::Result<u64> {
    let names = match disk.list(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        names => names?,
    };
    let local: BTreeSet<u32> = names.iter().filter_map(|name| crate::names::number(name)).collect();
    let offloaded = names.iter().filter_map(|name| marker::number(name)).filter(|file| !local.contains(file));
    Ok(offloaded.count() as u64)
}

/// A data file's location in the object store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RemoteLocation {
    /// The generation that wrote the object.
    pub generation: GenerationId,
    /// Random for each object, so that no name is reused even if the directory is rolled back.
    pub nonce: u64,
    /// The object's size; 0 while the upload is in progress.
    pub bytes: u64,
    /// Whether the upload is complete and replaces the local file.
    pub moved: bool,
}

impl RemoteLocation {
    /// The object's name.
    pub fn name(&self, owner: OwnerId, file: u32) -> String {
        format!("life-{:016x}/{owner}/data-{file:08x}-{:016x}", self.generation.0, self.nonce)
    }
}

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::GenerationId as Life;

#[doc(hidden)]
pub use self::ChunkSource as Pieces;

#[doc(hidden)]
pub use self::UploadId as Outward;

#[doc(hidden)]
pub use self::reencode_marker as marker_again;
