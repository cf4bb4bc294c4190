//! Stream reads.
//!
//! A linearizable read waits until a majority has confirmed the leadership and every entry committed before the read is
//! applied (ReadIndex, Raft thesis 6.4). All reads of a turn (one event-loop iteration) share one confirmation. A
//! single voter is its own majority, so its reads are confirmed in the same turn.

use super::Streams;
use super::cache_state::Parked;
use super::read_queue::PendingRead;
use super::wait::Waiter;
use crate::api::json;
use crate::runtime::answer::{Answer, ReadLocated};
use crate::runtime::request::Query;

use crate::api::{ReadRequest, Unavailable, WriteAnswer};
use crate::runtime::input::{Now, Output};
use highwater_base::{Incarnation, Millis, Offset, limits};
use highwater_consensus::ReadConfirmed;
use highwater_stream::{ProducerKey, ReadFrom, ReadScope, StreamRejection};

/// The result of evaluating a read.
pub(super) enum Evaluated {
    Answer(Answer),
    Wait(ReadRequest, u64),
}

impl<T> Streams<T> {
    /// Requests one leadership confirmation for all reads received since the last turn.
    pub fn request_read_index(&mut self, out: &mut Vec<Output<T>>) {
        if self.reads.pending.is_empty() {
            return;
        }
        let pending = std::mem::take(&mut self.reads.pending);
        match self.partition.confirm() {
            Some(context) => {
                self.reads.confirming.insert(context, pending);
            }
            None => {
                let why = self.partition.no_leader();
                out.extend(pending.into_iter().map(|read| read.reject(why.clone())));
            }
        }
    }

    /// Takes the confirmations that succeeded or were lost.
    pub fn note_confirmations(&mut self, confirmed: &[ReadConfirmed], lost: &[u64], out: &mut Vec<Output<T>>) {
        for ReadConfirmed { context, index } in confirmed {
            if let Some(reads) = self.reads.confirming.remove(context) {
                self.reads.confirmed.push((*index, reads));
            }
        }
        let why = self.partition.no_leader();
        for context in lost {
            let reads = self.reads.confirming.remove(context).unwrap_or_default();
            out.extend(reads.into_iter().map(|read| read.reject(why.clone())));
        }
    }

