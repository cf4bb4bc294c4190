//! The file system abstraction: the `Disk` and `File` traits and their durability guarantees. Real and simulated disks
//! implement them.

use crate::memory::Memory;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// How a file is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// An existing file, for reading. `NotFound` if there is none.
    Read,
    /// An existing file, for reading and writing. `NotFound` if there is none.
    Write,
    /// A file for reading and writing, created empty if it does not exist.
    Create,
    /// A new file for reading and writing. `AlreadyExists` if there is one.
    CreateNew,
}

/// A directory tree of files.
///
/// Paths are used as given; a relative one is relative to the process's directory. Every error is the operating
/// system's: `StorageFull` for a full disk, `NotFound` for a missing name.
pub trait Disk: Send + Sync + 'static {
    /// Opens a file.
    /// # Errors
    /// As [`OpenMode`] says, or another I/O error.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>>;

    /// Creates a directory and its ancestors, if they do not exist. Durable after `sync_directory` of its parent.
    /// # Errors
    /// Any I/O error.
    fn create_directory(&self, path: &Path) -> io::Result<()>;

    /// Makes all earlier changes to this directory's entries durable.
    /// # Errors
    /// Any I/O error. What is durable is then unknown.
    fn sync_directory(&self, path: &Path) -> io::Result<()>;

    /// Atomically renames `from` to `to`, replacing any file there. Durable after `sync_directory`.
    /// # Errors
    /// Any I/O error.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Creates a hard link. Durable after `sync_directory` of the new name's directory.
    /// # Errors
    /// `Unsupported` on a disk without links, `CrossesDevices` for another file system, or another I/O error.
    fn link(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Removes a file's name. Durable after `sync_directory`.
    /// # Errors
    /// Any I/O error.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Removes an empty directory. Durable after `sync_directory` of its parent.
    /// # Errors
    /// `DirectoryNotEmpty` if it holds a name, `NotFound` if there is none; `Unsupported` on a disk that never does it.
    fn remove_directory(&self, _path: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// The names in a directory, sorted; `NotFound` if there is no such directory.
    /// # Errors
    /// Any I/O error.
    fn list(&self, path: &Path) -> io::Result<Vec<String>>;

    /// Whether a file or directory has this name.
    /// # Errors
    /// Any I/O error.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// The free bytes on the disk that holds `path`, which must exist.
    /// # Errors
    /// Any I/O error.
    fn free_bytes(&self, path: &Path) -> io::Result<u64>;

    /// The UUID that the kernel chose at boot, as text. By default it is read from the file that Linux provides.
    fn boot_uuid(&self) -> Option<String> {
        let file = self.open(Path::new("/proc/sys/kernel/random/boot_id"), OpenMode::Read).ok()?;
        let mut text = [0; 64];
        let length = file.read_at(&mut text, 0).ok()?;
        String::from_utf8(text[..length].to_vec()).ok()
    }
}

/// Durably creates a directory and its ancestors.
///
/// Existing ancestors are synced too, because their creator may have crashed before syncing. One that cannot be opened
/// for lack of permission belongs to another user and already existed.
/// # Errors
/// Any I/O error.
pub fn create_directory_durably(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    disk.create_directory(path)?;
    for above in path.ancestors().skip(1) {
        match disk.sync_directory(above) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => break,
            other => other?,
        }
    }
    Ok(())
}

