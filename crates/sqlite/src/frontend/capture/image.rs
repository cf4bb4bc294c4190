//! The source as of one commit, and its comparison with the mirror.

use super::code::Code;
use super::context::{Context, Result};
use super::frames::Span;
use super::handling::Handling;
use super::os::Identity;
use super::reading::{Reading, UNLOCKED_READS_MAX};
use super::resized::{self, is_resized, stream_page_size};
use super::source::{ReadLocks, Source, Stamp};
use crate::formats::btree::{self, CheckError, ReadPage, Uses};
use crate::formats::first_page::other_page_size;
use crate::formats::journal_format::{JOURNAL_MODE, WRITE_AHEAD_LOG};
use crate::formats::meta::Checkpoint;
use crate::formats::record::{is_zero, lock_page, page_hash};
use crate::formats::wal_format::{Chain, read_page};
use crate::local::engine::PageNumber;
use highwater_disk::File;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const BLOCK_BYTES: usize = 1 << 20;

/// How long a busy file may take to pause for its switch to WAL mode.
pub(super) const SWITCH_TIMEOUT: Duration = Duration::from_millis(50);

/// What keeps an image valid while the application writes.
pub(super) enum Basis {
    /// The locks keep it unchanged. The stamp is the database file's when it was taken.
    Followed {
        source: Arc<Source>,
        locks: ReadLocks,
        stamp: Stamp,
    },
    Watched(Arc<Reading>),
}

pub(super) struct Image {
    pub basis: Basis,
    pub identity: Identity,
    pub page_size: u32,
    database: Arc<dyn File>,
    wal: Option<Arc<dyn File>>,
    /// The position after its last frame.
    pub end: Option<Chain>,
    pub pages: PageNumber,
    /// The last frame of each page that is in the `-wal`.
    frames: BTreeMap<PageNumber, u32>,
    /// It is taken to equal the mirror, but was not read. No later commit may be logged until it has been.
    pub is_unchecked: bool,
    /// The same file in its own pages, if these are its stream's.
    original: Option<Box<Self>>,
}

/// How an image differs from the mirror.
pub(super) struct Difference {
    /// Ascending. Empty only if the two are equal.
    pub pages: Vec<PageNumber>,
    /// The image's hash of each page that differs.
    pub hashes: Vec<u64>,
    /// The image's database checksum.
    pub checksum: u64,
    /// Valid frames account for every page of the mirror that differs.
    pub is_only_in_wal: bool,
}

impl Difference {
    /// That of an image that equals the mirror at this commit.
    pub fn none(at: Checkpoint) -> Self {
        Self { pages: Vec::new(), hashes: Vec::new(), checksum: at.checksum, is_only_in_wal: true }
    }
}

impl Image {
    /// Opens the source as its handling says. `None` if it holds no commit.
    pub fn open(context: &Context) -> Result<Option<Self>> {
        if context.handling().is_followed() && is_resized(context, &context.mirror) {
            context.watch_for_now();
        }
        if context.handling().is_followed() {
            let source = Source::open(context, context.options.timeout)?;
            return Ok(source.map(|source| Self::take(&Arc::new(source))).transpose()?);
        }
        // A sidecar's program is committing to it, and a reader's lock would hold that up for the whole start.
        let is_busy = context.spoiled_reads.load(Ordering::SeqCst) >= UNLOCKED_READS_MAX;
        let may_follow = context.handling() == Handling::Watched && context.root().is_some() && !context.leaves_alone();
        let handling = context.handling_when_followed();
        if is_busy
            && may_follow
            && !is_resized(context, &context.source)
            && let Ok(Some(source)) = Source::open(context, SWITCH_TIMEOUT)
        {
            context.set_handling(handling);
            return Ok(Some(Self::take(&Arc::new(source))?));
        }
        let Some(image) = Reading::take(context)?.map(Self::of) else { return Ok(None) };
        let page_size = stream_page_size(context).filter(|size| image.fits(*size)).unwrap_or(image.page_size);
        image.in_pages_of(context, page_size).map(Some)
    }

