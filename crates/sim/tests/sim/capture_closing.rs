//! Adds connections, power loss and the emptying of an idle `-wal` to the model of the lock protocol.
//!
//! Commits are numbered, and a file is the last commit that it has. The steps of emptying are those of `empty_idle_wal`
//! and `Source::empty_wal`. Source: `sqlite3WalClose` in SQLite's `wal.c`.

use highwater_sim::cluster::capture_wal::{self as wal, STEPS, Wal};
use std::collections::{BTreeSet, VecDeque};

const COMMITS_MAX: u32 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Emptying {
    LockIndex,
    RequireLogged,
    Backfill,
    SyncDatabase,
    ResetIndex,
    Truncate,
    SyncWal,
    TakeReaderLocks,
}

use Emptying::*;

const EMPTYING: [Emptying; 8] =
    [LockIndex, RequireLogged, Backfill, SyncDatabase, ResetIndex, Truncate, SyncWal, TakeReaderLocks];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Open,
    /// Or a kill, which leaves the same files under capture's shared lock.
    Close,
    /// By an operator, or by a driver without locks.
    DeleteWal,
    Locks(wal::Step),
    Empty,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    LostFrame,
    IndexWithoutFrames,
    LostAtPowerCut,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    wal: Wal,
    commits: u32,
    /// What a new connection would see.
    visible: u32,
    captured: u32,
    in_file: u32,
    in_synced_file: u32,
    is_truncated: bool,
    /// A power loss could bring back some old frames, which would hide later pages of the file.
    has_unsynced_truncation: bool,
    is_open: bool,
    is_index_locked: bool,
    /// Capture then stops, and logs nothing more.
    is_wal_deleted: bool,
    emptying_at: usize,
}

impl State {
    /// Does nothing if the step is blocked.
    fn step(&mut self, emptying: &[Emptying], step: Step) -> Result<(), Fault> {
        match step {
            Step::Open if !self.is_index_locked => self.is_open = true,
            Step::Close if self.is_open => {
                self.step_locks(wal::Step::KillCheckpoint)?;
                self.is_open = false;
            }
            Step::DeleteWal if !self.is_open && self.emptying_at == 0 => {
                self.is_wal_deleted = true;
                self.visible = self.in_file;
            }
            Step::Locks(step) => self.step_locks(step)?,
            Step::Empty if !self.is_wal_deleted => self.empty(emptying)?,
            _ => {}
        }
        Ok(())
    }

    fn step_locks(&mut self, step: wal::Step) -> Result<(), Fault> {
        use wal::Step::{Commit, FailToLock, Perform, Poll, PollDuringWrite, PollWithoutCopy, Read};
        let is_possible = match step {
            // Emptying holds the queue's lock, but the lock thread may have chosen its action already.
            Poll | PollWithoutCopy | PollDuringWrite | Read => self.emptying_at == 0,
            Perform | FailToLock => true,
            _ => self.is_open,
        };
        if !is_possible {
            return Ok(());
        }
        if step == Commit {
            // After a loss, later commits do not bring the lost ones back.
            self.visible += u32::from(self.visible == self.commits);
            self.commits += 1;
            self.is_truncated = false;
        }
        if self.is_wal_deleted {
            return Ok(());
        }
        self.wal.step(step).map_err(|_| Fault::LostFrame)?;
        let before_wal = self.visible - self.wal.frames;
        if matches!(step, Poll | Read) {
            self.captured = before_wal + self.wal.copied;
        }
        if self.wal.backfilled > 0 && step == wal::Step::EndCheckpoint {
            self.in_file = self.in_file.max(before_wal + self.wal.backfilled);
            self.in_synced_file = self.in_file;
        }
        Ok(())
    }

    fn empty(&mut self, emptying: &[Emptying]) -> Result<(), Fault> {
        let mut next = self.emptying_at + 1;
        match emptying[self.emptying_at] {
            LockIndex if self.is_open => next = 0,
            LockIndex => self.is_index_locked = true,
            RequireLogged if self.captured < self.visible => next = 0,
            RequireLogged => {}
            Backfill => self.in_file = self.visible,
            SyncDatabase => self.in_synced_file = self.in_file,
            ResetIndex if self.captured < self.visible => return Err(Fault::LostFrame),
            ResetIndex => self.wal.clear(),
            Truncate => {
                self.is_truncated = true;
                self.has_unsynced_truncation = true;
            }
            SyncWal => self.has_unsynced_truncation = false,
            TakeReaderLocks => _ = self.wal.attach(),
        }
        self.emptying_at = next % emptying.len();
        self.is_index_locked &= self.emptying_at > 0;
        // Capture can fail, and the power can be cut, after any step.
        if self.is_truncated && self.wal.frames > 0 {
            return Err(Fault::IndexWithoutFrames);
        }
        let may_mix = self.has_unsynced_truncation && self.emptying_at == 0;
        if may_mix || (self.is_truncated && self.in_synced_file < self.visible) {
            return Err(Fault::LostAtPowerCut);
        }
        Ok(())
    }
}

/// Visits every state. Returns their number, and a shortest way to each fault.
fn explore(emptying: &[Emptying]) -> (usize, Vec<(Fault, Vec<Step>)>) {
    use Step::*;
    let steps = [&[Open, Close, DeleteWal, Empty][..], &STEPS.map(Locks)].concat();
    let mut unvisited = VecDeque::from([(State::default(), Vec::new())]);
    let mut visited = BTreeSet::new();
    let mut faults: Vec<(Fault, Vec<Step>)> = Vec::new();
    while let Some((state, way)) = unvisited.pop_front() {
        for &step in &steps {
            let mut next = state;
            let way = || [&way[..], &[step]].concat();
            match next.step(emptying, step) {
                Ok(()) if next != state && next.commits <= COMMITS_MAX && !visited.contains(&next) => {
                    visited.insert(next);
                    unvisited.push_back((next, way()));
                }
                Err(fault) if faults.iter().all(|(known, _)| *known != fault) => faults.push((fault, way())),
                _ => {}
            }
        }
    }
    (visited.len(), faults)
}

#[test]
fn emptying_the_wal_loses_no_commit_in_any_interleaving() {
    let (states, faults) = explore(&EMPTYING);
    println!("{states} states");
    assert_eq!(faults, []);
    assert!(states > 1_000, "the model is stuck after {states} states");
}

#[test]
fn emptying_needs_its_lock_its_check_and_its_syncs() {
    for (omitted, fault) in [
        (LockIndex, Fault::LostFrame),
        (RequireLogged, Fault::LostFrame),
        (SyncDatabase, Fault::LostAtPowerCut),
        (ResetIndex, Fault::IndexWithoutFrames),
        (SyncWal, Fault::LostAtPowerCut),
    ] {
        let emptying = Vec::from_iter(EMPTYING.into_iter().filter(|step| *step != omitted));
        let (_, faults) = explore(&emptying);
        assert!(faults.iter().any(|(found, _)| *found == fault), "without {omitted:?}: {faults:?}");
    }
}
