//! Closes a followed database of a protected directory over which another was copied.
//!
//! The file stays the same, so its locks do not show which of the two a connection has opened.

use super::{ATTACHED, EXCLUSIVE, Relock, Source};
use crate::frontend::capture::os::Access;
use std::cmp::Ordering;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::Ordering::SeqCst;

impl Source {
    /// Whether the file had every commit, and no connection, before the change that was just noticed.
    pub fn was_whole_and_closed(&self) -> io::Result<bool> {
        Ok(!self.has_frames.load(SeqCst) && !self.has_stayed_open()?)
    }

    fn has_stayed_open(&self) -> io::Result<bool> {
        Ok(self.was_open.load(SeqCst) && self.has_connections()?)
    }

    /// Unlocks the file for its next capture. Returns `false`, and does nothing, unless it was replaced in place while
    /// closed, and no connection can have mixed the two databases.
    pub fn hand_on(&self) -> io::Result<bool> {
        if self.has_left()
            || self.replaced().is_none()
            || self.has_stayed_open()?
            || self.had_unlocked_writer.load(SeqCst)
        {
            return Ok(false);
        }
        let (Relock::Locked | Relock::Closed) = self.relock()? else { return Ok(false) };
        let is_overwritten = self.is_overwritten.load(SeqCst);
        let is_apart = if self.is_in_place(1) && self.is_in_place(2) {
            self.drop_old_frames()?
        } else {
            // A careful restore deletes the `-wal` and the `-shm`. Doing only that must not lose commits.
            let is_empty = self.wal.length()? == 0 && !self.has_frames.load(SeqCst);
            !self.is_attached()? && (is_empty || (is_overwritten && !self.is_in_place(1)))
        };
        if is_apart {
            self.shm_lock.lock(Access::Unlocked, ATTACHED)?;
            self.database_lock.lock(Access::Unlocked, EXCLUSIVE)?;
            self.is_handed_on.store(true, SeqCst);
        }
        Ok(is_apart)
    }

    /// Returns whether the `-wal` now has no frames, or only those of the new database.
    fn drop_old_frames(&self) -> io::Result<bool> {
        let alone = self.try_detach_others()?;
        let (wal, database) = (self.paths[1].metadata()?, self.database_lock.0.metadata()?);
        match (wal.mtime(), wal.mtime_nsec()).cmp(&(database.ctime(), database.ctime_nsec())) {
            _ if wal.len() == 0 => Ok(!self.has_frames.load(SeqCst) || alone.is_some()),
            Ordering::Greater => Ok(!self.has_frames.load(SeqCst)),
            // A later change of the mode or the owner sets that time too, so frames that were never seen may be new.
            Ordering::Less if alone.is_some() && self.has_frames.load(SeqCst) => {
                self.shm_lock.0.set_len(0)?;
                self.wal.set_length(0)?;
                self.wal.sync_all()?;
                Ok(true)
            }
            _ => Ok(false),
        }
    }
}
