//! Builds a database file from commit records, and installs it as a plain SQLite file or as a *bound* database, one
//! that replicates to a stream.
//!
//! It starts from an image, which is a copy of the whole database. An image is mixed if its pages come from several
//! commits; replaying the records up to the last of those commits makes it consistent.

use super::pipeline::{self, PIPELINED_BYTES_MIN};
use super::{BindError, BoundStream, Lineage, SecondCopy, install};
use crate::formats::batch::chunks::Chunked;
use crate::formats::meta::{Checkpoint, Meta};
use crate::formats::record::{Decoder, Event, Header, PreviousPage, page_hash, pages_of};
use crate::local::engine::Layout;
use crate::local::engine::PageNumber;
use crate::local::engine::apply::Applier;
use crate::local::engine::file_locks::lock_process;
use crate::local::engine::open::fingerprint;
use crate::local::engine::pages::{Change, PageTable};
use highwater_disk::{Disk, File, OpenMode};
use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

/// Bytes of an incomplete record kept in memory; a larger one goes to a file.
///
/// Most commits are a few KiB, and one batch is at most 4 MiB.
const RECORD_BYTES_MAX: usize = 4 << 20;

/// A restore in progress. Nothing appears at the target path until [`Restoring::finish`].
///
/// A record is applied only when it is complete, so one that is *voided* (cut off when a new writer took over the
/// stream) leaves no trace. The first record may be a whole database, so it is applied to the empty file as it arrives.
pub struct Restoring {
    disk: Arc<dyn Disk>,
    layout: Layout,
    _process: Arc<dyn File>,
    file: Arc<dyn File>,
    /// Decodes the first record as it arrives. For later records, it only checks the bytes and finds where each ends.
    arriving: Decoder,
    record: RecordBuffer,
    state: State,
    /// Whether the file holds nothing of a voided first record.
    emptied: bool,
}

/// The database so far.
struct State {
    lsn: u64,
    /// No record is complete yet.
    first: bool,
    /// Pages changed since the last call of `take_changed`. Tracked only after its first call.
    changed: Option<BTreeSet<PageNumber>>,
    page_size: u32,
    table: PageTable,
    applier: Option<Applier>,
    hashes: Vec<(PageNumber, u64)>,
    /// Takes the place of `hashes` in the first record, where they would take 10 MB for each GB.
    image_checksum: u64,
    /// The size of the database in the first record, and the last of its pages that the file has.
    image_pages: PageNumber,
    last_image_page: PageNumber,
    /// The file mixes pages of several commits until this one is applied.
    mixed_until: Option<u64>,
    /// The checksum of the pages that were left out of the file.
    omitted: u64,
    database_bytes_max: u64,
}

impl Restoring {
    /// Starts a restore. Rejects an occupied path, and removes the leftovers of an earlier attempt.
    /// # Errors
    /// See [`BindError`].
    pub fn begin(disk: &Arc<dyn Disk>, path: &Path) -> Result<Self, BindError> {
        Self::open(disk, Layout::of(path), false)
    }

    /// Like [`Restoring::begin`], but keeps the file of an earlier attempt, whatever it holds. The caller makes it an
    /// image through [`Restoring::file`], and then calls [`Restoring::adopt_image`].
    /// # Errors
    /// See [`BindError`].
    pub fn resume(disk: &Arc<dyn Disk>, path: &Path) -> Result<Self, BindError> {
        Self::open(disk, Layout::of(path), true)
    }

