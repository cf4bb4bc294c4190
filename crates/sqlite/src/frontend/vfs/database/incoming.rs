//! Applies another machine's commits in the background. It takes a writer's locks, but needs no SQLite connection.

use super::Database;
use crate::frontend::vfs::failure::Failure;
use crate::frontend::vfs::locks::{ConnectionId, Level, SLOT_WRITE, Slots};
use crate::remote::handover::fetch::Download;
use crate::sys::ffi::code;
use std::sync::atomic::Ordering;

/// How an attempt to apply commits ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Applied {
    /// A round ran, or none is needed.
    Done,
    /// A connection must read first, so that SQLite builds the wal-index.
    NoIndex,
}

/// Releases its locks when it is dropped.
pub(super) struct LockHolder<'a>(&'a Database, ConnectionId);

impl Drop for LockHolder<'_> {
    fn drop(&mut self) {
        self.0.locks.release(|locks| locks.forget(self.1));
    }
}

impl Database {
    /// Takes a writer's locks, or fails with `SQLITE_BUSY`.
    pub(super) fn lock_for_writing(&self) -> Result<LockHolder<'_>, Failure> {
        let connection = ConnectionId(self.next_connection.fetch_add(1, Ordering::Relaxed));
        let holder = LockHolder(self, connection);
        // This keeps the last connection to close from removing the -wal.
        self.lock(connection, Level::Shared)?;
        let write = Slots::range(SLOT_WRITE, 1).ok_or_else(|| Failure::code(code::MISUSE))?;
        let locked = self.locks.acquire(connection, |locks| locks.lock_exclusive(connection, write));
        locked.map_err(|_| Failure::code(code::BUSY))?;
        Ok(holder)
    }

    /// Runs one round of catching up, if the database is a standby.
    /// # Errors
    /// `SQLITE_BUSY`, or why the database has stopped.
    pub(crate) fn apply_incoming(&self, download: Option<&Download>) -> Result<Applied, Failure> {
        if self.standby().is_none() {
            return Ok(Applied::Done);
        }
        let _holder = self.lock_for_writing()?;
        if self.check_wal()?.is_none() {
            return Ok(Applied::NoIndex);
        }
        // The lock's last holder may have taken the stream over.
        if let Some(standby) = self.standby() {
            standby.catch_up(download);
        }
        Ok(Applied::Done)
    }
}
