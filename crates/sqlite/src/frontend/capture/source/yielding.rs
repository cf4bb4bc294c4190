//! Drops and retakes the two locks that make capture count as a connection. The reader locks stay.

use super::{ATTACHED, SHARED, Source};
use crate::formats::wal_format::{Chain, committed};
use crate::frontend::capture::closing::Remains;
use crate::frontend::capture::index::{MARK, MARK_WORD};
use crate::frontend::capture::os::Access;
use crate::frontend::capture::processes;
use crate::sys::guard::lock;
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

/// The result of [`Source::relock`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::frontend::capture) enum Relock {
    Locked,
    /// A connection has the database or the wal-index to itself.
    Busy,
    /// A last close has deleted or truncated the `-wal`.
    Closed,
}

/// What is known of the application's connections.
#[derive(Default)]
pub(super) struct Connections {
    /// Since when every sample has found one.
    open_since: Option<Instant>,
    /// Capture keeps its locks until they are all gone.
    is_declined: bool,
    /// One may have lost its lock, so capture has the database's even if it has yielded.
    is_shielded: bool,
}

impl Source {
    /// For how long every call has found a connection. `None` if there is none to yield to.
    pub fn sample_connections(&self) -> io::Result<Option<Duration>> {
        let is_open = self.has_connections()? && self.is_attached()?;
        let mut known = lock(&self.connections);
        known.open_since = is_open.then(|| known.open_since.unwrap_or_else(Instant::now));
        known.is_declined &= is_open;
        Ok(known.open_since.filter(|_| !known.is_declined).map(|since| since.elapsed()))
    }

    pub fn decline_to_yield(&self) {
        lock(&self.connections).is_declined = true;
    }

    /// Whether each process that uses the wal-index is known to have its lock on the database.
    pub fn are_connections_locked(&self) -> bool {
        let check = || {
            let [database, _, shm] = processes::lock_holders(self.identities.map(|file| file.inode));
            !shm.is_empty() && shm.is_subset(&database)
        };
        // The list can change while it is read.
        check() || check()
    }

    /// A process loses its lock when it closes any descriptor of the database, as after a copy. Without capture's lock,
    /// another process's close would then delete the `-wal` under it.
    #[cfg(target_os = "linux")]
    pub fn shield(&self, was_only_read: bool) -> io::Result<()> {
        let mut known = lock(&self.connections);
        if (was_only_read || !self.has_connections()?) && self.is_attached()? {
            known.is_shielded = self.database_lock.try_lock(Access::Shared, SHARED)?;
        }
        Ok(())
    }

    pub fn is_shielded(&self) -> bool {
        lock(&self.connections).is_shielded
    }

    pub fn forget_shield(&self) {
        lock(&self.connections).is_shielded = false;
    }

    pub fn has_yielded(&self) -> bool {
        self.has_yielded.load(SeqCst)
    }

    /// A first connection clears the wal-index, and with it this mark.
    pub fn mark_index(&self) -> io::Result<()> {
        self.shm_lock.0.write_all_at(&MARK, MARK_WORD as u64 * 4)
    }

    pub fn yield_locks(&self) -> io::Result<()> {
        self.has_yielded.store(true, SeqCst);
        self.shm_lock.lock(Access::Unlocked, ATTACHED)?;
        let known = lock(&self.connections);
        if known.is_shielded { Ok(()) } else { self.database_lock.lock(Access::Unlocked, SHARED) }
    }

    /// Takes both locks or neither. Capture writes none of the files without them.
    pub fn relock(&self) -> io::Result<Relock> {
        if !self.has_yielded() {
            return Ok(Relock::Locked);
        }
        // Even a brief lock could keep the next connection's close from deleting its own `-wal`.
        if self.was_closed() {
            return Ok(Relock::Closed);
        }
        let result = self.try_lock_both();
        match result {
            Ok(Relock::Locked) => self.has_yielded.store(false, SeqCst),
            _ => self.yield_locks()?,
        }
        result
    }

    fn try_lock_both(&self) -> io::Result<Relock> {
        let is_locked = self.database_lock.try_lock(Access::Shared, SHARED)?;
        if !is_locked {
            return Ok(Relock::Busy);
        }
        // With `SQLITE_FCNTL_PERSIST_WAL`, a close can leave an index without its frames, which no connection may trust.
        let is_truncated = self.index()?.end.is_some() && self.wal.length()? == 0 && !self.is_attached()?;
        if is_truncated || self.was_closed() {
            return Ok(Relock::Closed);
        }
        let is_attached = self.shm_lock.try_lock(Access::Shared, ATTACHED)?;
        Ok(if is_attached { Relock::Locked } else { Relock::Busy })
    }

    /// Whether the application's last close has deleted the `-wal` or the `-shm`. `false` if in doubt.
    pub fn was_closed(&self) -> bool {
        self.has_yielded() && !self.has_sidecars() && self.remains().is_ok_and(Remains::is_close)
    }

    pub fn has_sidecars(&self) -> bool {
        self.is_in_place(1) && self.is_in_place(2)
    }

    fn remains(&self) -> io::Result<Remains> {
        // In this order, because a closing connection leaves the wal-index before it unlocks the database.
        let is_in_use = !self.is_locked_exclusively()? && self.is_attached()?;
        let index = self.index()?;
        let is_own_wal = match index.end {
            _ if index.is_marked => true,
            Some(end) => Chain::read(&*self.wal, 0)?.is_some_and(|start| start.salt == end.salt),
            None => committed(&*self.wal)?.is_none(),
        };
        Ok(Remains { is_checkpointed: index.is_built && index.backfilled >= index.frames(), is_own_wal, is_in_use })
    }

    fn is_locked_exclusively(&self) -> io::Result<bool> {
        Ok(self.database_lock.other_lock(SHARED)? == Access::Exclusive)
    }

    /// Whether a last close has deleted the `-shm`, and has yet to finish.
    pub fn is_closing(&self) -> io::Result<bool> {
        Ok(!self.is_in_place(2) && self.is_locked_exclusively()? && (self.is_in_place(1) || self.is_attached()?))
    }

    /// Whether both files are gone for good, and the wal-index has published every commit that went through them.
    pub fn are_sidecars_spent(&self) -> io::Result<bool> {
        let is_deleted = self.shm_lock.0.metadata()?.nlink() == 0 && !self.is_in_place(1);
        Ok(is_deleted && !self.has_unpublished()?)
    }
}
