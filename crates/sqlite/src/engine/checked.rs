//! A file whose pages are verified on every read against checksums held in memory.
//!
//! SQLite builds a commit from the pages it reads. A page that changed on disk must fail that read, or it reaches the stream.

use crate::guard::lock;
use highwater_disk::File;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};

/// The checksum of a page that was never written, or whose write failed. Such a page is not verified.
pub(super) const UNKNOWN: u32 = 0;

pub(super) fn checksum(page: &[u8]) -> u32 {
    crc32fast::hash(page).max(UNKNOWN + 1)
}

/// Where a file stores its pages, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Geometry {
    pub first: u64,
    pub stride: u64,
    pub page: u64,
}

impl Geometry {
    fn start(self, index: usize) -> u64 {
        self.first + index as u64 * self.stride
    }

    /// The number of pages that end at or before `offset`.
    fn pages_before(self, offset: u64) -> usize {
        ((offset + self.stride).saturating_sub(self.first + self.page) / self.stride) as usize
    }

    /// Each page that an access overlaps, with the part of the access that is in it.
    fn overlaps(self, offset: u64, length: usize) -> impl Iterator<Item = (usize, Range<usize>)> {
        let end = offset + length as u64;
        (self.pages_before(offset)..).map_while(move |index| {
            let (from, to) = (self.start(index).max(offset), (self.start(index) + self.page).min(end));
            (from < to).then(|| (index, (from - offset) as usize..(to - offset) as usize))
        })
    }
}

pub(super) struct CheckedFile {
    file: Arc<dyn File>,
    path: PathBuf,
    geometry: Geometry,
    /// Locked across writes, so that whoever holds it sees a page together with its checksum.
    pub checksums: Mutex<Vec<u32>>,
    /// The first corruption found in any file of the database.
    pub corruption: Arc<OnceLock<String>>,
}

impl CheckedFile {
    pub fn new(file: Arc<dyn File>, path: &Path, geometry: Geometry, corruption: Arc<OnceLock<String>>) -> Self {
        Self { file, path: path.to_owned(), geometry, checksums: Mutex::default(), corruption }
    }

    fn corrupt(&self, index: usize) -> io::Error {
        let text = format!(
            "page {} of {} fails its checksum: a disk fault or another program changed the file. Writes are rejected; earlier \
             commits still replicate. Wait for highwater_synced(), then rebuild the database with `highwater db restore`",
            index + 1,
            self.path.display()
        );
        self.corruption.get_or_init(|| text.clone());
        io::Error::new(io::ErrorKind::InvalidData, text)
    }

    /// Reads and verifies a whole page while nothing can write it.
    fn read_page(&self, index: usize) -> io::Result<Vec<u8>> {
        let checksums = lock(&self.checksums);
        let mut page = vec![0; self.geometry.page as usize];
        self.file.read_at(&mut page, self.geometry.start(index))?;
        match checksums.get(index) {
            Some(expected) if ![UNKNOWN, checksum(&page)].contains(expected) => Err(self.corrupt(index)),
            _ => Ok(page),
        }
    }
}

impl File for CheckedFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let read = self.file.read_at(buffer, offset)?;
        buffer[read..].fill(0);
        for (index, range) in self.geometry.overlaps(offset, buffer.len()) {
            let expected = lock(&self.checksums).get(index).copied().unwrap_or(UNKNOWN);
            let within = (offset + range.start as u64 - self.geometry.start(index)) as usize;
            let part = &mut buffer[range];
            // A mismatch may also be a partial read, or one that raced with a checkpoint.
            if expected != UNKNOWN && checksum(part) != expected {
                part.copy_from_slice(&self.read_page(index)?[within..within + part.len()]);
            }
        }
        Ok(read)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut checksums = lock(&self.checksums);
        let written = self.file.write_at(bytes, offset);
        for (index, range) in self.geometry.overlaps(offset, bytes.len()) {
            if checksums.len() <= index {
                checksums.resize(index + 1, UNKNOWN);
            }
            let complete = written.is_ok() && range.len() as u64 == self.geometry.page;
            checksums[index] = if complete { checksum(&bytes[range]) } else { UNKNOWN };
        }
        written
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        let mut checksums = lock(&self.checksums);
        checksums.truncate(self.geometry.pages_before(length));
        self.file.set_length(length)
    }

    /// SQLite takes an emptied file for a new database without reading it, so truncation is caught here.
    fn length(&self) -> io::Result<u64> {
        let checksums = lock(&self.checksums);
        let length = self.file.length()?;
        let missing = (self.geometry.pages_before(length)..checksums.len()).find(|index| checksums[*index] != UNKNOWN);
        missing.map_or(Ok(length), |index| Err(self.corrupt(index)))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.file.sync_all()
    }

    fn reserve(&self, offset: u64, length: u64) -> io::Result<()> {
        self.file.reserve(offset, length)
    }

    fn try_lock(&self) -> io::Result<bool> {
        self.file.try_lock()
    }

    fn modified_ns(&self) -> io::Result<Option<u64>> {
        self.file.modified_ns()
    }
}
