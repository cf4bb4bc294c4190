//! The application's database, `-wal` and `-shm`, opened and locked as a SQLite connection would.
//!
//! The database and the `-wal` are written only under SQLite's exclusive lock, or that of the wal-index, when no
//! connection uses them. The exception is `checkpointing`.

mod checkpointing;
mod departure;
mod overwriting;
mod yielding;

pub(super) use yielding::Relock;

use super::code::Code;
use super::context::{CaptureError, Context, Result};
use super::frames::merge_published;
use super::index::Index;
use super::locks::{Action, Lock};
use super::os::{Access, Identity, LockFile};
use super::state::State;
use super::{advice, processes};
use crate::formats::journal_format::{JOURNAL_MODE, ROLLBACK_JOURNAL};
use crate::formats::record::{header_page_size, is_page_size};
use crate::formats::reserved::protects_header;
use crate::formats::wal_format::{Chain, FRAME_HEADER_BYTES, Transaction, committed};
use crate::local::bind::BindError;
use crate::local::bind::existing::{FileGeometry, roll_back_journal};
use crate::local::bind::install::require_regular_file;
use crate::local::engine::Layout;
use crate::local::engine::file_locks::PENDING_BYTE;
use crate::local::engine::open::{is_hot, remove_if_exists};
use crate::sys::permissions;
use highwater_disk::{File, OpenMode};
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fs, io};

// Lock bytes of the database file.
pub(super) const SHARED: Range<u64> = PENDING_BYTE + 2..PENDING_BYTE + 512;
pub(super) const EXCLUSIVE: Range<u64> = PENDING_BYTE..SHARED.end;
// Lock bytes of the `-shm`.
const WRITE: Range<u64> = 120..121;
const CHECKPOINT: Range<u64> = 121..122;
const FIRST_READER: u64 = 123;
/// Held by every process that uses the wal-index.
pub(super) const ATTACHED: Range<u64> = 128..129;

/// Readers prefer low slots, and the mark of slot 1 is never unused for long.
const SLOTS: [u8; 3] = [4, 3, 2];
const LOCK_RETRY: Duration = Duration::from_millis(1);

pub(super) struct Source {
    pub database: Arc<dyn File>,
    pub wal: Arc<dyn File>,
    shm: Arc<dyn File>,
    pub page_size: u32,
    /// The database, the `-wal` and the `-shm`.
    pub paths: [PathBuf; 3],
    pub identities: [Identity; 3],
    /// Keeps a closing connection from deleting the `-wal`.
    database_lock: LockFile,
    shm_lock: LockFile,
    /// Neither of the two holds its lock, because a connection lasts.
    has_yielded: AtomicBool,
    connections: Mutex<yielding::Connections>,
    /// The database file was written without a checkpoint, so the `-wal` no longer belongs to it.
    pub is_overwritten: AtomicBool,
    /// The database was renamed, and opened under its new name while commits were still in the `-wal` of the old one.
    pub has_split: AtomicBool,
    /// A writer has ignored SQLite's locks, so they do not show whether it is gone.
    pub had_unlocked_writer: AtomicBool,
    /// Its name has held another file, or none.
    has_left: AtomicBool,
    /// It has given up its locks since.
    is_unlocked: AtomicBool,
    /// The `-wal` had commits while the database was in place, and has not been emptied since.
    pub has_frames: AtomicBool,
    /// Some of them were not checkpointed when the database was last seen in place.
    pub is_wal_behind: AtomicBool,
    /// A connection may have applied those commits to the file that replaced the database.
    pub has_leaked: AtomicBool,
    /// It had a connection when it was last seen unchanged.
    pub was_open: AtomicBool,
    /// The file is in place, but is now a new database to capture, on which the old `-wal` has no effect.
    pub is_handed_on: AtomicBool,
}

/// Keeps connections from the wal-index until it is dropped. They wait for that even without a busy timeout.
pub(super) struct Alone<'a>(&'a LockFile);

