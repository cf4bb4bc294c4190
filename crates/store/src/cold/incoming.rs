//! Offloads the data files of a store while they are copied from another node or a backup, so that the copy needs no more disk
//! than the original.

use super::marker::{self, Marker};
use super::{ColdStore, MoveError, UploadId};
use crate::files::Files;
use crate::names;
use crate::open::OpenError;
use crate::verify::{Verified, verify_files};
use highwater_base::OwnerId;
use highwater_disk::Disk;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// A store that is being copied into its directory, and has never been opened.
pub struct IncomingStore(Arc<Files>);

impl IncomingStore {
    /// Reads the markers of the files that were offloaded from `directory` so far.
    /// # Errors
    /// If the directory cannot be listed.
    pub fn open(disk: Arc<dyn Disk>, directory: &Path, owner: OwnerId, tier: Option<ColdStore>) -> io::Result<Self> {
        let mut cold = BTreeMap::new();
        for file in disk.list(directory)?.iter().filter_map(|name| marker::number(name)) {
            cold.insert(file, Marker::read(&*disk, directory, owner, file).map_err(io::Error::other)?.cold);
        }
        Ok(Self(Arc::new(Files::new(disk, directory.into(), owner, 1).with_cold(tier, cold))))
    }

    /// Whether the upload of the file with this name has begun, so that the file must not change.
    #[must_use]
    pub fn has_marker(&self, name: &str) -> bool {
        names::number(name).is_some_and(|file| self.0.has_marker(file))
    }

    /// Moves a complete data file to the object store, and returns its size. `None` for any other file.
    /// # Errors
    /// [`MoveError`]. The file stays on disk.
    pub fn offload(&self, name: &str, id: UploadId) -> Result<Option<u64>, MoveError> {
        let Some(file) = names::number(name) else { return Ok(None) };
        self.0.mark_referenced(file);
        self.0.offload(file, id, &mut |_| true)
    }

    /// As [`crate::verify()`], but reads offloaded files too.
    /// # Errors
    /// As [`crate::verify()`].
    pub fn verify(&self) -> Result<Verified, OpenError> {
        self.verify_with(&mut |_| true)
    }

    /// As [`Self::verify`], and calls `pace` before each read.
    /// # Errors
    /// As [`crate::verify()`].
    pub fn verify_with(&self, pace: crate::Pace<'_>) -> Result<Verified, OpenError> {
        verify_files(&self.0, pace)
    }
}
