//! Reads a watched database as a recovery would leave it, and writes none of its files.
//!
//! No lock keeps the files still. What was read counts only if their [`Marks`] are intact afterwards.

use super::code::Code;
use super::context::{Context, Result};
use super::frames::merge_published;
use super::index::Index;
use super::marks::{Marks, Version, has_commit_frame, header_of, open_sidecar};
use super::os::{Access, LockFile};
use super::resized::stream_page_size;
use super::source::{ATTACHED, EXCLUSIVE, ReadLocks, SHARED};
use crate::formats::journal_format::Undo;
use crate::formats::wal_format::{self, Chain, Transaction, committed};
use crate::local::bind::existing::{FileGeometry, roll_back_journal};
use crate::local::bind::fresh::empty_page;
use crate::local::bind::install::require_regular_file;
use crate::local::engine::open::remove_if_exists;
use highwater_disk::{File, OpenMode};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// After this many spoiled reads in a row, the next one takes a reader's locks.
pub(super) const UNLOCKED_READS_MAX: u32 = 2;
const LOCK_TIMEOUT: Duration = Duration::from_millis(100);
const LOCK_RETRY: Duration = Duration::from_micros(200);

pub(super) struct Reading {
    pub marks: Marks,
    pub database: Arc<dyn File>,
    pub wal: Option<Arc<dyn File>>,
    /// The commits in the `-wal`.
    pub commits: Option<Transaction>,
    /// The journal of an unfinished transaction.
    pub undo: Option<(Arc<dyn File>, Undo)>,
    pub page_size: u32,
    pub pages: u32,
    /// The file has no commit, and `database` stands in for it.
    pub is_blank: bool,
    lock: LockFile,
    _read_locks: Option<ReadLocks>,
    spoiled_reads: Arc<AtomicU32>,
}

fn spoiled(count: &AtomicU32, why: &'static str) -> io::Error {
    count.fetch_add(1, Ordering::SeqCst);
    io::Error::other(why)
}

const CHANGED: &str = "it is written faster than it can be compared";

impl Reading {
    /// `None` if the file is missing, or has no commit yet.
    pub fn take(context: &Context) -> Result<Option<Self>> {
        require_regular_file(&context.source)?;
        if context.is_source_empty() && !(context.is_blank.load(Ordering::SeqCst) && context.source.database.exists()) {
            return Ok(None);
        }
        let lock = LockFile::open_to_read(&context.source.database)?;
        let is_contended = context.spoiled_reads.load(Ordering::SeqCst) >= UNLOCKED_READS_MAX;
        let read_locks = if is_contended { lock_as_reader(context, &lock)? } else { None };
        let Some(version) = Version::at(&context.source.database)? else { return Ok(None) };
        let taken = Self::at(context, version, lock, read_locks);
        // A write in between can make an intact database look like anything.
        if Version::at(&context.source.database)? != Some(version) {
            return Err(spoiled(&context.spoiled_reads, CHANGED).into());
        }
        taken
    }

    /// SQLite writes the file only while a journal or the `-wal` covers those pages. So they are read after `version`.
    fn at(context: &Context, version: Version, lock: LockFile, read_locks: Option<ReadLocks>) -> Result<Option<Self>> {
        let Context { disk, source: layout, spoiled_reads, .. } = context;
        let wal_version = Version::at(&layout.sidecar("-wal"))?;
        wal_version.into_iter().chain([version]).for_each(Version::await_next_tick);
        let is_exclusive = lock.other_lock(SHARED)? == Access::Exclusive;
        let mut database = disk.open(&layout.database, OpenMode::Read)?;
        let journal = open_sidecar(&**disk, layout, "-journal")?;
        let wal = open_sidecar(&**disk, layout, "-wal")?;
        if is_exclusive && journal.is_none() && wal.is_none() {
            let why = "it is locked, and has no journal that would show which of its writes are committed";
            return Err(spoiled(spoiled_reads, why).into());
        }
        let journal_header = header_of(journal.as_deref())?;
        let undo = journal.as_deref().map(Undo::read).transpose()?.flatten();
        if undo.as_ref().is_some_and(|undo| undo.has_super_journal) {
            let why = "its transaction across several databases is unfinished. After a crash, open it with sqlite3";
            return Err(spoiled(spoiled_reads, why).into());
        }
        let mut marks = Marks {
            disk: disk.clone(),
            layout: layout.clone(),
            database: version,
            journal: undo.is_some().then_some(journal_header),
            wal: wal_version,
            end: None,
            has_torn_commit: false,
            is_indexed: false,
        };
        let commits = wal.as_deref().map(|wal| read_commits(context, wal, &lock, &mut marks)).transpose()?.flatten();
        let (mut page_size, mut pages) = match (&commits, &undo) {
            (Some(commits), _) => (commits.end.page_size, commits.pages_after),
            (None, Some(undo)) => (undo.page_size, undo.pages),
            (None, None) if database.length()? == 0 => (0, 0),
            (None, None) => FileGeometry::of(&*database, layout).map(|file| (file.page_size, file.pages))?,
        };
        let is_blank = pages == 0 && context.is_blank.load(Ordering::SeqCst);
        if is_blank {
            page_size = stream_page_size(context).expect("a blank file continues a stream");
            pages = 1;
            database = blank_database(context, page_size)?;
        }
        Ok((pages > 0).then(|| Self {
            marks,
            database,
            wal,
            commits,
            undo: journal.zip(undo),
            page_size,
            pages,
            is_blank,
            lock,
            _read_locks: read_locks,
            spoiled_reads: spoiled_reads.clone(),
        }))
    }

