//! The current hash of each page that changed since recovery, from which a commit derives the database checksum.
//!
//! A page that a commit adds without writing it is a *gap*. It counts as zero, whatever an earlier shrink left in
//! the file, and the next checkpoint zeroes it.

use super::pages::Change;
use crate::formats::meta::Checkpoint;
use crate::formats::record::{is_zero, lock_page, page_hash};
use crate::formats::types::{LogPosition, PageNumber};
use crate::local::shared::{Shared, Table, Word};
use highwater_disk::File;
use std::io;
use std::sync::atomic::Ordering::{Acquire, Release};

// A page has a state and a hash. A state other than these two marks a gap, and is the log position at the end of the
// record that added the page.
const IN_FILE: u64 = 0;
const KNOWN: u64 = 1;

/// Used under the commit lock.
pub(super) struct Hashes<'a> {
    pub shared: &'a Shared,
    pub file: &'a dyn File,
    pub page_size: u32,
    /// The database after the last confirmed commit.
    pub at: Checkpoint,
}

impl Hashes<'_> {
    fn get(&self, number: PageNumber) -> io::Result<(u64, u64)> {
        if number > self.at.pages || number == lock_page(self.page_size) {
            return Ok((KNOWN, 0));
        }
        let entry = self.shared.entries(Table::PageHashes, 2 * number as usize)?;
        Ok((entry[0].load(Acquire), entry[1].load(Acquire)))
    }

    fn set(&self, number: PageNumber, state: u64, hash: u64) -> io::Result<()> {
        let entry = self.shared.entries(Table::PageHashes, 2 * number as usize)?;
        entry[1].store(hash, Release);
        entry[0].store(state, Release);
        Ok(())
    }

    /// The page's hash, unless it has been neither read nor written since recovery.
    pub fn known(&self, number: PageNumber) -> io::Result<Option<u64>> {
        let (state, hash) = self.get(number)?;
        Ok((state != IN_FILE).then_some(hash))
    }

    /// Records the hash of a page that was read from the file.
    pub fn remember(&self, number: PageNumber, hash: u64) -> io::Result<()> {
        self.set(number, KNOWN, hash)
    }

    fn offset(&self, number: PageNumber) -> u64 {
        u64::from(number - 1) * u64::from(self.page_size)
    }

    pub fn hash(&self, number: PageNumber) -> io::Result<u64> {
        let (state, hash) = self.get(number)?;
        if state != IN_FILE {
            return Ok(hash);
        }
        let mut page = vec![0; self.page_size as usize];
        self.file.read_at(&mut page, self.offset(number))?;
        Ok(page_hash(number, &page))
    }

    /// Computes a commit's checksum, and allocates what [`Self::apply`] and the next checkpoint will need.
    pub fn prepare(&self, pages_after: PageNumber, hashes: Vec<(PageNumber, u64)>) -> io::Result<Change> {
        self.shared.allocate(Table::PageHashes, 2 * pages_after as usize + 1)?;
        self.shared.allocate(Table::DatabaseChecksums, pages_after as usize)?;
        let mut checksum = self.at.checksum;
        let mut writes_gap = false;
        for (number, hash) in &hashes {
            checksum ^= hash ^ self.hash(*number)?;
            writes_gap |= self.get(*number)?.0 > KNOWN;
        }
        for number in pages_after.saturating_add(1)..=self.at.pages {
            checksum ^= self.hash(number)?;
        }
        self.shared.set(Word::WritesGap, writes_gap.into());
        Ok(Change { pages_after, checksum, hashes })
    }

    /// Applies the commit whose record ends at `end`. Safe to repeat after a process died in it.
    pub fn apply(&self, change: &Change, end: LogPosition) -> io::Result<()> {
        for number in self.at.pages.saturating_add(1)..=change.pages_after {
            if change.hashes.binary_search_by_key(&number, |(number, _)| *number).is_err() {
                self.set(number, end.0, 0)?;
                if !(1..=number.into()).contains(&self.shared.get(Word::FirstGap)) {
                    self.shared.set(Word::FirstGap, number.into());
                }
            }
        }
        for (number, hash) in &change.hashes {
            self.set(*number, KNOWN, *hash)?;
        }
        Ok(())
    }

    /// Zeroes the gaps that records up to `upto` added, and calls `sync` before it forgets them.
    pub fn zero_gaps(&self, upto: LogPosition, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let mut page = vec![0; self.page_size as usize];
        let mut zeroed = Vec::new();
        let mut remaining = None;
        for number in self.shared.get(Word::FirstGap).max(1) as PageNumber..=self.at.pages {
            match self.get(number)?.0 {
                IN_FILE | KNOWN => {}
                end if end > upto.0 => remaining = remaining.or(Some(number)),
                _ => {
                    let read = self.file.read_at(&mut page, self.offset(number))?;
                    if !is_zero(&page[..read]) {
                        page.fill(0);
                        self.file.write_at(&page[..read], self.offset(number))?;
                    }
                    zeroed.push(number);
                }
            }
        }
        if !zeroed.is_empty() {
            sync()?;
        }
        for number in zeroed {
            self.set(number, KNOWN, 0)?;
        }
        self.shared.set(Word::FirstGap, remaining.unwrap_or(0).into());
        Ok(())
    }
}
