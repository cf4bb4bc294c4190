//! Reads the local database for a snapshot, without a lock and without a second copy.
//!
//! The pages of commits that no checkpoint has written yet come from the log. Checkpoints go on meanwhile, so other
//! pages may be of later commits, as after a crash. [`LiveImage::consistent_lsn`] says up to which.

use crate::formats::meta::Checkpoint;
use crate::formats::record::{Decoder, Event, lock_page, pages_of};
use crate::local::engine::apply::Applier;
use crate::local::engine::integrity::other_log;
use crate::local::engine::{Engine, LogPosition};
use crate::local::shared::Word;
use crate::sys::guard::lock;
use highwater_disk::{File, OpenMode};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

/// Bytes of the log that are read at a time.
const BLOCK_BYTES: u64 = 1 << 20;

/// The database from one commit on.
pub struct LiveImage<'a> {
    engine: &'a Engine,
    file: Arc<dyn File>,
    /// That commit. It is the last replicated one, unless the file is ahead of it.
    pub at: Checkpoint,
}

impl<'a> LiveImage<'a> {
    /// # Errors
    /// Any I/O error.
    pub fn open(engine: &'a Engine) -> io::Result<Self> {
        let replicated = engine.meta().acknowledged_record;
        loop {
            let at = engine.meta().checkpoint;
            let image = Self { engine, file: engine.database(), at };
            if at.position >= replicated {
                return Ok(image);
            }
            match image.with_log(replicated) {
                // A checkpoint has released that part of the log.
                Err(_) if engine.meta().checkpoint != at => {}
                result => return result,
            }
        }
    }

    /// Applies the log up to `end`, as recovery would.
    fn with_log(self, end: LogPosition) -> io::Result<Self> {
        let Self { engine, file, mut at } = self;
        let path = engine.layout().folder.join("snapshot.new");
        let scratch = engine.disk().open(&path, OpenMode::Create)?;
        engine.disk().remove(&path)?;
        let page_bytes = u64::from(engine.page_size());
        let file: Arc<dyn File> = Arc::new(Overlay { base: file, scratch, page_bytes, slots: Mutex::default() });
        let mut applier = Applier::new(file.clone(), engine.page_size(), at.pages)?;
        let mut decoder = Decoder::new()?;
        let mut block = Vec::new();
        let start = at.position;
        while at.position < end {
            block.clear();
            engine.read_log(at.position, end.since(at.position).min(BLOCK_BYTES) as usize, &mut block)?;
            at.position = at.position.plus(block.len() as u64);
            let mut input = &block[..];
            while let Some(event) = decoder.next_onto(&mut input, &mut pages_of(&*file))? {
                applier.event(&event)?;
                if let Event::Commit { header, checksum, .. } = event {
                    at = Checkpoint { position: at.position, lsn: header.lsn, pages: header.pages_after, checksum };
                }
            }
        }
        if at.position > start && engine.commit_at(at.position).is_some_and(|it| it.pages > 0 && it != at) {
            return Err(other_log());
        }
        Ok(Self { engine, file, at })
    }

    /// Fills `pages` from a page's offset on.
    /// # Errors
    /// Any I/O error, a page that fails its checksum, or a database that was closed.
    pub fn read(&self, pages: &mut [u8], offset: u64) -> io::Result<()> {
        self.require_open()?;
        let read = self.file.read_at(pages, offset)?;
        pages[read..].fill(0);
        let page_bytes = self.engine.page_size() as usize;
        let lock_offset = u64::from(lock_page(self.engine.page_size()) - 1) * page_bytes as u64;
        if let Some(within) = lock_offset.checked_sub(offset).filter(|within| *within < pages.len() as u64) {
            pages[within as usize..][..page_bytes].fill(0);
        }
        Ok(())
    }

    /// The last commit that a page may be of, once all were read. `checksum` is their database checksum.
    /// # Errors
    /// `InvalidData` if no later commit explains a wrong checksum.
    pub fn consistent_lsn(&self, checksum: u64) -> io::Result<u64> {
        if checksum == self.at.checksum {
            return Ok(self.at.lsn);
        }
        let last = self.engine.visible_lsn();
        self.require_open()?;
        // The database checksum cannot be checked here, so the result relies on each page read being verified.
        if last > self.at.lsn && self.engine.shared.get(Word::Verifying) != 0 {
            return Ok(last);
        }
        Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the database file fails its checksum; run `highwater db verify`",
        ))
    }

    /// After a close, other processes may write the file without this engine knowing.
    fn require_open(&self) -> io::Result<()> {
        self.engine.stop_reason().map_or(Ok(()), |reason| Err(io::Error::other(reason.to_string())))
    }
}

/// A view of the database file whose written pages go to a scratch file.
struct Overlay {
    base: Arc<dyn File>,
    scratch: Arc<dyn File>,
    page_bytes: u64,
    /// For the offset of each written page, its offset in `scratch`.
    slots: Mutex<BTreeMap<u64, u64>>,
}

impl File for Overlay {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let read = self.base.read_at(buffer, offset)?;
        buffer[read..].fill(0);
        for (page, slot) in lock(&self.slots).range(offset..offset + buffer.len() as u64) {
            let within = &mut buffer[(page - offset) as usize..];
            let length = within.len().min(self.page_bytes as usize);
            self.scratch.read_exact_at(&mut within[..length], *slot)?;
        }
        Ok(buffer.len())
    }

    /// Takes whole pages. Only the zeros at the end of the file may be fewer.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut slots = lock(&self.slots);
        let mut page = Vec::new();
        for (offset, part) in (offset..).step_by(self.page_bytes as usize).zip(bytes.chunks(self.page_bytes as usize)) {
            let end = slots.len() as u64 * self.page_bytes;
            page.clear();
            page.extend_from_slice(part);
            page.resize(self.page_bytes as usize, 0);
            self.scratch.write_at(&page, *slots.entry(offset).or_insert(end))?;
        }
        Ok(())
    }

    fn length(&self) -> io::Result<u64> {
        self.base.length()
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn sync_all(&self) -> io::Result<()> {
        Ok(())
    }

    fn set_length(&self, _length: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn reserve(&self, _offset: u64, _length: u64) -> io::Result<()> {
        Ok(())
    }

    fn try_lock(&self) -> io::Result<bool> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
