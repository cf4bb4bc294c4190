//! Deletes offloaded data files from the object store once the index no longer references them.
//!
//! Here an *object* is the uploaded copy of a data file, and its *marker* is the local file that records its name.

use super::upload::MoveError;
use super::{GenerationId, marker};
use crate::files::Files;
use crate::reader::StoreReader;
use std::io;

/// The result of erasing an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Erased {
    /// It was deleted.
    Deleted,
    /// The data directory wrote it under another generation ID, as before a restore, and that generation may still need
    /// it. It stays, and this store forgets it.
    Left,
    /// It is still needed.
    Kept,
}

impl StoreReader {
    /// Deletes the object of a data file that no synced index references, then its marker.
    ///
    /// Run only one move, recall or erasure per store at a time.
    /// # Errors
    /// [`MoveError`]. The marker stays for the next attempt.
    pub fn erase(&self, file: u32, generation: GenerationId) -> Result<Erased, MoveError> {
        self.files.erase(file, generation)
    }
}

impl Files {
    pub(super) fn erase(&self, file: u32, generation: GenerationId) -> Result<Erased, MoveError> {
        let Some(cold) = self.cold(file).filter(|_| self.may_be_erased(file)) else { return Ok(Erased::Kept) };
        let own = cold.generation == generation;
        if own {
            let deleted = self.tier()?.delete(&cold.name(self.owner, file));
            deleted.map_err(self.tier_error(file, &cold))?;
        }
        let path = marker::path(&self.directory, file);
        match self.disk.remove(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed.map_err(|source| MoveError::Io { path, source })?,
        }
        self.forget_cold(file);
        Ok(if own { Erased::Deleted } else { Erased::Left })
    }
}