/// An open file. Reads and writes take an offset; a handle has no cursor.
pub trait File: Send + Sync + 'static {
    /// Reads up to `buffer.len()` bytes at `offset`; fewer only at the end of the file.
    /// # Errors
    /// Any I/O error.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes all of `bytes` at `offset`, growing the file; a hole before them reads as zeros.
    /// # Errors
    /// Any I/O error; any part of the range may then have been written.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Makes the file's bytes, and the length needed to read them, durable (`fdatasync`).
    /// # Errors
    /// Any I/O error. What is durable is then unknown, even if a second call succeeds.
    fn sync_data(&self) -> io::Result<()>;

    /// As `sync_data`, and all other metadata (`fsync`).
    /// # Errors
    /// As `sync_data`.
    fn sync_all(&self) -> io::Result<()>;

    /// Cuts the file, or grows it with zeros, to `length` bytes.
    /// # Errors
    /// Any I/O error.
    fn set_length(&self, length: u64) -> io::Result<()>;

    /// The file's length in bytes.
    /// # Errors
    /// Any I/O error.
    fn length(&self) -> io::Result<u64>;

    /// Reserves space for `offset..offset + length` without changing the file's length or contents.
    /// # Errors
    /// `StorageFull`. A file system that cannot reserve space succeeds without a guarantee.
    fn reserve(&self, offset: u64, length: u64) -> io::Result<()>;

    /// Claims space for the first `length` bytes and grows the file to them. They read as zeros but are not written.
    /// Returns `false`, and changes nothing, on a file system that cannot promise the space.
    /// # Errors
    /// `StorageFull` if there is none.
    fn allocate(&self, _length: u64) -> io::Result<bool> {
        Ok(false)
    }

    /// Takes the exclusive lock on this file, held until the last handle of this `open` is dropped; `false` if
    /// another handle, of this process or another, holds it.
    /// # Errors
    /// Any I/O error.
    fn try_lock(&self) -> io::Result<bool>;

    /// As `try_lock`, for a byte range. It also conflicts with the `fcntl` record locks of other programs, such as
    /// SQLite. The default falls back to `try_lock`.
    /// # Errors
    /// Any I/O error.
    fn try_lock_range(&self, _offset: u64, _length: u64) -> io::Result<bool> {
        self.try_lock()
    }

    /// Like `try_lock`, but shared with other callers of this method. Either call converts the handle's lock, and
    /// a failed conversion loses it.
    /// # Errors
    /// An I/O error, or `Unsupported`.
    fn try_lock_shared(&self) -> io::Result<bool> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Whether another handle has locked any byte of the range.
    /// # Errors
    /// An I/O error, or `Unsupported`.
    fn is_range_locked(&self, _offset: u64, _length: u64) -> io::Result<bool> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Gives up this process's share of the handle's locks while references to the handle remain, as a forked child
    /// must. The handle is unusable afterwards.
    fn disown(&self) {}

    /// Allocates a range and maps it as shared memory. `offset` is a multiple of 64 KiB, and ranges are equal or
    /// disjoint. The content is not durable and is accessible only through mappings.
    /// # Errors
    /// An I/O error, or `Unsupported`.
    fn map(&self, _offset: u64, _bytes: usize) -> io::Result<Arc<dyn Memory>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// As [`Self::map`], but may allocate nothing. Only bytes that [`Memory::allocate`] has covered may be accessed.
    /// # Errors
    /// As [`Self::map`].
    fn map_sparse(&self, offset: u64, bytes: usize) -> io::Result<Arc<dyn Memory>> {
        self.map(offset, bytes)
    }

    /// Starts writing dirty pages to the device, so that a later sync takes less time. Only a hint.
    fn start_writeback(&self) {}

    /// The modification time in nanoseconds since the Unix epoch; `None` on a disk without a clock.
    ///
    /// It can show that a file changed. After a power loss it cannot show that a file did not.
    /// # Errors
    /// Any I/O error.
    fn modified_ns(&self) -> io::Result<Option<u64>> {
        Ok(None)
    }

    /// A number that stays the same for this file and differs for a copy of it; `None` if the disk has no such number.
    /// # Errors
    /// Any I/O error.
    fn identity(&self) -> io::Result<Option<u64>> {
        Ok(None)
    }

    /// Asks the system to drop a range from the page cache, so that the next read comes from the device. Dirty pages
    /// stay.
    /// # Errors
    /// Any I/O error.
    fn forget_cached(&self, _offset: u64, _length: u64) -> io::Result<()> {
        Ok(())
    }

    /// Reads exactly `buffer.len()` bytes at `offset`.
    /// # Errors
    /// `UnexpectedEof` if the file ends before, or another I/O error.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        match self.read_at(buffer, offset)? {
            n if n == buffer.len() => Ok(()),
            _ => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}
