//! The source as of one commit: the mirror, and the pages that differ from it.

use super::stage::{Base, Stage, StagedPages};
use crate::formats::btree::{self, CheckError, ReadPage, Uses};
use crate::formats::first_page::{other_page_size, used_bytes};
use crate::formats::record::{is_zero, lock_page, page_hash};
use crate::formats::wal_format::{Chain, read_page};
use crate::frontend::capture::context::{Context, Result};
use crate::frontend::capture::decide::contents::{Change, Contents};
use crate::frontend::capture::platform::os::Identity;
use crate::frontend::capture::source::{Changes, Snapshot, Source, Span, Target as _, View};
use crate::local::bind::fresh::empty_page;
use crate::local::engine::PageNumber;
use highwater_client::code::Code;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

const BLOCK_BYTES: usize = 1 << 20;

/// The program's later writes do not change it.
pub(crate) struct Image {
    pub source: Arc<Source>,
    pub snapshot: Snapshot,
    /// The page size of the stream, unless the file does not fit it.
    pub page_size: u32,
    pub pages: PageNumber,
    /// The image is taken to equal the mirror, but was not read. No later commit may be logged until it has been.
    pub is_unchecked: bool,
    pub base: Base,
    staged: StagedPages,
}

/// How an image differs from the mirror.
pub(crate) struct Difference {
    /// Ascending. Empty only if the two are equal.
    pub pages: Vec<PageNumber>,
    /// The image's hash of each page that differs.
    pub hashes: Vec<u64>,
    /// The image's database checksum.
    pub checksum: u64,
    /// The pages that differ and that no frame of the `-wal` accounts for.
    pub overwritten: Vec<PageNumber>,
}

impl Image {
    /// `None` if the source holds no commit.
    pub fn take(source: &Arc<Source>, mut stage: Stage<'_>) -> Result<Option<Self>> {
        let context = stage.context;
        let snapshot = context.compare(source, &mut stage)?;
        if snapshot.view.pages == 0 {
            if !context.is_blank.load(Ordering::SeqCst) {
                return Ok(None);
            }
            let page_size = stage.begin(&snapshot.view, true)?;
            stage.put(0, &mut empty_page(page_size, 0))?;
        }
        Ok(Some(Self { staged: stage.pages, ..Self::equal_to(stage.base, source, snapshot) }))
    }

    /// The same for a source that was deleted.
    pub fn take_deleted(source: &Arc<Source>, mut stage: Stage<'_>) -> Result<Self> {
        let context = stage.context;
        let snapshot = source.compare_deleted(&mut stage).map_err(|error| context.unreadable(error))?;
        // No event has shown whether its last writer was killed.
        let View { page_size, pages, .. } = snapshot.view;
        if check_references(context, page_size, pages, &mut |number, page| snapshot.view.read(number, page))?.is_none()
        {
            return Err(context.error(Code::Io, "is damaged"));
        }
        Ok(Self { staged: stage.pages, ..Self::equal_to(stage.base, source, snapshot) })
    }

    pub fn equal_to(base: Base, source: &Arc<Source>, snapshot: Snapshot) -> Self {
        let (page_size, pages) = match base.count_pages(&snapshot.view) {
            Some(pages) => (base.page_size, pages.max(1)),
            None => (snapshot.view.page_size, snapshot.view.pages),
        };
        let staged = StagedPages::default();
        Self { source: source.clone(), snapshot, page_size, pages, is_unchecked: false, base, staged }
    }

    pub fn identity(&self) -> Identity {
        self.source.database.id()
    }

    /// Whether its pages are its stream's, and not SQLite's.
    pub fn is_resized(&self) -> bool {
        self.page_size != self.snapshot.view.page_size
    }

    pub fn is_in_wal(&self, number: PageNumber) -> bool {
        !self.is_resized() && self.snapshot.view.is_in_wal(number)
    }

    /// Whether a log has named any part of the page.
    pub fn is_named(&self, changes: &Changes, number: PageNumber) -> bool {
        let own_page = |offset| (offset / u64::from(self.snapshot.view.page_size.max(1))) as PageNumber + 1;
        (own_page(self.offset(number))..=own_page(self.offset(number + 1) - 1)).any(|page| changes.names(page))
    }

    /// The hashes of what the database file holds in place of the pages in the `-wal`.
    pub fn hidden_hashes(&self) -> io::Result<Vec<u64>> {
        let frames = self.snapshot.view.wal.iter().flat_map(|(_, commits)| commits.frames.keys());
        frames.filter(|number| self.is_in_wal(**number)).map(|number| self.hash_in_file(*number)).collect()
    }

    fn hash_in_file(&self, number: PageNumber) -> io::Result<u64> {
        let mut page = vec![0; self.page_size as usize];
        let is_in_file = self.source.database.read_at(&mut page, self.offset(number))? == page.len();
        Ok(if is_in_file { page_hash(number, &page) } else { 0 })
    }

    /// Whether the `-wal` leads through a state with the checksum `wanted`. `own` is the image's checksum.
    pub fn has_passed(&self, wanted: u64, own: u64) -> io::Result<bool> {
        let (Some((wal, commits)), false) = (&self.snapshot.view.wal, self.is_resized()) else { return Ok(false) };
        let Some(start) = Chain::read(&**wal, 0)? else { return Ok(false) };
        let Some(span) = Span::read(wal.clone(), start, commits.end, 0)? else { return Ok(false) };
        let mut page = vec![0; self.page_size as usize];
        let mut checksum = own;
        let mut hashes = BTreeMap::new();
        // Back to the database file alone.
        for (&number, _) in commits.frames.range(..=self.pages) {
            self.read(number, &mut page)?;
            let hash = self.hash_in_file(number)?;
            checksum ^= page_hash(number, &page) ^ hash;
            hashes.insert(number, hash);
        }
        for transaction in &span.transactions {
            if checksum == wanted {
                break;
            }
            for (&number, &frame) in transaction.frames.range(..=self.pages) {
                read_page(&**wal, frame, &mut page)?;
                let hash = page_hash(number, &page);
                checksum ^= hash ^ hashes.insert(number, hash).unwrap_or(0);
            }
        }
        Ok(checksum == wanted)
    }

