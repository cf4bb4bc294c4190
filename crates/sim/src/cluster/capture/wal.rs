//! A model of SQLite's WAL locking, with capture's production lock protocol running against it.
//!
//! Each transaction is one frame. Reading the wal-index and acting on it are separate steps, so capture can be paused
//! anywhere. Source: `walCheckpoint`, `walRestartLog` and `walIndexRecover` in SQLite's `wal.c`.

use highwater_sqlite::capture::locks::{Action, Lock, Locks, Observation};
use std::collections::BTreeSet;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Commit,
    /// By a writer, or by a `RESTART` or `TRUNCATE` checkpoint.
    Reset,
    BeginCheckpoint,
    /// A reader holds the checkpoint back by one frame.
    BeginPartialCheckpoint,
    EndCheckpoint,
    KillCheckpoint,
    Recover,
    /// The follower reads the wal-index and copies the new frames.
    Poll,
    /// The new frames are too large to copy, and stay in the `-wal`.
    PollWithoutCopy,
    /// A transaction holds the write lock, and may yet roll back.
    PollDuringWrite,
    /// The gate copies frames, or the worker logs those that were not copied.
    Read,
    Perform,
    /// No slot has an unused mark.
    FailToLock,
}

use Step::*;

pub const STEPS: [Step; 13] = [
    Commit,
    Reset,
    BeginCheckpoint,
    BeginPartialCheckpoint,
    EndCheckpoint,
    KillCheckpoint,
    Recover,
    Poll,
    PollWithoutCopy,
    PollDuringWrite,
    Read,
    Perform,
    FailToLock,
];

/// It starts after a comparison, with both locks held.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Wal {
    pub frames: u32,
    /// Frames that capture has.
    pub copied: u32,
    pub backfilled: u32,
    attempted: u32,
    is_checkpointing: bool,
    /// The kernel's view of capture's two locks.
    released: [bool; 2],
    is_detached: bool,
    machine: Locks,
    action: Option<Action>,
}

impl Wal {
    fn holds(&self, lock: Lock) -> bool {
        !self.released[lock as usize]
    }

    /// Releases both locks, as capture does when it pauses.
    pub fn detach(&mut self) {
        *self = Self { is_detached: true, released: [true; 2], action: None, ..*self };
    }

    /// Takes both locks for a comparison. Returns `false` while a checkpoint is in the way.
    pub fn attach(&mut self) -> bool {
        if !self.is_checkpointing {
            let Self { frames, backfilled, attempted, .. } = *self;
            *self = Self { frames, copied: frames, backfilled, attempted, ..Self::default() };
        }
        !self.is_checkpointing
    }

    pub fn clear(&mut self) {
        *self = Self { frames: 0, copied: 0, backfilled: 0, attempted: 0, ..*self };
    }

    /// Does nothing if the step is blocked. Fails if a frame is lost or no lock is held.
    pub fn step(&mut self, step: Step) -> Result<(), String> {
        match step {
            Commit => self.frames += 1,
            Reset if self.frames > 0 && self.backfilled == self.frames && !self.holds(Lock::NoReset) => {
                if self.copied < self.frames && !self.is_detached {
                    return Err(format!("a reset overwrites frames that were not copied: {self:?}"));
                }
                self.clear();
            }
            BeginCheckpoint | BeginPartialCheckpoint if !self.is_checkpointing && !self.holds(Lock::NoBackfill) => {
                let target = self.frames.saturating_sub((step == BeginPartialCheckpoint).into());
                if target > self.backfilled {
                    self.attempted = target;
                    self.is_checkpointing = true;
                }
            }
            EndCheckpoint if self.is_checkpointing => {
                self.backfilled = self.attempted;
                self.is_checkpointing = false;
            }
            KillCheckpoint => self.is_checkpointing = false,
            Recover if !self.is_checkpointing => {
                self.backfilled = 0;
                self.attempted = self.frames;
            }
            Poll | PollWithoutCopy | PollDuringWrite if self.action.is_none() => {
                if step == Poll {
                    self.copied = self.frames;
                }
                let Self { frames, backfilled, attempted, copied, .. } = *self;
                let is_first_write = frames == 0 && step == PollDuringWrite;
                self.action = self.machine.step(Observation {
                    frames,
                    backfilled,
                    attempted,
                    is_copied: copied == frames,
                    is_first_write,
                });
            }
            Read => self.copied = self.frames,
            Perform => self.perform(),
            FailToLock if self.action == Some(Action::Take(Lock::NoReset)) => self.action = None,
            _ => {}
        }
        if self.released == [true; 2] && !self.is_detached { Err(format!("no lock is held: {self:?}")) } else { Ok(()) }
    }

    fn perform(&mut self) {
        let Some(action) = self.action else { return };
        match action {
            Action::Take(Lock::NoBackfill) if self.is_checkpointing => return,
            Action::Take(lock) => self.released[lock as usize] = false,
            Action::Release(lock) => self.released[lock as usize] = true,
        }
        self.machine.done(action);
        self.action = None;
    }

    /// Once commits pause, capture must come to rest, and let one checkpoint empty the `-wal`.
    fn check_liveness(mut self) -> Result<(), String> {
        let start = self;
        for application in [&[EndCheckpoint][..], &[BeginCheckpoint, EndCheckpoint], &[Reset]] {
            for step in application.iter().chain([[Perform, Poll]; 8].as_flattened()) {
                self.step(*step)?;
            }
            if self.action.is_some() {
                return Err(format!("the locks keep changing after {start:?}"));
            }
        }
        if self.frames == 0 { Ok(()) } else { Err(format!("the -wal cannot be reset after {start:?}")) }
    }
}

/// Visits every state with up to `frames_max` frames, and returns how many there are.
/// # Errors
/// A state that loses a frame, holds no lock, or blocks checkpoints for good.
pub fn check_capture_locks(frames_max: u32) -> Result<usize, String> {
    let mut unvisited = Vec::new();
    for frames in 0..=frames_max {
        for attempted in 0..=frames {
            let start = |backfilled| Wal { frames, copied: frames, backfilled, attempted, ..Wal::default() };
            unvisited.extend((0..=attempted).map(start));
        }
    }
    let mut visited = BTreeSet::new();
    while let Some(state) = unvisited.pop() {
        if state.frames > frames_max || !visited.insert(state) {
            continue;
        }
        state.check_liveness()?;
        for step in STEPS {
            let mut next = state;
            next.step(step)?;
            unvisited.push(next);
        }
    }
    Ok(visited.len())
}