    fn open(disk: &Arc<dyn Disk>, layout: Layout, resumes: bool) -> Result<Self, BindError> {
        let io_error = BindError::io(&layout);
        install::require_vacant(&**disk, &layout)?;
        disk.create_directory(&layout.log).map_err(&io_error)?;
        let process = lock_process(&**disk, &layout)?;
        install::require_vacant(&**disk, &layout)?;
        // Writing through a link would overwrite some other file.
        let is_plain = |found: std::fs::Metadata| found.is_file() && found.nlink() == 1;
        let mode = if resumes && layout.database_new.symlink_metadata().is_ok_and(is_plain) {
            install::clear_log(&**disk, &layout).map_err(&io_error)?;
            OpenMode::Write
        } else {
            install::clear(&**disk, &layout).map_err(&io_error)?;
            OpenMode::CreateNew
        };
        let file = disk.open(&layout.database_new, mode).map_err(&io_error)?;
        let arriving = Decoder::new().map_err(&io_error)?;
        let state = State {
            lsn: 0,
            first: true,
            changed: None,
            page_size: 0,
            table: PageTable::new(0, 0, 0),
            applier: None,
            hashes: Vec::new(),
            image_checksum: 0,
            image_pages: 0,
            last_image_page: 0,
            mixed_until: None,
            omitted: 0,
            database_bytes_max: u64::MAX,
        };
        let record = RecordBuffer::new(disk.clone(), &layout);
        Ok(Self { disk: disk.clone(), layout, _process: process, file, arriving, record, state, emptied: true })
    }

    /// Makes the first record an image of the database after commit `lsn`.
    pub fn start_at(&mut self, lsn: u64) {
        self.state.lsn = lsn.saturating_sub(1);
    }

    /// Makes a commit that takes the database beyond `bytes` fail with `FileTooLarge`.
    pub(crate) fn limit_to(&mut self, bytes: u64) {
        self.state.database_bytes_max = bytes;
    }

    /// Repeats every write in `copy`, and returns whether it will. It must precede the first one.
    pub(crate) fn also_write_to(&mut self, copy: &Arc<SecondCopy>) -> bool {
        let Some(both) = copy.attach(self.file.clone()) else { return false };
        self.file = both;
        true
    }

    /// The database file.
    #[must_use]
    pub fn file(&self) -> Arc<dyn File> {
        self.file.clone()
    }

    /// Continues after commit `lsn`, once the file holds the verified chunks of its image. If some pages are of later
    /// commits, the whole file is verified when it reaches the last of them.
    /// # Errors
    /// Any I/O error.
    pub fn adopt_image(&mut self, lsn: u64, image: &Chunked) -> io::Result<()> {
        self.file.set_length(image.database_bytes())?;
        self.arriving = Decoder::checking();
        let state = &mut self.state;
        state.lsn = lsn;
        state.first = false;
        state.page_size = image.page_size;
        state.table = PageTable::new(image.page_size, image.pages, image.checksum);
        state.applier = Some(Applier::new(self.file.clone(), image.page_size, image.pages)?);
        state.mixed_until = Some(image.consistent_lsn).filter(|consistent| *consistent > lsn);
        Ok(())
    }

    /// Supplies the checksum of pages left out of the file. A restore that only verifies an image omits the pages that
    /// no replayed commit changes.
    pub(crate) fn omit_pages(&mut self, checksum: u64) {
        self.state.omitted = checksum;
    }

    pub(crate) fn last_image_page(&self) -> PageNumber {
        self.state.last_image_page
    }

    /// Continues an incomplete image with pages of a later one.
    pub(crate) fn add_image_pages(&mut self, numbers: &[PageNumber], images: &[u8]) -> io::Result<()> {
        let page_bytes = self.state.page_size as usize;
        if images.len() != numbers.len() * page_bytes {
            return Err(self.state.invalid("the page size changed"));
        }
        for (number, page) in numbers.iter().zip(images.chunks_exact(page_bytes)) {
            // Pages beyond the first image's size come from the commits that added them.
            if *number <= self.state.image_pages {
                self.file.write_at(page, u64::from(number - 1) * page_bytes as u64)?;
            }
            self.state.last_image_page = self.state.last_image_page.max(*number);
        }
        Ok(())
    }

    /// Ends an image whose last pages are those of commit `newest_lsn`, after which the database has `checksum`.
    pub(crate) fn finish_mixed_image(&mut self, newest_lsn: u64, checksum: u64) -> io::Result<()> {
        let state = &mut self.state;
        self.arriving = Decoder::checking();
        state.lsn += 1;
        state.first = false;
        state.table = PageTable::new(state.page_size, state.image_pages, checksum);
        state.applier = Some(Applier::new(self.file.clone(), state.page_size, state.image_pages)?);
        state.mixed_until = Some(newest_lsn);
        state.verify_if_unmixed(&*self.file)
    }

