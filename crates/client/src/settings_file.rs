//! Reads a file that a flag or setting names. A wrong path may be a database or a device, so the size is limited.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

/// Some seventy times a system's bundle of certificates, which is the largest such file.
const BYTES_MAX: u64 = 16 << 20;

/// Like [`std::fs::read`], with a limit.
/// # Errors
/// `FileTooLarge` past the limit, or the system's error.
pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if File::open(path)?.take(BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, "the file exceeds the limit of 16 MiB"));
    }
    Ok(bytes)
}
