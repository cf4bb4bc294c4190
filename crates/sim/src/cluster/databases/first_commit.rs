//! Performs the outputs of the production state machine with which a file without a role claims its stream. Each start
//! of capture runs it too.

use super::link::{Reply, Task};
use super::process::{Context, Process, SOUND};
use super::{requests, standby};
use crate::invariants::{Checked, Invariant, hold};
use highwater_sqlite::handover::machine::FileState;
use highwater_sqlite::handover::machine::claim::ClaimReply;
use highwater_sqlite::handover::machine::first_commit::{FirstCommit, Input, Output};

/// What the machine's next input comes from.
enum Pending {
    Start,
    Head,
    Turn,
    Claim { epoch: u64, body: Vec<u8> },
    Nothing,
}

pub(super) struct FirstCommitDriver {
    machine: FirstCommit,
    pending: Pending,
    /// Until when the client repeats the pending request after a temporary failure.
    retry_until: u64,
    /// The commits that were acknowledged when it began.
    commits_before: u64,
    /// Whether the transaction may commit, once that is decided.
    pub verdict: Option<bool>,
}

impl FirstCommitDriver {
    pub fn new(process: &Process, cx: &Context<'_>) -> Self {
        Self {
            machine: FirstCommit::new(standby::report(process, cx), cx.cluster.now()),
            pending: Pending::Start,
            retry_until: 0,
            commits_before: cx.ledger.history.len() as u64,
            verdict: None,
        }
    }

    pub fn run(&mut self, process: &mut Process, cx: &mut Context<'_>) -> Checked {
        let now = cx.cluster.now();
        if let Pending::Start = self.pending {
            return self.step(Input::Start, process, cx);
        }
        let Some(reply) = process.link.take(Task::Follower, now) else { return Ok(()) };
        match self.interpret(reply) {
            Ok(input) => self.step(input, process, cx),
            Err(0 | 429 | 500..) if now < self.retry_until => {
                self.send(process, cx);
                Ok(())
            }
            Err(_) => self.step(Input::Failed, process, cx),
        }
    }

    /// The input, or the status of a failure.
    fn interpret(&self, reply: Reply) -> Result<Input, u16> {
        match (&self.pending, reply) {
            (Pending::Head, Reply::Head(head)) => {
                let status = head.answer.status;
                head.answer.done().map(|head| Input::Head(head.next)).ok_or(status)
            }
            (Pending::Turn, Reply::Copies(mut update)) if update.lost.is_empty() => {
                Ok(Input::Turn(update.databases.pop()))
            }
            (Pending::Claim { epoch, .. }, Reply::Written(answer)) => {
                ClaimReply::of(*epoch, &answer.outcome).map(Input::Claimed).ok_or(answer.status)
            }
            _ => Err(0),
        }
    }

    fn step(&mut self, input: Input, process: &mut Process, cx: &mut Context<'_>) -> Checked {
        let now = cx.cluster.now();
        self.retry_until = now;
        for output in self.machine.step(now, input, &FileState::of(&process.engine)) {
            match output {
                Output::ReadHead { retry_ms } => {
                    self.pending = Pending::Head;
                    self.retry_until = now + retry_ms;
                }
                Output::RequestTurn => self.pending = Pending::Turn,
                Output::Claim { epoch, retry_ms } => {
                    self.pending = Pending::Claim { epoch, body: standby::claim(epoch, process, cx) };
                    self.retry_until = now + retry_ms;
                }
                Output::BecomeOwner(claim) => {
                    cx.cluster.trace.count("a first commit claimed the stream");
                    let last_lsn = process.engine.progress().last_lsn;
                    hold(Invariant::OwnersHaveSynced, last_lsn >= self.commits_before, || {
                        format!("an owner has {last_lsn} of {} acknowledged commits", self.commits_before)
                    })?;
                    process.engine.save_epoch(claim).expect(SOUND);
                    process.engine.leave_standby();
                    process.reset_replicator();
                }
                Output::LeaveStandby => {
                    cx.cluster.trace.count("a first commit went ahead without the server");
                    // While it is a standby, so that the replicator has to claim.
                    process.reset_replicator();
                    process.engine.leave_standby();
                }
                Output::Done(result) => {
                    if result.is_err() {
                        cx.cluster.trace.count("a first commit was refused as stale");
                    }
                    self.pending = Pending::Nothing;
                    self.verdict = Some(result.is_ok());
                }
                output => unreachable!("the simulator cannot perform {output:?}"),
            }
        }
        self.send(process, cx);
        Ok(())
    }

    fn send(&self, process: &mut Process, cx: &mut Context<'_>) {
        let request = match &self.pending {
            Pending::Start | Pending::Nothing => return,
            Pending::Head => requests::head(&cx.ledger.stream),
            Pending::Turn => requests::copies(&cx.ledger.stream, standby::request_turn(process, cx)),
            Pending::Claim { epoch, body } => requests::append(&cx.ledger.stream, *epoch, 0, body.clone()),
        };
        process.link.send(cx.cluster, Task::Follower, request, 0);
    }
}