impl Drop for Alone<'_> {
    fn drop(&mut self) {
        // Weakening a lock does not fail.
        drop(self.0.lock(Access::Shared, ATTACHED));
    }
}

/// What a write to the database file changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Stamp {
    pub header: [u8; 100],
    modified_ns: Option<u64>,
}

pub(super) fn exclusive_lock(context: &Context) -> CaptureError {
    let text = "is locked by another process, and cannot be captured until that ends. PRAGMA locking_mode=EXCLUSIVE \
                needs --leave-alone, and so does a driver that locks with a directory FILE.lock";
    context.error(Code::ExclusiveLock, text)
}

impl Source {
    /// `None` if the file is missing or empty.
    pub fn open(context: &Context, timeout: Duration) -> Result<Option<Self>> {
        require_regular_file(&context.source)?;
        let started = Instant::now();
        while !context.is_source_empty() {
            if let Some(source) = Self::try_open(context)? {
                return Ok(Some(source));
            }
            if started.elapsed() >= timeout {
                return Err(exclusive_lock(context));
            }
            std::thread::sleep(LOCK_RETRY);
        }
        Ok(None)
    }

    fn try_open(context: &Context) -> Result<Option<Self>> {
        let Context { disk, source: layout, .. } = context;
        let database_lock = LockFile::open(&layout.database)?;
        let database = disk.open(&layout.database, OpenMode::Write)?;
        // In rollback mode, a shared lock would make the application's commits fail.
        if wal_page_size(context, &*database)?.is_none() {
            // Drivers without POSIX locks create this directory instead. Their journal would look like a crash's.
            if layout.sidecar(".lock").is_dir() || !database_lock.try_lock(Access::Exclusive, EXCLUSIVE)? {
                return Ok(None);
            }
            // A captured file was in WAL mode, so this one has taken its place.
            let has_other_wal = context.has_rollback_journal() && is_hot(&**disk, &layout.sidecar("-wal"))?;
            if has_other_wal && State::load(context)?.source.is_some() {
                set_wal_aside(context)?;
            }
            let has_switched = switch_to_wal(context, &*database)?;
            database_lock.lock(Access::Unlocked, EXCLUSIVE)?;
            if has_switched {
                context.notice(format!(
                    "switched to WAL mode. A copy of the file alone lacks the latest commits, until it has had no \
                     connection for a few seconds. A program that sets another journal_mode or exclusive locking fails \
                     with \"database is locked\", perhaps only at its next start. --leave-alone avoids both. To switch \
                     back after capture, run {}",
                    advice::leave_wal(context)
                ));
            }
        }
        if !database_lock.try_lock(Access::Shared, SHARED)? {
            return Ok(None);
        }
        let Some(page_size) = wal_page_size(context, &*database)? else { return Ok(None) };
        let metadata = database_lock.0.metadata()?;
        let paths = [layout.database.clone(), layout.sidecar("-wal"), layout.sidecar("-shm")];
        let wal_lock = open_or_create(context, &paths[1], &metadata)?;
        let shm_lock = open_or_create(context, &paths[2], &metadata)?;
        match shm_lock.other_lock(ATTACHED)? {
            Access::Shared => {}
            // Without a holder the content is stale, and this lock would make connections trust it.
            Access::Unlocked if shm_lock.try_lock(Access::Exclusive, ATTACHED)? => shm_lock.0.set_len(0)?,
            _ => return Ok(None),
        }
        if !shm_lock.try_lock(Access::Shared, ATTACHED)? {
            return Ok(None);
        }
        // Syncing the `-wal` is of no use without its name.
        disk.sync_directory(&layout.parent())?;
        let identities = [metadata, wal_lock.0.metadata()?, shm_lock.0.metadata()?].each_ref().map(Identity::of);
        let wal = disk.open(&paths[1], OpenMode::Write)?;
        let shm = disk.open(&paths[2], OpenMode::Read)?;
        let source = Self {
            database,
            wal,
            shm,
            page_size,
            paths,
            identities,
            database_lock,
            shm_lock,
            has_yielded: false.into(),
            connections: Mutex::default(),
            is_overwritten: false.into(),
            has_split: false.into(),
            had_unlocked_writer: false.into(),
            has_left: false.into(),
            is_unlocked: false.into(),
            has_frames: false.into(),
            is_wal_behind: false.into(),
            has_leaked: false.into(),
            was_open: false.into(),
            is_handed_on: false.into(),
        };
        Ok(source.replaced().is_none().then_some(source))
    }

