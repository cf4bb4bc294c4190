//! The source as of one commit, and its comparison with the mirror.

use super::context::Context;
use super::source::{ReadLocks, Source};
use crate::formats::meta::Checkpoint;
use crate::formats::record::{is_zero, lock_page, page_hash};
use crate::formats::wal_format::{Chain, read_page};
use crate::local::engine::PageNumber;
use highwater_disk::File;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

const BLOCK_BYTES: usize = 1 << 20;

/// Its locks keep it unchanged while the application writes.
pub(super) struct Image {
    pub source: Arc<Source>,
    pub locks: ReadLocks,
    /// The position after its last frame.
    pub end: Option<Chain>,
    pub pages: PageNumber,
    /// The last frame of each page that is in the `-wal`.
    frames: BTreeMap<PageNumber, u32>,
}

/// How an image differs from the mirror.
pub(super) struct Difference {
    /// Ascending. Empty only if the two are equal.
    pub pages: Vec<PageNumber>,
    /// The image's database checksum.
    pub checksum: u64,
    /// Valid frames account for every page of the mirror that differs.
    pub is_only_in_wal: bool,
}

impl Image {
    pub fn take(source: &Arc<Source>) -> io::Result<Self> {
        let locks = ReadLocks::both(source)?;
        let (end, pages, frames) = match source.published()? {
            Some(all) if all.end.page_size != source.page_size => {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "the -wal file belongs to another database"));
            }
            Some(all) => (Some(all.end), all.pages_after, all.frames),
            None => (None, pages_in_file(source)?, BTreeMap::new()),
        };
        Ok(Self { source: source.clone(), locks, end, pages, frames })
    }

    /// The stream must not get a state that a power loss could take from the source.
    pub fn sync(&self) -> io::Result<()> {
        self.source.wal.sync_data()?;
        self.source.database.sync_data()
    }

    /// Closes the source. Returns whether it has no connection, and no commit after this image.
    pub fn close(&self, context: &Context) -> io::Result<bool> {
        let source = &self.source;
        let is_current = source.try_exclude()? && source.index()?.end.is_none_or(|end| Some(end) == self.end);
        Ok(source.close(context)? && is_current)
    }

    fn offset(&self, number: PageNumber) -> u64 {
        u64::from(number - 1) * u64::from(self.source.page_size)
    }

    /// Fills `buffer` with whole pages from `first` on. Pages beyond the end are zero.
    pub fn read(&self, first: PageNumber, buffer: &mut [u8]) -> io::Result<()> {
        let page_size = self.source.page_size;
        let read = self.source.database.read_at(buffer, self.offset(first))?;
        buffer[read..].fill(0);
        for (page, number) in buffer.chunks_exact_mut(page_size as usize).zip(first..) {
            if number > self.pages {
                page.fill(0);
            } else if let Some(frame) = self.frames.get(&number) {
                read_page(&*self.source.wal, *frame, page)?;
            }
        }
        Ok(())
    }

    /// Passes the first `pages` pages to `each`, in blocks.
    fn scan(
        &self,
        context: &Context,
        step: &'static str,
        pages: PageNumber,
        mut each: impl FnMut(PageNumber, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let total = u64::from(pages) * u64::from(self.source.page_size);
        let mut block = vec![0; BLOCK_BYTES];
        for first in (1..=pages).step_by(BLOCK_BYTES / self.source.page_size as usize) {
            block.truncate((total - self.offset(first)).min(BLOCK_BYTES as u64) as usize);
            self.read(first, &mut block)?;
            each(first, &block)?;
            context.progress(step, self.offset(first) + block.len() as u64, total);
        }
        Ok(())
    }

    pub fn copy_to(&self, context: &Context, target: &dyn File) -> io::Result<()> {
        self.scan(context, "copying", self.pages, |first, block| target.write_at(block, self.offset(first)))
    }

    /// Compares with the mirror's file, which is at commit `at` and has the same page size.
    pub fn compare(&self, context: &Context, mirror: &dyn File, at: Checkpoint) -> io::Result<Difference> {
        let page_bytes = self.source.page_size as usize;
        let mut difference = Difference { pages: Vec::new(), checksum: at.checksum, is_only_in_wal: true };
        let mut mirrored = vec![0; BLOCK_BYTES];
        self.scan(context, "comparing", self.pages.max(at.pages), |first, block| {
            let read = mirror.read_at(&mut mirrored[..block.len()], self.offset(first))?;
            mirrored[read..block.len()].fill(0);
            for ((new, old), number) in block.chunks(page_bytes).zip(mirrored.chunks(page_bytes)).zip(first..) {
                if new == old || number == lock_page(self.source.page_size) {
                    continue;
                }
                difference.checksum ^= page_hash(number, new) ^ page_hash(number, old);
                if number <= self.pages {
                    difference.pages.push(number);
                    // SQLite can add a free page without writing it. The mirror then has zeros, and the file anything.
                    difference.is_only_in_wal &=
                        self.frames.contains_key(&number) || (number <= at.pages && is_zero(old));
                }
            }
            Ok(())
        })?;
        if difference.pages.is_empty() && self.pages != at.pages {
            difference.pages.push(1);
        }
        Ok(difference)
    }
}

/// The file can be longer than the database, as with `SQLITE_FCNTL_CHUNK_SIZE`.
fn pages_in_file(source: &Source) -> io::Result<PageNumber> {
    let layout = crate::local::engine::Layout::of(&source.paths[0]);
    let geometry = crate::local::bind::existing::FileGeometry::of(&*source.database, &layout);
    Ok(geometry.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?.pages)
}
