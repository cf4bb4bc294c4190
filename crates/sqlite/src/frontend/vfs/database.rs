//! The state that all of a process's connections to one database share: its locks, transactions and checkpoints.
//!
//! The database is *bound*: its commits go to a local commit log and are replicated to a stream. A *standby* follows
//! another machine's commits until its own first write. The *relay* sends outbox rows to their queues. To *backfill* is
//! SQLite's term for copying `-wal` frames into the database file.

mod incoming;
mod switch;
#[cfg(test)]
mod tests;
mod wal;

pub(crate) use incoming::Applied;

use crate::frontend::vfs::detector::{CommitDetector, FRAME_HEADER_BYTES, HEADER_BYTES};
use crate::frontend::vfs::failure::Failure;
use crate::frontend::vfs::frames::Frames;
use crate::frontend::vfs::index::Index;
use crate::frontend::vfs::locks::{
    Busy, ConnectionId, Level, LockTable, SLOT_CHECKPOINT, SLOT_RECOVER, SLOT_WRITE, Slots,
};
use crate::frontend::vfs::process_locks::ProcessLocks;
use crate::local::engine::role::{REPLICA_WRITE, Role};
use crate::local::engine::{Engine, Refused, StopCode, StopReason, Synchronous};
use crate::local::shared::{Lock, Word};
use crate::remote::handover::standby::Standby;
use crate::remote::relay::{Outbox, Relay};
use crate::sys::ffi::code;
use crate::sys::fork_generation::generation;
use crate::sys::guard::lock;
use highwater_base::Lock as _;
use highwater_disk::{Disk, File};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

/// How long a writer waits while a checkpoint catches up with an oversized `-wal`, and a reader for a recovery.
const HOLD: Duration = Duration::from_secs(2);

/// The error for a connection that a forked child inherited.
const FORKED: &str = "forked: this connection was inherited from the parent process; open a new one after the fork";

/// This process's requests to catch up with the end of the stream, by their numbers.
#[derive(Default)]
pub(super) struct Refreshes {
    pub completed: AtomicU64,
    pub is_running: AtomicBool,
}

/// One bound database.
///
/// The detector is locked before the lock table. `engine` has locks of its own, taken last.
pub struct Database {
    /// The database's engine.
    pub engine: Arc<Engine>,
    path: PathBuf,
    file: Arc<dyn File>,
    frames: Mutex<Frames>,
    /// The connection whose frames may be buffered.
    buffering: AtomicU64,
    /// The wal-index.
    pub index: Index,
    detector: Mutex<CommitDetector>,
    locks: ProcessLocks,
    next_connection: AtomicU64,
    /// The address of each open connection's file name, by which its `-wal` finds it.
    names: Mutex<BTreeMap<ConnectionId, usize>>,
    /// The writer's `PRAGMA synchronous` level, as last passed to the engine.
    synchronous: Mutex<Synchronous>,

    /// A read-write connection has been open since the last time there was no connection.
    writable: AtomicBool,
    generation: u64,
    last_error: Mutex<String>,
    sqlite_version: AtomicI32,
    /// `None` if replication is disabled.
    standby: Option<Standby>,
    /// The connection whose last attempt to write found new commits of another machine.
    caught_up: AtomicU64,
    pub(super) refreshes: Refreshes,
    switch: switch::SwitchState,
    pub(crate) outbox: Arc<Outbox>,
    /// Not set if replication is disabled.
    pub(crate) relay: OnceLock<Arc<Relay>>,
    /// The relay's connection, which does not count as the application's.
    relay_connection: AtomicU64,
}