    pub fn require_intact(&self) -> io::Result<()> {
        if self.marks.is_intact()? { Ok(()) } else { Err(spoiled(&self.spoiled_reads, CHANGED)) }
    }

    pub fn has_connections(&self) -> io::Result<bool> {
        Ok(self.lock.other_lock(EXCLUSIVE)? != Access::Unlocked)
    }

    /// Whether a connection in exclusive locking mode has the `-wal` to itself.
    pub fn has_private_wal(&self) -> bool {
        let is_exclusive = self.lock.other_lock(SHARED).is_ok_and(|lock| lock == Access::Exclusive);
        is_exclusive && self.commits.is_some() && !self.marks.is_indexed && !self.marks.layout.sidecar("-shm").exists()
    }

    /// Recovers the file as its next connection would, so that it is whole by itself. Returns `false`, and changes
    /// nothing, if it is in use or has later commits.
    pub fn recover(&self, context: &Context) -> Result<bool> {
        let Context { disk, source: layout, .. } = context;
        if self.has_connections()? || !self.marks.is_current() {
            return Ok(false);
        }
        if self.commits.is_none() && self.undo.is_none() {
            return Ok(true);
        }
        if layout.sidecar(".lock").is_dir() {
            return Err(context.error(Code::InUse, "is locked by the directory beside it that ends with .lock"));
        }
        self.lock.lock(Access::Unlocked, SHARED)?;
        let lock = LockFile::open(&layout.database)?;
        let is_locked = lock.try_lock(Access::Exclusive, EXCLUSIVE)?;
        if !is_locked || !self.marks.is_current() {
            return Ok(false);
        }
        let database = disk.open(&layout.database, OpenMode::Write)?;
        roll_back_journal(&**disk, layout, &*database)?;
        if let Some(wal) = &self.wal {
            wal.sync_data()?;
            wal_format::checkpoint(&**wal, &*database)?;
            remove_if_exists(&**disk, &layout.sidecar("-wal"))?;
            disk.sync_directory(&layout.parent())?;
        }
        Ok(true)
    }
}

fn blank_database(context: &Context, page_size: u32) -> io::Result<Arc<dyn File>> {
    let path = context.folder.join("blank.new");
    let file = context.disk.open(&path, OpenMode::Create)?;
    file.write_at(&empty_page(page_size, 0), 0)?;
    context.disk.remove(&path)?;
    Ok(file)
}

/// Writers then wait as they would for any reader. One that keeps the exclusive lock, or takes none, is not held back.
fn lock_as_reader(context: &Context, database: &LockFile) -> io::Result<Option<ReadLocks>> {
    let started = Instant::now();
    while !database.try_lock(Access::Shared, SHARED)? {
        if started.elapsed() >= LOCK_TIMEOUT {
            return Ok(None);
        }
        std::thread::sleep(LOCK_RETRY);
    }
    Ok(ReadLocks::both(&context.source.sidecar("-shm")).ok())
}

/// The wal-index, if a connection vouches for it.
fn live_index(context: &Context) -> Option<Index> {
    let shm = open_sidecar(&*context.disk, &context.source, "-shm").ok()??;
    let holder = LockFile::open_to_read(&context.source.sidecar("-shm")).ok()?.other_lock(ATTACHED).ok()?;
    Index::read(&*shm).ok().filter(|index| holder == Access::Shared && index.is_built)
}

fn read_commits(context: &Context, wal: &dyn File, lock: &LockFile, marks: &mut Marks) -> Result<Option<Transaction>> {
    let spoil = |why| spoiled(&context.spoiled_reads, why);
    let start = Chain::read(wal, 0)?;
    let index = live_index(context);
    let commits = match index {
        Some(index) => merge_published(index.end, wal).map_err(|_| spoil(CHANGED))?,
        None => committed(wal)?,
    };
    if Chain::read(wal, 0)? != start {
        return Err(spoil(CHANGED).into());
    }
    marks.is_indexed = index.is_some();
    marks.end = commits.as_ref().map(|commits| commits.end);
    if marks.is_indexed || !has_commit_frame(wal, marks.end)? {
        return Ok(commits);
    }
    // Recovery ends before that commit. It is being written, or is torn, or has frames without checksums.
    let Some(at) = marks.end.or(start) else { return Ok(commits) };
    let read = |buffer: &mut [u8], offset| wal.read_at(buffer, offset);
    let is_unchecked =
        at.transaction(&read, Chain::accept_published)?.is_some() && at.transaction(&read, Chain::accept)?.is_none();
    let has_writer = lock.other_lock(EXCLUSIVE)? != Access::Unlocked || context.source.sidecar(".lock").is_dir();
    if is_unchecked && has_writer {
        return Err(spoil("its -wal has a commit without checksums, which can be read only after a checkpoint").into());
    }
    marks.has_torn_commit = !has_writer && at.transaction(&read, Chain::accept)?.is_none();
    Ok(commits)
}

/// Whether the file holds only the start of its first transaction.
pub(super) fn awaits_first_commit(context: &Context) -> bool {
    let journal = open_sidecar(&*context.disk, &context.source, "-journal").ok().flatten();
    journal.is_some_and(|journal| Undo::empties_database(&*journal).unwrap_or(false))
}