    pub fn index(&self) -> io::Result<Index> {
        Index::read(&*self.shm)
    }

    pub fn stamp(&self) -> io::Result<Stamp> {
        // First, because a copy between the two reads must not look like a write that has kept the header.
        let modified_ns = self.database.modified_ns()?;
        let mut header = [0; 100];
        self.database.read_at(&mut header, 0)?;
        Ok(Stamp { header, modified_ns })
    }

    /// The position of the frame after `cursor`, or of the first one after a reset, if one was written there.
    pub fn next_frame(&self, cursor: Option<Chain>) -> io::Result<Option<Chain>> {
        let Some(start) = Chain::read(&*self.wal, 0)? else { return Ok(None) };
        let next = cursor.filter(|cursor| cursor.salt == start.salt).unwrap_or(start);
        let mut header = [0; FRAME_HEADER_BYTES];
        self.wal.read_at(&mut header, next.offset())?;
        Ok((header[8..16] == next.salt).then_some(next))
    }

    /// How many commits a recovery would find after `at`. Counting stops at two.
    pub fn commits_after(&self, at: Chain) -> io::Result<u32> {
        let next = |at: Chain| at.transaction(&|buffer, offset| self.wal.read_at(buffer, offset), Chain::accept);
        let Some(first) = next(at)? else { return Ok(0) };
        // Recovery ends at a frame without a checksum, which the index may have published.
        if committed(&*self.wal)?.is_none_or(|all| all.end.frames <= at.frames) {
            return Ok(0);
        }
        Ok(if next(first.end)?.is_some() { 2 } else { 1 })
    }

    /// Whether recovery would find commits that the index does not publish.
    fn has_unpublished(&self) -> io::Result<bool> {
        let index = self.index()?;
        let next = if index.is_built { self.next_frame(index.end)? } else { None };
        next.map_or(Ok(false), |next| Ok(self.commits_after(next)? > 0))
    }

    /// Makes unpublished commits count, as they would for SQLite's first connection, unless a connection is left.
    pub fn clear_index(&self) -> io::Result<()> {
        let Some(_alone) = self.try_detach_others()? else { return Ok(()) };
        if self.has_unpublished()? { self.shm_lock.0.set_len(0) } else { Ok(()) }
    }