impl Database {
    /// Wraps an engine that was just opened.
    #[must_use]
    pub fn new(_disk: Arc<dyn Disk>, engine: Arc<Engine>) -> Self {
        let file = engine.database();
        let end = engine.confirmed_end();
        let layout = engine.layout();
        Self {
            path: layout.database.clone(),
            file,
            frames: Mutex::default(),
            buffering: AtomicU64::new(u64::MAX),
            index: Index(engine.shared.clone()),
            detector: Mutex::new(CommitDetector::new(engine.page_size(), end)),
            locks: ProcessLocks::new(engine.shared.clone()),
            next_connection: AtomicU64::new(0),
            names: Mutex::default(),
            synchronous: Mutex::default(),

            writable: AtomicBool::new(false),
            generation: generation(),
            last_error: Mutex::new(String::new()),
            sqlite_version: AtomicI32::new(0),
            standby: None,
            caught_up: AtomicU64::new(u64::MAX),
            refreshes: Refreshes::default(),
            switch: switch::SwitchState::default(),
            outbox: Arc::new(Outbox::new(engine.clone())),
            relay: OnceLock::new(),
            relay_connection: AtomicU64::new(u64::MAX),
            engine,
        }
    }

    pub(super) fn with_standby(self, standby: Standby) -> Self {
        Self { standby: Some(standby), ..self }
    }

    /// The follower that applies the stream's commits. `None` unless the database is a standby.
    pub(crate) fn standby(&self) -> Option<&Standby> {
        self.standby.as_ref().filter(|_| self.engine.is_standby())
    }

    /// What reads the stream, for an owner too. `None` if replication is disabled.
    pub(crate) fn stream_reader(&self) -> Option<&Standby> {
        self.standby.as_ref()
    }

    /// The real path of the database file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The database file.
    #[must_use]
    pub fn file(&self) -> &Arc<dyn File> {
        &self.file
    }

    /// Registers a new connection and returns its ID. `name` is the address of the file name that SQLite opened.
    #[must_use]
    pub fn connect(&self, name: usize) -> ConnectionId {
        let connection = ConnectionId(self.next_connection.fetch_add(1, Ordering::Relaxed));
        self.names().insert(connection, name);
        connection
    }

    /// The open connection that SQLite opened under the name at this address.
    #[must_use]
    pub fn connection_of(&self, name: usize) -> Option<ConnectionId> {
        self.names().iter().find(|(_, known)| **known == name).map(|(connection, _)| *connection)
    }

    pub(crate) fn record_open(&self, writable: bool) {
        if writable || !self.is_connected() {
            self.writable.store(writable, Ordering::Release);
        }
    }

    /// Whether this process may write, or any attached process has committed or claimed the stream.
    pub(crate) fn has_writer(&self) -> bool {
        self.writable.load(Ordering::Acquire)
            || [Word::CommitFrame, Word::Claimed].into_iter().any(|word| self.engine.shared.get(word) != 0)
    }

    pub(super) fn set_relay_connection(&self, connection: ConnectionId) {
        self.relay_connection.store(connection.0, Ordering::Release);
    }

    /// Whether any connection but the relay's has it open.
    pub(crate) fn is_connected(&self) -> bool {
        let relay = self.relay_connection.load(Ordering::Acquire);
        self.names().keys().any(|connection| connection.0 != relay)
    }

    /// Forgets a connection with its locks.
    pub fn disconnect(&self, connection: ConnectionId) {
        if self.holds(connection, SLOT_WRITE) {
            self.end_write();
        }
        self.locks.release(|locks| locks.forget(connection));
        self.names().remove(&connection);
        lock(&self.switch.takeovers).remove(&connection);
    }

    /// Whether this process opened it, or only inherited it from the process that did.
    #[must_use]
    pub fn is_ours(&self) -> bool {
        self.generation == generation()
    }

    /// Call this before using the engine, whose locks may never be released in a forked child.
    /// # Errors
    /// `SQLITE_IOERR` in a process that only inherited the database.
    pub fn check_not_forked(&self) -> Result<(), Failure> {
        if self.is_ours() { Ok(()) } else { Err(Failure::new(code::IOERR, FORKED)) }
    }

