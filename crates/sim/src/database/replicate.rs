//! Drives the SQLite replicator, which sends a database's commits to its stream, from the simulator instead of threads.
//! Each action of its state machine is performed as the production driver performs it.
//!
//! It also checks the outcomes against the stream's *claims*: the appends by which a process becomes the stream's only
//! writer (its owner). An application calls `synced()` to wait until its commits are on the server.

pub use super::replicator::Replicator;
use super::replicator::{Sent, SyncWaiter};
use super::retention::WINDOW_MS;
use super::{Context, Database, RestoredFrom};
use crate::detection::assert_state;
use crate::invariants::{Checked, Invariant, hold};
use crate::message::{ClientRequest, Reply as NetworkReply};
use crate::oracle::Oracle;
use crate::oracle::batches::{Claimed, Lineage};
use crate::oracle::register::{Key, WriteIntent};
use bytes::Bytes;
use highwater_base::{Digest, Incarnation, Offset};
use highwater_client::TokenId;
use highwater_node::ReadRequest;
use highwater_sqlite::batch::{CONTENT_TYPE, ClaimNote, PRODUCER_ID, encode_claim};
use highwater_sqlite::engine::{Engine, InFlightBatch, StopReason};
use highwater_sqlite::replicator::batch_bytes;
use highwater_sqlite::replicator::machine::{Action, Environment, Event, PreparedBatch, Reply, Request, WaiterId};
use highwater_stream::{Append, Operation, ProducerKey, ReadFrom};
use std::io;
use std::sync::Arc;

/// Milliseconds after which a failed write of the local files is tried again, as in production.
const LOCAL_RETRY_MS: u64 = 1_000;
/// Bytes read to identify the stream's database, as in production.
const OPENING_BYTES: u64 = 4 << 10;

/// A request's body and its metadata.
struct Prepared {
    outgoing: ClientRequest,
    sent: Sent,
}

impl Database {
    /// Simulates the application calling `synced()`.
    pub fn synced(&mut self, context: &mut Context<'_>) {
        let (Some(engine), Some(replicator)) = (&self.engine, &mut self.replicator) else { return };
        if self.standby || replicator.sync_waiters.len() >= 8 {
            return;
        }
        replicator.next_waiter += 1;
        let (id, target_lsn) = (WaiterId(replicator.next_waiter), engine.progress().last_lsn);
        let claims = context.oracle.batches(&self.stream).map_or(0, |batches| batches.claims().len());
        replicator.sync_waiters.insert(id, SyncWaiter { target_lsn, claims });
        context.trace.note(context.now_ms, format_args!("{} synced() {} for {target_lsn}", self.name(), id.0));
        self.step(Event::Synced { id, target_lsn }, context);
    }

    /// Passes an event to the state machine, and records the actions that it requests.
    pub fn step(&mut self, event: Event, context: &mut Context<'_>) {
        let (Some(engine), Some(replicator)) = (&self.engine, &mut self.replicator) else { return };
        step(replicator, engine, event, context.now_ms);
    }

    /// Performs the machine's actions, up to and including one request.
    /// # Errors
    /// `SyncedIsOwned` and `StopHasACause`.
    pub fn perform(&mut self, context: &mut Context<'_>) -> Checked {
        let (Some(engine), Some(replicator)) = (self.engine.clone(), &mut self.replicator) else { return Ok(()) };
        replicator.machine.set_claim_note(ClaimNote::new(Some(WINDOW_MS), Some(context.server_time)));
        if let Some(reason) = engine.stop_reason()
            && !replicator.stop_reported
        {
            replicator.stop_reported = true;
            step(replicator, &engine, Event::Stopped(reason), context.now_ms);
        }
        if replicator.machine.deadline().is_some_and(|at| at <= context.now_ms) {
            step(replicator, &engine, Event::Timer, context.now_ms);
        }
        assert_state(replicator.machine.check_invariants())?;
        if replicator.blocked_until_ms.is_some_and(|until| until > context.now_ms) {
            return Ok(());
        }
        replicator.blocked_until_ms = None;
        while let Some(action) = self.replicator.as_mut().and_then(|replicator| replicator.pending_actions.pop_front())
        {
            if let Action::Send(request) = &action {
                self.send(request, &engine, context);
                continue;
            }
            if let Err(error) = self.perform_local(&action, &engine, context)? {
                context.trace.note(context.now_ms, format_args!("{} cannot note {action:?}: {error}", self.name()));
                if let Some(replicator) = &mut self.replicator {
                    replicator.pending_actions.push_front(action);
                    replicator.blocked_until_ms = Some(context.now_ms + LOCAL_RETRY_MS);
                }
                return Ok(());
            }
        }
        Ok(())
    }

