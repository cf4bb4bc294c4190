//! Follows the stream and changes its writer, in the order of the extension's threads. The decisions are production's:
//! the leader's roster, `handover::policy`, and the engine's.

use super::link::{Reply, Task};
use super::process::{Context, Process, SOUND};
use super::requests;
use crate::database::lineage;
use crate::invariants::{Checked, Invariant};
use highwater_api::copies::{Cursor, Exchange, Intent, Report, Role, View, WAIT_MS_MAX};
use highwater_base::Offset;
use highwater_client::{ReadResponse, Written};
use highwater_sqlite::batch::{Claim, encode_claim};
use highwater_sqlite::engine::ClaimWon;
use highwater_sqlite::handover::CatchUp;
use highwater_sqlite::handover::policy::{Step, TENURE_MS_MIN, Turn, is_asked_to_resign};
use highwater_sqlite::outbox::schema::Stamp;

const READ_BYTES: u64 = 128 << 10;

#[derive(Debug, Default)]
enum Phase {
    #[default]
    Steady,
    Asking(Turn),
    Claiming(u64),
    /// It reads up to the end of its claim.
    Claimed {
        epoch: u64,
        end: Offset,
    },
    /// It has stepped down on request, and checks that no other writer came first.
    Proving,
}

#[derive(Debug, Default)]
pub(super) struct Switch {
    phase: Phase,
    watcher: Option<u64>,
    cursors: Vec<Cursor>,
    pub view: View,
    took_over_at: u64,
}

fn id(process: &Process) -> String {
    Stamp::source_of(process.engine.binding().lineage)
}

impl Switch {
    /// A write transaction wants to begin on a standby.
    pub fn request(&mut self, process: &Process, now: u64) {
        if matches!(self.phase, Phase::Steady) && process.engine.is_standby() {
            self.phase = Phase::Asking(Turn::new(now));
        }
    }

    pub fn is_steady(&self) -> bool {
        matches!(self.phase, Phase::Steady)
    }

    fn is_resigning(&self, process: &Process, now: u64) -> bool {
        now >= self.took_over_at + TENURE_MS_MIN
            && is_asked_to_resign(&self.view, &id(process), process.engine.progress().epoch)
    }

    pub fn may_write(&self, process: &Process, now: u64) -> bool {
        !process.engine.is_standby() && !self.is_resigning(process, now)
    }

    fn exchange(&self, process: &Process, intent: Intent, cx: &Context<'_>) -> Exchange {
        let progress = process.engine.progress();
        let report = Report {
            path: cx.ledger.stream.url.clone(),
            id: id(process),
            incarnation: cx.ledger.stream.incarnation.get(),
            role: Role::Failover,
            intent,
            epoch: progress.epoch,
            switching: !self.is_steady(),
            offset: progress.stream_end.0,
            unsent: progress.epoch > 0 && progress.acknowledged < progress.confirmed_end,
            ..Report::default()
        };
        Exchange { reports: vec![report], wait_ms: WAIT_MS_MAX, ..Exchange::default() }
    }

    pub fn run(&mut self, process: &mut Process, cx: &mut Context<'_>) -> Checked {
        self.watch(process, cx);
        if let Some(reply) = process.link.take(Task::Follower, cx.cluster.now()) {
            self.take_reply(reply, process, cx)?;
        }
        if process.link.is_waiting(Task::Follower) {
            return Ok(());
        }
        self.send(process, cx);
        Ok(())
    }

    fn watch(&mut self, process: &mut Process, cx: &mut Context<'_>) {
        match process.link.take(Task::Watcher, cx.cluster.now()) {
            Some(Reply::Copies(mut update)) => {
                self.cursors = update.cursors;
                self.view = update.databases.pop().unwrap_or_default();
            }
            Some(_) => {
                self.cursors.clear();
                self.view = View::default();
            }
            None => {}
        }
        if !process.link.is_waiting(Task::Watcher) {
            let watcher = Some(*self.watcher.get_or_insert_with(|| cx.cluster.next_token()));
            let exchange =
                Exchange { watcher, cursors: self.cursors.clone(), ..self.exchange(process, Intent::Stay, cx) };
            process.link.send(cx.cluster, Task::Watcher, requests::copies(&cx.ledger.stream, exchange), 0);
        }
    }