    #[doc(hidden)]
    #[deprecated = "renamed to `check_not_forked`"]
    pub fn ours(&self) -> Result<(), Failure> {
        self.check_not_forked()
    }

    /// Called before every read, write and lock.
    /// # Errors
    /// `SQLITE_IOERR` with the reason why the database has stopped.
    pub fn usable(&self) -> Result<(), Failure> {
        self.check_not_forked()?;
        match self.engine.stop_reason() {
            None => Ok(()),
            Some(reason) => Err(Failure::new(code::IOERR, reason.to_string())),
        }
    }

    /// Stops the database after an internal failure.
    pub fn stop(&self, text: impl Into<String>) {
        self.engine.stop(StopReason::new(StopCode::LogFailed, text));
    }

    /// Records a failed operation of a connection.
    pub(super) fn failed(&self, failure: &Failure) {
        // A full backlog has the same result code.
        if failure.code == code::FULL && self.is_ours() && self.engine.admit_write().is_ok() {
            self.engine.shared.set(Word::DiskFull, 1);
        }
        self.refused(&failure.text);
    }

    /// Records why an operation was rejected, for `PRAGMA highwater_error`.
    pub fn refused(&self, text: &str) {
        // In a forked child the lock may never be released, and the reason is always the fork.
        if self.is_ours() {
            // The error may be a corrupt page, which the status shows.
            self.engine.status_changed();
            text.clone_into(&mut self.last_error.locked());
        }
    }

    /// The reason for the latest rejection; empty if there was none.
    #[must_use]
    pub fn last_error(&self) -> String {
        if !self.is_ours() {
            return FORKED.to_owned();
        }
        self.last_error.locked().clone()
    }

    #[doc(hidden)]
    #[deprecated = "renamed to `last_error`"]
    pub fn refusal(&self) -> String {
        self.last_error()
    }

    /// Passes the new writer's `synchronous` level to the engine.
    fn update_synchronous(&self, wanted: Synchronous) -> Result<(), Failure> {
        let mut current = self.synchronous.locked();
        if *current != wanted {
            let updated = self.engine.set_synchronous(wanted);
            updated.map_err(|error| Failure::io(code::IOERR, "cannot record PRAGMA synchronous", &error))?;
            *current = wanted;
        }
        Ok(())
    }

    /// Syncs the log before a page is copied into the database file, or a power loss could leave the file ahead of the
    /// log. `synchronous=OFF` skips this, which the engine's metadata records.
    /// # Errors
    /// Any I/O error.
    pub fn before_backfill(&self) -> Result<(), Failure> {
        if *self.synchronous.locked() == Synchronous::Off {
            return Ok(());
        }
        self.engine.sync_log().map_err(|error| Failure::io(code::IOERR_WRITE, "cannot sync the commit log", &error))
    }

    // The database file. SQLite writes it only in checkpoints.

    /// Whether this connection is in a checkpoint: it holds the checkpoint slot, or the exclusive file lock that the
    /// last connection takes.
    #[must_use]
    pub fn checkpoints(&self, connection: ConnectionId) -> bool {
        self.locks.read(|locks| locks.holds(connection, SLOT_CHECKPOINT) || locks.level(connection) == Level::Exclusive)
    }

    /// Finishes a complete checkpoint: syncs the database file and releases the log up to there.
    /// # Errors
    /// Any I/O error. The log is kept.
    pub fn sync_checkpoint(&self) -> Result<(), Failure> {
        let failed = |error: io::Error| Failure::io(code::IOERR_FSYNC, "cannot sync the database file", &error);
        let frame = self.index.backfill_attempted();
        let is_complete = self.index.is_complete_checkpoint(frame);
        let end = self.engine.frame_end(frame).map_err(failed)?;
        if let Err(error) = self.file.sync_data() {
            // A second sync would not report the lost writes. Recovery repeats them.
            self.stop(format!("the database file cannot be synced: {error}; close the database and open it again"));
            return Err(failed(error));
        }
        if is_complete { self.engine.checkpointed(end).map_err(failed) } else { Ok(()) }
    }

