//! SQLite's wal-index, which maps page numbers to `-wal` frames, in the database's shared memory.
//!
//! SQLite maps it in regions of 32 KiB and keeps their addresses, so a region never moves and is freed only with the
//! database. Its header is two copies of 48 bytes, followed by the checkpoint's counters.

use super::memory::{Shared, Table, WAL_REGION_WORDS};
use crate::formats::wal_format::{Chain, Checksum};
use crate::sys::ffi::code;
use std::ffi::c_int;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicU32, Ordering};

/// Bytes of a region: the only size SQLite asks for.
const REGION_BYTES: usize = WAL_REGION_WORDS * 8;
const REGION_WORDS: usize = REGION_BYTES / 4;
/// Regions of one database: 2^20 regions index 2^32 frames, more than a frame number can name.
const REGIONS_MAX: usize = 1 << 20;

/// A region starts with this many page numbers, one per frame, and ends with a hash table of twice as many slots.
const REGION_FRAMES: usize = 4_096;
const HASH_SLOTS: usize = 2 * REGION_FRAMES;
/// The number of page-number slots that the header occupies in the first region.
pub(crate) const HEADER_WORDS: usize = 34;

/// Offsets in words of four bytes, in the first region.
pub(crate) mod word {
    pub const CHANGE_COUNTER: usize = 2;
    pub const PAGES: usize = 5;
    pub const FRAME_CHECKSUM: usize = 6;
    pub const SALT: usize = 8;
    pub const CHECKSUM: usize = 10;
    /// One byte that is 1 once the header is valid, then flags and the page size.
    pub const INITIALISED: usize = 3;
    pub const FRAME_MAX: usize = 4;
    /// Words of one copy of the header.
    pub const HEADER: usize = 12;
    pub const BACKFILLED: usize = 24;
    pub const READ_MARKS: usize = 25;
    pub const BACKFILL_ATTEMPTED: usize = 32;
}

/// All regions of one database.
#[derive(Clone)]
pub struct Index(pub(crate) Arc<Shared>);

impl Default for Index {
    fn default() -> Self {
        Self(Shared::private())
    }
}

impl Index {
    /// The address of region `number`. A missing region is created as zeros if `extend` is set, and is null otherwise.
    /// # Errors
    /// `SQLITE_IOERR_SHMMAP` for a size or number that SQLite never uses.
    pub fn map(&self, number: usize, bytes: usize, extend: bool) -> Result<*mut AtomicU32, c_int> {
        if bytes != REGION_BYTES || number >= REGIONS_MAX {
            return Err(code::IOERR_SHMMAP);
        }
        let first = number * REGION_BYTES / 8;
        if !extend && !self.0.is_allocated(Table::WalIndex, first) {
            return Ok(std::ptr::null_mut());
        }
        match self.0.entries(Table::WalIndex, first) {
            Ok(region) => Ok(region.as_ptr().cast_mut().cast()),
            Err(error) if error.kind() == std::io::ErrorKind::StorageFull => Err(code::FULL),
            Err(_) => Err(code::IOERR_SHMMAP),
        }
    }

    /// Invalidates the wal-index: the next connection rebuilds it from the `-wal`.
    pub fn clear(&self) {
        for word in self.first_region().iter().take(word::BACKFILL_ATTEMPTED + 1) {
            word.store(0, Ordering::SeqCst);
        }
    }

    /// The last frame of the published header; `None` while no valid header is published, as before a recovery.
    /// Exact only for a caller under the WAL write lock.
    #[must_use]
    pub fn frame_max(&self) -> Option<u32> {
        let words = self.first_region();
        let load = |at: usize| words.get(at).map(|word| word.load(Ordering::SeqCst));
        let initialised = load(word::INITIALISED)?.to_ne_bytes().first() == Some(&1);
        let consistent = (0..word::HEADER).all(|at| load(at) == load(at + word::HEADER));
        if initialised && consistent { load(word::FRAME_MAX) } else { None }
    }

