//! The replicator as a state machine: events in, actions out; no clock, no entropy, no I/O of its own.
//!
//! At most one request is in flight. Appends need a successful claim: a write that takes ownership of the stream under
//! a higher epoch. A claim needs a local write or a `synced()` call, which waits for replication. Before claiming, the
//! machine checks the server's identity, the stream's identity, and that only our own writes follow our acknowledged
//! end. In the diagram, these checks read the stream's metadata (head), its first bytes (opening), and the bytes after
//! that end (gap). A proof read shows `synced()` that no other writer has followed.
//!
//! ```text
//!   unclaimed -- a write, synced() --> claiming: head, opening, gap, claim --> owner: append, append, … or a proof read
//!                                        ^                                       |
//!                                        +-- expired, or batch must shrink ------+
//!   any of them -- fenced, history, recreated, expired, foreign_write --> stopped
//! ```

mod claim;
mod failures;
pub(crate) mod gap;
mod invariants;
mod owner;
mod pace;
mod synced;
mod types;

pub use types::*;

use crate::formats::batch::ClaimNote;
use crate::local::engine::{Acknowledgement, LogPosition, StopReason};
use claim::ClaimAttempt;
use highwater_base::planted::{Bug, active};
use highwater_base::{Incarnation, Offset, Random};
use highwater_client::TokenId;
use highwater_client::backend::Transport;
use owner::InFlight;
use pace::BatchSizer;
use synced::Waiters;

/// The dependencies injected into a step.
pub struct Environment<'a> {
    /// Monotonic milliseconds.
    pub now_ms: u64,
    /// The local log.
    pub log: &'a dyn LogView,
    /// Entropy, for jitter and nonces.
    pub random: &'a mut dyn Random,
}

/// The replicator of one database.
#[derive(Debug)]
pub struct Machine {
    incarnation: Incarnation,
    cluster_id: String,
    lineage: [u8; 16],
    acknowledged: LogPosition,
    acknowledged_lsn: u64,
    stream_end: Offset,
    epoch: u64,
    next_seq: u64,
    in_flight: Option<InFlight>,
    state: State,
    /// A commit or a push has happened since the start, so the stream must be claimed.
    wanted: bool,
    /// Whether `synced()` claims the stream even with nothing to send.
    claims_when_idle: bool,
    /// What the next claim records.
    note: Option<ClaimNote>,
    /// The stream's first bytes were seen to be ours.
    opening_seen: bool,
    outstanding: Option<Request>,
    /// A metadata probe that must run before any other request.
    probe: Option<Probe>,
    /// The number of the last request; a request with a higher number started later.
    round: u64,
    waiters: Waiters,
    batch_sizer: BatchSizer,
    retries: RetryState,
    transport: Transport,
}

#[derive(Debug)]
enum State {
    Unclaimed,
    Claiming(Box<ClaimAttempt>),
    Owner,
    Stopped(StopReason),
}

/// A metadata check after a response that may come from another server or stream.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Probe {
    /// The error to report if the metadata is fine. With `None`, the request is retried.
    fallback_error: Option<String>,
}

/// The state of consecutive failed requests.
#[derive(Debug, Default)]
struct RetryState {
    condition: Option<(Condition, u64)>,
    attempts: u32,
    retry_at: Option<u64>,
    last_error: String,
    redirects: u32,
    /// Failures that may need an operator.
    refusals: u32,
    is_stream_closed: bool,
    /// The credential that the last response rejected.
    rejected_token: Option<TokenId>,
}

impl Machine {
    /// A machine that has done nothing yet.
    #[must_use]
    pub fn new(start: Start) -> Self {
        Self {
            incarnation: start.incarnation,
            cluster_id: start.cluster_id,
            lineage: start.lineage,
            acknowledged: start.acknowledged,
            acknowledged_lsn: start.acknowledged_lsn,
            stream_end: start.stream_end,
            epoch: start.epoch,
            next_seq: 0,
            in_flight: start.in_flight.map(InFlight::inherited),
            state: State::Unclaimed,
            wanted: false,
            claims_when_idle: true,
            note: None,
            opening_seen: false,
            outstanding: None,
            probe: None,
            round: 0,
            waiters: Waiters::default(),
            batch_sizer: BatchSizer::default(),
            retries: RetryState::default(),
            transport: Transport::SERVER,
        }
    }