    fn count_pages_of(&self, page_size: u32) -> u64 {
        (u64::from(self.pages) * u64::from(self.page_size)).div_ceil(page_size.into())
    }

    /// A stream leaves out its lock-byte page, which must not cover smaller pages that hold data.
    fn fits(&self, page_size: u32) -> bool {
        let pages_max = if page_size > self.page_size { lock_page(page_size) } else { PageNumber::MAX };
        self.count_pages_of(page_size) < pages_max.into()
    }

    /// The same bytes in the pages of its stream.
    pub fn in_pages_of(self, context: &Context, page_size: u32) -> Result<Self> {
        let reading = match &self.basis {
            _ if page_size == self.page_size => return Ok(self),
            Basis::Watched(reading) if self.fits(page_size) => reading.clone(),
            _ => {
                self.require_unchanged()?;
                let text =
                    format!("does not fit its stream. VACUUM it with PRAGMA page_size={page_size}, or rename it");
                return Err(context.error(Code::PageSize, text));
            }
        };
        Ok(Self {
            basis: Basis::Watched(reading),
            identity: self.identity,
            page_size,
            database: self.database.clone(),
            wal: self.wal.clone(),
            end: None,
            pages: self.count_pages_of(page_size) as PageNumber,
            frames: BTreeMap::new(),
            original: Some(Box::new(self)),
            is_unchecked: false,
        })
    }

    pub fn is_resized(&self) -> bool {
        self.original.is_some()
    }

    pub fn of(reading: Reading) -> Self {
        Self {
            identity: reading.marks.database.identity,
            page_size: reading.page_size,
            database: reading.database.clone(),
            wal: reading.wal.clone(),
            end: reading.marks.end,
            pages: reading.pages,
            frames: reading.commits.as_ref().map(|commits| commits.frames.clone()).unwrap_or_default(),
            basis: Basis::Watched(Arc::new(reading)),
            original: None,
            is_unchecked: false,
        }
    }