    /// The frames that are in the database file, synced or not; zero without a wal-index.
    #[must_use]
    pub fn backfilled(&self) -> u32 {
        self.word(word::BACKFILLED)
    }

    /// The frames that the running checkpoint copies.
    #[must_use]
    pub fn backfill_attempted(&self) -> u32 {
        self.word(word::BACKFILL_ATTEMPTED)
    }

    /// Shows readers a transaction whose frames hold `pages` and end at `chain`. The caller holds the write lock.
    ///
    /// Source: SQLite, "WAL-mode File Format", section 2.1.
    pub(crate) fn publish(&self, chain: &Chain, pages: &[u32], pages_after: u32) -> io::Result<()> {
        let first_frame = chain.frames + 1 - pages.len() as u32;
        for (frame, page) in (first_frame..).zip(pages) {
            self.insert(frame, *page)?;
        }
        let mut header: [u32; word::HEADER] = std::array::from_fn(|at| self.word(at));
        // 65536 is stored as 1.
        let [size_low, size_high] = (chain.page_size as u16 | (chain.page_size >> 16) as u16).to_ne_bytes();
        header[word::CHANGE_COUNTER] = header[word::CHANGE_COUNTER].wrapping_add(1);
        header[word::INITIALISED] = u32::from_ne_bytes([1, chain.big_endian.into(), size_low, size_high]);
        header[word::FRAME_MAX] = chain.frames;
        header[word::PAGES] = pages_after;
        header[word::FRAME_CHECKSUM..word::SALT].copy_from_slice(&chain.checksum.0);
        for (target, salt) in header[word::SALT..].iter_mut().zip(chain.salt.as_chunks().0) {
            *target = u32::from_ne_bytes(*salt);
        }
        let bytes = header.map(u32::to_ne_bytes);
        let checksum = Checksum::default().update(bytes[..word::CHECKSUM].as_flattened(), cfg!(target_endian = "big"));
        header[word::CHECKSUM..].copy_from_slice(&checksum.0);
        // Readers compare the copies in the other order.
        for copy in [word::HEADER, 0] {
            for (target, value) in self.first_region()[copy..].iter().zip(header) {
                target.store(value, Ordering::SeqCst);
            }
        }
        Ok(())
    }

    /// Whether the database file holds every published frame, given that a checkpoint copied up to `frame`.
    ///
    /// Any other checkpoint skips the pages that have a later frame, so the file then matches no single commit.
    pub(crate) fn is_complete_checkpoint(&self, frame: u32) -> bool {
        self.frame_max() == Some(frame)
    }

    /// The last published frame that holds `page`.
    pub(crate) fn find_frame(&self, page: u32) -> Option<u32> {
        let frame_max = self.frame_max()? as usize;
        let last_region = (frame_max.checked_sub(1)? + HEADER_WORDS) / REGION_FRAMES;
        for number in (0..=last_region).rev() {
            let (pages, slots) = self.region(number, false)?;
            let frames_before = (number * REGION_FRAMES).saturating_sub(HEADER_WORDS);
            let chain = probes(slots, page).map(|slot| usize::from(slot.load(Ordering::SeqCst)));
            let holds_page = |entry: &usize| pages.get(entry - 1).is_some_and(|at| at.load(Ordering::SeqCst) == page);
            let frames = chain.take_while(|entry| *entry != 0).filter(holds_page).map(|entry| frames_before + entry);
            if let Some(frame) = frames.filter(|frame| *frame <= frame_max).max() {
                return Some(frame as u32);
            }
        }
        None
    }

