//! Decides which of SQLite's reader locks capture holds. It does no I/O.
//!
//! A reset of the `-wal` overwrites frames, and SQLite resets only a `-wal` that is completely checkpointed. Beside a
//! quick writer, capture holds at least one [`Lock`], so no frame is overwritten before it is copied.

/// A shared lock on one of the wal-index's reader slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lock {
    /// A slot whose read mark is unused. Checkpoints finish, but the `-wal` cannot be reset.
    NoReset,
    /// Slot 0. Checkpoints copy nothing, but a completely checkpointed `-wal` can be reset.
    NoBackfill,
}

/// What the driver does next. It reports success to [`Locks::done`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    /// Taking `NoBackfill` waits for a running checkpoint. Taking `NoReset` fails if no slot is free.
    Take(Lock),
    /// Releasing always succeeds.
    Release(Lock),
}

/// The wal-index, read after the last action.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Observation {
    /// Published frames (`mxFrame`).
    pub frames: u32,
    /// Frames that are in the database file (`nBackfill`).
    pub backfilled: u32,
    /// Frames that the latest checkpoint set out to copy (`nBackfillAttempted`).
    pub attempted: u32,
    /// Capture no longer needs any of these frames to stay in the `-wal`.
    pub is_copied: bool,
    /// A transaction is writing to an empty `-wal`. If it is large, a checkpoint follows its commit at once.
    pub is_first_write: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Held {
    /// Both, at the start. That slot's read mark may limit checkpoints, so it is not kept.
    #[default]
    Initial,
    Both,
    Only(Lock),
}

/// The lock protocol. It starts with both locks held, and every checkpointed frame copied.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Locks {
    held: Held,
    /// The last attempt that was waited for. One whose process died never finishes.
    awaited: u32,
}

impl Locks {
    /// The next action, or `None` until the wal-index changes or more is copied.
    pub fn step(&mut self, seen: Observation) -> Option<Action> {
        let is_checkpointed = seen.backfilled >= seen.frames && !seen.is_first_write;
        let may_reset = is_checkpointed && seen.is_copied;
        match self.held {
            Held::Initial => Some(Action::Release(Lock::NoReset)),
            Held::Both if may_reset => Some(Action::Release(Lock::NoReset)),
            Held::Both => Some(Action::Release(Lock::NoBackfill)),
            Held::Only(Lock::NoBackfill) => {
                self.awaited = 0;
                (!is_checkpointed).then_some(Action::Take(Lock::NoReset))
            }
            Held::Only(Lock::NoReset) => {
                // Waiting behind the checkpoint gives the best chance to switch before the next commit.
                let is_finishing = seen.is_copied && seen.attempted == seen.frames && seen.attempted != self.awaited;
                if is_finishing {
                    self.awaited = seen.attempted;
                }
                (may_reset || is_finishing).then_some(Action::Take(Lock::NoBackfill))
            }
        }
    }

    /// Records an action that succeeded.
    pub fn done(&mut self, action: Action) {
        self.held = match action {
            Action::Take(_) => Held::Both,
            Action::Release(Lock::NoReset) => Held::Only(Lock::NoBackfill),
            Action::Release(Lock::NoBackfill) => Held::Only(Lock::NoReset),
        };
    }

    /// Whether this lock is held.
    #[must_use]
    pub fn holds(&self, lock: Lock) -> bool {
        !matches!(self.held, Held::Only(other) if other != lock)
    }
}
