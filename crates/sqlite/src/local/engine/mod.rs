//! The engine of one database that is bound to a stream: commit, checkpoint, open and close.
//!
//! It owns the commit log, and `meta`, the file that records how far the log is checkpointed and replicated. A log
//! record is confirmed once SQLite has committed it, and acknowledged once the stream holds it.
//!
//! The VFS calls it under SQLite's locks, the replicator from its own thread, the timer from a third. Each attached process
//! has its own engine over the same shared state. `shared::Lock` gives the lock order. No lock is held while a hook runs.

pub(crate) mod apply;
mod attach;
mod backlog;
mod ceilings;
pub(crate) mod checked;
mod checkpoint;
mod commit;
mod current;
mod delta;
mod dry_run;
mod error;
pub(crate) mod file_locks;
mod hashes;
pub(crate) mod inspect;
pub(crate) mod integrity;
pub(crate) mod lost;
pub(crate) mod open;
pub(crate) mod pages;
mod recent;
mod replication;
pub(crate) mod role;
pub(crate) mod shared_file;
pub(crate) mod standby;
mod state;
mod status;
#[doc(hidden)]
pub mod status_page;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod timer;
mod turns;
pub(crate) mod wal;

pub use crate::formats::layout::Layout;
pub use crate::formats::types::*;
#[doc(hidden)]
pub(crate) use ceilings::Ceiling;
pub use delta::decode as decode_delta;
pub use error::OpenError;
pub(crate) use error::about_mirror;
#[doc(hidden)]
pub use inspect::Inspection;
pub use inspect::{StatusRead, has_foreign_write, inspect, read_status};
pub use integrity::decode_checksum_cache;
pub use role::Role;
pub use state::{Drain, Engine, OpenOptions};
pub(crate) use status::wall;
pub(crate) use turns::Turns;

/// The paths of a database's files.
pub mod layout {
    pub use crate::formats::layout::*;
}

/// The types of the engine's interface.
pub mod types {
    pub use crate::formats::types::*;
}

use crate::formats::meta::{Meta, MetaFile};
use crate::local::log::is_out_of_descriptors;
use crate::local::outbox::detect::may_have_outbox;
use crate::local::shared::{Lock, Shared, Table, Text, Word};
use crate::sys::guard::lock;
use checked::{CheckedFile, Geometry};
use highwater_base::Millis;
use highwater_client::backend::Remote;
use highwater_disk::{Disk, File, OpenMode};
use recent::RecentPages;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// Milliseconds after which the log of a `synchronous=NORMAL` database is synced in the background.
///
/// This is a durability guarantee: a power loss takes at most this window of unreplicated commits.
pub const BACKGROUND_SYNC_MS: u64 = 200;

impl Engine {
    /// Opens a bound database exclusively. On return, the database file is synced and contains every complete record,
    /// and SQLite's `-wal` is gone.
    /// # Errors
    /// See [`OpenError`]. A rejected database is left unchanged.
    pub fn open(disk: Arc<dyn Disk>, path: &Path, options: OpenOptions) -> Result<Arc<Self>, OpenError> {
        let opened = open::open(&disk, path)?;
        let process = opened.locks.process.clone();
        let engine = Self::recovered(disk, opened, Shared::private(), options)?;
        engine.register(&*process).map(|()| engine)
    }

    /// Initializes `shared` from a recovery.
    fn recovered(
        disk: Arc<dyn Disk>,
        opened: open::Opened,
        shared: Arc<Shared>,
        options: OpenOptions,
    ) -> Result<Arc<Self>, OpenError> {
        shared.set(Word::Reserved, opened.database.length().map_err(OpenError::io(&opened.layout))?);
        shared.set(Word::MetaFile, opened.meta_file.state());
        shared.set_text(Text::Meta, &opened.meta.encode());
        // After recovery the checkpoint is at the end of the log.
        let all_acknowledged = opened.meta.acknowledged_lsn == opened.meta.checkpoint.lsn;
        let role = Role::read(&*disk, &opened.layout).map_err(OpenError::io(&opened.layout))?;
        shared.set(Word::Role, role as u64);
        // A replica's unacknowledged commits come from an interrupted round of catching up.
        shared.set(Word::Standby, (opened.meta.epoch == 0 && (all_acknowledged || role == Role::Replica)).into());
        // Without a timer, as in simulations, there is no relay.
        if options.timer && may_have_outbox(&*opened.database, opened.meta.binding.page_size).unwrap_or(true) {
            shared.set(Word::OutboxCommit, opened.meta.checkpoint.lsn);
        }
        Ok(Self::new(disk, open::Opened { log: opened.log.share(shared.clone()), ..opened }, shared, options))
    }