    fn perform_local(
        &mut self,
        action: &Action,
        engine: &Arc<Engine>,
        context: &mut Context<'_>,
    ) -> Checked<io::Result<()>> {
        Ok(match action {
            Action::SaveClaim(claim) => {
                context.trace.note(context.now_ms, format_args!("{} owns epoch {}", self.name(), claim.epoch));
                self.check_has_confirmed(claim.epoch, engine, context.oracle)?;
                self.check_claim(engine, context.oracle)?;
                engine.save_epoch(*claim)
            }
            Action::SaveAcknowledged(acknowledged) => engine.save_acknowledged(*acknowledged),
            Action::Resolve { id, result } => {
                self.resolved(*id, result, context)?;
                Ok(())
            }
            Action::Stop(reason) => {
                context.trace.note(context.now_ms, format_args!("{} stops: {reason}", self.name()));
                context.trace.cover("a database was fenced");
                self.check_stop_reason(reason, context.oracle)?;
                self.stop_or_step_down(reason, engine, context)?;
                Ok(())
            }
            Action::RereadToken | Action::Send(_) => Ok(()),
        })
    }

    fn resolved(&mut self, id: WaiterId, result: &Result<(), StopReason>, context: &mut Context<'_>) -> Checked {
        let Some(sync_waiter) = self.replicator.as_mut().and_then(|replicator| replicator.sync_waiters.remove(&id))
        else {
            return Ok(());
        };
        context
            .trace
            .note(context.now_ms, format_args!("{} synced() {} is over: {}", self.name(), id.0, result.is_ok()));
        if result.is_err() {
            context.trace.cover("synced() was refused");
            return Ok(());
        }
        context.trace.cover("synced() answered");
        if self.has_stale_incarnation(context.oracle) {
            // The server's files were restored, and this owner has not heard of it yet.
            return Ok(());
        }
        self.record_confirmed(context.oracle);
        let Some(batches) = context.oracle.batches(&self.stream) else { return Ok(()) };
        let target = sync_waiter.target_lsn;
        hold(Invariant::SyncedIsOwned, target <= batches.lsn(), || {
            format!("{}: synced() answered for {target}, the stream has {}", self.name(), batches.lsn())
        })?;
        let ours = |lineage: Option<Lineage>| lineage == Some(self.lineage);
        let model = context.oracle.databases.get(&self.lineage);
        let of_this_log = model.is_some_and(|model| target <= model.base || ours(batches.owner_of(target)));
        hold(Invariant::SyncedIsOwned, of_this_log, || {
            format!("{}: synced() answered for {target}, which another owner wrote", self.name())
        })?;
        let claims = batches.claims();
        let owned = claims[sync_waiter.claims.saturating_sub(1)..].iter().any(|claim| claim.lineage == self.lineage);
        hold(Invariant::SyncedIsOwned, owned, || {
            format!(
                "{}: synced() answered for {target}, and it was not the owner from the call on: {claims:?}",
                self.name()
            )
        })
    }

