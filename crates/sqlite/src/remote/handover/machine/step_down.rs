//! Makes an owner a standby on request: it lets the running transaction end, sends every commit, and resigns.
//!
//! ```text
//!   finish the tenure --> stop writers --> send every commit --> stop senders --> resign --> read the stream's end
//! ```
//!
//! If a step stalls, it releases its locks and remains the owner.

use super::{FileState, Lsns};
use crate::remote::handover::policy::{STALL_MS, TENURE_MS_MIN, poll_interval};
use highwater_base::Offset;
use std::time::Duration;

/// The locks of a step-down, in the order in which it takes them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Lock {
    /// Holds new write transactions back.
    Handover,
    /// SQLite's write lock, which the running transaction has.
    Write,
    /// Holds new requests of the replicator back, and `synced()` calls.
    StepDown,
    /// The right to send, which the request in flight has.
    Replicator,
}

const LOCKS: [Lock; 4] = [Lock::Handover, Lock::Write, Lock::StepDown, Lock::Replicator];

/// The result of the last output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Input {
    Start,
    Succeeded,
    Failed,
    /// The end of the stream, as its leader confirms it.
    StreamEnd(Offset),
    Woke,
}

/// What the driver does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Output {
    /// Results in `Succeeded` or `Failed`.
    TryLock(Lock),
    /// Finish or undo the commit of a process that died. Results in `Succeeded` or `Failed`.
    RecoverCommit,
    /// Call `Engine::resign`. Results in `Succeeded` or `Failed`.
    Resign,
    /// Results in `StreamEnd` or `Failed`.
    ReadStreamEnd,
    /// Results in `Woke`.
    Sleep(Duration),
    /// Make the replicator send now.
    Push,
    /// Call `Engine::note_deposition`.
    NoteDeposition,
    Unlock(Lock),
    Done,
}

#[derive(Debug, Clone, Copy)]
enum State {
    New {
        tenure_ms: u64,
    },
    FinishingTenure,
    Locking {
        lock: Lock,
        since_ms: u64,
    },
    Recovering,
    /// The backlog has not shrunk since that time.
    Sending {
        pending_bytes: u64,
        since_ms: u64,
    },
    Resigning,
    Proving,
    Done,
}

/// One step-down.
#[derive(Debug)]
pub struct StepDown {
    state: State,
    held: Vec<Lock>,
    lsns: Lsns,
}

impl StepDown {
    /// `tenure_ms` is the time since the database took the stream over.
    #[must_use]
    pub fn new(tenure_ms: u64) -> Self {
        Self { state: State::New { tenure_ms }, held: Vec::new(), lsns: Lsns::default() }
    }

    /// Whether it has taken the lock, and not released it.
    #[must_use]
    pub fn holds(&self, lock: Lock) -> bool {
        self.held.contains(&lock)
    }

    /// # Panics
    /// If `input` is not a result of the last output.
    pub fn step(&mut self, now_ms: u64, input: Input, file: &FileState) -> Vec<Output> {
        self.lsns.advance(file);
        match (self.state, input) {
            (State::New { tenure_ms }, Input::Start) if tenure_ms < TENURE_MS_MIN => {
                self.state = State::FinishingTenure;
                vec![Output::Sleep(Duration::from_millis(TENURE_MS_MIN - tenure_ms))]
            }
            (State::New { .. }, Input::Start) | (State::FinishingTenure, Input::Woke) => {
                self.lock(now_ms, Lock::Handover)
            }
            (State::Locking { lock, .. }, Input::Succeeded) => self.on_locked(now_ms, lock, file),
            // The holders of these two finish by themselves. Another handover has the other two.
            (State::Locking { lock: Lock::Write | Lock::Replicator, since_ms }, Input::Failed) => {
                self.wait(now_ms, since_ms)
            }
            (State::Locking { lock, .. }, Input::Woke) => vec![Output::TryLock(lock)],
            (State::Locking { .. } | State::Recovering | State::Resigning, Input::Failed) => self.end(),
            (State::Recovering, Input::Succeeded) => self.send(now_ms, file),
            (State::Sending { pending_bytes, .. }, Input::Woke) if file.pending_bytes() < pending_bytes => {
                self.send(now_ms, file)
            }
            (State::Sending { since_ms, .. }, Input::Woke) => self.wait(now_ms, since_ms),
            (State::Resigning, Input::Succeeded) => {
                assert_eq!(file.pending_bytes(), 0, "an owner resigns only once the stream has all its commits");
                assert_eq!(file.progress.epoch, 0, "an owner that has resigned keeps no epoch");
                self.state = State::Proving;
                vec![Output::ReadStreamEnd]
            }
            // This is the proof of ownership for every read so far. The next writer waits until it is done.
            (State::Proving, Input::StreamEnd(end)) if end == file.progress.stream_end => self.end(),
            (State::Proving, Input::StreamEnd(_) | Input::Failed) => {
                [vec![Output::NoteDeposition], self.end()].concat()
            }
            (state, input) => panic!("a step-down cannot take {input:?} in {state:?}"),
        }
    }

    fn lock(&mut self, now_ms: u64, lock: Lock) -> Vec<Output> {
        self.state = State::Locking { lock, since_ms: now_ms };
        vec![Output::TryLock(lock)]
    }

    fn on_locked(&mut self, now_ms: u64, lock: Lock, file: &FileState) -> Vec<Output> {
        self.held.push(lock);
        match lock {
            Lock::Handover => self.lock(now_ms, Lock::Write),
            Lock::Write => {
                self.state = State::Recovering;
                vec![Output::RecoverCommit]
            }
            Lock::StepDown => self.lock(now_ms, Lock::Replicator),
            // The replicator was fenced meanwhile, and has stepped down.
            Lock::Replicator if file.is_standby => self.end(),
            Lock::Replicator => {
                assert_eq!(self.held, LOCKS, "an owner resigns only while nothing can commit or send");
                self.state = State::Resigning;
                vec![Output::Resign]
            }
        }
    }

    fn send(&mut self, now_ms: u64, file: &FileState) -> Vec<Output> {
        let pending_bytes = file.pending_bytes();
        if pending_bytes == 0 {
            return self.lock(now_ms, Lock::StepDown);
        }
        self.state = State::Sending { pending_bytes, since_ms: now_ms };
        vec![Output::Push, Output::Sleep(poll_interval(Duration::ZERO))]
    }

    fn wait(&mut self, now_ms: u64, since_ms: u64) -> Vec<Output> {
        let waited_ms = now_ms.saturating_sub(since_ms);
        if waited_ms >= STALL_MS {
            return self.end();
        }
        vec![Output::Sleep(poll_interval(Duration::from_millis(waited_ms)))]
    }

    fn end(&mut self) -> Vec<Output> {
        self.state = State::Done;
        // `Handover` goes before the write lock, whose next holder may want the stream back.
        let order = [Lock::Handover, Lock::Replicator, Lock::StepDown, Lock::Write];
        let held = std::mem::take(&mut self.held);
        order.into_iter().filter(|lock| held.contains(lock)).map(Output::Unlock).chain([Output::Done]).collect()
    }
}