    pub fn take(source: &Arc<Source>) -> io::Result<Self> {
        let locks = ReadLocks::both(&source.paths[2])?;
        let stamp = source.stamp()?;
        let (end, pages, frames) = match source.published()? {
            Some(all) if all.end.page_size != source.page_size => {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "the -wal file belongs to another database"));
            }
            Some(all) => (Some(all.end), all.pages_after, all.frames),
            None => (None, pages_in_file(source)?, BTreeMap::new()),
        };
        source.has_frames.fetch_or(end.is_some(), Ordering::SeqCst);
        Ok(Self {
            basis: Basis::Followed { source: source.clone(), locks, stamp },
            identity: source.identities[0],
            page_size: source.page_size,
            database: source.database.clone(),
            wal: Some(source.wal.clone()),
            end,
            pages,
            frames,
            is_unchecked: false,
            original: None,
        })
    }

    /// If it is unchecked, the same image with locks of its own, which keep it readable while the application writes.
    pub fn to_check(&self) -> io::Result<Option<Self>> {
        let Some(source) = self.source().filter(|_| self.is_unchecked) else { return Ok(None) };
        Ok(Some(Self { end: self.end, pages: self.pages, frames: self.frames.clone(), ..Self::take(source)? }))
    }

    pub fn source(&self) -> Option<&Arc<Source>> {
        match &self.basis {
            Basis::Followed { source, .. } => Some(source),
            Basis::Watched(_) => None,
        }
    }

    pub fn reading(&self) -> Option<&Reading> {
        match &self.basis {
            Basis::Followed { .. } => None,
            Basis::Watched(reading) => Some(reading),
        }
    }

    pub fn has_connections(&self) -> io::Result<bool> {
        match &self.basis {
            Basis::Followed { source, .. } => source.has_connections(),
            Basis::Watched(reading) => reading.has_connections(),
        }
    }

    /// Fails if a writer that ignores the locks has changed the image, so that what was read of it may be torn.
    pub fn require_unchanged(&self) -> io::Result<()> {
        let (source, stamp) = match &self.basis {
            Basis::Followed { source, stamp, .. } => (source, stamp),
            Basis::Watched(reading) => return reading.require_intact(),
        };
        let salt = Chain::read(&*source.wal, 0)?.map(|start| start.salt);
        if source.stamp()? == *stamp && self.end.is_none_or(|end| Some(end.salt) == salt) {
            return Ok(());
        }
        Err(io::Error::other("it was changed while it was read, by a writer that ignores SQLite's locks"))
    }

    pub fn is_in_wal(&self, number: PageNumber) -> bool {
        self.frames.contains_key(&number)
    }

    /// The hashes of what the database file holds in place of the pages in the `-wal`.
    pub fn hidden_hashes(&self) -> io::Result<Vec<u64>> {
        let mut page = vec![0; self.page_size as usize];
        let mut hashes = Vec::new();
        for &number in self.frames.keys() {
            if self.database.read_at(&mut page, self.offset(number))? == page.len() {
                hashes.push(page_hash(number, &page));
            }
        }
        Ok(hashes)
    }

    /// Whether the `-wal` leads through a state with the checksum `wanted`. `own` is the image's checksum.
    pub fn has_passed(&self, wanted: u64, own: u64) -> io::Result<bool> {
        let Some((end, wal)) = self.end.zip(self.wal.as_deref()) else { return Ok(false) };
        let mut page = vec![0; self.page_size as usize];
        let mut checksum = own;
        let mut hashes = BTreeMap::new();
        // Back to the database file alone.
        for (&number, &frame) in self.frames.range(..=self.pages) {
            read_page(wal, frame, &mut page)?;
            checksum ^= page_hash(number, &page);
            let is_in_file = self.database.read_at(&mut page, self.offset(number))? == page.len();
            let hash = if is_in_file { page_hash(number, &page) } else { 0 };
            checksum ^= hash;
            hashes.insert(number, hash);
        }
        let mut span = Span::after(None, end, wal)?;
        while checksum != wanted {
            let Some(transaction) = span.next_transaction(wal)? else { return Ok(false) };
            for (&number, &frame) in transaction.frames.range(..=self.pages) {
                read_page(wal, frame, &mut page)?;
                let hash = page_hash(number, &page);
                checksum ^= hash ^ hashes.insert(number, hash).unwrap_or(0);
            }
        }
        Ok(true)
    }

    /// The database checksum.
    pub fn checksum(&self, context: &Context) -> io::Result<u64> {
        let page_size = self.page_size;
        let mut checksum = 0;
        self.scan(context, "checking", self.pages, |first, block| {
            for (page, number) in block.chunks(page_size as usize).zip(first..) {
                checksum ^= if number == lock_page(page_size) { 0 } else { page_hash(number, page) };
            }
            Ok(())
        })?;
        Ok(checksum)
    }

    /// `None` if it is broken.
    pub fn structure(&self, context: &Context) -> io::Result<Option<Uses>> {
        check_structure(context, self.page_size, self.pages, &mut |number, page| self.read(number, page))
    }

    /// The stream must not get a state that a power loss could take from the source.
    pub fn sync(&self) -> io::Result<()> {
        if let Some(wal) = &self.wal {
            wal.sync_data()?;
        }
        // Deleting or clearing a journal is what commits.
        if let Some(reading) = self.reading() {
            reading.marks.sync_journal()?;
        }
        self.database.sync_data()
    }

    /// Closes the source. Returns whether it has no connection, and no commit after this image.
    pub fn close(&self, context: &Context) -> io::Result<bool> {
        let source = match &self.basis {
            Basis::Followed { source, .. } => source,
            Basis::Watched(reading) => return Ok(!reading.has_connections()? && reading.marks.is_current()),
        };
        let is_current = source.try_exclude()? && source.index()?.end.is_none_or(|end| Some(end) == self.end);
        Ok(source.close(context)? && is_current)
    }

    fn offset(&self, number: PageNumber) -> u64 {
        u64::from(number - 1) * u64::from(self.page_size)
    }

    /// Fills `buffer` with whole pages from `first` on. Pages beyond the end are zero.
    pub fn read(&self, first: PageNumber, buffer: &mut [u8]) -> io::Result<()> {
        if let Some(original) = &self.original {
            let mut read = |number, page: &mut [u8]| original.read(number, page);
            return resized::read_bytes(original.page_size, &mut read, self.offset(first), buffer);
        }
        let page_size = self.page_size;
        let read = self.database.read_at(buffer, self.offset(first))?;
        buffer[read..].fill(0);
        for (page, number) in buffer.chunks_exact_mut(page_size as usize).zip(first..) {
            if number > self.pages {
                page.fill(0);
            } else if let Some((frame, wal)) = self.frames.get(&number).zip(self.wal.as_deref()) {
                read_page(wal, *frame, page)?;
            } else if let Some((journal, undo)) = self.reading().and_then(|reading| reading.undo.as_ref())
                && let Some(offset) = undo.offsets.get(&number)
            {
                journal.read_exact_at(page, *offset)?;
            }
        }
        // A stream holds only databases in WAL mode. A restore undoes this.
        if first == 1 && self.reading().is_some() {
            buffer[JOURNAL_MODE as usize..][..WRITE_AHEAD_LOG.len()].copy_from_slice(&WRITE_AHEAD_LOG);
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
        let total = u64::from(pages) * u64::from(self.page_size);
        let mut block = vec![0; BLOCK_BYTES];
        for first in (1..=pages).step_by(BLOCK_BYTES / self.page_size as usize) {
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
        self.compare_and_visit(context, mirror, at, &mut |_| ())
    }

    /// Like [`Self::compare`], and passes each page that the mirror's file has to `visit`.
    pub fn compare_and_visit(
        &self,
        context: &Context,
        mirror: &dyn File,
        at: Checkpoint,
        visit: &mut dyn FnMut(&[u8]),
    ) -> io::Result<Difference> {
        let page_bytes = self.page_size as usize;
        let mut difference = Difference::none(at);
        let mut mirrored = vec![0; BLOCK_BYTES];
        self.scan(context, "comparing", self.pages.max(at.pages), |first, block| {
            let read = mirror.read_at(&mut mirrored[..block.len()], self.offset(first))?;
            mirrored[read..block.len()].fill(0);
            for (page, _) in mirrored[..read].chunks_exact(page_bytes).zip(first..=at.pages) {
                visit(page);
            }
            for ((new, old), number) in block.chunks(page_bytes).zip(mirrored.chunks(page_bytes)).zip(first..) {
                if new == old || number == lock_page(self.page_size) {
                    continue;
                }
                let hash = page_hash(number, new);
                difference.checksum ^= hash ^ page_hash(number, old);
                if number <= self.pages {
                    difference.pages.push(number);
                    difference.hashes.push(hash);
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

/// `None` if the database is broken.
pub(super) fn check_structure(
    context: &Context,
    page_size: u32,
    pages: PageNumber,
    read: ReadPage<'_>,
) -> io::Result<Option<Uses>> {
    let total = u64::from(pages) * u64::from(page_size);
    let mut first = vec![0; page_size as usize];
    read(1, &mut first)?;
    let own_size = other_page_size(&first, page_size).unwrap_or(page_size);
    let mut done = 0;
    let checked = btree::check(own_size, (total / u64::from(own_size)) as PageNumber, &mut |number, page| {
        done += u64::from(own_size);
        if done.is_multiple_of(BLOCK_BYTES as u64) {
            context.progress("checking", done, total);
        }
        if own_size == page_size {
            return read(number, page);
        }
        resized::read_bytes(page_size, read, u64::from(number - 1) * u64::from(own_size), page)
    });
    context.progress("checking", total, total);
    match checked {
        Err(CheckError::Io(error)) => Err(error),
        verdict => Ok(verdict.ok()),
    }
}

/// The file can be longer than the database, as with `SQLITE_FCNTL_CHUNK_SIZE`.
fn pages_in_file(source: &Source) -> io::Result<PageNumber> {
    let layout = crate::local::engine::Layout::of(&source.paths[0]);
    let geometry = crate::local::bind::existing::FileGeometry::of(&*source.database, &layout);
    Ok(geometry.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?.pages)
}