    /// Makes `synced()` with nothing to send read the end of the stream instead of claiming it.
    /// A copy of the owner's files can then be read without fencing the owner.
    #[must_use]
    pub fn without_idle_claims(self) -> Self {
        Self { claims_when_idle: active(Bug::IdleClaim), ..self }
    }

    /// Sets the rules for retries. The default is a server's.
    #[doc(hidden)]
    #[must_use]
    pub fn with_transport(self, transport: Transport) -> Self {
        Self { transport, ..self }
    }

    /// Whether the stream will never take another commit.
    pub(crate) fn is_stream_closed(&self) -> bool {
        self.retries.is_stream_closed
    }

    /// Whether the next step may create a claim.
    #[must_use]
    pub fn is_claiming(&self) -> bool {
        matches!(self.state, State::Claiming(_))
    }

    /// Sets what the next claim records.
    pub fn set_claim_note(&mut self, note: ClaimNote) {
        self.note = Some(note);
    }

    /// Handles one event and appends the resulting actions to `out`. They must be performed in order, saves before
    /// sends.
    pub fn step(&mut self, event: Event, environment: &mut Environment<'_>, out: &mut Vec<Action>) {
        match event {
            Event::Wanted => self.wanted = true,
            Event::Timer => {}
            Event::Stopped(reason) => {
                self.outstanding = None;
                self.state = State::Stopped(reason);
            }
            Event::Abandoned { id } => self.waiters.remove(id),
            Event::Synced { id, target_lsn } => match &self.state {
                State::Stopped(reason) => out.push(Action::Resolve { id, result: Err(reason.clone()) }),
                _ => self.waiters.add(id, target_lsn, self.round),
            },
            Event::Answered { token, reply } => {
                if let Some(request) = self.outstanding.take() {
                    self.on_reply(request, token, *reply, environment, out);
                }
            }
        }
        self.resolve_waiters(out);
        self.advance(environment, out);
    }

    /// Continues from what another process saved. With `next_seq` its epoch is continued; otherwise a claim comes
    /// first. No request may be outstanding.
    pub fn resume(&mut self, start: Start, next_seq: Option<u64>) {
        self.acknowledged = start.acknowledged;
        self.acknowledged_lsn = start.acknowledged_lsn;
        self.stream_end = start.stream_end;
        self.epoch = start.epoch;
        self.next_seq = next_seq.unwrap_or(0);
        let before = std::mem::replace(&mut self.in_flight, start.in_flight.map(InFlight::inherited));
        if let Some((now, before)) =
            self.in_flight.as_mut().zip(before).filter(|(now, before)| now.batch == before.batch)
        {
            now.stalled_attempts = before.stalled_attempts;
        }
        match (&self.state, next_seq) {
            (State::Stopped(_), _) => {}
            (_, Some(_)) => self.state = State::Owner,
            (State::Claiming(_), None) => self.reread_head(),
            (_, None) => self.state = State::Unclaimed,
        }
    }

    /// Ends the backoff, because the stream is known to be reachable.
    pub(crate) fn retry_now(&mut self) {
        self.succeeded();
        self.probe = None;
    }

    /// Like [`Event::Synced`], for a call made before the first byte of the outstanding request was sent.
    pub(crate) fn synced_before_send(&mut self, id: WaiterId, target_lsn: u64) {
        self.waiters.add(id, target_lsn, self.round - 1);
    }

    pub(crate) fn forget_waiters(&mut self) {
        self.waiters.drain();
    }

