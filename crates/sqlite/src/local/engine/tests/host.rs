//! Test fixture that stands in for the process that embeds SQLite. It drives the engine as the VFS does, and tracks
//! which commits must survive a crash.
//!
//! A commit's log record is *confirmed* once SQLite has committed it, and *acknowledged* once the stream holds it.

use crate::local::bind::{BindOptions, BoundStream, bind};
use crate::local::engine::pages::PageTable;
use crate::local::engine::{
    Acknowledgement, AppendFailed, CommitShape, Engine, InFlightBatch, OpenError, OpenOptions, Synchronous,
};
use highwater_base::random::SplitMix;
use highwater_base::{Digest, Incarnation, Offset, Random};
use highwater_disk::{Disk, File, SimDisk};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

pub const PATH: &str = "/d/app.db";
pub const PAGE: usize = 512;

/// A database, page by page; a page that was never written is `None`, which reads as zeros.
pub type Image = Vec<Option<Arc<Vec<u8>>>>;

pub fn bytes_of(image: &Image) -> Vec<u8> {
    image.iter().flat_map(|page| page.as_deref().cloned().unwrap_or_else(|| vec![0; PAGE])).collect()
}

pub fn stream() -> BoundStream {
    BoundStream {
        url: "http://127.0.0.1:4437/v1/stream/shop/orders".into(),
        incarnation: Incarnation::new(1 << 52).expect("in range"),
        cluster_id: "one".into(),
        protocol: 11,
        end: Offset(0),
    }
}

/// A disk with the durable directory `/d`.
pub fn disk(seed: u64) -> SimDisk {
    let disk = SimDisk::new(seed);
    disk.create_directory(Path::new("/d")).expect("create");
    disk.sync_directory(Path::new("/")).expect("sync");
    disk
}

pub fn dyn_disk(disk: &SimDisk) -> Arc<dyn Disk> {
    Arc::new(disk.clone())
}

pub fn options() -> OpenOptions {
    OpenOptions { timer: false, segment_bytes: 6_000, ..OpenOptions::default() }
}

pub fn open(disk: &SimDisk) -> Result<Arc<Engine>, OpenError> {
    Engine::open(dyn_disk(disk), Path::new(PATH), options())
}

pub fn bind_new(disk: &SimDisk) {
    let options = BindOptions { page_size: PAGE as u32, auto_vacuum: 0 };
    bind(&dyn_disk(disk), Path::new(PATH), options, &stream(), &mut |_, _| ()).expect("bind");
}

pub fn read_file(disk: &SimDisk, path: &Path) -> Vec<u8> {
    let files = disk.files();
    files.into_iter().find(|(name, _)| name == path).map(|(_, bytes)| bytes).unwrap_or_default()
}

/// The durability guarantees that the engine has given so far.
#[derive(Debug, Clone, Default)]
pub struct Guarantees {
    /// The database after each confirmed commit; the first is the database as bound, lsn 1.
    pub states: Vec<Image>,
    /// The commit in flight, which may or may not survive a crash.
    pub attempted: Option<Image>,
    /// Commits that survive a loss of power.
    pub durable: usize,
    /// The last in-flight record that was saved.
    pub in_flight: Option<InFlightBatch>,
    /// The last one whose save was attempted.
    pub in_flight_attempted: Option<InFlightBatch>,
}

impl Guarantees {
    pub fn latest(&self) -> &Image {
        self.states.last().expect("bound")
    }
}

/// The guarantees of a newly bound database.
pub fn guarantees(disk: &SimDisk) -> Guarantees {
    let page = Arc::new(read_file(disk, Path::new(PATH)));
    Guarantees { states: vec![vec![Some(page)]], durable: 1, ..Guarantees::default() }
}

/// A host process.
pub struct Host {
    pub engine: Arc<Engine>,
    pub guarantees: Guarantees,
    pub random: SplitMix,
    /// Whether most writes change only a few bytes of a page.
    pub edits: bool,
    /// Pages written since the last checkpoint.
    dirty: BTreeMap<u32, Arc<Vec<u8>>>,
}

impl Host {
    pub fn new(engine: Arc<Engine>, guarantees: Guarantees, seed: u64) -> Self {
        Self { engine, guarantees, random: SplitMix::new(seed), edits: false, dirty: BTreeMap::new() }
    }

    /// Opens a freshly bound database.
    pub fn fresh(disk: &SimDisk, seed: u64) -> Self {
        Self::new(open(disk).expect("open"), guarantees(disk), seed)
    }

    pub fn page(&mut self, number: u32) -> Arc<Vec<u8>> {
        let mut page = vec![self.random.next_u64() as u8 | 1; PAGE];
        if self.random.below(2) == 0 {
            for word in page.as_chunks_mut::<8>().0 {
                *word = self.random.next_u64().to_le_bytes();
            }
        }
        if number == 1 {
            page[18..20].copy_from_slice(&[2, 2]);
        }
        Arc::new(page)
    }

    /// The page with a few bytes changed, past the part that says WAL in page 1.
    fn edited(&mut self, page: &[u8]) -> Arc<Vec<u8>> {
        let mut page = page.to_vec();
        for _ in 0..self.random.below(4) {
            let start = 20 + self.random.below(PAGE as u64 - 20) as usize;
            let end = PAGE.min(start + 1 + self.random.below(60) as usize);
            page[start..end].fill(self.random.next_u64() as u8);
        }
        Arc::new(page)
    }

