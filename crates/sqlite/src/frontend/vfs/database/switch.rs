//! Changes the writer of an open database with the role `failover`, between two transactions.

use super::Database;
use super::incoming::{Applied, LockHolder};
use crate::frontend::vfs::failure::Failure;
use crate::frontend::vfs::locks::ConnectionId;
use crate::local::engine::{Role, wall};
use crate::local::shared::{Guard, Lock, Word};
use crate::remote::handover::copies;
use crate::remote::handover::machine::FileState;
use crate::remote::handover::machine::step_down::{self, Input, Output, StepDown};
use crate::remote::handover::policy::{STALL_MS, WAIT_MS_MAX, poll_interval};
use crate::remote::handover::standby::Standby;
use crate::remote::replicator::Replication;
use crate::sys::ffi::code;
use crate::sys::guard::lock;
use highwater_api::copies::Report;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

/// Threads whose reads are remembered. Only threads that end without a `synced()` call add up.
const READERS_MAX: usize = 4_096;

/// `PRAGMA highwater_takeover`: when a connection's write transaction makes a standby the writer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Takeover {
    #[default]
    Always,
    /// Only if the database has no live writer.
    Vacant,
    Never,
}

#[derive(Default)]
pub(super) struct SwitchState {
    pub takeovers: Mutex<BTreeMap<ConnectionId, Takeover>>,
    /// `Engine::depositions` at each thread's first read as the owner since its last `synced()` call.
    readers: Mutex<HashMap<ThreadId, u64>>,
    /// `Engine::depositions` at the last `synced()` call that covered the reads of other threads.
    reported: AtomicU64,
}

impl Database {
    pub(crate) fn takeover(&self, connection: ConnectionId) -> Takeover {
        lock(&self.switch.takeovers).get(&connection).copied().unwrap_or_default()
    }

    pub(crate) fn set_takeover(&self, connection: ConnectionId, takeover: Takeover) {
        lock(&self.switch.takeovers).insert(connection, takeover);
    }

    /// The application begins a read on this thread.
    pub(crate) fn note_read(&self) {
        if self.engine.role() != Role::Failover {
            return;
        }
        let depositions = self.engine.depositions();
        if self.engine.is_standby() {
            return;
        }
        let mut readers = lock(&self.switch.readers);
        if readers.len() >= READERS_MAX {
            // One stays, for the calls of the forgotten threads.
            let reported = self.switch.reported.load(SeqCst);
            let oldest = readers.drain().filter(|(_, mark)| *mark >= reported).min_by_key(|(_, mark)| *mark);
            readers.extend(oldest);
        }
        readers.entry(thread::current().id()).or_insert(depositions);
    }

    /// `Engine::depositions` as of the reads that this thread's `synced()` call covers.
    pub(crate) fn take_read_mark(&self) -> u64 {
        if self.engine.role() != Role::Failover {
            return self.engine.depositions();
        }
        let mut readers = lock(&self.switch.readers);
        readers.remove(&thread::current().id()).unwrap_or_else(|| {
            // An async program reads on one thread and waits on another.
            let now = self.engine.depositions();
            let reported = self.switch.reported.swap(now, SeqCst);
            if reported == now {
                return now;
            }
            readers.values().copied().filter(|mark| *mark >= reported).min().unwrap_or(now)
        })
    }

    /// Holds a write transaction back during a change of writer, which does not count toward its busy timeout.
    pub(super) fn await_handover(&self, connection: ConnectionId) -> Result<(), Failure> {
        let is_over = || !self.engine.shared.is_locked(Lock::Handover);
        if is_over() || !self.locks.read(|locks| locks.is_reading(connection)) {
            return Ok(());
        }
        let timeout_ms = if self.takeover(connection) == Takeover::Always { WAIT_MS_MAX } else { 0 };
        poll(timeout_ms, || is_over().then_some(())).ok_or_else(|| Failure::code(code::BUSY))
    }