    /// `None` if a connection uses the wal-index.
    pub fn try_detach_others(&self) -> io::Result<Option<Alone<'_>>> {
        Ok(self.shm_lock.try_lock(Access::Exclusive, ATTACHED)?.then(|| Alone(&self.shm_lock)))
    }

    /// Like [`Self::checkpoint`], but the files stay, since a connection may have opened them. The caller is [`Alone`].
    pub fn empty_wal(&self) -> io::Result<()> {
        assert!(!self.is_overwritten.load(Ordering::SeqCst), "the -wal is applied only to its own database");
        let wal = &self.wal;
        let index = self.index()?;
        // A power loss at any step leaves the commits in the synced `-wal`, or in the synced database.
        if index.is_built && index.backfilled >= index.frames() {
            self.database.sync_all()?;
        } else if let Some(all) = self.published()? {
            wal.sync_data()?;
            all.backfill(&*self.wal, &*self.database)?;
        }
        // First, because an index without its frames would fail every read. It stays built, because a connection that may
        // only read cannot build it.
        if index.is_built {
            self.shm_lock.0.write_all_at(Index::empty_header().as_flattened(), 0)?;
        }
        wal.set_length(0)?;
        self.has_frames.store(false, Ordering::SeqCst);
        // Otherwise some of the old frames could return, and hide later pages of the database.
        wal.sync_all()
    }

    /// Every transaction that a new reader would see in the `-wal`, as one. The caller prevents a reset.
    pub fn published(&self) -> io::Result<Option<Transaction>> {
        if !self.index()?.is_built {
            let recovered = committed(&*self.wal)?;
            // A connection that has arrived meanwhile may have written a commit that it never publishes.
            if !self.index()?.is_built {
                return Ok(recovered);
            }
        }
        merge_published(self.index()?.end, &*self.wal)
    }

    /// Moves the published transactions into the database, and deletes the `-wal`. Connections must be excluded.
    pub fn checkpoint(&self, context: &Context) -> io::Result<()> {
        assert!(!self.is_overwritten.load(Ordering::SeqCst), "the -wal is applied only to its own database");
        if let Some(all) = self.published()? {
            self.wal.sync_data()?;
            all.backfill(&*self.wal, &*self.database)?;
        }
        remove_if_exists(&*context.disk, &self.paths[1])?;
        remove_if_exists(&*context.disk, &self.paths[2])?;
        context.disk.sync_directory(&context.source.parent())
    }

    fn is_in_place(&self, file: usize) -> bool {
        let is_in_place = Identity::at(&self.paths[file]) == Some(self.identities[file]);
        self.has_left.fetch_or(file == 0 && !is_in_place, Ordering::SeqCst);
        is_in_place
    }

    pub fn has_left(&self) -> bool {
        !self.is_in_place(0) || self.has_left.load(Ordering::SeqCst)
    }

    /// A file that was deleted, renamed or replaced, other than by the application's last close.
    pub fn replaced(&self) -> Option<&Path> {
        if self.is_overwritten.load(Ordering::SeqCst) {
            return Some(&self.paths[0]);
        }
        let file = (0..self.paths.len()).find(|file| !self.is_in_place(*file))?;
        (file == 0 || !self.was_closed()).then(|| &*self.paths[file])
    }

    pub fn has_connections(&self) -> io::Result<bool> {
        Ok(self.database_lock.other_lock(EXCLUSIVE)? != Access::Unlocked)
    }

    /// Whether a connection uses the wal-index.
    pub fn is_attached(&self) -> io::Result<bool> {
        Ok(self.shm_lock.other_lock(ATTACHED)? != Access::Unlocked)
    }

    /// Whether a process is known to use the `-wal` without the wal-index. It reads all of `/proc`.
    pub fn has_unlocked_user(&self) -> bool {
        processes::unlocked_user(&self.paths[1], &self.paths[2]).is_some()
    }

    pub fn is_write_locked(&self) -> io::Result<bool> {
        Ok(self.shm_lock.other_lock(WRITE)? != Access::Unlocked)
    }

    /// Whether a write transaction or a checkpoint is running.
    pub fn is_busy(&self) -> io::Result<bool> {
        Ok(self.shm_lock.other_lock(WRITE.start..CHECKPOINT.end)? != Access::Unlocked)
    }

    /// Whether a write transaction is running. Some checkpoints take the write lock too.
    pub fn is_writing(&self) -> io::Result<bool> {
        Ok(self.is_write_locked()? && self.shm_lock.other_lock(CHECKPOINT)? == Access::Unlocked)
    }

    /// Keeps connections out from now on, unless there is one.
    pub fn try_exclude(&self) -> io::Result<bool> {
        // A connection to a file that replaced the database shows only in the `-shm`.
        Ok(self.database_lock.try_lock(Access::Exclusive, EXCLUSIVE)? && !self.is_attached()?)
    }

    /// Unlocks the database. As SQLite's last connection does, it first checkpoints and deletes the `-wal`.
    /// Returns whether it did that.
    pub fn close(&self, context: &Context) -> io::Result<bool> {
        let Relock::Locked = self.relock()? else { return Ok(false) };
        if context.root().is_some() && !self.is_in_place(0) && !self.is_overwritten.load(Ordering::SeqCst) {
            let is_closed = self.leave_name(context)?;
            if is_closed {
                return Ok(false);
            }
        }
        let is_excluded = self.try_exclude()?;
        // Applying this `-wal` would mix two histories of the file.
        if self.is_used_under_another_name()? && self.published()?.is_some() {
            self.has_split.store(true, Ordering::SeqCst);
            self.is_overwritten.store(true, Ordering::SeqCst);
        }
        let is_overwritten = self.is_overwritten.load(Ordering::SeqCst);
        let is_last = is_excluded && self.is_in_place(1) && (is_overwritten || self.may_delete_wal()?);
        if is_last && is_overwritten {
            set_wal_aside(context)?;
        } else if is_last {
            self.checkpoint(context)?;
        }
        self.shm_lock.lock(Access::Unlocked, ATTACHED)?;
        self.database_lock.lock(Access::Unlocked, EXCLUSIVE)?;
        Ok(is_last)
    }

    /// Whether the database has left its `-wal` behind, and a connection has or had another one.
    fn is_used_under_another_name(&self) -> io::Result<bool> {
        if self.is_in_place(0) || !self.is_in_place(1) || self.database_lock.0.metadata()?.nlink() == 0 {
            return Ok(false);
        }
        let wal = self.database_lock.path().map(|path| Layout::of(&path).sidecar("-wal"));
        let has_other_wal = wal.is_some_and(|wal| wal.metadata().is_ok_and(|wal| wal.len() > 0));
        Ok(has_other_wal || (self.has_connections()? && !self.is_attached()?))
    }

    /// A checkpoint would drop the commits of a writer that ignores the locks, or delete the `-wal` under it.
    pub fn may_delete_wal(&self) -> io::Result<bool> {
        Ok(!self.had_unlocked_writer.load(Ordering::SeqCst) && !self.has_unpublished()? && !self.has_unlocked_user())
    }
}