    /// Logs an unconfirmed record that writes the `changed` pages and resizes the database to `pages_after`.
    pub fn append(&mut self, pages_after: u32, changed: &[u32]) -> Result<(), AppendFailed> {
        let mut image = self.guarantees.latest().clone();
        image.resize(pages_after as usize, None);
        let mut written = Vec::new();
        for number in changed.iter().copied().filter(|number| *number <= pages_after) {
            let page = match &image[number as usize - 1] {
                Some(previous) if self.edits && self.random.below(3) > 0 => self.edited(previous),
                _ => self.page(number),
            };
            image[number as usize - 1] = Some(page.clone());
            written.push((number, page));
        }
        let numbers: Vec<u32> = written.iter().map(|(number, _)| *number).collect();
        let shape = CommitShape { page_size: PAGE as u32, pages_after, pages: &numbers };
        self.guarantees.attempted = Some(image);
        let appended = self.engine.append_commit(shape, &mut |index, buffer| {
            buffer.copy_from_slice(&written[index].1);
            Ok(())
        });
        if let Err(failed) = appended {
            if !matches!(failed, AppendFailed::Stopped(_)) && self.engine.stop_reason().is_none() {
                self.guarantees.attempted = None;
            }
            return Err(failed);
        }
        self.dirty.extend(written);
        Ok(())
    }

    pub fn confirm(&mut self) {
        self.engine.confirm();
        if let Some(image) = self.guarantees.attempted.take() {
            self.guarantees.states.push(image);
        }
    }

    pub fn sync(&mut self) -> io::Result<()> {
        self.engine.sync_log()?;
        self.guarantees.durable = self.guarantees.states.len();
        Ok(())
    }

    /// A commit as under `synchronous=FULL` or NORMAL.
    pub fn commit(&mut self, pages_after: u32, changed: &[u32], full: bool) -> Result<(), AppendFailed> {
        self.append(pages_after, changed)?;
        if full {
            self.engine.sync_log()?;
        }
        self.confirm();
        if full {
            self.guarantees.durable = self.guarantees.states.len();
        }
        Ok(())
    }

    /// A transaction that fails after its record was logged.
    pub fn cut(&mut self, pages_after: u32, changed: &[u32]) -> Result<(), AppendFailed> {
        let dirty = self.dirty.clone();
        self.append(pages_after, changed)?;
        self.engine.cut()?;
        self.guarantees.attempted = None;
        self.dirty = dirty;
        Ok(())
    }

    /// A checkpoint as SQLite does it: log synced, pages written, file cut to size and synced.
    pub fn checkpoint(&mut self, database: &dyn File) -> io::Result<()> {
        let off = self.engine.synchronous() == Synchronous::Off;
        if !off {
            self.sync()?;
        }
        let pages = self.guarantees.latest().len() as u32;
        for (number, page) in self.dirty.iter().filter(|(number, _)| **number <= pages) {
            database.write_at(page, u64::from(number - 1) * PAGE as u64)?;
        }
        database.set_length(u64::from(pages) * PAGE as u64)?;
        if off {
            self.engine.backfilled(self.engine.confirmed_end())?;
        } else {
            database.sync_data()?;
            self.engine.checkpointed(self.engine.confirmed_end())?;
        }
        self.dirty.clear();
        Ok(())
    }

    pub fn replicate_all(&mut self) -> io::Result<()> {
        while self.engine.pending_bytes() > 0 {
            self.replicate(true)?;
        }
        Ok(())
    }

    /// Records a batch up to a random confirmed byte as in flight, and optionally acknowledges it.
    pub fn replicate(&mut self, acknowledge: bool) -> io::Result<()> {
        let progress = self.engine.progress();
        let pending = progress.confirmed_end.since(progress.acknowledged);
        let length = 1 + self.random.below(pending);
        if pending == 0 {
            return Ok(());
        }
        let batch = InFlightBatch {
            incarnation: self.engine.binding().incarnation,
            epoch: progress.epoch,
            seq: progress.next_seq,
            from: progress.acknowledged,
            to: progress.acknowledged.plus(length),
            digest: Digest::of(&length.to_le_bytes()),
            stream_offset: progress.stream_end,
        };
        self.guarantees.in_flight_attempted = Some(batch);
        self.engine.save_in_flight(batch)?;
        self.guarantees.in_flight = Some(batch);
        let held = self.engine.lsn_below(batch.to).expect("in the log") as usize;
        self.guarantees.durable = self.guarantees.durable.max(held);
        if acknowledge {
            let stream_end = Offset(progress.stream_end.0 + length);
            let acknowledged = Acknowledgement { upto: batch.to, stream_end, next_seq: batch.seq + 1 };
            self.engine.save_acknowledged(acknowledged)?;
        }
        Ok(())
    }
}

/// The checksum of a database, from its bytes alone.
pub fn checksum(disk: &SimDisk, pages: u32) -> u64 {
    let file = disk.open(Path::new(PATH), highwater_disk::OpenMode::Read).expect("open");
    PageTable::new(PAGE as u32, pages, 0).compute(&*file).expect("read")
}
