//! A file whose pages are verified on every read against checksums in shared memory.
//!
//! SQLite builds a commit from the pages it reads. A page that changed on disk must fail that read, or it reaches the stream.

use super::error::about_mirror;
use crate::local::shared::{Shared, Table, Text, Word};
use highwater_disk::File;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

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
            let from = self.start(index).max(offset);
            let to = (self.start(index) + self.page).min(end);
            (from < to).then(|| (index, (from - offset) as usize..(to - offset) as usize))
        })
    }
}

pub(super) struct CheckedFile {
    file: Arc<dyn File>,
    path: PathBuf,
    geometry: Geometry,
    shared: Arc<Shared>,
    /// Per page, the checksum in the low half and a change count in the high half.
    table: Table,
    /// No page from this one on has a checksum.
    count: Word,
}

impl CheckedFile {
    pub fn new(
        file: Arc<dyn File>,
        path: &Path,
        geometry: Geometry,
        shared: Arc<Shared>,
        (table, count): (Table, Word),
    ) -> Self {
        Self { file, path: path.to_owned(), geometry, shared, table, count }
    }

    pub fn checksum(&self, index: usize) -> io::Result<u32> {
        Ok(self.shared.read(self.table, index)? as u32)
    }

    pub fn set_checksum(&self, index: usize, checksum: u32) -> io::Result<()> {
        let entry = self.shared.entry(self.table, index)?;
        self.shared.raise(self.count, index as u64 + 1);
        entry.store(((entry.load(SeqCst) >> 32) + 1) << 32 | u64::from(checksum), SeqCst);
        Ok(())
    }

    fn corrupt(&self, index: usize) -> io::Error {
        let text = format!(
            "page {} of {} fails its checksum: a disk fault or another program changed the file. Writes are rejected; earlier \
             commits still replicate. Wait for highwater_synced(), then rebuild the database with `highwater db restore`",
            index + 1,
            self.path.display()
        );
        let what = format!("page {} fails its checksum", index + 1);
        let text = about_mirror(&self.path.to_string_lossy(), what).unwrap_or(text);
        self.shared.set_text_once(Text::Corruption, text.as_bytes());
        io::Error::new(io::ErrorKind::InvalidData, text)
    }

    /// Reads and verifies a whole page. A mismatch is corruption only if no write overlapped the read.
    fn read_page(&self, index: usize) -> io::Result<Vec<u8>> {
        let mut page = vec![0; self.geometry.page as usize];
        loop {
            let entry = self.shared.read(self.table, index)?;
            self.file.read_at(&mut page, self.geometry.start(index))?;
            if [UNKNOWN, checksum(&page)].contains(&(entry as u32)) {
                return Ok(page);
            }
            if self.shared.read(self.table, index)? == entry {
                return Err(self.corrupt(index));
            }
        }
    }
}

impl File for CheckedFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let read = self.file.read_at(buffer, offset)?;
        buffer[read..].fill(0);
        for (index, range) in self.geometry.overlaps(offset, buffer.len()) {
            let expected = self.checksum(index)?;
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
        let pages = || self.geometry.overlaps(offset, bytes.len());
        for (index, _) in pages() {
            self.set_checksum(index, UNKNOWN)?;
        }
        self.file.write_at(bytes, offset)?;
        let complete = pages().filter(|(_, range)| range.len() as u64 == self.geometry.page);
        for (index, range) in complete {
            self.set_checksum(index, checksum(&bytes[range]))?;
        }
        Ok(())
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        let kept = self.geometry.pages_before(length);
        let count = self.shared.get(self.count) as usize;
        for index in kept..count {
            self.set_checksum(index, UNKNOWN)?;
        }
        self.shared.set(self.count, kept.min(count) as u64);
        self.file.set_length(length)
    }

    /// SQLite takes an emptied file for a new database without reading it, so truncation is caught here.
    fn length(&self) -> io::Result<u64> {
        let length = self.file.length()?;
        for index in self.geometry.pages_before(length)..self.shared.get(self.count) as usize {
            if self.checksum(index)? != UNKNOWN {
                self.read_page(index)?;
            }
        }
        Ok(length)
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
