//! Commands that a stream group's leader proposes by itself: those needed before it serves, and those for expiry.
//!
//! A *history event* records a restore and changes every stream's incarnation ID. A *touch* restarts a stream's sliding
//! expiry after an access. A *sweep* is the periodic search for expired data. A *heartbeat* dates the start of a
//! later outage.

use super::Streams;
use super::cache_state::Parked;
use super::wait::Waiter;
use crate::runtime::answer::Answer;
use crate::runtime::input::{Now, Output};
use crate::runtime::service::Context;

use crate::api::{GroupState, SKEW_MS_MAX};
use crate::data_dir::restore_marker::Mark;
use highwater_base::Millis;

use highwater_cluster::version::V7;
use highwater_consensus::entry::ENTRY_HEADER_BYTES;
use highwater_store::Residence;
use highwater_stream::{Applied, Command, Due, Operation, Outcome, StreamRejection};

/// Streams that one expiry sweep examines per group. The rest wait for the next tick.
const SWEEP_STREAMS_MAX: usize = 256;

/// A leader whose timer did not run for this long was paused, and served no request meanwhile.
const PAUSE_MS: u64 = 10_000;

impl<T> Streams<T> {
    /// Proposes an internal command, which has no caller.
    fn propose_internal(
        &mut self,
        path: String,
        operation: Operation,
        at: Millis,
        uncommitted: &mut u64,
    ) -> Option<u64> {
        let record = Command { at, path, operation }.encode_behind(&[0; ENTRY_HEADER_BYTES]);
        self.partition.propose(record, &mut None, uncommitted)
    }

    /// Proposes a new leader's initial commands: the history event after a restore, and those that keep downtime from
    /// expiring data. Returns whether they are applied.
    pub fn prepare_to_lead(&mut self, term: u64, cx: &mut Context<'_, T>) -> bool {
        self.own.ticked_at = cx.now.monotonic;
        self.own.ticked_wall = cx.now.wall;
        self.own.heartbeat_index = 0;
        if let Some((_, index)) = self.own.proposed.filter(|(proposed, _)| *proposed == term) {
            return self.partition.replication.status().applied >= index;
        }
        let event =
            self.own.mark.filter(|_| !self.history_recorded()).map(|Mark { nonce }| Operation::History { nonce });
        let operations = Vec::from_iter(event.into_iter().chain(self.resumption(cx.protocol)));
        let has_commands = !operations.is_empty();
        for operation in operations {
            self.own.proposed =
                self.propose_internal(String::new(), operation, cx.now.wall, cx.uncommitted).map(|index| (term, index));
        }
        !has_commands
    }

    /// The commands that end an outage.
    fn resumption(&self, protocol: u16) -> Vec<Operation> {
        let machine = &self.state.machine;
        let mut operations = Vec::new();
        if machine.streams_sliding() > 0 || machine.streams_aging() > 0 {
            operations.push(Operation::Lead);
        }
        if protocol >= V7 && machine.tracks_outages() {
            operations.push(Operation::Heartbeat { after_outage: true });
        }
        operations
    }

    /// Proposes a heartbeat when one is due, and treats a pause of this process as an outage. So is a jump of a cluster's
    /// time, which may be taken back. Call it before a sweep.
    pub fn keep_time(&mut self, cx: &mut Context<'_, T>) {
        if self.partition.serving.is_none() {
            return;
        }
        let was_paused = cx.now.monotonic.saturating_sub(self.own.ticked_at) >= PAUSE_MS;
        self.own.ticked_at = cx.now.monotonic;
        let before = std::mem::replace(&mut self.own.ticked_wall, cx.now.wall);
        let has_jumped = cx.is_member && before.0.abs_diff(cx.now.wall.0) > SKEW_MS_MAX;
        let is_in_flight = self.partition.replication.status().applied < self.own.heartbeat_index;
        let is_due = cx.may_write && !is_in_flight && self.state.machine.is_heartbeat_due(cx.now.wall);
        let operations = if was_paused || has_jumped && before < cx.now.wall {
            self.resumption(cx.protocol)
        } else if cx.protocol >= V7 && (has_jumped || is_due) {
            vec![Operation::Heartbeat { after_outage: false }]
        } else {
            Vec::new()
        };
        for operation in operations {
            let index = self.propose_internal(String::new(), operation, cx.now.wall, cx.uncommitted);
            self.own.heartbeat_index = index.unwrap_or(0);
        }
    }

    /// Whether this group has applied the restore marker's history event. True if there is no marker.
    pub fn history_recorded(&self) -> bool {
        self.own.mark.is_none_or(|mark| self.state.machine.history_nonce() == Some(mark.nonce))
    }

    /// Records an access to a stream, which extends a sliding expiry.
    pub fn note_access(&mut self, path: &str) {
        if !self.own.touching.contains(path) {
            self.own.accessed.insert(path.to_owned());
        }
    }

    /// Whether any accessed stream may need a touch.
    pub fn has_accessed(&self) -> bool {
        !self.own.accessed.is_empty()
    }

    /// Records that a reader waits on a stream with a sliding expiry.
    pub fn waited_for(&mut self, path: &str) {
        self.own.waited_for.insert(path.to_owned());
    }

