//! Writes files into the folder of a backup or a restore. The node's backups and the PDS's share this.

use super::CHUNK_BYTES;
use bytes::Bytes;
use highwater_disk::{Disk, OpenMode, create_directory_durably};
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

/// Whether a folder is empty or does not exist.
/// # Errors
/// It cannot be listed.
pub fn is_vacant(disk: &dyn Disk, folder: &Path) -> io::Result<bool> {
    match disk.list(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        names => Ok(names?.is_empty()),
    }
}

/// Creates the folders of the files at `paths`, calls `write`, and then makes the files' names durable.
/// # Errors
/// That of `write`, or what `failed` makes of a folder's I/O error.
pub fn in_folders<E>(
    disk: &dyn Disk,
    paths: impl Iterator<Item = PathBuf>,
    failed: impl Fn(PathBuf, io::Error) -> E,
    write: impl FnOnce() -> Result<(), E>,
) -> Result<(), E> {
    let folders: BTreeSet<PathBuf> = paths.filter_map(|path| path.parent().map(PathBuf::from)).collect();
    for folder in &folders {
        create_directory_durably(disk, folder).map_err(|error| failed(folder.clone(), error))?;
    }
    write()?;
    for folder in &folders {
        disk.sync_directory(folder).map_err(|error| failed(folder.clone(), error))?;
    }
    Ok(())
}

/// Creates and syncs a file of `bytes` bytes. `read` gets an offset and a length, and returns up to that many bytes.
/// # Errors
/// That of `read`, or what `failed` makes of an I/O error: `UnexpectedEof` if `read` returns nothing or too much.
pub fn write_file<E>(
    disk: &dyn Disk,
    path: &Path,
    bytes: u64,
    failed: impl Fn(io::Error) -> E,
    mut read: impl FnMut(u64, u64) -> Result<Bytes, E>,
) -> Result<(), E> {
    let file = disk.open(path, OpenMode::CreateNew).map_err(&failed)?;
    let mut offset = 0;
    while offset < bytes {
        let length = CHUNK_BYTES.min(bytes - offset);
        let chunk = read(offset, length)?;
        if chunk.is_empty() || chunk.len() as u64 > length {
            return Err(failed(io::ErrorKind::UnexpectedEof.into()));
        }
        file.write_at(&chunk, offset).map_err(&failed)?;
        offset += chunk.len() as u64;
    }
    file.sync_all().map_err(failed)
}
