//! Performs the outputs of the production state machine of a step-down.

use super::link::{Reply, Task};
use super::process::{Context, Process};
use super::requests;
use crate::invariants::Checked;
use highwater_sqlite::handover::machine::FileState;
use highwater_sqlite::handover::machine::step_down::{Input, Lock, Output, StepDown};

/// How often a transaction has the write lock. The simulated ones take no time.
const WRITE_LOCKED_PERCENT: u64 = 20;
/// The read after resigning is rare, so it fails this much more often than other requests.
const PROOF_FAULT_FACTOR: u64 = 25;

/// What the machine's next input comes from.
enum Pending {
    Ready(Input),
    Sleep { until: u64 },
    StreamEnd,
    Nothing,
}

pub(super) struct StepDownDriver {
    machine: StepDown,
    pending: Pending,
}

impl StepDownDriver {
    pub fn new(process: &Process, now: u64) -> Self {
        Self { machine: StepDown::new(now - process.took_over_at), pending: Pending::Ready(Input::Start) }
    }

    pub fn is_done(&self) -> bool {
        matches!(self.pending, Pending::Nothing)
    }

    pub fn holds(&self, lock: Lock) -> bool {
        self.machine.holds(lock)
    }

    /// Runs until it has to wait.
    pub fn run(&mut self, process: &mut Process, cx: &mut Context<'_>) -> Checked {
        let now = cx.cluster.now();
        while let Some(input) = self.next_input(process, now) {
            for output in self.machine.step(now, input, &FileState::of(&process.engine)) {
                self.perform(output, process, cx)?;
            }
        }
        Ok(())
    }

    fn next_input(&self, process: &mut Process, now: u64) -> Option<Input> {
        match self.pending {
            Pending::Ready(input) => Some(input),
            Pending::Sleep { until } => (now >= until).then_some(Input::Woke),
            Pending::StreamEnd => Some(match process.link.take(Task::Follower, now)? {
                Reply::Read(read) => read.done().map_or(Input::Failed, |read| Input::StreamEnd(read.next)),
                _ => Input::Failed,
            }),
            Pending::Nothing => None,
        }
    }

    fn perform(&mut self, output: Output, process: &mut Process, cx: &mut Context<'_>) -> Checked {
        let result = |succeeded| Pending::Ready(if succeeded { Input::Succeeded } else { Input::Failed });
        match output {
            Output::TryLock(Lock::Write) => self.pending = result(!cx.cluster.chance(WRITE_LOCKED_PERCENT)),
            Output::TryLock(Lock::Replicator) => self.pending = result(!process.link.is_waiting(Task::Replicator)),
            // No other process has the file open.
            Output::TryLock(_) | Output::RecoverCommit => self.pending = result(true),
            Output::Resign => {
                let has_resigned = process.engine.resign();
                if has_resigned {
                    cx.cluster.trace.count("a writer stepped down on request");
                    process.reset_replicator();
                }
                self.pending = result(has_resigned);
            }
            Output::ReadStreamEnd if cx.cluster.chance(process.link.fault_percent * PROOF_FAULT_FACTOR) => {
                self.pending = result(false);
            }
            Output::ReadStreamEnd => {
                process.link.send(cx.cluster, Task::Follower, requests::stream_end(&cx.ledger.stream), 0);
                self.pending = Pending::StreamEnd;
            }
            Output::Sleep(pause) => {
                self.pending = Pending::Sleep { until: cx.cluster.now() + (pause.as_millis() as u64).max(1) };
            }
            Output::Push => {
                cx.cluster.trace.count("a step-down waited for unsent commits");
                process.push(cx)?;
            }
            Output::NoteDeposition => {
                cx.cluster.trace.count("a step-down could not rule out another writer");
                process.engine.note_deposition();
            }
            Output::Unlock(Lock::StepDown) if process.engine.is_standby() => process.resolve_all(cx)?,
            Output::Unlock(_) => {}
            Output::Done => self.pending = Pending::Nothing,
            output => unreachable!("the simulator cannot perform {output:?}"),
        }
        Ok(())
    }
}