    /// Whether the file holds the pages of one commit.
    #[must_use]
    pub fn is_consistent(&self) -> bool {
        self.state.mixed_until.is_none()
    }

    /// Makes `layout` the target instead. The caller holds its lock and has freed its path.
    pub(crate) fn move_to(&mut self, layout: &Layout) -> io::Result<()> {
        self.record.clear();
        install::clear(&*self.disk, layout)?;
        self.disk.rename(&self.layout.database_new, &layout.database_new)?;
        install::remove_folder(&*self.disk, &self.layout)?;
        self.layout = layout.clone();
        Ok(())
    }

    pub(crate) fn page_size(&self) -> u32 {
        self.state.page_size
    }

    pub(crate) fn checksum(&self) -> u64 {
        self.state.table.checksum()
    }

    /// Reads a page as of the last complete commit.
    pub(crate) fn read_page(&self, number: PageNumber, page: &mut [u8]) -> io::Result<()> {
        let read = self.file.read_at(page, u64::from(number - 1) * page.len() as u64)?;
        page[read..].fill(0);
        Ok(())
    }

    /// The pages changed since the last call; all pages at the first.
    pub(crate) fn take_changed(&mut self) -> BTreeSet<PageNumber> {
        self.state.changed.replace(BTreeSet::new()).unwrap_or_else(|| (1..=self.pages()).collect())
    }

    /// Takes record bytes in arbitrary chunks. Each record is verified, and applied when it is complete.
    /// # Errors
    /// `InvalidData` naming the commit, or an I/O error. The restore must then be abandoned.
    pub fn push(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.empty()?;
        let mut input = bytes;
        if self.state.first && input.len() >= PIPELINED_BYTES_MIN {
            let Self { arriving, state, file, .. } = self;
            pipeline::decode_record(arriving, &mut input, |event| match event {
                Ok(event) => state.event(file, &event),
                Err(error) => Err(state.invalid(&error.to_string())),
            })?;
            if !state.first {
                *arriving = Decoder::checking();
            }
        }
        loop {
            let before = input;
            let event = self.arriving.next(&mut input).map_err(|error| self.state.invalid(&error.to_string()))?;
            let taken = before.len() - input.len();
            if self.state.first {
                let Some(event) = event else { return Ok(()) };
                self.state.event(&self.file, &event)?;
                // From the second record on, the bytes are only checked as they arrive.
                if !self.state.first {
                    self.arriving = Decoder::checking();
                }
                continue;
            }
            self.record.append(&before[..taken])?;
            match event {
                None => return Ok(()),
                Some(Event::Begin(header)) => self.state.check(&header)?,
                Some(Event::Pages { .. }) => {}
                Some(Event::Commit { .. }) => {
                    let file = &self.file;
                    let state = &mut self.state;
                    self.record.drain(&mut pages_of(&**file), &mut |event| state.event(file, event))?;
                }
            }
        }
    }

    /// Discards an incomplete record, as when a new writer has taken over the stream.
    pub fn void(&mut self) {
        self.arriving.reset();
        self.record.clear();
        if self.state.first {
            self.state.applier = None;
            self.state.hashes.clear();
            self.emptied = false;
        }
    }

    /// Empties the file after a voided first record.
    fn empty(&mut self) -> io::Result<()> {
        if !self.emptied {
            self.file.set_length(0)?;
            self.emptied = true;
        }
        Ok(())
    }

    /// The last commit applied.
    #[must_use]
    pub fn lsn(&self) -> u64 {
        self.state.lsn
    }

    /// Pages of the database after it.
    #[must_use]
    pub fn pages(&self) -> PageNumber {
        self.state.table.pages()
    }

    /// The bytes received of an incomplete record.
    #[must_use]
    pub fn partial_bytes(&self) -> u64 {
        self.arriving.partial_bytes()
    }

