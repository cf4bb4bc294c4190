//! Keeps the pages in which the source differs from the mirror, because the program may change them again before they
//! are logged.
//!
//! A stream keeps its first page size. A file with another one is cut into pages of that size, and the last is padded
//! with zeros, which a restore removes.

use crate::formats::journal_format::{JOURNAL_MODE, WRITE_AHEAD_LOG};
use crate::formats::meta::Checkpoint;
use crate::formats::record::{lock_page, page_hash};
use crate::frontend::capture::context::Context;
use crate::frontend::capture::source::{Target, View};
use crate::local::engine::PageNumber;
use crate::local::engine::integrity::PageScan;
use highwater_disk::{File, OpenMode};
use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::sync::Arc;

/// Further pages go to a temporary file.
const MEMORY_BYTES: u64 = 8 << 20;

/// A stream holds only databases in WAL mode. A restore undoes this.
pub(crate) fn mark_as_wal(first_page: &mut [u8]) {
    first_page[JOURNAL_MODE as usize..][..WRITE_AHEAD_LOG.len()].copy_from_slice(&WRITE_AHEAD_LOG);
}

/// The mirror's file, and the commit that it has after a checkpoint.
pub(crate) struct Base {
    pub file: Arc<dyn File>,
    pub page_size: u32,
    pub at: Checkpoint,
}

impl Base {
    /// Pages beyond the end are zero.
    pub fn read(&self, first: PageNumber, buffer: &mut [u8]) -> io::Result<()> {
        let offset = u64::from(first - 1) * u64::from(self.page_size);
        let rest = (u64::from(self.at.pages) * u64::from(self.page_size)).saturating_sub(offset);
        let wanted = rest.min(buffer.len() as u64) as usize;
        let read = self.file.read_at(&mut buffer[..wanted], offset)?;
        buffer[read..].fill(0);
        Ok(())
    }

    /// The size of `view` in the stream's pages. `None` if the stream's lock-byte page would cover data.
    pub fn count_pages(&self, view: &View) -> Option<PageNumber> {
        let pages = (u64::from(view.pages) * u64::from(view.page_size)).div_ceil(self.page_size.into());
        let pages_max = if self.page_size > view.page_size { lock_page(self.page_size) } else { PageNumber::MAX };
        (pages < pages_max.into()).then_some(pages as PageNumber)
    }
}

/// A mirror whose latest commits may not be in its file.
pub(crate) trait OpenMirror {
    fn checkpoint(&self) -> io::Result<()>;
    fn page_hash(&self, number: PageNumber) -> io::Result<u64>;
}

#[derive(Default)]
pub(crate) struct StagedPages {
    pub offsets: BTreeMap<PageNumber, u64>,
    /// Is kept even if it is the mirror's.
    pub first: Vec<u8>,
    bytes: u64,
    memory: Vec<u8>,
    overflow: Option<Arc<dyn File>>,
}

impl StagedPages {
    fn insert(&mut self, context: &Context, number: PageNumber, page: &[u8]) -> io::Result<()> {
        let offset = *self.offsets.entry(number).or_insert(self.bytes);
        self.bytes = self.bytes.max(offset + page.len() as u64);
        if offset < MEMORY_BYTES {
            self.memory.resize(self.bytes.min(MEMORY_BYTES) as usize, 0);
            self.memory[offset as usize..][..page.len()].copy_from_slice(page);
            return Ok(());
        }
        let file = self.overflow.take().map_or_else(|| temporary_file(context), Ok)?;
        self.overflow.insert(file).write_at(page, offset - MEMORY_BYTES)
    }

    /// Returns `false` if the page is the mirror's.
    pub fn read(&self, number: PageNumber, page: &mut [u8]) -> io::Result<bool> {
        match (self.offsets.get(&number), &self.overflow) {
            (None, _) if number == 1 && !self.first.is_empty() => page.copy_from_slice(&self.first),
            (None, _) => return Ok(false),
            (Some(offset @ MEMORY_BYTES..), Some(file)) => file.read_exact_at(page, offset - MEMORY_BYTES)?,
            (Some(offset), _) => page.copy_from_slice(&self.memory[*offset as usize..][..page.len()]),
        }
        Ok(true)
    }
}

fn temporary_file(context: &Context) -> io::Result<Arc<dyn File>> {
    // `db verify` compares beside a running capture.
    let path = context.folder.join(format!("pages-{}.new", std::process::id()));
    std::fs::File::options().append(true).create(true).mode(0o600).open(&path)?;
    let file = context.disk.open(&path, OpenMode::Write)?;
    context.disk.remove(&path).map(|()| file)
}

/// The target of a comparison with the mirror.
pub(crate) struct Stage<'a> {
    pub context: &'a Context,
    pub base: Base,
    /// A few pages are compared by their hashes, which spares them a checkpoint.
    pub open_mirror: Option<&'a dyn OpenMirror>,
    /// Gets each of the mirror's pages that the comparison reads anyway.
    pub scan: Option<&'a mut PageScan>,
    pub pages: StagedPages,
    /// The size of a scan that shows its progress.
    scan_bytes: Option<u64>,
    fits: bool,
    scanned_pages: PageNumber,
    mirrored: Vec<u8>,
}

impl<'a> Stage<'a> {
    pub fn new(context: &'a Context, base: Base) -> Self {
        Self {
            context,
            base,
            open_mirror: None,
            scan: None,
            pages: StagedPages::default(),
            scan_bytes: None,
            fits: true,
            scanned_pages: 0,
            mirrored: Vec::new(),
        }
    }
}

impl Target for Stage<'_> {
    fn begin(&mut self, view: &View, is_scan: bool) -> io::Result<u32> {
        if is_scan && let Some(mirror) = self.open_mirror.take() {
            mirror.checkpoint()?;
        }
        self.scan_bytes = is_scan.then(|| u64::from(view.pages) * u64::from(view.page_size));
        self.fits = self.base.count_pages(view).is_some();
        Ok(self.base.page_size)
    }

    fn put(&mut self, offset: u64, block: &mut [u8]) -> io::Result<()> {
        let page_bytes = self.base.page_size as usize;
        let first = (offset / page_bytes as u64) as PageNumber + 1;
        if !self.fits {
            return Ok(());
        }
        if first == 1 {
            mark_as_wal(block);
            self.pages.first = block[..page_bytes].to_vec();
        }
        self.mirrored.resize(block.len(), 0);
        if self.open_mirror.is_none() {
            self.base.read(first, &mut self.mirrored)?;
        }
        for ((new, old), number) in block.chunks(page_bytes).zip(self.mirrored.chunks(page_bytes)).zip(first..) {
            if let Some(scan) = &mut self.scan
                && number == self.scanned_pages + 1
                && number <= self.base.at.pages
            {
                scan.push(old);
                self.scanned_pages = number;
            }
            let is_equal = match self.open_mirror {
                Some(mirror) => mirror.page_hash(number)? == page_hash(number, new),
                None => new == old,
            };
            if is_equal || number == lock_page(self.base.page_size) {
                self.pages.offsets.remove(&number);
            } else {
                self.pages.insert(self.context, number, new)?;
            }
        }
        if let Some(total) = self.scan_bytes {
            self.context.progress("comparing", total.min(offset + block.len() as u64), total);
        }
        Ok(())
    }
}