    fn new(disk: Arc<dyn Disk>, opened: open::Opened, shared: Arc<Shared>, options: OpenOptions) -> Arc<Self> {
        let log = opened.log.with_segment_bytes(options.segment_bytes);
        let page = u64::from(opened.meta.binding.page_size);
        let geometry = Geometry { first: 0, stride: page, page };
        let database = CheckedFile::new(
            opened.database,
            &opened.layout.database,
            geometry,
            shared.clone(),
            (Table::DatabaseChecksums, Word::DatabasePages),
        );
        let plain_bytes = options.max_pending_bytes / backlog::PLAIN_BACKLOG_DIVISOR;
        Arc::new_cyclic(|this| Self {
            disk,
            identity: attach::identity(&opened.layout),
            layout: opened.layout,
            options,
            binding: opened.meta.binding.clone(),
            remote: Remote::of(&opened.meta.binding.url),
            shared,
            database: Arc::new(database),
            wal: Mutex::new(None),
            partly_verified: Mutex::new(None),
            log,
            commit: Mutex::default(),
            recent: Mutex::new(RecentPages::new(opened.meta.binding.page_size)),
            meta_file: Mutex::new(Some(opened.meta_file.into_file())),
            meta: Mutex::new(opened.meta),
            meta_version: AtomicU64::new(0),
            locks: Mutex::new(Some(opened.locks)),
            owned: Mutex::new(true),
            stopped: AtomicBool::new(false),
            stop: Mutex::new(None),
            synchronous: AtomicU8::new(Synchronous::default() as u8),
            wake: Mutex::new(None),
            drain: Mutex::new(None),
            status: Mutex::default(),
            scheduled: AtomicBool::new(false),
            copy_id_suffix: Default::default(),
            before_claim: Default::default(),
            ceilings: ceilings::Ceilings::none(),
            spent_segment_bytes: Default::default(),
            simulated_time: Mutex::new(None),
            commits_synced: AtomicBool::new(false),
            plain_bytes: AtomicU64::new(plain_bytes),
            measured_backlog: Mutex::default(),
            this: this.clone(),
        })
    }

    /// Whether the database at `path` is bound.
    /// # Errors
    /// Any I/O error.
    pub fn is_bound(disk: &dyn Disk, path: &Path) -> io::Result<bool> {
        disk.exists(&Layout::of(path).meta)
    }

    pub(crate) fn disk(&self) -> &dyn Disk {
        self.disk.as_ref()
    }

    /// The paths of this database; SQLite's `-wal` goes to `layout().wal`.
    #[must_use]
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// The handle of the database file, for the VFS to share.
    #[must_use]
    pub fn database(&self) -> Arc<dyn File> {
        self.database.clone()
    }

    /// The number of the last commit.
    pub(crate) fn last_lsn(&self) -> u64 {
        self.log.confirmed().lsn
    }

    /// The database after the last commit.
    pub(crate) fn last_commit(&self) -> crate::formats::meta::Checkpoint {
        self.log.confirmed()
    }

    /// Keeps this much of the pages that were logged last in memory, for a database without a `-wal`.
    pub(crate) fn keep_recent_pages(&self, bytes: u64) {
        lock(&self.recent).allow_bytes(bytes, self.page_size());
    }

    pub(crate) fn database_bytes(&self) -> u64 {
        u64::from(self.log.confirmed().pages) * u64::from(self.page_size())
    }

    /// Bytes of a page.
    #[must_use]
    pub fn page_size(&self) -> u32 {
        self.binding.page_size
    }

    /// How it was opened.
    #[must_use]
    pub fn options(&self) -> &OpenOptions {
        &self.options
    }

    /// Why the database has stopped, if it has.
    #[must_use]
    pub fn stop_reason(&self) -> Option<StopReason> {
        if self.stopped.load(Ordering::Acquire) {
            return lock(&self.stop).clone();
        }
        let text = (self.shared.version(Text::Stop) > 0).then(|| self.shared.text(Text::Stop))?;
        let (code, text) = text.split_first()?;
        Some(StopReason::new(StopCode::ALL[usize::from(*code)], String::from_utf8_lossy(text)))
    }

