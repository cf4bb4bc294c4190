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
    Close,
    Kill,
    /// By an operator, or by a driver without locks.
    DeleteWal,
    Locks(wal::Step),
    Empty,
    DropSharedLock,
    /// Capture finds its `-wal` gone.
    Notice,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    LostFrame,
    IndexWithoutFrames,
    LostAtPowerCut,
    /// The stream's next commit undoes one that it has.
    RolledBack,
    /// A commit is no restore point.
    Merged,
}

#[derive(Clone, Copy)]
struct Design<'a> {
    emptying: &'a [Emptying],
    /// While a connection lasts, so that its close removes the `-wal`. Capture then goes on with a comparison.
    drops_shared_lock: bool,
}

const CURRENT: Design<'_> = Design { emptying: &EMPTYING, drops_shared_lock: false };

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
    has_dropped_lock: bool,
    /// The last commit of a deleted `-wal`, which capture can still read.
    unlinked: Option<u32>,
    emptying_at: usize,
}

impl State {
    /// Does nothing if the step is blocked.
    fn step(&mut self, design: Design<'_>, step: Step) -> Result<(), Fault> {
        match step {
            Step::Open if !self.is_index_locked => self.is_open = true,
            Step::Close | Step::Kill if self.is_open => {
                self.step_locks(wal::Step::KillCheckpoint)?;
                self.is_open = false;
                // The last connection ignores reader locks once it has the database's exclusive lock.
                if step == Step::Close && self.has_dropped_lock {
                    self.in_file = self.visible;
                    self.in_synced_file = self.visible;
                    self.unlinked.get_or_insert(self.visible);
                }
            }
            Step::DeleteWal if !self.is_open && self.emptying_at == 0 => {
                self.unlinked.get_or_insert(self.visible);
                self.visible = self.in_file;
            }
            Step::Locks(step) => self.step_locks(step)?,
            Step::Empty if self.unlinked.is_none() && !self.has_dropped_lock => self.empty(design)?,
            Step::DropSharedLock if design.drops_shared_lock && self.is_open => self.has_dropped_lock = true,
            // With the shared lock, no close explains that, so capture stops and logs nothing more.
            Step::Notice if self.has_dropped_lock => self.compare()?,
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
        if self.unlinked.is_some() {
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

    fn empty(&mut self, design: Design<'_>) -> Result<(), Fault> {
        let mut next = self.emptying_at + 1;
        match design.emptying[self.emptying_at] {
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
        self.emptying_at = next % design.emptying.len();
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

    /// Drains the deleted `-wal`, locks again, and logs the file as one commit and any new frames as they are.
    fn compare(&mut self) -> Result<(), Fault> {
        let Some(drained) = self.unlinked.take() else { return Ok(()) };
        if self.visible < self.captured {
            return Err(Fault::RolledBack);
        }
        if self.in_file > drained + 1 {
            return Err(Fault::Merged);
        }
        self.wal = Wal::default();
        self.wal.frames = self.visible - self.in_file;
        self.wal.attach();
        self.captured = self.visible;
        self.commits = self.visible;
        self.has_dropped_lock = false;
        Ok(())
    }
}

/// Visits every state. Returns their number, and a shortest way to each fault.
fn explore(design: Design<'_>) -> (usize, Vec<(Fault, Vec<Step>)>) {
    use Step::*;
    let steps = [&[Open, Close, Kill, DeleteWal, Empty, DropSharedLock, Notice][..], &STEPS.map(Locks)].concat();
    let mut unvisited = VecDeque::from([(State::default(), Vec::new())]);
    let mut visited = BTreeSet::new();
    let mut faults: Vec<(Fault, Vec<Step>)> = Vec::new();
    while let Some((state, way)) = unvisited.pop_front() {
        for &step in &steps {
            let mut next = state;
            let way = || [&way[..], &[step]].concat();
            match next.step(design, step) {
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
    let (states, faults) = explore(CURRENT);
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
        let (_, faults) = explore(Design { emptying: &emptying, ..CURRENT });
        assert!(faults.iter().any(|(found, _)| *found == fault), "without {omitted:?}: {faults:?}");
    }
}

#[test]
fn dropping_the_shared_lock_rolls_the_stream_back_and_merges_commits() {
    use Step::*;
    let (commit, poll) = (Locks(wal::Step::Commit), Locks(wal::Step::Poll));
    let design = Design { drops_shared_lock: true, ..CURRENT };
    let (_, faults) = explore(design);
    for (fault, way) in [
        (Fault::RolledBack, &[Open, DropSharedLock, commit, poll, Kill, DeleteWal, Notice][..]),
        (Fault::Merged, &[Open, DropSharedLock, Close, Open, commit, commit, Close, Notice]),
    ] {
        let mut state = State::default();
        assert_eq!(way.iter().try_for_each(|step| state.step(design, *step)), Err(fault));
        assert!(faults.iter().any(|(found, _)| *found == fault), "{faults:?}");
    }
}