    /// Proposes touches for the accessed streams that need one. Returns whether it proposed any.
    pub fn touch_accessed(&mut self, now: Now, may_write: bool, uncommitted: &mut u64) -> bool {
        let accessed = std::mem::take(&mut self.own.accessed);
        let mut proposed = false;
        for path in accessed.into_iter().filter(|_| may_write) {
            if self.must_load(&path) {
                // The stream was evicted while a reader waits on it. It must still be kept alive.
                self.own.accessed.insert(path);
                continue;
            }
            let due = self.state.machine.touch_due(&path, now.wall);
            let Some(incarnation) = due.filter(|_| !self.own.touching.contains(&path)) else { continue };
            if self.propose_internal(path.clone(), Operation::Touch { incarnation }, now.wall, uncommitted).is_some() {
                self.own.touching.insert(path);
                proposed = true;
            }
        }
        proposed
    }

    /// Proposes touches for streams with waiting readers, and the removal of expired data.
    pub fn sweep(&mut self, cx: &mut Context<'_, T>) {
        // Followers sweep too, which drops their entries for deleted streams. They cannot propose.
        let prepares = self.partition.serving.is_none()
            && self.partition.replication.status().role == highwater_consensus::Role::Leader;
        if self.partition.state != GroupState::Serving || prepares {
            return;
        }
        let waiters = &self.waiters;
        self.own.waited_for.retain(|path| waiters.any(path));
        self.own.accessed.extend(self.own.waited_for.iter().cloned());
        if !cx.may_expire {
            return;
        }
        let stored = |object| self.partition.store.residence(object) == Residence::Stored;
        let mut missing = Vec::new();
        let due = self.state.machine.take_due(cx.now.wall, SWEEP_STREAMS_MAX, &stored, &mut missing);
        self.cache.sweep_waits |= !missing.is_empty();
        self.cache.want(missing);
        let cleanups = self.state.machine.take_cleanups();
        if self.partition.serving.is_some() && !cleanups.is_empty() {
            cx.out.push(Output::Cleanup(cleanups));
        }
        for Due { path, incarnation } in due {
            self.propose_internal(path, Operation::Expire { incarnation }, cx.now.wall, cx.uncommitted);
        }
    }

    /// Notes what an applied command means for expiry.
    pub fn note_applied(&mut self, path: &str, applied: &Applied) {
        self.own.touching.remove(path);
        if is_access_only(applied) {
            self.note_access(path);
        }
        if matches!(applied.result, Ok(Outcome::Expired { stream: true })) {
            tracing::debug!(group = %self.partition.owner, path, "deleted an expired stream");
        }
    }

    /// Forgets touches in flight, so that they are proposed again. They may have been lost with the leadership.
    pub fn forget_touches(&mut self) {
        self.own.touching.clear();
    }

    /// Wakes every waiting reader, because a history event has changed all incarnation IDs.
    pub fn wake_all(&mut self, at: Millis, out: &mut Vec<Output<T>>) {
        tracing::debug!(group = %self.partition.owner, "every stream of the group has a new incarnation ID");
        for Waiter { token, request, deadline } in self.waiters.take_all() {
            self.wake_one(Waiter { token, request, deadline }, at, out);
        }
    }
}

/// Whether an append accessed its stream without changing it. That still restarts a sliding expiry.
fn is_access_only(applied: &Applied) -> bool {
    applied.effects.is_empty()
        && match &applied.result {
            Ok(outcome) => {
                matches!(outcome, Outcome::Appended { .. } | Outcome::Repeated(_) | Outcome::Evicted { .. })
            }
            Err(rejection) => !matches!(
                rejection,
                StreamRejection::StreamNotFound
                    | StreamRejection::AlreadyExists
                    | StreamRejection::Fork(_)
                    | StreamRejection::NotOwner
                    | StreamRejection::IncarnationMismatch { .. }
            ),
        }
}

impl<T> Streams<T> {
    /// Responds to a waiting reader, or lets it keep waiting.
    pub(super) fn wake_one(&mut self, waiter: Waiter<T>, at: Millis, out: &mut Vec<Output<T>>) {
        if self.must_load(&waiter.request.path) {
            return self.cache.park(Parked::Woken(waiter));
        }
        let Waiter { token, request, deadline } = waiter;
        match self.evaluate(request, at) {
            super::read::Evaluated::Answer(answer) => out.push(Output::Answer(token, answer)),
            super::read::Evaluated::Wait(request, _) => self.waiters.add(Waiter { token, request, deadline }),
        }
    }

    /// Records the read as an access if its result shows that it reached the stream.
    pub(super) fn note_read(&mut self, path: &str, answer: &Answer, at: Millis) {
        let found = matches!(
            answer,
            Answer::Read(Ok(Ok(_)
                | Err(StreamRejection::Gone { .. }
                    | StreamRejection::Inherited(_)
                    | StreamRejection::OffsetOutOfRange { .. })))
        );
        if found && self.state.machine.streams_sliding() > 0 {
            let due = self.state.machine.touch_due(path, at).is_some();
            if due {
                self.note_access(path);
            }
        }
    }
}
