//! Performs the outputs of the production state machine of a takeover, over a machine's link.

use super::link::{Reply, Task};
use super::process::{Context, Process, SOUND};
use super::{requests, standby};
use crate::invariants::Checked;
use highwater_base::Offset;
use highwater_sqlite::handover::machine::FileState;
use highwater_sqlite::handover::machine::claim::ClaimReply;
use highwater_sqlite::handover::machine::takeover::{Cause, Input, Output, Takeover};

/// What the machine's next input comes from.
enum Pending {
    Start,
    Sleep { until: u64 },
    CatchUp,
    Turn,
    Claim { epoch: u64, body: Vec<u8> },
    ApplyUpTo(Offset),
    Nothing,
}

pub(super) struct TakeoverDriver {
    machine: Takeover,
    pending: Pending,
    /// Until when the client repeats the pending request after a temporary failure.
    retry_until: u64,
}

impl TakeoverDriver {
    pub fn new(process: &Process, cx: &Context<'_>) -> Self {
        let machine = Takeover::new(standby::report(process, cx), cx.cluster.now());
        Self { machine, pending: Pending::Start, retry_until: 0 }
    }

    pub fn is_done(&self) -> bool {
        matches!(self.pending, Pending::Nothing)
    }

    pub fn run(&mut self, process: &mut Process, cx: &mut Context<'_>) -> Checked {
        let now = cx.cluster.now();
        let input = match self.pending {
            Pending::Start => {
                cx.cluster.trace.note(now, format_args!("{} begins a takeover", standby::id(process)));
                Input::Start
            }
            Pending::Sleep { until } if now >= until => Input::Woke,
            Pending::Sleep { .. } | Pending::Nothing => return Ok(()),
            _ => {
                let Some(reply) = process.link.take(Task::Follower, now) else { return Ok(()) };
                let Some(input) = self.take_reply(reply, process, cx)? else {
                    self.send(process, cx);
                    return Ok(());
                };
                input
            }
        };
        self.step(input, process, cx);
        Ok(())
    }

    fn step(&mut self, input: Input, process: &mut Process, cx: &mut Context<'_>) {
        let now = cx.cluster.now();
        self.retry_until = now;
        for output in self.machine.step(now, input, &FileState::of(&process.engine)) {
            match output {
                Output::CatchUp => self.pending = Pending::CatchUp,
                Output::RequestTurn => self.pending = Pending::Turn,
                Output::Claim { epoch, retry_ms } => {
                    self.pending = Pending::Claim { epoch, body: standby::claim(epoch, process, cx) };
                    self.retry_until = now + retry_ms;
                }
                Output::ApplyUpTo { end, retry_ms } => {
                    cx.cluster.trace.count("a takeover read on after its claim");
                    self.pending = Pending::ApplyUpTo(end);
                    self.retry_until = now + retry_ms;
                }
                Output::ReportContention => return self.step(failed(Cause::Temporary, process, now), process, cx),
                Output::Sleep { ms } => self.pending = Pending::Sleep { until: now + ms },
                Output::ClearFailure => process.failing_since = None,
                Output::BecomeOwner(claim) => {
                    cx.cluster.trace.note(now, format_args!("{} owns epoch {}", standby::id(process), claim.epoch));
                    process.engine.save_epoch(claim).expect(SOUND);
                    process.took_over_at = now;
                    process.reset_replicator();
                }
                Output::Done(result) => {
                    if let Err(why) = result {
                        cx.cluster.trace.note(now, format_args!("{} gives up: {why:?}", standby::id(process)));
                        cx.cluster.trace.count("a takeover gave up");
                    }
                    self.pending = Pending::Nothing;
                }
                output => unreachable!("the simulator cannot perform {output:?}"),
            }
        }
        self.send(process, cx);
    }

    /// Sends the pending request, if there is one.
    fn send(&self, process: &mut Process, cx: &mut Context<'_>) {
        let request = match &self.pending {
            Pending::Start | Pending::Sleep { .. } | Pending::Nothing => return,
            Pending::CatchUp => return standby::read(None, process, cx),
            Pending::ApplyUpTo(end) => return standby::read(Some(*end), process, cx),
            Pending::Turn => requests::copies(&cx.ledger.stream, standby::request_turn(process, cx)),
            Pending::Claim { epoch, body } => requests::append(&cx.ledger.stream, *epoch, 0, body.clone()),
        };
        process.link.send(cx.cluster, Task::Follower, request, 0);
    }

    /// `None` if the output needs another request.
    fn take_reply(&self, reply: Reply, process: &mut Process, cx: &mut Context<'_>) -> Checked<Option<Input>> {
        let status = match (&self.pending, reply) {
            (Pending::Turn, Reply::Copies(mut update)) if update.lost.is_empty() => {
                return Ok(Some(Input::Turn(update.databases.pop())));
            }
            (Pending::Claim { epoch, .. }, Reply::Written(answer)) => match ClaimReply::of(*epoch, &answer.outcome) {
                Some(reply) => return Ok(Some(Input::Claimed(reply))),
                None => answer.status,
            },
            (pending, Reply::Read(answer)) => {
                let status = answer.status;
                if let Some(read) = answer.done() {
                    standby::apply(&read, process, cx)?;
                    return Ok(match pending {
                        Pending::ApplyUpTo(end) if read.next < *end => None,
                        Pending::ApplyUpTo(_) => Some(Input::Applied { is_complete: true }),
                        _ => Some(Input::Applied { is_complete: read.up_to_date }),
                    });
                }
                status
            }
            _ => 0,
        };
        let now = cx.cluster.now();
        Ok(match status {
            0 | 429 | 500.. if now < self.retry_until => None,
            0 | 429 | 500.. => Some(failed(Cause::Temporary, process, now)),
            _ => Some(failed(Cause::Other, process, now)),
        })
    }
}

fn failed(cause: Cause, process: &mut Process, now: u64) -> Input {
    let since = *process.failing_since.get_or_insert(now);
    Input::Failed { cause, outage_ms: now - since, pause_ms: 0 }
}
