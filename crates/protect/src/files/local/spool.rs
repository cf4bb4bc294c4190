//! Holds the changed chunks of a clean read until their upload: the first in memory, and the rest in an unnamed file.

use crate::files::entry::Pinned as _;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::{Arc, OnceLock, Weak};

const MEMORY_BYTES_MAX: u64 = 4 << 20;
const DISK_BYTES_MAX: u64 = 4 << 30;
/// A spool takes at most this fraction of the free space, because the program needs its disk too.
const FREE_SPACE_DIVISOR: u64 = 4;

/// Its space is free again once all its copies are dropped.
#[derive(Default)]
pub(crate) struct Spool {
    space: Weak<Space>,
    memory_bytes: u64,
    disk_bytes: u64,
}

/// The file and its limit, once memory is used up. `None` if it cannot be created.
type Space = OnceLock<Option<(File, u64)>>;

/// One chunk in a spool.
pub(crate) struct Spooled {
    space: Arc<Space>,
    place: Place,
}

enum Place {
    Memory(Vec<u8>),
    Offset(u64),
}

impl Spool {
    /// `None` if the spool or the disk of `folder` is full.
    pub fn add(&mut self, folder: &Path, bytes: Vec<u8>) -> Option<Spooled> {
        let space = self.space.upgrade().unwrap_or_else(|| {
            let space = Arc::default();
            *self = Self { space: Arc::downgrade(&space), ..Self::default() };
            space
        });
        let length = bytes.len() as u64;
        if self.memory_bytes + length <= MEMORY_BYTES_MAX {
            self.memory_bytes += length;
            return Some(Spooled { space, place: Place::Memory(bytes) });
        }
        let (file, bytes_max) = space.get_or_init(|| create(folder).ok()).as_ref()?;
        let offset = self.disk_bytes;
        if offset + length > *bytes_max {
            return None;
        }
        file.write_all_at(&bytes, offset).ok()?;
        self.disk_bytes += length;
        Some(Spooled { space, place: Place::Offset(offset) })
    }
}

impl Spooled {
    pub fn read(&self, range: Range<u64>) -> io::Result<Vec<u8>> {
        match &self.place {
            Place::Memory(bytes) => bytes.read(range),
            Place::Offset(offset) => {
                let (file, _) = self.space.get().and_then(Option::as_ref).expect("the copy was written to it");
                read_range(file, offset + range.start..offset + range.end)
            }
        }
    }
}

fn create(folder: &Path) -> io::Result<(File, u64)> {
    // A directory gets its private folder only with its first stored file.
    let file = if folder.exists() { tempfile::tempfile_in(folder) } else { tempfile::tempfile() }?;
    let disk = rustix::fs::fstatvfs(&file)?;
    Ok((file, DISK_BYTES_MAX.min(disk.f_bavail.saturating_mul(disk.f_frsize) / FREE_SPACE_DIVISOR)))
}

pub(super) fn read_range(file: &File, range: Range<u64>) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; (range.end - range.start) as usize];
    file.read_exact_at(&mut bytes, range.start)?;
    Ok(bytes)
}