/// Keeps a `-wal` whose database is gone from being applied to another one.
pub(super) fn set_wal_aside(context: &Context) -> io::Result<()> {
    let kept = context.mirror.lost().join(format!("source-{}.wal", crate::local::engine::wall().0));
    context.disk.create_directory(&context.mirror.lost())?;
    context.disk.rename(&context.source.sidecar("-wal"), &kept)?;
    context.notice(format!("the -wal of the earlier file is kept in {}", kept.display()));
    remove_if_exists(&*context.disk, &context.source.sidecar("-shm"))
}

/// `None` unless the file is a database in WAL mode without a hot journal.
fn wal_page_size(context: &Context, database: &dyn File) -> io::Result<Option<u32>> {
    let mut header = [0; 20];
    database.read_at(&mut header, 0)?;
    let page_size = header_page_size(&header);
    let is_wal = header.starts_with(b"SQLite format 3\0") && header[18..] == [2, 2] && is_page_size(page_size);
    Ok((is_wal && !is_hot(&*context.disk, &context.source.sidecar("-journal"))?).then_some(page_size))
}

/// The caller holds the exclusive lock. Open connections follow at their next transaction. Returns whether it had to.
fn switch_to_wal(context: &Context, database: &dyn File) -> Result<bool> {
    // Also before the rollback, so that a refused file stays untouched.
    require_plain_header(context, database)?;
    roll_back_journal(&*context.disk, &context.source, database)?;
    if database.length()? == 0 || wal_page_size(context, database)?.is_some() {
        return Ok(false);
    }
    require_plain_header(context, database)?;
    // One sector, so the write is atomic. The first comparison syncs it, outside the lock.
    database.write_at(&FileGeometry::of(database, &context.source)?.header, 0)?;
    Ok(true)
}