    /// Syncs the database file and releases the log up to the last complete checkpoint.
    /// # Errors
    /// Any I/O error. The log is kept.
    pub fn sync_backfilled(&self) -> Result<(), Failure> {
        self.engine
            .sync_backfilled()
            .map_err(|error| Failure::io(code::IOERR_FSYNC, "cannot sync the database file", &error))
    }

    /// Log bytes that the database file is not known to hold durably.
    #[must_use]
    pub fn undurable_bytes(&self) -> u64 {
        self.engine.confirmed_end().since(self.engine.meta().checkpoint.position)
    }

    /// Bytes of the `-wal` that no checkpoint has copied yet.
    #[must_use]
    pub fn unbackfilled_bytes(&self) -> u64 {
        self.frame_bytes(self.index.frame_max().unwrap_or(0).saturating_sub(self.index.backfilled()))
    }

    /// Bytes of the `-wal`.
    #[must_use]
    pub fn wal_bytes(&self) -> u64 {
        HEADER_BYTES + self.frame_bytes(self.index.frame_max().unwrap_or(0))
    }

    fn frame_bytes(&self, frames: u32) -> u64 {
        u64::from(frames) * (FRAME_HEADER_BYTES + u64::from(self.engine.page_size()))
    }

    // Locks.

    /// Raises the lock on the database file.
    /// # Errors
    /// `SQLITE_BUSY`, or why the database is stopped.
    pub fn lock(&self, connection: ConnectionId, level: Level) -> Result<(), Failure> {
        self.usable()?;
        self.locks.acquire(connection, |locks| locks.lock(connection, level)).map_err(|_| Failure::code(code::BUSY))?;
        // With this lock, SQLite checkpoints and rebuilds the wal-index without the write slot.
        if level == Level::Exclusive { self.recover_commit() } else { Ok(()) }
    }

    fn recover_commit(&self) -> Result<(), Failure> {
        self.engine.recover_commit(true).map_err(|error| Failure::io(code::IOERR, "cannot recover a commit", &error))
    }

    /// Lowers the lock on the database file.
    pub fn unlock(&self, connection: ConnectionId, level: Level) {
        if !self.is_ours() {
            return;
        }
        self.locks.release(|locks| locks.unlock(connection, level));
    }

    /// The lock of a connection on the database file.
    #[must_use]
    pub fn level(&self, connection: ConnectionId) -> Level {
        if !self.is_ours() {
            return Level::None;
        }
        self.locks.read(|locks| locks.level(connection))
    }

    /// Whether a connection is about to write without the `-wal`.
    #[must_use]
    pub fn is_reserved(&self) -> bool {
        self.locks.read(|locks| locks.is_reserved())
    }

    /// Takes shared locks on wal-index slots.
    /// # Errors
    /// `SQLITE_BUSY`, or why the database is stopped.
    pub fn lock_shared(&self, connection: ConnectionId, slots: Slots) -> Result<(), Failure> {
        self.usable()?;
        let try_lock = || self.locks.acquire(connection, |locks| locks.lock_shared(connection, slots)).is_ok();
        // The extension's own connection may be the one that recovers, and must not fail an application's first read.
        let is_locked = if slots.has(SLOT_RECOVER) { wait_until(try_lock) } else { try_lock() };
        if is_locked { Ok(()) } else { Err(Failure::code(code::BUSY)) }
    }

    #[doc(hidden)]
    #[deprecated = "renamed to `lock_shared`"]
    pub fn share(&self, connection: ConnectionId, slots: Slots) -> Result<(), Failure> {
        self.lock_shared(connection, slots)
    }