    /// Syncs the database, binds it, and renames it into place. An incomplete record is ignored.
    /// # Errors
    /// See [`BindError`]; `Empty` if no commit was complete.
    pub fn finish(self, stream: &BoundStream) -> Result<(), BindError> {
        let lineage = install::random_lineage().map_err(BindError::io(&self.layout))?;
        self.finish_as(stream, lineage)
    }

    /// As [`Restoring::finish`], with a given lineage (the local log's ID), for deterministic simulations.
    /// # Errors
    /// As [`Restoring::finish`].
    pub fn finish_as(mut self, stream: &BoundStream, lineage: Lineage) -> Result<(), BindError> {
        let io_error = BindError::io(&self.layout);
        super::check_stream(stream)?;
        self.complete_file()?;
        let State { lsn, page_size, table, .. } = &self.state;
        let binding = install::new_binding(stream, *page_size, lineage);
        let segment = install::FirstSegment::create(&*self.disk, &self.layout, binding.lineage, lsn + 1);
        let segment = segment.map_err(&io_error)?;
        segment.sync(&*self.disk, &self.layout).map_err(&io_error)?;
        let pages = table.pages();
        let checksum = table.checksum();
        let checkpoint = Checkpoint { position: segment.end, lsn: *lsn, pages, checksum };
        let fingerprint = Some(fingerprint(&*self.file).map_err(&io_error)?);
        let meta = Meta::new(binding, checkpoint, stream.end);
        install::commit(&*self.disk, &self.layout, &Meta { fingerprint, acknowledged_lsn: *lsn, ..meta })
    }

    /// Like [`Restoring::finish`], but leaves a plain SQLite file that is bound to nothing.
    /// # Errors
    /// As [`Restoring::finish`].
    pub fn finish_detached(mut self) -> Result<(), BindError> {
        let io_error = BindError::io(&self.layout);
        self.complete_file()?;
        self.disk.rename(&self.layout.database_new, &self.layout.database).map_err(&io_error)?;
        self.disk.sync_directory(&self.layout.parent()).map_err(&io_error)?;
        self.abandon().map_err(io_error)
    }

    fn complete_file(&mut self) -> Result<(), BindError> {
        let io_error = BindError::io(&self.layout);
        self.void();
        self.empty().map_err(&io_error)?;
        self.state.applier.take().ok_or(BindError::Empty)?.finish().map_err(io_error)?;
        // An application may have created the database during a long restore.
        install::require_vacant(&*self.disk, &self.layout)
    }

    /// Removes the partial restore, as far as possible.
    /// # Errors
    /// Any I/O error.
    pub fn abandon(mut self) -> io::Result<()> {
        self.record.clear();
        install::remove_folder(&*self.disk, &self.layout)
    }
}

