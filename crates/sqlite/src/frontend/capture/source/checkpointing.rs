//! A passive checkpoint beside open connections, with the locks and in the order of SQLite's own.
//!
//! The rest of capture takes it for the application's. Source: `walCheckpoint` in SQLite's `wal.c`.

use super::{CHECKPOINT, Source, reader};
use crate::frontend::capture::frames::merge_published;
use crate::frontend::capture::index::Index;
use crate::frontend::capture::os::{Access, LockFile};
use crate::local::shared::wal_index::word;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::atomic::Ordering::SeqCst;

/// SQLite's own checkpoints keep the `-wal` far smaller.
const BYTES_MAX: u64 = 32 << 20;

impl Source {
    /// Whether the file lacks commits that a checkpoint could copy now.
    pub fn is_checkpoint_due(&self) -> io::Result<bool> {
        self.may_copy(&self.index()?)
    }

    fn may_copy(&self, index: &Index) -> io::Result<bool> {
        let bytes = u64::from(index.frames()) * u64::from(self.page_size);
        if index.backfilled >= index.frames() || bytes > BYTES_MAX || self.had_unlocked_writer.load(SeqCst) {
            return Ok(false);
        }
        // A reader that locks its slot after this test checks the header again, and so sees every frame of `index`.
        for slot in 1..=4 {
            if index.is_behind(slot) && self.shm_lock.other_lock(reader(slot))? != Access::Unlocked {
                return Ok(false);
            }
        }
        // A program holds the write lock while it copies the file, and may replace a file that it has closed.
        Ok(!self.is_write_locked()? && self.is_attached()?)
    }

    /// Waits for no lock. `is_own_file` must rule out that the file was overwritten, which a checkpoint would hide.
    pub fn checkpoint_passively(&self, is_own_file: impl FnOnce() -> bool) -> io::Result<()> {
        if !self.is_checkpoint_due()? {
            return Ok(());
        }
        // Dropping it unlocks. Neither lock blocks a transaction.
        let shm = LockFile::open(&self.paths[2])?;
        let is_locked = shm.try_lock(Access::Exclusive, CHECKPOINT)? && shm.try_lock(Access::Exclusive, reader(0))?;
        if !is_locked {
            return Ok(());
        }
        // Read under the locks, which keep the `-wal` from being reset.
        let index = self.index()?;
        let Some(commits) = merge_published(index.end, &*self.wal)? else { return Ok(()) };
        self.wal.sync_data()?;
        if !is_own_file() || !self.may_copy(&index)? {
            return Ok(());
        }
        let publish = |word: usize| shm.0.write_all_at(&index.frames().to_ne_bytes(), word as u64 * 4);
        publish(word::BACKFILL_ATTEMPTED)?;
        commits.backfill(&*self.wal, &*self.database)?;
        // Only after the file's sync, since this allows a reset.
        publish(word::BACKFILLED)
    }
}
