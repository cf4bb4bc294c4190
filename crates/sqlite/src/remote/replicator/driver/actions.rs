//! Performs the state machine's actions: sends its requests, saves its progress, and publishes its status.

use super::{DIRECT_RESPONSE_MS_MAX, Driver, DriverState, LOCAL_RETRY_MS, LogPrefix, start};
use crate::local::engine::StopCode;
use crate::local::engine::status_page::WriterState;
use crate::local::shared::{Text, Word};
use crate::remote::replicator::connect::recent_state_at;
use crate::remote::replicator::machine::{Action, Event, Machine, Reply, Request, Snapshot};
use crate::remote::replicator::perform::Body;
use crate::remote::replicator::report::Report;
use crate::sys::guard::lock;
use highwater_base::Clock as _;
use highwater_client::{Cause, TokenId};
use std::io;
use std::sync::atomic::Ordering::SeqCst;

impl Driver {
    fn may_perform(&self, request: &Request) -> io::Result<()> {
        match (request, self.engine.before_claim.get()) {
            (Request::Claim(_), Some(before_claim)) => before_claim(&self.engine).map_err(io::Error::other),
            _ => Ok(()),
        }
    }

    /// Performs actions in order, and stops before a second request.
    pub(super) fn perform_actions(&self, core: &mut DriverState) {
        let mut sent = false;
        while let Some(action) = core.pending_actions.pop_front_if(|action| !sent || !matches!(action, Action::Send(_)))
        {
            let holds_lock = lock(&self.holds_lock);
            if !*holds_lock || self.engine.stop_reason().is_some() {
                return;
            }
            if !matches!(action, Action::Send(Request::Head | Request::Opening | Request::Tail { .. })) {
                core.steps = Some(self.engine.shared.increment(Word::ReplicationSteps));
            }
            if let Action::Send(request) = &action {
                if matches!(request, Request::Claim(_)) {
                    self.engine.shared.set(Word::Claimed, 0);
                }
                let prepared = core.staging.prepare(&core.performer, request, &self.engine);
                drop(holds_lock);
                let prepared = self.may_perform(request).and(prepared);
                self.send(core, request, prepared);
                sent = true;
            } else if let Err(error) = self.save(core, &action) {
                core.pending_actions.push_front(action);
                core.local_retry_at = self.clock.monotonic() + LOCAL_RETRY_MS;
                drop(holds_lock);
                return self
                    .publish_status(Snapshot { last_error: format!("local: {error}"), ..core.machine.snapshot() });
            }
        }
        self.engine.shared.notify();
    }

    fn send(&self, core: &mut DriverState, request: &Request, prepared: io::Result<Body>) {
        let transport = core.performer.stream.transport();
        // Calls made during the syncs before an append can still use it as their round trip. Their newer commits would
        // follow at once, which a bucket's interval forbids.
        let request_meanwhile = if transport.pacing.is_some() { None } else { self.next_request(core) };
        if let Some((id, target_lsn)) = request_meanwhile {
            core.machine.synced_before_send(id, target_lsn);
        }
        let sent_at = self.clock.monotonic();
        core.sent_at = Some(sent_at);
        if let (Request::Append(_), Some(pacing)) = (request, transport.pacing) {
            core.pacer.record(pacing, sent_at);
        }
        let (token, reply) = match prepared {
            Ok(body) => self.perform(core, request, body),
            Err(error) => {
                if error.kind() == io::ErrorKind::InvalidData {
                    // A process with another zstd may have built the batch in flight. A new claim shows whether it was
                    // applied.
                    self.engine.shared.set(Word::Claimed, 0);
                    self.engine.shared.increment(Word::ReplicationSteps);
                }
                (TokenId::default(), Reply::Local(error.to_string()))
            }
        };
        self.was_forbidden.store(reply.cause() == Some(Cause::Forbidden), SeqCst);
        self.step(core, Event::Answered { token, reply: Box::new(reply) });
        self.is_stream_closed.store(core.machine.is_stream_closed(), SeqCst);
        let was_quick = self.clock.monotonic() < sent_at + DIRECT_RESPONSE_MS_MAX;
        // A bucket's requests do not end at a caller's deadline, so only sender threads make them.
        self.responsive.store(was_quick && transport.is_prompt && core.machine.deadline().is_none(), SeqCst);
        // A stop is shown only once it is in force.
        if !core.pending_actions.iter().any(|action| matches!(action, Action::Stop(_))) {
            self.publish_status(core.machine.snapshot());
        }
    }

    fn perform(&self, core: &mut DriverState, request: &Request, body: Body) -> (TokenId, Reply) {
        // A start has just read the head. The claim's receipt shows whatever was written since.
        if matches!(request, Request::Head)
            && core.machine.is_claiming()
            && let Some(state) = recent_state_at(&core.performer.stream, &self.engine.meta())
        {
            return (TokenId::default(), Reply::Head(state.into_answer()));
        }
        let next_ends = core.machine.next_batch_ends(&LogPrefix(&self.engine, core.limit));
        core.staging.perform((&core.performer, &self.engine), (request, body), &next_ends, &|| self.clock.monotonic())
    }

    fn save(&self, core: &mut DriverState, action: &Action) -> io::Result<()> {
        match action {
            Action::SaveClaim(claim) => {
                self.engine.save_epoch(*claim)?;
                let server_time = core.performer.stream.client().server_time();
                self.engine.shared.set(Word::ClaimTime, server_time.map_or(0, |time| time.0));
                self.engine.shared.set(Word::Claimed, 1);
            }
            Action::SaveAcknowledged(acknowledged) => {
                self.has_sent.store(true, SeqCst);
                self.engine.save_acknowledged(*acknowledged)?;
            }
            Action::Stop(reason) if reason.code == StopCode::Fenced && self.engine.step_down() => {
                let transport = core.performer.stream.transport();
                core.machine = Machine::new(start(&self.engine)).without_idle_claims().with_transport(transport);
                core.pending_actions.clear();
                *lock(&self.last_snapshot) = core.machine.snapshot();
            }
            Action::Stop(reason) => {
                self.engine.stop(reason.clone());
                *lock(&self.last_snapshot) = core.machine.snapshot();
            }
            Action::RereadToken => core.performer.stream.client().reread_token(),
            Action::Resolve { id, result: Ok(()) } => {
                self.engine.shared.raise(Word::SyncResolved, id.0);
                core.resolved_at = Some(self.clock.monotonic());
            }
            Action::Resolve { .. } | Action::Send(_) => {}
        }
        Ok(())
    }

    fn publish_status(&self, snapshot: Snapshot) {
        let holds_lock = lock(&self.holds_lock);
        // The next sender must not continue an epoch that this one gave up.
        if *holds_lock && WriterState::named(snapshot.state) == WriterState::Claiming {
            self.engine.shared.set(Word::Claimed, 0);
        }
        let shared = &self.engine.shared;
        let stored_version = self.report_version.swap(0, SeqCst);
        if *holds_lock {
            let is_stored = stored_version != 0
                && stored_version == shared.version(Text::Replication)
                && Report::is_same(&lock(&self.last_snapshot), &snapshot);
            if !is_stored && Report::store(shared, &snapshot, self.clock.monotonic()) {
                self.engine.status_changed();
            }
            self.report_version.store(shared.version(Text::Replication), SeqCst);
        }
        *lock(&self.last_snapshot) = snapshot;
    }
}
