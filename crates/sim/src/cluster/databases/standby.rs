//! What a copy of a database reports to the server, and how a standby reads and applies its stream.

use super::link::Task;
use super::process::{Context, Process, SOUND};
use super::requests;
use crate::database::lineage;
use crate::invariants::{Checked, Invariant};
use highwater_api::copies::{Exchange, Intent, Report, Role};
use highwater_base::Offset;
use highwater_client::ReadResponse;
use highwater_sqlite::batch::{Claim, encode_claim};
use highwater_sqlite::handover::CatchUp;
use highwater_sqlite::handover::machine::takeover::TURN_POLL_MS;
use highwater_sqlite::outbox::schema::Stamp;

const READ_BYTES: u64 = 128 << 10;

pub(super) fn id(process: &Process) -> String {
    Stamp::source_of(process.engine.binding().lineage)
}

pub(super) fn report(process: &Process, cx: &Context<'_>) -> Report {
    let progress = process.engine.progress();
    Report {
        path: cx.ledger.stream.url.clone(),
        id: id(process),
        incarnation: cx.ledger.stream.incarnation.get(),
        role: if cx.ledger.has_roles { Role::Failover } else { Role::Single },
        epoch: progress.epoch,
        offset: progress.stream_end.0,
        unsent: progress.epoch > 0 && progress.acknowledged < progress.confirmed_end,
        ..Report::default()
    }
}

pub(super) fn request_turn(process: &Process, cx: &Context<'_>) -> Exchange {
    let report = Report { intent: Intent::Write, switching: true, ..report(process, cx) };
    Exchange { reports: vec![report], wait_ms: TURN_POLL_MS, ..Exchange::default() }
}

pub(super) fn claim(epoch: u64, process: &Process, cx: &mut Context<'_>) -> Vec<u8> {
    encode_claim(&Claim {
        epoch,
        nonce: lineage(&mut cx.cluster.random),
        lineage: process.engine.binding().lineage,
        base_lsn: process.engine.progress().acknowledged_lsn,
    })
}

/// Requests the next bytes that the file lacks, and none after `end`.
pub(super) fn read(end: Option<Offset>, process: &mut Process, cx: &mut Context<'_>) {
    let from = CatchUp::begin(&process.engine).expect(SOUND).next();
    let length_max = end.map_or(READ_BYTES, |end| end.since(from).min(READ_BYTES));
    process.link.send(cx.cluster, Task::Follower, requests::read(&cx.ledger.stream, from, length_max), 0);
}

pub(super) fn apply(read: &ReadResponse, process: &mut Process, cx: &mut Context<'_>) -> Checked {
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