    /// A process with nothing to send claims only to resolve an unanswered claim of an earlier process.
    fn check_claim(&self, engine: &Engine, oracle: &Oracle) -> Checked {
        let end = engine.progress().stream_end;
        let claims = oracle.batches(&self.stream).map_or(&[][..], |batches| batches.claims());
        let unanswered = claims.iter().filter(|claim| claim.offset >= end.0).count();
        hold(Invariant::OnlyWritersClaim, self.has_written || unanswered != 1, || self.describe())
    }

    /// Only another owner's later claim or commits, or outdated files, may stop a database.
    fn check_stop_reason(&self, reason: &StopReason, oracle: &Oracle) -> Checked {
        let claims = oracle.batches(&self.stream).map(|batches| batches.claims().to_vec()).unwrap_or_default();
        let foreign = |claim: &Claimed| claim.lineage != self.lineage;
        let RestoredFrom { claims: known, end } = self.restored_from;
        let claimed = claims.iter().skip(known).any(foreign);
        // The old owner may have kept writing between the restore and this log's first claim.
        let first = claims.iter().skip(known).find(|claim| !foreign(claim)).map(|claim| claim.offset);
        let reached = first.or_else(|| oracle.history(&self.stream).map(|history| history.end().0));
        let written = reached.is_some_and(|reached| reached > end);
        let rewound = oracle.databases.get(&self.lineage).is_some_and(|model| model.rewound);
        let rewound = rewound || self.has_stale_incarnation(oracle);
        hold(Invariant::StopHasACause, claimed || written || rewound, || {
            format!("{} stopped: {reason}; claims: {claims:?}", self.name())
        })
    }

    /// Whether the stream's incarnation ID differs from the one that this database is bound to.
    pub(super) fn has_stale_incarnation(&self, oracle: &Oracle) -> bool {
        self.incarnation() != oracle.incarnation(&self.stream)
    }

    /// Sends a request, after persisting everything that must precede it.
    fn send(&mut self, request: &Request, engine: &Arc<Engine>, context: &mut Context<'_>) {
        let prepared = self.prepare(request, engine, context);
        let Some(replicator) = &mut self.replicator else { return };
        match prepared {
            Ok(Prepared { outgoing, sent }) => {
                replicator.sent = Sent { at_ms: context.now_ms, ..sent };
                context.trace.note(context.now_ms, format_args!("database {} sends {request:?}", self.index));
                context.asks.push(outgoing);
            }
            Err(error) => {
                context
                    .trace
                    .note(context.now_ms, format_args!("database {} cannot send {request:?}: {error}", self.index));
                let reply = Box::new(Reply::Local(error.to_string()));
                step(replicator, engine, Event::Answered { token: TokenId::default(), reply }, context.now_ms);
            }
        }
    }

    fn prepare(&mut self, request: &Request, engine: &Arc<Engine>, context: &mut Context<'_>) -> io::Result<Prepared> {
        let incarnation = engine.binding().incarnation;
        let read = |at: Offset, bytes_max: u64| {
            ClientRequest::Read(ReadRequest {
                path: self.stream.clone(),
                incarnation: Some(incarnation),
                from: ReadFrom::At(at),
                length_max: bytes_max,
                leader: true,
                wait_ms: None,
            })
        };
        let outgoing = match request {
            Request::Head => ClientRequest::Head { path: self.stream.clone() },
            Request::Opening => read(Offset(0), OPENING_BYTES),
            Request::Tail { at, bytes_max } => read(*at, *bytes_max),
            Request::Claim(claim) => {
                let body = encode_claim(claim);
                return Ok(self.append(incarnation, (claim.epoch, 0), body, context));
            }
            Request::Append(prepared) => {
                let read = |from, length, into: &mut Vec<u8>| engine.read_log(from, length, into);
                let (body, digest) = batch_bytes(prepared, &**engine, read)?;
                self.record_in_flight(prepared, digest, incarnation, engine, context)?;
                return Ok(self.append(incarnation, (prepared.epoch, prepared.seq), body, context));
            }
        };
        Ok(Prepared { outgoing, sent: Sent::default() })
    }