    /// A region's page numbers and its hash table.
    fn region(&self, number: usize, extend: bool) -> Option<(&[AtomicU32], &[AtomicU16])> {
        let reserved = if number == 0 { HEADER_WORDS } else { 0 };
        let region = self.map(number, REGION_BYTES, extend).ok().filter(|region| !region.is_null())?;
        // SAFETY: a region holds these two arrays and lives as long as `self`.
        unsafe {
            let pages = std::slice::from_raw_parts(region.add(reserved), REGION_FRAMES - reserved);
            Some((pages, std::slice::from_raw_parts(region.add(REGION_FRAMES).cast::<AtomicU16>(), HASH_SLOTS)))
        }
    }

    fn insert(&self, frame: u32, page: u32) -> io::Result<()> {
        let position = frame as usize - 1 + HEADER_WORDS;
        let reserved = if position < REGION_FRAMES { HEADER_WORDS } else { 0 };
        let region = self.region(position / REGION_FRAMES, true);
        let (pages, slots) = region.ok_or_else(|| io::Error::other("cannot extend the wal-index"))?;
        // A slot holds the frame's position in its region, counted from 1.
        let earlier = position % REGION_FRAMES - reserved;
        if earlier == 0 || pages[earlier].load(Ordering::SeqCst) != 0 {
            // Entries of an earlier -wal, or of a transaction that was rolled back.
            for slot in slots.iter().filter(|slot| usize::from(slot.load(Ordering::SeqCst)) > earlier) {
                slot.store(0, Ordering::SeqCst);
            }
            for page in pages[earlier..].iter() {
                page.store(0, Ordering::SeqCst);
            }
        }
        let free = probes(slots, page).find(|slot| slot.load(Ordering::SeqCst) == 0);
        pages[earlier].store(page, Ordering::SeqCst);
        free.ok_or_else(|| io::Error::other("the wal-index is corrupt"))?.store(earlier as u16 + 1, Ordering::SeqCst);
        Ok(())
    }

    fn word(&self, at: usize) -> u32 {
        self.first_region().get(at).map_or(0, |word| word.load(Ordering::SeqCst))
    }

    fn first_region(&self) -> &[AtomicU32] {
        let region = self.map(0, REGION_BYTES, false).ok().filter(|region| !region.is_null());
        // SAFETY: a region has this many words and lives as long as `self`.
        region.map_or(&[], |region| unsafe { std::slice::from_raw_parts(region, REGION_WORDS) })
    }
}

/// The slots of a hash table, in the order in which they are tried for `page`.
fn probes(slots: &[AtomicU16], page: u32) -> impl Iterator<Item = &AtomicU16> {
    (0..HASH_SLOTS).map(move |step| &slots[(page.wrapping_mul(383) as usize + step) % HASH_SLOTS])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn poke(index: &Index, at: usize, value: u32) {
        let region = index.map(0, REGION_BYTES, true).expect("region");
        // SAFETY: the region has that many words.
        unsafe { (*region.add(at)).store(value, Ordering::SeqCst) };
    }

    #[test]
    fn a_header_counts_only_when_both_copies_agree() {
        let index = Index::default();
        assert_eq!(index.frame_max(), None);
        assert!(index.map(0, REGION_BYTES, false).expect("map").is_null());
        let valid = u32::from_ne_bytes([1, 0, 0, 16]);
        poke(&index, word::INITIALISED, valid);
        poke(&index, word::FRAME_MAX, 7);
        assert_eq!(index.frame_max(), None, "one copy is written");
        poke(&index, word::HEADER + word::INITIALISED, valid);
        poke(&index, word::HEADER + word::FRAME_MAX, 7);
        assert_eq!(index.frame_max(), Some(7));
        index.clear();
        assert_eq!(index.frame_max(), None);
    }

    #[test]
    fn a_region_never_moves() {
        let index = Index::default();
        let first = index.map(0, REGION_BYTES, true).expect("map");
        index.map(300, REGION_BYTES, true).expect("map");
        assert_eq!(index.map(0, REGION_BYTES, true), Ok(first));
        assert_eq!(index.map(0, 4096, true), Err(code::IOERR_SHMMAP));
    }
}