    /// Stops the database in every process, or only in this one for `Closed`. The first reason is kept. A reset (see
    /// `StopCode::is_reset`) is recorded in `meta`, so that later opens fail too.
    pub fn stop(&self, reason: StopReason) {
        if reason.code == StopCode::Closed {
            let first = self.stop_reason().unwrap_or(reason);
            *lock(&self.stop) = Some(first);
            self.stopped.store(true, Ordering::Release);
        } else if self.stop_reason().is_none()
            && self.shared.set_text_once(Text::Stop, &[&[reason.code as u8], reason.text.as_bytes()].concat())
            && reason.code.is_reset()
        {
            // If this fails, the next open claims the stream again and stops for the same reason.
            drop(self.update_meta(true, |meta| meta.stop = Some(reason)));
        }
        self.shared.notify();
        self.status_changed();
    }

    /// Stops with `log_failed` and returns the error. After a failed write or sync, the state on disk is unknown.
    fn fail(&self, what: &str, error: io::Error) -> io::Error {
        if is_out_of_descriptors(&error) {
            return error;
        }
        let text = format!("{what}: {error}; reopen the database to recover");
        self.stop(StopReason::new(StopCode::LogFailed, text));
        error
    }

    /// Changes `meta`, and makes the change durable if `sync` says so.
    pub(crate) fn update_meta(&self, sync: bool, change: impl FnOnce(&mut Meta)) -> io::Result<()> {
        let _saving = self.shared.lock(Lock::Meta);
        let mut next = self.meta().clone();
        change(&mut next);
        let encoded = next.encode();
        self.with_meta_file(|file| file.save_encoded(&encoded, false))?;
        if sync {
            self.with_meta_file(MetaFile::sync)?;
        }
        self.shared.set_text(Text::Meta, &encoded);
        self.shared.set(Word::Checkpoint, next.checkpoint.lsn);
        // This process need not decode it.
        let mut cached = lock(&self.meta);
        *cached = next;
        self.meta_version.store(self.shared.version(Text::Meta), Ordering::Relaxed);
        Ok(())
    }

    pub(crate) fn sync_meta(&self) -> io::Result<()> {
        // Rewritten, because a process that died may have left another save in the file.

        self.update_meta(true, |_| ())
    }

    /// Called under the lock, so that no write can come between a failure and the stop.
    fn with_meta_file(&self, write: impl FnOnce(&mut MetaFile) -> io::Result<()>) -> io::Result<()> {
        self.writable()?;
        let mut file = MetaFile::resume(self.meta_file()?, self.shared.get(Word::MetaFile));
        let written = write(&mut file);
        self.shared.set(Word::MetaFile, file.state());
        written.map_err(|error| match error.kind() {
            io::ErrorKind::StorageFull => error,
            _ => self.fail("cannot write the `meta` file", error),
        })
    }

    fn meta_file(&self) -> io::Result<Arc<dyn File>> {
        let mut kept = lock(&self.meta_file);
        if let Some(file) = &*kept {
            return Ok(file.clone());
        }
        let file = self.disk.open(&self.layout.meta, OpenMode::Write)?;
        if !self.is_at_original_path() {
            return Err(io::Error::other("the database's files were replaced while it was open"));
        }
        Ok(kept.insert(file).clone())
    }

    /// Closes the files and frees the memory that only commits need. The next commit gets them again.
    pub(crate) fn release_idle_resources(&self) {
        if self.is_at_original_path() {
            *lock(&self.meta_file) = None;
            self.log.close_tail();
        }
        lock(&self.recent).clear();
    }

