//! Prevents local corruption from being replicated to the stream.
//!
//! Loads the page checksums that verify database reads, from a cache file or by scanning the database. Also verifies
//! log bytes before they are sent.

use super::checked::{UNKNOWN, checksum};
use super::open::remove_if_exists;
use super::pages::PageTable;
use super::{Engine, Layout, LogPosition, OpenError, StopCode, StopReason};
use crate::formats::layout::captured_by;
use crate::formats::meta::Checkpoint;
use crate::formats::record::{Decoder, Event, lock_page, page_hash};
use crate::local::shared::{Text, Word};
use crate::sys::guard::lock;
use highwater_disk::{Disk, OpenMode};
use std::io;
use std::path::PathBuf;

const CACHE_FILE: &str = "checksums";
/// Magic and format version of the checksum cache.
const CACHE_MAGIC: &[u8; 10] = b"HWPAGSUM\x01\x00";
/// A database below this size has no checksum cache, because one read scans it.
const CACHED_BYTES_MIN: u64 = 256 << 10;
/// Bytes read at a time when the check of a record resumes in its middle.
const BLOCK_BYTES: u64 = 1 << 20;

/// The cache file's header. It identifies the database content by its page count and checksum.
fn cache_header(at: Checkpoint) -> Vec<u8> {
    [&CACHE_MAGIC[..], &at.pages.to_le_bytes(), &at.checksum.to_le_bytes()].concat()
}

/// The entries of a checksum cache, if it is intact and has this header. Public for its fuzz target.
#[doc(hidden)]
#[must_use]
pub fn decode_checksum_cache(bytes: &[u8], header: &[u8]) -> Option<Vec<u32>> {
    let (body, crc) = bytes.split_last_chunk()?;
    let entries = body.strip_prefix(header).filter(|_| crc32fast::hash(body).to_le_bytes() == *crc)?;
    Some(entries.as_chunks().0.iter().map(|entry| u32::from_le_bytes(*entry)).collect())
}

fn write_cache(
    disk: &dyn Disk,
    layout: &Layout,
    at: Checkpoint,
    checksums: impl Iterator<Item = u32>,
) -> io::Result<()> {
    let mut bytes = cache_header(at);
    bytes.extend(checksums.flat_map(u32::to_le_bytes));
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    let file = disk.open(&layout.folder.join(CACHE_FILE), OpenMode::Create)?;
    file.write_at(&bytes, 0)?;
    file.set_length(bytes.len() as u64)
}

/// The error for valid records that this engine has not logged.
pub(crate) fn other_log() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "its records are those of another log")
}

/// Verifies a closed database from the pages that a caller reads anyway.
#[derive(Default)]
pub(crate) struct PageScan {
    checksums: Vec<u32>,
    database_checksum: u64,
    bytes: u64,
}

impl PageScan {
    /// Takes the next page.
    pub fn push(&mut self, page: &[u8]) {
        self.checksums.push(checksum(page));
        self.bytes += page.len() as u64;
        let number = self.checksums.len() as u32;
        if number != lock_page(page.len() as u32) {
            self.database_checksum ^= page_hash(number, page);
        }
    }

    /// Returns whether the pages were those of `at`. The next open then need not read them again.
    pub fn finish(self, disk: &dyn Disk, layout: &Layout, at: Checkpoint) -> bool {
        let is_intact = self.checksums.len() == at.pages as usize && self.database_checksum == at.checksum;
        if is_intact && self.bytes >= CACHED_BYTES_MIN {
            // A failure costs only that read.
            drop(write_cache(disk, layout, at, self.checksums.into_iter()));
        }
        is_intact
    }
}

impl Engine {
    /// Turns on the verification of database pages. Called after open, before SQLite sees the file.
    pub(crate) fn verify_reads(&self) -> Result<(), OpenError> {
        let at = self.meta().checkpoint;
        let checksums = self.read_cache(at).map_or_else(|| self.scan_pages(at), Ok)?;
        for (index, checksum) in checksums.into_iter().enumerate() {
            self.database.set_checksum(index, checksum).map_err(OpenError::io(&self.layout))?;
        }
        self.shared.set(Word::Verifying, 1);
        Ok(())
    }

    /// Whether `page` has the checksum of the database file's page, which is not read.
    pub(crate) fn matches_stored_page(&self, number: u32, page: &[u8]) -> io::Result<bool> {
        Ok(self.database.checksum(number as usize - 1)? == checksum(page))
    }

    /// Why writes are rejected, if a page was found corrupt. The engine does not stop: its logged commits are intact and
    /// must still reach the stream.
    pub(crate) fn corruption(&self) -> Option<StopReason> {
        let text = (self.shared.version(Text::Corruption) > 0).then(|| self.shared.text(Text::Corruption))?;
        Some(StopReason::new(StopCode::ForeignWrite, String::from_utf8_lossy(&text)))
    }