    /// Takes exclusive locks on wal-index slots. Taking the WAL write lock begins a transaction.
    /// # Errors
    /// `SQLITE_BUSY`; `SQLITE_FULL` while the backlog is full; or why the database is stopped.
    pub fn lock_exclusive(
        &self,
        connection: ConnectionId,
        slots: Slots,
        synchronous: Synchronous,
    ) -> Result<(), Failure> {
        self.lock_exclusive_unless(connection, slots, synchronous, |_| false)
    }

    #[doc(hidden)]
    #[deprecated = "renamed to `lock_exclusive`"]
    pub fn seize(&self, connection: ConnectionId, slots: Slots, synchronous: Synchronous) -> Result<(), Failure> {
        self.lock_exclusive(connection, slots, synchronous)
    }

    /// Like [`Self::lock_exclusive`], for the extension's own connections, which must not make the application busy.
    ///
    /// A reader that sees the wal-index header half written takes the WAL write lock to read it again. By the time the
    /// slot is free the header is valid, and SQLite's retry needs no lock.
    pub(super) fn lock_exclusive_in_background(
        &self,
        connection: ConnectionId,
        slots: Slots,
        synchronous: Synchronous,
    ) -> Result<(), Failure> {
        self.lock_exclusive_unless(connection, slots, synchronous, |locks| {
            let empties_standby_wal = locks.holds(connection, SLOT_CHECKPOINT) && self.engine.is_standby();
            let rereads_header = slots.has(SLOT_WRITE) && !locks.is_reading(connection) && !empties_standby_wal;
            rereads_header && self.index.frame_max().is_some()
        })
    }

    fn lock_exclusive_unless(
        &self,
        connection: ConnectionId,
        slots: Slots,
        synchronous: Synchronous,
        is_needless: impl Fn(&LockTable) -> bool,
    ) -> Result<(), Failure> {
        self.usable()?;
        let writes = slots.has(SLOT_WRITE);
        if writes {
            if self.engine.role() == Role::Replica && self.locks.read(|locks| locks.is_reading(connection)) {
                return Err(Failure::new(code::READONLY, REPLICA_WRITE));
            }
            wait_until(|| !self.engine.shared.is_locked(Lock::PauseWriters));
            self.await_handover(connection)?;
        }
        let take = |locks: &mut LockTable| {
            if is_needless(locks) { Err(Busy) } else { locks.lock_exclusive(connection, slots) }
        };
        self.locks.acquire(connection, take).map_err(|_| Failure::code(code::BUSY))?;
        if !writes {
            return Ok(());
        }
        let result = self.begin_write(connection, synchronous);
        if result.is_err() {
            self.locks.release(|locks| locks.release(connection, slots));
        }
        result
    }

    /// Checks, under the write lock, that the `-wal` can be appended to. Returns its last frame, or `None` if the
    /// wal-index has no valid header.
    fn check_wal(&self) -> Result<Option<u32>, Failure> {
        self.recover_commit()?;
        let Some(published) = self.index.frame_max() else { return Ok(None) };
        if self.index.backfilled() > published {
            // A process died while it restarted the -wal.
            self.index.clear();
            return Err(Failure::code(code::BUSY));
        }
        if published > 0 && self.engine.frame_end(published).map_err(wal::write_failure)? != self.engine.confirmed_end()
        {
            self.stop("the -wal file lacks logged commits; reopen the database to recover");
            self.usable()?;
        }
        Ok(Some(published))
    }