    /// When to step with [`Event::Timer`], in monotonic milliseconds.
    #[must_use]
    pub fn deadline(&self) -> Option<u64> {
        if self.outstanding.is_some() || matches!(self.state, State::Stopped(_)) { None } else { self.retries.retry_at }
    }

    /// Whether the machine waits for nothing: no request, no timer.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.outstanding.is_none() && self.deadline().is_none()
    }

    /// What the status page shows.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        let (state, reason) = match &self.state {
            State::Unclaimed => ("unclaimed", None),
            State::Claiming(_) => ("claiming", None),
            State::Owner => ("owner", None),
            State::Stopped(reason) => ("stopped", Some(reason.clone())),
        };
        Snapshot {
            state,
            reason,
            condition: self.retries.condition,
            attempts: self.retries.attempts,
            retry_at: self.deadline(),
            last_error: self.retries.last_error.clone(),
            epoch: self.epoch,
            incarnation: self.incarnation,
            stream_end: self.stream_end,
            acknowledged: self.acknowledged,
            acknowledged_lsn: self.acknowledged_lsn,
            batch_bytes: self.batch_sizer.batch_bytes(),
            waiters: self.waiters.len(),
        }
    }

    /// Sends the next request, if one is due.
    fn advance(&mut self, environment: &mut Environment<'_>, out: &mut Vec<Action>) {
        if self.outstanding.is_some() {
            return;
        }
        if let Some(retry_at) = self.retries.retry_at {
            if environment.now_ms < retry_at {
                return;
            }
            self.retries.retry_at = None;
        }
        let has_unsent = self.in_flight.is_some() || self.acknowledged < environment.log.confirmed_end();
        let claims_for_waiters = !self.waiters.is_empty() && (self.claims_when_idle || has_unsent);
        if matches!(self.state, State::Unclaimed) && (self.wanted || claims_for_waiters) {
            self.state = State::Claiming(Box::new(ClaimAttempt::new(self.gap())));
        }
        let request = match &mut self.state {
            State::Stopped(_) => None,
            State::Unclaimed if self.waiters.is_empty() => None,
            _ if self.probe.is_some() => Some(Request::Head),
            State::Unclaimed => Some(self.ownership_read()),
            State::Claiming(_) => self.next_claim_request(environment),
            State::Owner => self.next_owner_request(environment),
        };
        if let Some(request) = request {
            self.round += 1;
            self.outstanding = Some(request.clone());
            out.push(Action::Send(request));
        }
    }

    /// Resolves the `synced()` calls that are complete.
    fn resolve_waiters(&mut self, out: &mut Vec<Action>) {
        let result = match &self.state {
            State::Stopped(reason) => Err(reason.clone()),
            _ => Ok(()),
        };
        let done = if result.is_err() { self.waiters.drain() } else { self.waiters.take_ready(self.acknowledged_lsn) };
        for id in done {
            out.push(Action::Resolve { id, result: result.clone() });
        }
    }

    /// The database stops; what is not acknowledged stays in the local files.
    fn stop(&mut self, reason: StopReason, out: &mut Vec<Action>) {
        self.retries.retry_at = None;
        self.probe = None;
        self.state = State::Stopped(reason.clone());
        out.push(Action::Stop(reason));
    }

    /// Everything below `upto` is held by the stream, which ends at `stream_end`.
    fn acknowledge(&mut self, upto: LogPosition, stream_end: Offset, log: &dyn LogView, out: &mut Vec<Action>) {
        self.acknowledged = upto;
        self.stream_end = stream_end;
        self.acknowledged_lsn = log.lsn_below(upto).unwrap_or(self.acknowledged_lsn);
        self.next_seq += 1;
        self.in_flight = None;
        out.push(Action::SaveAcknowledged(Acknowledgement { upto, stream_end, next_seq: self.next_seq }));
    }

    /// Resets the retry state after a successful append, claim or ownership read.
    fn succeeded(&mut self) {
        self.retries = RetryState::default();
    }
}

#[cfg(test)]
pub(super) mod tests;
