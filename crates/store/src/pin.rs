//! Pins keep a checkpoint's files unchanged while they are copied.

use crate::cold::{self, ColdError};
use crate::data::encode_file_header;
use crate::files::{self, Files};
use crate::index;
use crate::store::Store;
use bytes::Bytes;
use highwater_base::OwnerId;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A file of a pinned checkpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PinnedFile {
    /// Its name in the store's folder.
    pub name: String,
    /// Bytes of it that belong to the checkpoint; the file may have more.
    pub bytes: u64,
}

/// Keeps one checkpoint's files from being deleted or changed until it is dropped.
///
/// Data files and the index are append-only, so a pin only defers deletions. The store keeps working.
pub struct Pin {
    store: Arc<Files>,
    applied: u64,
    files: Vec<PinnedFile>,
}

impl Pin {
    /// The position that the checkpoint covers.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Its files; the index comes first.
    #[must_use]
    pub fn files(&self) -> &[PinnedFile] {
        &self.files
    }

    /// The store's folder.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.store.directory
    }

    /// Reads up to `length` bytes of one of its files from `offset` on; fewer only at the end of what belongs to it.
    /// # Errors
    /// `NotFound` for a name that is not one of its files, `InvalidData` for a file that is missing, ends early or has
    /// a bad sector, or else the disk's.
    pub fn read(&self, name: &str, offset: u64, length: u64) -> io::Result<Bytes> {
        let Some(file) = self.files.iter().find(|file| file.name == name) else {
            return Err(io::ErrorKind::NotFound.into());
        };
        let length = file.bytes.saturating_sub(offset).min(length);
        let mut bytes = vec![0; length as usize];
        let read = self.store.open_named(name).and_then(|opened| opened.read_exact_at(&mut bytes, offset));
        read.map_err(
            |error| if is_damage(&error) { io::Error::new(io::ErrorKind::InvalidData, error) } else { error },
        )?;
        Ok(bytes.into())
    }
}

fn is_damage(error: &io::Error) -> bool {
    const EIO: i32 = 5;
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof)
        || error.raw_os_error() == Some(EIO)
        || cold::cause(error) == Some(&ColdError::Missing)
}

/// Stands in for a range of a data file that cannot be read. Its blocks fail verification, but the file's header is
/// valid, so that later appends to the file can be read. `None` if `name` is not that of a data file.
#[must_use]
pub fn blank_range(owner: OwnerId, name: &str, offset: u64, length: u64) -> Option<Bytes> {
    let header = encode_file_header(owner, files::number(name)?);
    let mut bytes = header.get(offset as usize..).unwrap_or_default().to_vec();
    bytes.resize(length as usize, 0);
    Some(bytes.into())
}

impl std::fmt::Debug for Pin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pin").field("applied", &self.applied).field("files", &self.files.len()).finish_non_exhaustive()
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        self.store.unpin();
    }
}

impl Store {
    /// Pins the last checkpoint. `None` while a checkpoint runs, because it may replace the index.
    #[must_use]
    pub fn pin(&self) -> Option<Pin> {
        if self.checkpoint_running() {
            return None;
        }
        let name = |path: PathBuf| path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        let index =
            PinnedFile { name: name(index::path(Path::new(""), self.index.generation())), bytes: self.index.end };
        let data = self.usage.iter().map(|(file, found)| {
            let bytes = self.active.filter(|active| active.file == file).map_or(found.bytes, |a| u64::from(a.end));
            PinnedFile { name: name(files::path(Path::new(""), file)), bytes }
        });
        let files = std::iter::once(index).chain(data).collect();
        self.files.pin();
        Some(Pin { store: self.files.clone(), applied: self.applied, files })
    }
}