    fn scan_pages(&self, at: Checkpoint) -> Result<Vec<u32>, OpenError> {
        let mut checksums = Vec::with_capacity(at.pages as usize);
        let found = PageTable::new(self.page_size(), at.pages, 0)
            .scan(&*self.database, &mut |page| checksums.push(checksum(page)));
        if found.map_err(OpenError::io(&self.layout))? == at.checksum {
            return Ok(checksums);
        }
        Err(OpenError::Foreign {
            path: self.layout.database.display().to_string(),
            what: "or by a disk fault: its checksum differs from the log's".into(),
            url: self.binding.url.clone(),
        })
    }

    fn cache_path(&self) -> PathBuf {
        self.layout.folder.join(CACHE_FILE)
    }

    /// `None` if the cache is missing, torn, or describes other content.
    fn read_cache(&self, at: Checkpoint) -> Option<Vec<u32>> {
        let file = self.disk.open(&self.cache_path(), OpenMode::Read).ok()?;
        let header = cache_header(at);
        let mut bytes = vec![0; header.len() + 4 * at.pages as usize + 4];
        file.read_exact_at(&mut bytes, 0).ok()?;
        decode_checksum_cache(&bytes, &header)
    }

    /// Writes the checksum cache, so that the next open need not scan the whole database. The file is not synced,
    /// because losing it costs only that scan.
    pub(super) fn save_cache(&self) -> io::Result<()> {
        if self.corruption().is_some() {
            return remove_if_exists(&*self.disk, &self.cache_path());
        }
        let at = self.meta().checkpoint;
        let small = u64::from(at.pages) * u64::from(self.page_size()) < CACHED_BYTES_MIN;
        if small
            || self.shared.get(Word::Verifying) == 0
            || at.position != self.confirmed_end()
            || self.read_cache(at).is_some()
        {
            return Ok(());
        }
        // After a complete checkpoint, a page that was never written is zero.
        let zero = checksum(&vec![0; self.page_size() as usize]);
        let checksums =
            (0..at.pages as usize).map(|index| self.database.checksum(index)).collect::<io::Result<Vec<_>>>()?;
        write_cache(
            &*self.disk,
            &self.layout,
            at,
            checksums.into_iter().map(|entry| if entry == UNKNOWN { zero } else { entry }),
        )
    }

    /// The database after the record that ends at `position`, if the index still has that.
    pub(crate) fn commit_at(&self, position: LogPosition) -> Option<Checkpoint> {
        self.with_index(position, |index| index.checkpoint_at(position))
    }

    /// Stops a mirror whose log no longer has its unsent commits. No retry would find them, and its source has them all.
    pub(crate) fn give_up_lost_log(&self, error: io::Error) -> io::Error {
        use io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
        let is_mirror = captured_by(&self.layout.database).is_some();
        if is_mirror && matches!(error.kind(), InvalidData | NotFound | UnexpectedEof) {
            return self.fail("cannot read the commit log", error);
        }
        error
    }

    /// Decodes log bytes as a restore would, before they are put into a batch. Stops the database if they are corrupt.
    pub(crate) fn verify_log(&self, from: LogPosition, bytes: &[u8]) -> io::Result<()> {
        let end = from.plus(bytes.len() as u64);
        let corrupt = |error: io::Error| self.fail("the log is corrupt and was not sent", error);
        let logged = |lsn: u64| self.record_end(lsn).filter(|end| from < *end).and_then(|end| self.commit_at(end));
        let decode = |decoder: &mut Decoder, mut input: &[u8]| -> io::Result<()> {
            while let Some(event) = decoder.next(&mut input).map_err(|error| corrupt(error.into()))? {
                // A copy of another log has valid records too, and can have them at the same positions.
                let is_own = match event {
                    // A long record is sent in parts, and a wrong number in the first one would damage the stream.
                    Event::Begin(header) => {
                        let start = header.lsn.checked_sub(1).and_then(|previous| self.record_end(previous));
                        start.is_some_and(|start| start < end) && logged(header.lsn).is_some()
                    }
                    Event::Pages { .. } => true,
                    Event::Commit { header, checksum, .. } => {
                        logged(header.lsn).is_some_and(|it| it.checksum == checksum && it.position <= end)
                    }
                };
                if !is_own && self.record_start(from).is_some() {
                    return Err(corrupt(other_log()));
                }
            }
            Ok(())
        };
        let resumed = lock(&self.partly_verified).take().filter(|(at, _)| *at == from);
        let (mut at, mut decoder) =
            resumed.unwrap_or_else(|| (self.record_start(from).unwrap_or(from), Decoder::checking()));
        while at < from {
            let mut block = Vec::new();
            self.read_log(at, from.since(at).min(BLOCK_BYTES) as usize, &mut block)?;
            decode(&mut decoder, &block)?;
            at = at.plus(block.len() as u64);
        }
        decode(&mut decoder, bytes)?;
        if self.record_start(end).is_some_and(|start| end.since(start) != decoder.partial_bytes()) {
            return Err(corrupt(io::Error::new(io::ErrorKind::InvalidData, "a record has the wrong length")));
        }
        *lock(&self.partly_verified) = (!decoder.at_boundary()).then_some((end, decoder));
        Ok(())
    }
}