    fn send(&mut self, process: &mut Process, cx: &mut Context<'_>) {
        let engine = process.engine.clone();
        let progress = engine.progress();
        let stream = &cx.ledger.stream;
        let read_to = |end: Offset| {
            let from = CatchUp::begin(&engine).expect(SOUND).next();
            requests::read(stream, from, end.since(from).min(READ_BYTES))
        };
        let request = match self.phase {
            Phase::Asking(_) => requests::copies(stream, self.exchange(process, Intent::Write, cx)),
            Phase::Claiming(epoch) => {
                let nonce = lineage(&mut cx.cluster.random);
                let claim =
                    Claim { epoch, nonce, lineage: engine.binding().lineage, base_lsn: progress.acknowledged_lsn };
                requests::append(stream, epoch, 0, encode_claim(&claim))
            }
            Phase::Claimed { end, .. } => read_to(end),
            _ if engine.is_standby() && self.view.offset > progress.stream_end.0 => read_to(Offset(u64::MAX)),
            _ if self.is_resigning(process, cx.cluster.now()) && engine.resign() => {
                cx.cluster.trace.count("a writer stepped down on request");
                process.reset_replicator();
                self.phase = Phase::Proving;
                requests::read(stream, progress.stream_end, 1)
            }
            _ => return,
        };
        process.link.send(cx.cluster, Task::Follower, request, 0);
    }

    fn take_reply(&mut self, reply: Reply, process: &mut Process, cx: &mut Context<'_>) -> Checked {
        let now = cx.cluster.now();
        let request = self.exchange(process, Intent::Write, cx).reports.remove(0);
        match (&mut self.phase, reply) {
            (Phase::Proving, reply) => {
                let read = if let Reply::Read(read) = reply { read.done() } else { None };
                if read.is_none_or(|read| !read.body.is_empty()) {
                    process.engine.note_deposition();
                }
                self.phase = Phase::Steady;
                // It reports at once.
                process.link.abandon(Task::Watcher);
                process.resolve_all(cx)?;
            }
            (Phase::Asking(turn), Reply::Copies(update)) => {
                let view = update.databases.first();
                match turn.next(&request, view, now) {
                    Step::Claim => self.phase = Phase::Claiming(view.map_or(0, |view| view.epoch) + 1),
                    Step::GiveUp => self.phase = Phase::Steady,
                    _ => {}
                }
            }
            (Phase::Claiming(epoch), reply) => {
                let written = if let Reply::Written(written) = reply { written.done() } else { None };
                let range = if let Some(Written::Receipt(receipt)) = written { receipt.range } else { None };
                self.phase =
                    range.map_or(Phase::Asking(Turn::new(now)), |(_, end)| Phase::Claimed { epoch: *epoch, end });
            }
            (_, Reply::Read(read)) => read.done().map_or(Ok(()), |read| apply(&read, process, cx))?,
            _ => {}
        }
        let progress = process.engine.progress();
        if let Phase::Claimed { epoch, end } = self.phase
            && progress.stream_end == end
        {
            cx.cluster.trace.note(now, format_args!("{} owns epoch {epoch}", id(process)));
            process
                .engine
                .save_epoch(ClaimWon { epoch, stream_end: end, resume: progress.acknowledged, next_seq: 1 })
                .expect(SOUND);
            process.reset_replicator();
            self.phase = Phase::Steady;
            self.took_over_at = now;
        }
        Ok(())
    }
}

fn apply(read: &ReadResponse, process: &mut Process, cx: &mut Context<'_>) -> Checked {
    let engine = process.engine.clone();
    let mut round = CatchUp::begin(&engine).expect(SOUND);
    round.push(&read.body).map_err(|fault| Invariant::StandbyCatchesUp.violation(fault.to_string()))?;
    process.reload(cx)?;
    // The relay's thread runs during a round, when the new commits look unacknowledged.
    process.run_relay(cx)?;
    process.run_relay(cx)?;
    round.finish().expect(SOUND);
    process.reload(cx)
}