    fn begin_write(&self, connection: ConnectionId, synchronous: Synchronous) -> Result<(), Failure> {
        // Without a valid header, SQLite is about to rebuild the wal-index, which writes no frame. A transaction
        // must start over, because a writer died between the header's two copies.
        let in_transaction = self.locks.read(|locks| locks.is_reading(connection));
        let Some(published) = self.check_wal()? else {
            return if in_transaction { Err(Failure::code(code::BUSY)) } else { Ok(()) };
        };
        // A checkpoint takes the slot to keep writers out, and a reader without a read mark to reread a torn header.
        if in_transaction {
            self.engine.admit_write().map_err(|refused| write_failure(&refused))?;
        }
        self.update_synchronous(synchronous)?;
        // After a catch-up, SQLite finds its snapshot outdated and tries again. That attempt goes ahead without
        // another round, or a busy owner on the other machine could keep it from ever starting.
        if let Some(standby) = self.standby().filter(|_| in_transaction)
            && self.caught_up.swap(u64::MAX, Ordering::Relaxed) != connection.0
        {
            if self.prepare_standby(standby, connection) {
                self.caught_up.store(connection.0, Ordering::Relaxed);
            }
            self.usable()?;
        }
        let published = self.index.frame_max().unwrap_or(published);
        let mut detector = self.detector();
        detector.skip_to(published);
        detector.begin(connection, published).map_err(|error| self.unsupported(&error))
    }

    /// Releases wal-index slots. Releasing the WAL write lock ends its transaction, as committed or rolled back.
    pub fn release(&self, connection: ConnectionId, slots: Slots) {
        if !self.is_ours() {
            return;
        }
        if slots.has(SLOT_WRITE) && self.holds(connection, SLOT_WRITE) {
            self.end_write();
        }
        // While the slot is held the -wal cannot restart, so the frame number is valid.
        if slots.has(SLOT_CHECKPOINT)
            && self.holds(connection, SLOT_CHECKPOINT)
            && self.index.is_complete_checkpoint(self.index.backfilled())
            && let Ok(end) = self.engine.frame_end(self.index.backfilled())
        {
            self.engine.shared.raise(Word::Backfilled, end.0);
        }
        self.locks.release(|locks| locks.release(connection, slots));
    }

    /// Decides the writer's transaction: it is committed if the published wal-index covers its commit frame.
    fn end_write(&self) {
        let mut detector = self.detector();
        if self.index.frame_max().is_some_and(|published| detector.missed_commit(published)) {
            // Readers see a commit that the log lacks. Stopping keeps `synced()` from confirming it.
            self.stop(self.unsupported(&"it published a commit that was not logged").text);
        }
        detector.abandon();
        drop(detector);
        self.buffering.store(u64::MAX, Ordering::Relaxed);
        *lock(&self.frames) = Frames::default();
        // The engine stops the database on failure, and SQLite has already reported the commit's error.
        if let Err(error) = self.engine.end_commit() {
            self.refused(&format!("io: cannot remove a failed commit: {error}"));
        }
    }

    /// Blocks new writers, waits for the current one to finish, and runs `body`. Skips `body` if that wait times out.
    pub fn without_writers(&self, body: impl FnOnce()) {
        let Some(_paused) = self.engine.shared.try_lock(Lock::PauseWriters) else { return };
        self.locks.remove_dead();
        if wait_until(|| !self.locks.read(|locks| locks.is_slot_taken(SLOT_WRITE))) {
            body();
        }
    }

    fn names(&self) -> MutexGuard<'_, BTreeMap<ConnectionId, usize>> {
        self.names.locked()
    }

    fn detector(&self) -> MutexGuard<'_, CommitDetector> {
        self.detector.locked()
    }

    pub(super) fn holds(&self, connection: ConnectionId, slot: usize) -> bool {
        self.locks.read(|locks| locks.holds(connection, slot))
    }
}

/// Polls for at most [`HOLD`].
fn wait_until(done: impl Fn() -> bool) -> bool {
    let mut started = None;
    while !done() {
        if started.get_or_insert_with(Instant::now).elapsed() > HOLD {
            return false;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    true
}

fn write_failure(refused: &Refused) -> Failure {
    let result = match refused {
        Refused::BacklogFull { .. } => code::FULL,
        Refused::Stopped(_) => code::IOERR,
    };
    Failure::new(result, refused.to_string())
}