    fn record_in_flight(
        &mut self,
        prepared: &PreparedBatch,
        digest: Digest,
        incarnation: Incarnation,
        engine: &Arc<Engine>,
        context: &mut Context<'_>,
    ) -> io::Result<()> {
        let PreparedBatch { epoch, seq, from, to, stream_offset, .. } = *prepared;
        if prepared.digest.is_none() {
            engine.save_in_flight(InFlightBatch { incarnation, epoch, seq, from, to, digest, stream_offset })?;
        }
        // Every record with a byte in the batch must now survive any fault.
        let below = engine.lsn_below(to).unwrap_or(0);
        let inside = engine.record_start(to).is_some_and(|start| start < to);
        if inside {
            context.trace.cover("a commit was sent in parts");
        }
        let model = self.model(context.oracle);
        model.durable = model.durable.max(below + u64::from(inside));
        Ok(())
    }

    fn append(
        &self,
        incarnation: Incarnation,
        (epoch, seq): (u64, u64),
        body: Vec<u8>,
        context: &mut Context<'_>,
    ) -> Prepared {
        let (digest, body) = (Digest::of(&body), Bytes::from(body));
        let key = Key { producer: PRODUCER_ID.to_owned(), epoch, seq };
        let register = &mut context.oracle.register;
        // The same bytes under the same key are the same write, whichever process sends them.
        let intent = WriteIntent::Keyed(key);
        let known = register
            .by_digest(&self.stream, digest)
            .filter(|id| register.get(*id).is_some_and(|record| record.deed == intent));
        let write = known.unwrap_or_else(|| register.add(&self.stream, intent, Some(incarnation), false, body.clone()));
        let sent = Sent { body_bytes: body.len() as u64, digest: Some(digest), at_ms: 0 };
        let operation = Operation::Append(Append {
            incarnation: Some(incarnation),
            producer: Some(ProducerKey { id: PRODUCER_ID.to_owned(), epoch, seq, digest: Some(digest) }),
            body_fault: None,
            content_type: Some(CONTENT_TYPE.to_owned()),
            stream_seq: None,
            close: false,
            body,
        });
        let operation = operation.under((seq == 0).then_some(epoch));
        Prepared { outgoing: ClientRequest::Write { path: self.stream.clone(), operation, write }, sent }
    }

    /// Passes the result of the outstanding request to the state machine.
    pub fn answered(&mut self, network_reply: NetworkReply, context: &mut Context<'_>) {
        let (Some(engine), Some(replicator)) = (&self.engine, &mut self.replicator) else { return };
        let Sent { body_bytes, digest, at_ms } = replicator.sent;
        let reply = match network_reply {
            NetworkReply::Head(head) => Reply::Head(head),
            NetworkReply::Read(answer) => Reply::Read(answer),
            NetworkReply::Told { .. } => return,
            NetworkReply::Written(answer) => Reply::Written {
                answer,
                body_bytes,
                digest: digest.unwrap_or_else(|| Digest::of(b"")),
                took_ms: context.now_ms.saturating_sub(at_ms),
            },
        };
        step(replicator, engine, Event::Answered { token: TokenId::default(), reply: Box::new(reply) }, context.now_ms);
    }

    /// The replicator's next timer.
    #[must_use]
    pub fn deadline_ms(&self) -> Option<u64> {
        self.replicator.as_ref()?.deadline_ms()
    }
}

fn step(replicator: &mut Replicator, engine: &Arc<Engine>, event: Event, now_ms: u64) {
    let mut out = Vec::new();
    let mut environment = Environment { now_ms, log: &**engine, random: &mut replicator.random };
    replicator.machine.step(event, &mut environment, &mut out);
    replicator.pending_actions.extend(out);
}
