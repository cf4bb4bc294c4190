//! Deletes the objects of data files that are no longer referenced.

use super::upload::MoveError;
use super::{GenerationId, marker};
use crate::reader::StoreReader;
use std::io;

/// The result of erasing an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Erased {
    /// It was deleted.
    Deleted,
    /// Another generation of the directory wrote it and may still need it. It stays, and this store forgets it.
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
        let files = &self.files;
        let Some(cold) = files.cold(file).filter(|_| files.may_be_erased(file)) else { return Ok(Erased::Kept) };
        let own = cold.generation == generation;
        if own {
            let deleted = files.tier()?.delete(&cold.name(files.owner, file));
            deleted.map_err(files.tier_error(file, &cold))?;
        }
        let path = marker::path(&files.directory, file);
        match files.disk.remove(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed.map_err(|source| MoveError::Io { path, source })?,
        }
        files.forget_cold(file);
        Ok(if own { Erased::Deleted } else { Erased::Left })
    }
}