    /// Serves the confirmed reads whose index is applied. `waiters_left` is how many more readers may wait.
    pub fn answer_confirmed(&mut self, now: Now, waiters_left: &mut usize, out: &mut Vec<Output<T>>) {
        let applied = self.partition.replication.status().applied;
        let (due, later): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.reads.confirmed).into_iter().partition(|(index, _)| *index <= applied);
        self.reads.confirmed = later;
        for pending in due.into_iter().flat_map(|(_, reads)| reads) {
            self.answer(pending, now, waiters_left, out);
        }
    }

    /// Serves a query from the current state, or parks it until its stream is loaded.
    pub(super) fn answer(
        &mut self,
        pending: PendingRead<T>,
        now: Now,
        waiters_left: &mut usize,
        out: &mut Vec<Output<T>>,
    ) {
        if self.must_load(pending.query.path()) {
            return self.cache.park(Parked::Read(pending));
        }
        let PendingRead { token, query } = pending;
        let answer = match query {
            Query::Read { request } => return self.answer_read(token, request, now, waiters_left, out),
            Query::Snapshot { query } => Answer::Snapshot(Ok(self.snapshot(&query, now.wall))),
            Query::Head { path, at } => Answer::Head(Ok(self.state.machine.head(&path, at))),
            Query::Early { path, incarnation, key } => self.answer_early(&path, incarnation, &key, now),
        };
        out.push(Output::Answer(token, answer));
    }

    /// Checks a write's producer key (ID, epoch and sequence number) before its body is read. There is a result only if
    /// an applied write has already used that key, so that this one is a retry or a conflict. The result reports the
    /// current durability.
    fn answer_early(&mut self, path: &str, incarnation: Incarnation, key: &ProducerKey, now: Now) -> Answer {
        let result = self.state.machine.early(path, now.wall, incarnation, key);
        if result.is_some() {
            self.note_access(path);
        }
        let durability = self.partition.replication.durability(self.partition.replication.status().applied);
        Answer::Early(Ok(result.map(|result| WriteAnswer { result, durability })))
    }

    fn answer_read(
        &mut self,
        token: T,
        request: ReadRequest,
        now: Now,
        waiters_left: &mut usize,
        out: &mut Vec<Output<T>>,
    ) {
        let path = request.path.clone();
        match self.evaluate(request, now.wall) {
            Evaluated::Answer(answer) => {
                self.note_read(&path, &answer, now.wall);
                out.push(Output::Answer(token, answer));
            }
            Evaluated::Wait(_, _) if *waiters_left == 0 => {
                out.push(Output::Answer(token, Answer::Read(Err(Unavailable::LiveReadsExhausted))));
            }
            Evaluated::Wait(request, wait_ms) => {
                *waiters_left -= 1;
                // A waiting reader keeps a stream with a sliding expiry alive, so record both the access and the wait.
                if self.state.machine.slides(&path) {
                    self.note_access(&path);
                    self.waited_for(&path);
                }
                self.waiters.add(Waiter { token, request, deadline: now.monotonic.saturating_add(wait_ms) });
            }
        }
    }

    /// Wakes the readers that wait on a stream that has changed.
    pub fn wake(&mut self, path: &str, at: Millis, out: &mut Vec<Output<T>>) {
        for waiter in self.waiters.take_path(path) {
            self.wake_one(waiter, at, out);
        }
    }

    /// Responds to the readers whose wait has timed out.
    pub fn expire(&mut self, now: Now, out: &mut Vec<Output<T>>) {
        for waiter in self.waiters.take_due(now.monotonic) {
            self.expire_one(waiter, now.wall, out);
        }
    }

    /// Sends a timed-out reader an empty response at the tail.
    pub(super) fn expire_one(&mut self, waiter: Waiter<T>, at: Millis, out: &mut Vec<Output<T>>) {
        if self.must_load(&waiter.request.path) {
            return self.cache.park(Parked::Expired(waiter));
        }
        let request = ReadRequest { wait_ms: None, ..waiter.request };
        let answer = match self.evaluate(request, at) {
            Evaluated::Answer(Answer::Read(Ok(Ok(located)))) => {
                let timed_out = located.plan.is_none() && !located.closed;
                Answer::Read(Ok(Ok(ReadLocated { timed_out, ..located })))
            }
            Evaluated::Answer(answer) => answer,
            Evaluated::Wait(_, _) => return,
        };
        out.push(Output::Answer(waiter.token, answer));
    }

    pub(super) fn evaluate(&self, request: ReadRequest, at: Millis) -> Evaluated {
        let scope = match self.state.machine.check_read(&request.path, at, request.incarnation, request.from) {
            Ok(scope) => scope,
            Err(rejection) => return Evaluated::Answer(Answer::Read(Ok(Err(rejection)))),
        };
        match request.wait_ms {
            Some(wait_ms) if scope.start == scope.next && !scope.closed => {
                // Fix the incarnation and offset, so that the wait continues from here whatever the request first
                // named.
                let wait_ms = wait_ms.clamp(1, limits::LONG_POLL_MS_MAX);
                let incarnation = Some(scope.incarnation);
                let from = ReadFrom::At(scope.start);
                Evaluated::Wait(ReadRequest { incarnation, from, ..request }, wait_ms)
            }
            _ => Evaluated::Answer(Answer::Read(Ok(Ok(self.located(scope, request.length_max))))),
        }
    }

    fn located(&self, scope: ReadScope, length_max: u64) -> ReadLocated {
        let length = scope.next.since(scope.start).min(length_max).min(limits::READ_BYTES_MAX);
        // A JSON read also fetches the byte before its start, to check that it starts at a message boundary. No byte
        // precedes the start of a stream, or its retention start offset.
        let needs_previous_byte = length > 0 && scope.start > scope.retained && json::is_json(&scope.content_type);
        // A fork's own bytes begin at a message boundary, and the byte before them is in another object.
        let reads_previous_byte =
            needs_previous_byte && self.state.machine.fork_offset(scope.object) != Some(scope.start);
        let (from, length) =
            if reads_previous_byte { (scope.start.0 - 1, length + 1) } else { (scope.start.0, length) };
        let plan = (length > 0).then(|| self.partition.store.plan_read(scope.object, from, length));
        // A plan with very many small blocks ends early.
        let next = plan.as_ref().map_or(scope.start, |plan| Offset(plan.end()));
        let up_to_date = next == scope.next;
        ReadLocated {
            group: self.partition.id,
            plan,
            start: scope.start,
            next,
            incarnation: scope.incarnation,
            content_type: scope.content_type,
            up_to_date,
            closed: scope.closed && up_to_date,
            timed_out: false,
            led: reads_previous_byte,
        }
    }
}

impl<T> Streams<T> {
    /// Serves a local read. Parks it if its stream is not loaded, and requests a confirmation if its result needs one.
    pub fn answer_local(&mut self, token: T, request: ReadRequest, now: Now, out: &mut Vec<Output<T>>) {
        if self.must_load(&request.path) {
            return self.cache.park(Parked::Local(token, request));
        }
        match self.read_local(&request, now.wall) {
            Some(answer) => {
                self.note_read(&request.path, &answer, now.wall);
                out.push(Output::Answer(token, answer));
            }
            None => self.enqueue_read(PendingRead { token, query: Query::Read { request } }),
        }
    }

    /// Serves a read from the current state. Returns `None` if the result needs confirmation, because this replica may
    /// lag: the stream is missing or deleted, it has another incarnation ID, or the offset is out of range.
    fn read_local(&self, request: &ReadRequest, at: Millis) -> Option<Answer> {
        match self.state.machine.check_read(&request.path, at, request.incarnation, request.from) {
            Err(
                StreamRejection::StreamNotFound
                | StreamRejection::SoftDeleted
                | StreamRejection::IncarnationMismatch { .. }
                | StreamRejection::OffsetOutOfRange { .. },
            ) => None,
            Err(rejection) => Some(Answer::Read(Ok(Err(rejection)))),
            Ok(scope) => Some(Answer::Read(Ok(Ok(self.located(scope, request.length_max))))),
        }
    }
}