    /// The current `meta`. Do not hold it during I/O.
    pub(crate) fn meta(&self) -> MutexGuard<'_, Meta> {
        let mut meta = lock(&self.meta);
        let version = self.shared.version(Text::Meta);
        if self.meta_version.swap(version, Ordering::Relaxed) != version {
            *meta =
                Meta::decode(self.shared.text(Text::Meta).into()).expect("the shared copy was encoded by this format");
        }
        meta
    }

    pub(crate) fn refresh(&self) -> io::Result<()> {
        self.log.refresh().map_err(|error| self.fail("cannot read the commit log", error))
    }

    /// Queries the index once it reaches `upto`.
    fn with_index<T>(
        &self,
        upto: LogPosition,
        query: impl FnOnce(&crate::local::log::Index) -> Option<T>,
    ) -> Option<T> {
        if self.log.with_index(|index| index.end()) < upto {
            self.refresh().ok()?;
        }
        self.log.with_index(query)
    }

    /// Fails after a write or sync has failed, because a retry could falsely report success. After a reset, the files
    /// are still writable.
    fn writable(&self) -> io::Result<()> {
        match self.stop_reason() {
            Some(reason) if !reason.code.is_reset() || self.stopped.load(Ordering::Acquire) => {
                Err(io::Error::other(reason.to_string()))
            }
            _ => Ok(()),
        }
    }

    /// Makes every logged record durable; a no-op if they already are.
    /// # Errors
    /// Any I/O error, which also stops the database.
    pub fn sync_log(&self) -> io::Result<()> {
        self.writable()?;
        self.log.sync().map_err(|error| self.fail("cannot sync the commit log", error))
    }

    /// As [`Engine::sync_log`], when SQLite syncs the unconfirmed record. That implies `synchronous=FULL`, even without
    /// a `PRAGMA`.
    /// # Errors
    /// As [`Engine::sync_log`].
    pub fn sync_commit(&self) -> io::Result<()> {
        self.sync_log()?;
        lock(&self.commit).synced_by_host = true;
        Ok(())
    }

    /// Sets what is called after each confirmed commit, outside of every lock.
    pub fn on_confirmed(&self, wake: Wake) {
        *lock(&self.wake) = Some(Arc::from(wake));
    }

    /// Sets what `close` calls first.
    pub fn on_close(&self, drain: Drain) {
        *lock(&self.drain) = Some(drain);
    }

    /// Sets the `PRAGMA synchronous` level. With several connections, the caller decides which level applies.
    /// # Errors
    /// An I/O error, if `Off` cannot be recorded in `meta`.
    pub fn set_synchronous(&self, synchronous: Synchronous) -> io::Result<()> {
        let before = self.synchronous.swap(synchronous as u8, Ordering::AcqRel);
        if synchronous == Synchronous::Off && before != Synchronous::Off as u8 {
            let boot_id = highwater_disk::system::boot_id(&*self.disk);
            self.update_meta(true, |meta| {
                meta.unsynced = true;
                meta.boot_id = boot_id;
            })?;
        }
        Ok(())
    }

    /// The `PRAGMA synchronous` level that was last set.
    #[must_use]
    pub fn synchronous(&self) -> Synchronous {
        match self.synchronous.load(Ordering::Acquire) {
            0 => Synchronous::Off,
            1 => Synchronous::Normal,
            _ => Synchronous::Full,
        }
    }

    /// Schedules [`Engine::tick`] within [`BACKGROUND_SYNC_MS`]. Returns `false` if no timer thread can be started.
    fn schedule(&self) -> bool {
        if self.options.timer && !self.scheduled.swap(true, Ordering::AcqRel) {
            let at = Instant::now() + Duration::from_millis(BACKGROUND_SYNC_MS);
            if !timer::schedule(self.this.clone(), at) {
                self.scheduled.store(false, Ordering::Release);
                return false;
            }
        }
        true
    }

    /// Schedules a sync of the confirmed commits within [`BACKGROUND_SYNC_MS`].
    fn schedule_sync(&self) {
        self.shared.raise(Word::SyncDue, self.confirmed_end().0);
        if !self.schedule() {
            // Without a timer, sync now. A failure stops the database and records the reason.
            drop(self.sync_log());
        }
    }

    fn is_sync_due(&self) -> bool {
        self.shared.get(Word::SyncDue) > self.log.synced().0
    }

    /// Sets the time of the next commits of an engine without a timer.
    #[doc(hidden)]
    pub fn set_simulated_time(&self, time: Millis) {
        *lock(&self.simulated_time) = Some(time);
    }

    /// Writes only what release 0.1.0 can read, as when a process of that release opened the database first.
    #[doc(hidden)]
    pub fn use_old_formats(&self) {
        self.shared.use_old_formats();
    }

    /// What the timer does: syncs a log that waits for it and publishes the status page.
    pub fn tick(&self) {
        self.scheduled.store(false, Ordering::Release);
        // A sync that is due stays due, whatever level later writers use.
        if self.is_sync_due() && self.stop_reason().is_none() {
            // A failure has stopped the database with its reason.
            drop(self.sync_log());
        }
        if self.options.timer {
            self.publish_if_changed();
        }
    }

    /// Finishes the work of a process that died: decides its last commit, and schedules a log sync that is due.
    pub(crate) fn supervise(&self) {
        // A failure has stopped the database with its reason.
        drop(self.recover_commit(false));
        if self.is_sync_due() {
            self.schedule();
        }
    }

    /// The current `meta`.
    #[cfg(test)]
    pub(crate) fn meta_for_test(&self) -> Meta {
        self.meta().clone()
    }
}