    /// `None` if it is broken, or has an unused page.
    pub fn structure(&self, context: &Context) -> io::Result<Option<Uses>> {
        Ok(self.references(context)?.filter(|uses| uses.first_unused.is_none()))
    }

    /// `None` if SQLite could not work with it.
    pub fn references(&self, context: &Context) -> io::Result<Option<Uses>> {
        check_references(context, self.page_size, self.pages, &mut |number, page| self.read(number, page))
    }

    /// Whether the mirror's [structure](Self::structure) fails too, as that of an encrypted database does.
    pub fn is_opaque(&self, context: &Context) -> io::Result<bool> {
        Ok(self.mirror_references(context)?.is_none_or(|uses| uses.first_unused.is_some()))
    }

    pub fn mirror_references(&self, context: &Context) -> io::Result<Option<Uses>> {
        let Base { page_size, at, .. } = self.base;
        check_references(context, page_size, at.pages, &mut |number, page| self.base.read(number, page))
    }

    fn offset(&self, number: PageNumber) -> u64 {
        u64::from(number - 1) * u64::from(self.page_size)
    }

    /// A page other than a [changed](Self::changed_pages) one needs a mirror that is checkpointed, as after a scan.
    pub fn read(&self, number: PageNumber, page: &mut [u8]) -> io::Result<()> {
        if self.page_size != self.base.page_size {
            return self.snapshot.view.read(number, page);
        }
        if self.staged.read(number, page)? { Ok(()) } else { self.base.read(number, page) }
    }

    /// The first page of the mirror, and the first page of the image.
    pub fn first_pages(&self) -> io::Result<[Vec<u8>; 2]> {
        let [mut before, mut after] = [self.base.page_size, self.page_size].map(|bytes| vec![0; bytes as usize]);
        self.base.read(1, &mut before)?;
        self.read(1, &mut after)?;
        Ok([before, after])
    }

    /// The mirror's contents, and what the image makes of them. It takes their [first pages](Self::first_pages).
    pub fn measure(&self, before: &[u8], after: &[u8], difference: &Difference) -> (Contents, Change) {
        let bytes = |pages: u64| pages * u64::from(self.page_size);
        let change = Change {
            used_bytes: used_bytes(after, bytes(self.pages.into())),
            written_bytes: bytes(difference.pages.len() as u64),
        };
        (Contents::of(used_bytes(before, bytes(self.base.at.pages.into()))), change)
    }

    /// Ascending. Empty only if it equals the mirror.
    pub fn changed_pages(&self) -> Vec<PageNumber> {
        let pages = Vec::from_iter(self.staged.offsets.range(..=self.pages).map(|(number, _)| *number));
        if pages.is_empty() && self.pages != self.base.at.pages { vec![1] } else { pages }
    }

    /// The mirror must be checkpointed.
    pub fn difference(&self) -> io::Result<Difference> {
        let (at, pages) = (self.base.at, self.changed_pages());
        let mut difference = Difference { pages, hashes: Vec::new(), checksum: at.checksum, overwritten: Vec::new() };
        let mut page = vec![0; self.page_size as usize];
        for (&number, _) in self.staged.offsets.range(..=self.pages) {
            self.read(number, &mut page)?;
            let hash = page_hash(number, &page);
            difference.hashes.push(hash);
            self.base.read(number, &mut page)?;
            difference.checksum ^= hash ^ page_hash(number, &page);
            // SQLite can add a free page without writing it. The mirror then has zeros, and the file anything.
            if !self.is_in_wal(number) && (number > at.pages || !is_zero(&page)) {
                difference.overwritten.push(number);
            }
        }
        for number in (self.pages + 1..=at.pages).filter(|number| *number != lock_page(self.page_size)) {
            self.base.read(number, &mut page)?;
            difference.checksum ^= page_hash(number, &page);
        }
        Ok(difference)
    }
}

/// `None` if the database is broken.
fn check_references(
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
    let checked =
        btree::check_references(own_size, (total / u64::from(own_size)) as PageNumber, &mut |number, page| {
            done += u64::from(own_size);
            if done.is_multiple_of(BLOCK_BYTES as u64) {
                context.progress("checking", done, total);
            }
            if own_size == page_size {
                return read(number, page);
            }
            read_bytes(page_size, read, u64::from(number - 1) * u64::from(own_size), page)
        });
    context.progress("checking", total, total);
    match checked {
        Err(CheckError::Io(error)) => Err(error),
        verdict => Ok(verdict.ok()),
    }
}

/// Fills `buffer` with the bytes at `offset` of a file that `read` yields in pages of `page_size`.
fn read_bytes(page_size: u32, read: ReadPage<'_>, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
    let mut page = vec![0; page_size as usize];
    let mut done = 0;
    while done < buffer.len() {
        let at = offset + done as u64;
        read((at / u64::from(page_size) + 1) as PageNumber, &mut page)?;
        let rest = &page[(at % u64::from(page_size)) as usize..];
        let bytes = rest.len().min(buffer.len() - done);
        buffer[done..][..bytes].copy_from_slice(&rest[..bytes]);
        done += bytes;
    }
    Ok(())
}
