//! Finds a page as of the last confirmed commit, so that the next commit can log only what it changes.
//!
//! A page image is used only if it has the page's current hash. A stale or misplaced one can cost log space, but it can
//! never make a record wrong.

use super::recent::RecentPages;
use super::{Engine, PageNumber};
use crate::formats::record::page_hash;
use crate::formats::wal_format::{FRAME_HEADER_BYTES, frame_offset};
use crate::local::shared::Lock;
use crate::local::shared::wal_index::Index;
use crate::sys::guard::lock;
use highwater_disk::File;
use std::io;

/// The result of looking for a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PageLookup {
    /// The buffer holds it.
    Image,
    /// It is zero or does not exist. The database file may hold anything in its place.
    Zeros,
    /// Only the log has it.
    OnlyInLog,
}

impl Engine {
    /// Looks in memory, the `-wal` and the database file. The caller holds the commit lock.
    pub(super) fn find_page(
        &self,
        recent: &RecentPages,
        number: PageNumber,
        page: &mut [u8],
    ) -> io::Result<PageLookup> {
        let hashes = self.hashes();
        let Some(hash) = hashes.known(number)? else {
            // The page has not changed since recovery, and reads of the file are verified.
            self.read_from_file(number, page)?;
            let hash = page_hash(number, page);
            hashes.remember(number, hash)?;
            return Ok(if hash == 0 { PageLookup::Zeros } else { PageLookup::Image });
        };
        if hash == 0 {
            return Ok(PageLookup::Zeros);
        }
        if let Some(image) = recent.get(number, hash) {
            page.copy_from_slice(image);
            return Ok(PageLookup::Image);
        }
        self.read_published(number, page)?;
        Ok(if page_hash(number, page) == hash { PageLookup::Image } else { PageLookup::OnlyInLog })
    }

    /// The hash of each page as of the last confirmed commit.
    pub(crate) fn page_hashes(&self, numbers: &[PageNumber]) -> io::Result<Vec<u64>> {
        let _committing = self.shared.lock(Lock::Commit);
        let hashes = self.hashes();
        let mut found = Vec::with_capacity(numbers.len());
        for &number in numbers {
            let hash = hashes.hash(number)?;
            if hashes.known(number)?.is_none() {
                hashes.remember(number, hash)?;
            }
            found.push(hash);
        }
        Ok(found)
    }

    /// Reads a page as a new SQLite reader would.
    pub(super) fn read_published(&self, number: PageNumber, page: &mut [u8]) -> io::Result<()> {
        let Some(frame) = Index(self.shared.clone()).find_frame(number) else {
            return self.read_from_file(number, page);
        };
        let offset = frame_offset(frame, self.page_size()) + FRAME_HEADER_BYTES as u64;
        self.wal()?.read_at(page, offset).map(drop)
    }

    fn read_from_file(&self, number: PageNumber, page: &mut [u8]) -> io::Result<()> {
        self.database.read_at(page, u64::from(number - 1) * u64::from(self.page_size())).map(drop)
    }

    /// Reads a page as of the last confirmed commit. The caller keeps other writers out.
    /// # Errors
    /// Any I/O error.
    #[doc(hidden)]
    pub fn read_current_page(&self, number: PageNumber, page: &mut [u8]) -> io::Result<()> {
        let find = |page: &mut [u8]| {
            let _committing = self.shared.lock(Lock::Commit);
            self.find_page(&lock(&self.recent), number, page)
        };
        let mut found = find(page)?;
        // Without a wal-index no connection reads the file, and commits are only in the log.
        if found == PageLookup::OnlyInLog && Index(self.shared.clone()).frame_max().is_none() {
            self.replay_log()?;
            found = find(page)?;
        }
        match found {
            PageLookup::Image => {}
            PageLookup::Zeros => page.fill(0),
            PageLookup::OnlyInLog => return Err(io::Error::other(format!("page {number} does not match its hash"))),
        }
        Ok(())
    }
}