impl State {
    fn invalid(&self, why: &str) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, format!("commit {} of the stream: {why}", self.lsn + 1))
    }

    /// Checks the whole file once it has reached the commit that makes it consistent.
    fn verify_if_unmixed(&mut self, file: &dyn File) -> io::Result<()> {
        if self.mixed_until != Some(self.lsn) {
            return Ok(());
        }
        if self.table.scan(file, &mut |_| ())? ^ self.omitted != self.table.checksum() {
            return Err(self.invalid("the database that precedes it fails its checksum"));
        }
        self.mixed_until = None;
        Ok(())
    }

    fn check(&self, header: &Header) -> io::Result<()> {
        let Header { lsn, page_size, pages_after, .. } = *header;
        if lsn != self.lsn + 1 {
            return Err(self.invalid(&format!("commit {lsn} follows commit {}", self.lsn)));
        }
        if !self.first && page_size != self.page_size {
            return Err(self.invalid(&format!("its pages have {page_size} bytes, not {}", self.page_size)));
        }
        if u64::from(pages_after) * u64::from(page_size) > self.database_bytes_max {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        Ok(())
    }

    fn event(&mut self, file: &Arc<dyn File>, event: &Event<'_>) -> io::Result<()> {
        match event {
            Event::Begin(header) => {
                self.check(header)?;
                self.hashes.clear();
                self.image_checksum = 0;
                if self.applier.is_none() {
                    self.page_size = header.page_size;
                    self.image_pages = header.pages_after;
                    self.table = PageTable::new(header.page_size, 0, 0);
                    self.applier = Some(Applier::new(file.clone(), header.page_size, 0)?);
                }
            }
            Event::Pages { numbers, images } => {
                let pages = numbers.iter().zip(images.chunks_exact(self.page_size as usize));
                let hashes = pages.map(|(number, page)| (*number, page_hash(*number, page)));
                if self.first {
                    self.image_checksum = hashes.fold(self.image_checksum, |checksum, (_, hash)| checksum ^ hash);
                    self.last_image_page = numbers.last().copied().unwrap_or_default();
                } else {
                    self.hashes.extend(hashes);
                    if self.mixed_until.is_none() {
                        self.table.remember(numbers, &**file)?;
                    }
                }
            }
            Event::Commit { header, checksum, .. } => {
                let hashes = std::mem::take(&mut self.hashes);
                let change = match self.mixed_until {
                    Some(_) => Change { pages_after: header.pages_after, checksum: *checksum, hashes },
                    None if self.first => {
                        Change { pages_after: header.pages_after, checksum: self.image_checksum, hashes }
                    }
                    None => self.table.change(header.pages_after, hashes, &**file)?,
                };
                if change.checksum != *checksum {
                    return Err(self.invalid("database checksum mismatch after applying it"));
                }
                if let Some(changed) = &mut self.changed {
                    changed.extend(
                        change
                            .hashes
                            .iter()
                            .map(|(number, _)| *number)
                            .chain(self.table.pages() + 1..=header.pages_after),
                    );
                }
                if self.first {
                    self.table = PageTable::new(self.page_size, change.pages_after, change.checksum);
                } else {
                    self.table.apply(change);
                }
                self.lsn = header.lsn;
                self.first = false;
            }
        }
        if let Some(applier) = &mut self.applier {
            applier.event(event)?;
        }
        self.verify_if_unmixed(&**file)
    }
}

/// Buffers the record that is arriving: in memory, or in a file if it is large.
struct RecordBuffer {
    disk: Arc<dyn Disk>,
    path: std::path::PathBuf,
    memory: Vec<u8>,
    decoder: Option<Decoder>,
    file: Option<(Arc<dyn File>, u64)>,
}

impl RecordBuffer {
    fn new(disk: Arc<dyn Disk>, layout: &Layout) -> Self {
        Self { disk, path: layout.record_new.clone(), memory: Vec::new(), decoder: None, file: None }
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.memory.extend_from_slice(bytes);
        if self.memory.len() > RECORD_BYTES_MAX {
            let (file, length) = match self.file.take() {
                Some(spilled) => spilled,
                None => (self.disk.open(&self.path, OpenMode::Create)?, 0),
            };
            file.write_at(&self.memory, length)?;
            self.file = Some((file, length + self.memory.len() as u64));
            self.memory.clear();
        }
        Ok(())
    }

    /// Gives the record's events to `each` and forgets it.
    fn drain(
        &mut self,
        previous: PreviousPage<'_>,
        each: &mut dyn FnMut(&Event<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut decoder = self.decoder.take().map_or_else(Decoder::new, Ok)?;
        let mut decode = |mut input: &[u8]| -> io::Result<()> {
            while let Some(event) = decoder.next_onto(&mut input, previous)? {
                each(&event)?;
            }
            Ok(())
        };
        if let Some((file, length)) = &self.file {
            let mut block = vec![0; RECORD_BYTES_MAX.min(1 << 20)];
            let mut at = 0;
            while at < *length {
                let now = (*length - at).min(block.len() as u64) as usize;
                file.read_exact_at(&mut block[..now], at)?;
                decode(&block[..now])?;
                at += now as u64;
            }
        }
        decode(&self.memory)?;
        self.decoder = Some(decoder);
        self.clear();
        Ok(())
    }

    fn clear(&mut self) {
        self.memory.clear();
        if self.file.take().is_some() {
            // A file that stays is overwritten by the next record, or removed by the next attempt.
            drop(self.disk.remove(&self.path));
        }
    }
}
