//! Closes a followed database that has left its name in a protected directory.
//!
//! Its `-wal` may have stayed behind, where a connection to the next file of that name uses it.

use super::{ATTACHED, EXCLUSIVE, Source};
use crate::frontend::capture::context::Context;
use crate::frontend::capture::os::Access;
use std::cmp::Ordering;
use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::Ordering::SeqCst;
use std::{fs, io};

/// The file whose connection used the `-wal` last.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LastUser {
    Old,
    New,
    Unknown,
}

impl Source {
    /// Deletes no file, because the program may be about to move or open it. Returns `false`, and does nothing, if the
    /// database has gone on under another name without its `-wal`.
    pub(super) fn leave_name(&self, context: &Context) -> io::Result<bool> {
        // Without the locks, nothing shows whose frames the `-wal` has.
        if self.is_unlocked.load(SeqCst) && self.paths[0].exists() {
            return Ok(true);
        }
        let user = self.last_user(context)?;
        let is_mixed = user == LastUser::Unknown || (user == LastUser::New && self.has_frames.load(SeqCst));
        self.has_leaked.fetch_or(is_mixed, SeqCst);
        if user != LastUser::New && self.is_in_place(1) {
            if self.is_used_under_another_name()? && self.published()?.is_some() {
                return Ok(false);
            }
            let alone = if self.may_delete_wal()? { self.try_detach_others()? } else { None };
            // Again under the lock, since a connection may have come and gone.
            if alone.is_some() && self.last_user(context)? == user {
                self.empty_wal()?;
            } else if self.paths[0].exists() && !self.has_connections()? {
                self.has_leaked.fetch_or(self.has_frames.load(SeqCst), SeqCst);
            }
        }
        self.is_unlocked.store(true, SeqCst);
        self.shm_lock.lock(Access::Unlocked, ATTACHED)?;
        self.database_lock.lock(Access::Unlocked, EXCLUSIVE)?;
        Ok(true)
    }

    fn last_user(&self, context: &Context) -> io::Result<LastUser> {
        let Ok(new) = self.paths[0].metadata() else { return Ok(LastUser::Old) };
        let Some(wal) = self.paths[1].metadata().ok().filter(|_| self.is_in_place(1)) else {
            // The shared lock keeps the old file's connections from checkpointing and deleting it when they close.
            let index = self.index()?;
            let is_checkpointed = self.is_wal_behind.load(SeqCst) && index.backfilled == index.frames();
            let is_deleted = self.shm_lock.0.metadata()?.nlink() == 0;
            return Ok(if is_checkpointed && is_deleted { LastUser::New } else { LastUser::Old });
        };
        if self.is_attached()? && !self.has_connections()? {
            return Ok(LastUser::New);
        }
        // The last connection to the new file deletes the `-wal`, unless that file is followed too, as in a swap.
        if wal.len() == 0 || context.has_rollback_journal() {
            return Ok(LastUser::Old);
        }
        // A rename or a deletion sets the change time.
        let old = self.database_lock.0.metadata()?;
        let moved_at = (old.ctime(), old.ctime_nsec()).min((new.ctime(), new.ctime_nsec()));
        Ok(match (wal.mtime(), wal.mtime_nsec()).cmp(&moved_at) {
            Ordering::Less => LastUser::Old,
            Ordering::Greater => LastUser::New,
            Ordering::Equal => LastUser::Unknown,
        })
    }

    /// Deletes the empty `-wal` and `-shm` that [`Self::close`] has left beside no database.
    pub fn remove_leftovers(&self) {
        for file in [1, 2] {
            if self.is_in_place(file) && self.wal.length().is_ok_and(|bytes| bytes == 0) && !self.paths[0].exists() {
                // They do no harm.
                drop(fs::remove_file(&self.paths[file]));
            }
        }
    }
}