/// Undoes the switch to WAL mode, unless the database is open or has a `-wal`.
pub(super) fn switch_back(context: &Context) -> io::Result<()> {
    let lock = LockFile::open(&context.source.database)?;
    let database = context.disk.open(&context.source.database, OpenMode::Write)?;
    let is_closed = lock.try_lock(Access::Exclusive, EXCLUSIVE)? && !context.source.sidecar("-wal").exists();
    if is_closed && wal_page_size(context, &*database)?.is_some() && !protects_header(&*database)? {
        database.write_at(&ROLLBACK_JOURNAL, JOURNAL_MODE)?;
        context.notice("switched back from WAL mode");
    }
    Ok(())
}

fn require_plain_header(context: &Context, database: &dyn File) -> Result<()> {
    if !protects_header(database)? {
        return Ok(());
    }
    let text = "has page checksums or encryption, which a switch to WAL mode from outside would break; nothing was \
                changed. Run PRAGMA journal_mode=WAL in the program itself, and start again";
    Err(context.error(Code::JournalMode, text))
}

/// A new file appears with the database's owner and mode, because the application may run as another user.
fn open_or_create(context: &Context, path: &Path, database: &fs::Metadata) -> Result<LockFile> {
    if !path.try_exists()? {
        let temporary = context.folder.join("empty.new");
        remove_if_exists(&*context.disk, &temporary)?;
        permissions::inherit(&fs::File::create_new(&temporary)?, database)?;
        // Not every file system has links.
        let created = fs::hard_link(&temporary, path)
            .or_else(|_| fs::File::create_new(path).and_then(|file| permissions::inherit(&file, database)));
        fs::remove_file(temporary)?;
        if !path.try_exists()? {
            created.map_err(BindError::io(&context.source))?;
        }
    }
    Ok(LockFile::open(path)?)
}

/// The reader locks of [`Lock`]. Dropping it releases them.
pub(super) struct ReadLocks {
    file: LockFile,
    slot: u8,
}

fn reader(slot: u8) -> Range<u64> {
    let byte = FIRST_READER + u64::from(slot);
    byte..byte + 1
}

impl ReadLocks {
    /// While both are held, the database file does not change and the `-wal` only grows.
    pub fn both(shm: &Path) -> io::Result<Self> {
        let locks = Self { file: LockFile::open(shm)?, slot: SLOTS[0] };
        locks.file.lock(Access::Shared, reader(0))?;
        locks.file.lock(Access::Shared, reader(locks.slot))?;
        Ok(locks)
    }

    /// Returns whether the action succeeded.
    pub fn perform(&mut self, action: Action, source: &Source) -> io::Result<bool> {
        match action {
            Action::Take(Lock::NoReset) => return self.take_unused_slot(source),
            Action::Take(Lock::NoBackfill) => self.file.lock(Access::Shared, reader(0))?,
            Action::Release(Lock::NoReset) => self.file.lock(Access::Unlocked, reader(self.slot))?,
            Action::Release(Lock::NoBackfill) => self.file.lock(Access::Unlocked, reader(0))?,
        }
        Ok(true)
    }

    /// Resets and checkpoints mark free slots as unused. Doing that here would need an exclusive lock, which blocks
    /// readers if this process is paused.
    fn take_unused_slot(&mut self, source: &Source) -> io::Result<bool> {
        let index = source.index()?;
        for slot in SLOTS {
            if index.is_unused(slot) && self.file.try_lock(Access::Shared, reader(slot))? {
                if source.index()?.is_unused(slot) {
                    self.slot = slot;
                    return Ok(true);
                }
                self.file.lock(Access::Unlocked, reader(slot))?;
            }
        }
        Ok(false)
    }
}
