//! An object store in a directory, such as another disk or a network mount.

use super::{ChunkSource, ColdError, ColdTier};
use bytes::Bytes;
use highwater_disk::{Disk, OpenMode, create_directory_durably};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Stores objects as files below an existing directory. It never creates that directory, so that an unmounted disk is
/// not taken for an empty store.
pub struct Folder {
    disk: Arc<dyn Disk>,
    root: PathBuf,
}

impl Folder {
    /// An object store in the directory `root`.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>, root: impl Into<PathBuf>) -> Self {
        Self { disk, root: root.into() }
    }

    fn unreachable(&self, path: &Path, error: &io::Error) -> ColdError {
        ColdError::Unreachable(format!("{}: {error}", path.display()))
    }

    /// Distinguishes a missing object from a missing root directory.
    fn absent(&self, path: &Path, error: &io::Error) -> ColdError {
        let root = self.disk.list(&self.root);
        match (error.kind(), root) {
            (io::ErrorKind::NotFound, Ok(_)) => ColdError::Missing,
            (io::ErrorKind::NotFound, Err(error)) => self.unreachable(&self.root, &error),
            _ => self.unreachable(path, error),
        }
    }

    /// The path under which an object is written until it is complete.
    fn temporary(path: &Path) -> PathBuf {
        path.with_extension("tmp")
    }

    fn write(&self, path: &Path, next_chunk: ChunkSource<'_>) -> Result<(), ColdError> {
        let failed = |error: io::Error| self.unreachable(path, &error);
        let temporary = Self::temporary(path);
        let folder = path.parent().unwrap_or(&self.root);
        self.disk.list(&self.root).map_err(|error| self.unreachable(&self.root, &error))?;
        create_directory_durably(&*self.disk, folder).map_err(failed)?;
        let file = self.disk.open(&temporary, OpenMode::Create).map_err(failed)?;
        file.set_length(0).map_err(failed)?;
        let mut at = 0;
        loop {
            let chunk = next_chunk().map_err(|error| ColdError::Source(error.to_string()))?;
            if chunk.is_empty() {
                break;
            }
            file.write_at(&chunk, at).map_err(failed)?;
            at += chunk.len() as u64;
        }
        file.sync_all().map_err(failed)?;
        self.disk.rename(&temporary, path).map_err(failed)?;
        self.disk.sync_directory(folder).map_err(failed)
    }
}

impl ColdTier for Folder {
    fn put(&self, name: &str, _bytes: u64, next_chunk: ChunkSource<'_>) -> Result<(), ColdError> {
        let path = self.root.join(name);
        let written = self.write(&path, next_chunk);
        if written.is_err() {
            // Free the space now, in case the disk is full. The next attempt starts again.
            drop(self.disk.remove(&Self::temporary(&path)));
        }
        written
    }

    fn read(&self, name: &str, offset: u64, length: u64) -> Result<Bytes, ColdError> {
        let path = self.root.join(name);
        let file = self.disk.open(&path, OpenMode::Read).map_err(|error| self.absent(&path, &error))?;
        let mut bytes = vec![0; usize::try_from(length).unwrap_or(usize::MAX)];
        let read = file.read_at(&mut bytes, offset).map_err(|error| self.unreachable(&path, &error))?;
        bytes.truncate(read);
        Ok(bytes.into())
    }

    fn delete(&self, name: &str) -> Result<(), ColdError> {
        let path = self.root.join(name);
        for path in [Self::temporary(&path), path.clone()] {
            match self.disk.remove(&path) {
                Ok(()) => {}
                Err(error) => match self.absent(&path, &error) {
                    ColdError::Missing => {}
                    other => return Err(other),
                },
            }
        }
        let folder = path.parent().unwrap_or(&self.root);
        match self.disk.sync_directory(folder) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(self.unreachable(folder, &error)),
            _ => Ok(()),
        }
    }

    fn list(&self, folder: &str) -> Result<Vec<(String, u64)>, ColdError> {
        let folder = self.root.join(folder);
        let names = match self.disk.list(&folder).map_err(|error| self.absent(&folder, &error)) {
            Err(ColdError::Missing) => Vec::new(),
            names => names?,
        };
        let mut objects = Vec::new();
        for name in names {
            let path = folder.join(&name);
            match self.disk.open(&path, OpenMode::Read).and_then(|file| file.length()) {
                Ok(bytes) => objects.push((name, bytes)),
                // It was deleted or renamed meanwhile.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(self.unreachable(&path, &error)),
            }
        }
        Ok(objects)
    }

    fn place(&self) -> String {
        format!("file://{}", self.root.display())
    }
}
