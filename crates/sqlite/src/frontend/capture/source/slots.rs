//! The reader locks of the wal-index. They only make misses rare, and nothing else depends on them.

use super::index::{CHECKPOINT, Index, READERS, WRITE};
use crate::frontend::capture::decide::locks::{Action, Lock};
use crate::frontend::capture::platform::os::{Access, Identity};
use crate::frontend::capture::platform::{Files, Handle, Part};
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// Readers prefer low slots, and the mark of slot 1 is never unused for long.
const SLOTS: [u8; 3] = [4, 3, 2];

/// The locks of [`Lock`]. Dropping it closes its descriptor, which releases them.
pub(crate) struct Slots {
    shm: Arc<dyn Handle>,
    slot: u8,
}

fn reader(slot: u8) -> Range<u64> {
    let byte = READERS.start + u64::from(slot);
    byte..byte + 1
}

impl Slots {
    /// While both are held, the database file does not change and the `-wal` only grows. `None` if there is no
    /// wal-index, or a checkpoint is running.
    pub fn take(files: &dyn Files) -> io::Result<Option<Self>> {
        let Some(shm) = files.open(Part::Index)? else { return Ok(None) };
        let is_locked = shm.try_share(reader(0))? && shm.try_share(reader(SLOTS[0]))?;
        Ok(is_locked.then_some(Self { shm, slot: SLOTS[0] }))
    }

    pub fn id(&self) -> Identity {
        self.shm.id()
    }

    /// Whether a write transaction is running. Some checkpoints take the write lock too.
    pub fn is_writing(&self) -> io::Result<bool> {
        Ok(self.shm.other_lock(WRITE)? != Access::Unlocked && self.shm.other_lock(CHECKPOINT)? == Access::Unlocked)
    }

    /// Returns whether the action succeeded.
    pub fn perform(&mut self, action: Action) -> io::Result<bool> {
        match action {
            Action::Take(Lock::NoReset) => return self.take_unused_slot(),
            Action::Take(Lock::NoBackfill) => self.shm.share(reader(0))?,
            Action::Release(Lock::NoReset) => self.shm.unlock(reader(self.slot))?,
            Action::Release(Lock::NoBackfill) => self.shm.unlock(reader(0))?,
        }
        Ok(true)
    }

    /// Resets and checkpoints mark free slots as unused. Capture writes no mark itself.
    fn take_unused_slot(&mut self) -> io::Result<bool> {
        let index = Index::read(&*self.shm)?;
        for slot in SLOTS {
            if index.is_unused(slot) && self.shm.try_share(reader(slot))? {
                if Index::read(&*self.shm)?.is_unused(slot) {
                    self.slot = slot;
                    return Ok(true);
                }
                self.shm.unlock(reader(slot))?;
            }
        }
        Ok(false)
    }
}