    /// Prepares a standby for a write transaction. Returns whether that has outdated the transaction's snapshot.
    pub(super) fn prepare_standby(&self, standby: &Standby, connection: ConnectionId) -> bool {
        if self.engine.role() != Role::Failover {
            return standby.catch_up(None);
        }
        let takes_over = match self.takeover(connection) {
            Takeover::Always => true,
            Takeover::Vacant => self.engine.is_vacant(),
            Takeover::Never => false,
        };
        let before = self.engine.last_lsn();
        // After a failure the transaction can still read. Its commit fails.
        takes_over && standby.acquire(&copies::identify(&self.engine)).is_err() && self.engine.last_lsn() > before
    }

    /// Tries to make a standby the writer, without a transaction.
    pub(crate) fn promote(&self) -> Result<Applied, Failure> {
        let _holder = poll(STALL_MS, || self.lock_for_writing().ok()).map_or_else(|| self.lock_for_writing(), Ok)?;
        if self.check_wal()?.is_none() {
            return Ok(Applied::NoIndex);
        }
        if let Some(standby) = self.standby() {
            // The status has the reason for a failure.
            let _failed = standby.acquire(&Report { planned: true, ..copies::identify(&self.engine) });
        }
        Ok(Applied::Done)
    }

    /// Lets the running transaction end, sends every commit, and becomes a standby, unless one of those stalls.
    pub(crate) fn hand_over(&self, reader: &Standby, replication: &Replication) {
        let engine = &self.engine;
        let started = Instant::now();
        let mut machine = StepDown::new(wall().0.abs_diff(engine.shared.get(Word::TookOverAt)));
        let mut step = |input| machine.step(started.elapsed().as_millis() as u64, input, &FileState::of(engine));
        let result = |succeeded| if succeeded { Input::Succeeded } else { Input::Failed };
        // Guards, so that a panic releases the locks too.
        let mut held = Vec::new();
        let mut outputs = VecDeque::from(step(Input::Start));
        while let Some(output) = outputs.pop_front() {
            let input = match output {
                Output::TryLock(lock) => match self.try_step_down_lock(lock) {
                    Some(guard) => {
                        held.push((lock, guard));
                        Input::Succeeded
                    }
                    None => Input::Failed,
                },
                Output::RecoverCommit => result(self.recover_commit().is_ok()),
                Output::Resign => result(engine.resign()),
                Output::ReadStreamEnd => reader.confirmed_end().map_or(Input::Failed, Input::StreamEnd),
                Output::Sleep(pause) => {
                    thread::sleep(pause);
                    Input::Woke
                }
                Output::Push => {
                    replication.push();
                    continue;
                }
                Output::NoteDeposition => {
                    engine.note_deposition();
                    continue;
                }
                Output::Unlock(lock) => {
                    held.retain(|(held, _)| *held != lock);
                    continue;
                }
                Output::Done => break,
            };
            outputs.extend(step(input));
        }
    }

    fn try_step_down_lock(&self, lock: step_down::Lock) -> Option<StepDownGuard<'_>> {
        let shared = |lock| self.engine.shared.try_lock(lock).map(|_guard| StepDownGuard::Shared { _guard });
        match lock {
            step_down::Lock::Handover => shared(Lock::Handover),
            step_down::Lock::Write => self.lock_for_writing().ok().map(|_holder| StepDownGuard::Write { _holder }),
            step_down::Lock::StepDown => shared(Lock::StepDown),
            step_down::Lock::Replicator => shared(Lock::Replicator),
        }
    }
}

/// Releases a lock of a step-down when it is dropped.
enum StepDownGuard<'a> {
    Shared { _guard: Guard<'a> },
    Write { _holder: LockHolder<'a> },
}

fn poll<T>(timeout_ms: u64, mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
    let started = Instant::now();
    loop {
        let result = attempt();
        if result.is_some() || started.elapsed() >= Duration::from_millis(timeout_ms) {
            return result;
        }
        thread::sleep(poll_interval(started.elapsed()));
    }
}
