//! Reads and atomically replaces small files.

use bytes::Bytes;
use highwater_disk::{Disk, OpenMode, replace_file};
use std::io;
use std::path::{Path, PathBuf};

/// The size limit, so that a corrupt length cannot cause a huge allocation.
const BYTES_MAX: u64 = 16 << 20;

/// Reads a file, or returns `None` if it does not exist.
/// # Errors
/// I/O errors, or `InvalidData` if the file exceeds the size limit.
pub fn read(disk: &dyn Disk, path: &Path) -> io::Result<Option<Bytes>> {
    let file = match disk.open(path, OpenMode::Read) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let length = file.length()?;
    if length > BYTES_MAX {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("the file exceeds the limit of {BYTES_MAX} bytes"),
        ));
    }
    let mut bytes = vec![0; length as usize];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(Some(bytes.into()))
}

fn temporary(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".new");
    name.into()
}

/// Replaces a file atomically and durably.
/// # Errors
/// I/O errors. The file then has either its old or its new contents.
pub fn replace(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_file(disk, path, &temporary(path), bytes)
}

/// Removes a file durably, if it exists.
/// # Errors
/// I/O errors.
pub fn remove(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    match disk.remove(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        other => other?,
    }
    sync_parent(disk, path)
}

fn sync_parent(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |parent| disk.sync_directory(parent))
}
