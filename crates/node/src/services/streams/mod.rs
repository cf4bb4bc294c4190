//! The stream service: one group's streams, their readers and their expiry.

mod cache;
mod cache_state;
mod copies;
mod feed;
mod housekeeping;
pub(crate) mod machine;
mod proposals;
mod read;
mod read_queue;
mod snapshot;
mod wait;

pub use feed::Changes;
pub(crate) use machine::StreamState;
pub(crate) use read_queue::PendingRead;

use crate::api::{GroupState, GroupStatus, HotStatus, SKEW_MS_MAX, Unavailable, WriteAnswer};
use crate::data_dir::restore_marker::Mark;
use crate::runtime::answer::Answer;
use crate::runtime::error::PartitionError;
use crate::runtime::input::{Now, Output, Token};
use crate::runtime::partition::Partition;
use crate::runtime::proposal::WriteTarget;
use crate::runtime::replay::StateMachine;
use crate::runtime::request::{Query, Request};
use crate::runtime::service::{Applied, Context, Service};
use highwater_base::Millis;
use highwater_base::planted::{Bug, active};
use highwater_consensus::entry::ENTRY_HEADER_BYTES;
use highwater_consensus::{Entry, ReadConfirmed};
use highwater_stream::tail::Position;
use highwater_stream::{Command, Effect, Operation};
use highwater_wal::Location;

/// Ticks between two searches for waiting readers that have gone: one second.
const ABANDONED_TICKS: u64 = 10;

pub(crate) struct Streams<T> {
    pub partition: Partition<T>,
    pub state: StreamState,
    reads: read_queue::Reads<T>,
    waiters: wait::Waiters<T>,
    own: proposals::InternalProposals,
    cache: cache_state::StreamCache<T>,
    feed: feed::Feed,
    copies: copies::Copies<T>,
    /// The latest time that a command carried.
    clock: Millis,
    /// Streams whose readers are woken at the end of the turn.
    changed: Vec<String>,
    history_changed: bool,
}

impl<T> Streams<T> {
    pub fn new(partition: Partition<T>, state: StreamState, mark: Option<Mark>) -> Self {
        let mut streams = Self {
            partition,
            reads: read_queue::Reads::new(),
            waiters: wait::Waiters::new(),
            own: proposals::InternalProposals::new(mark),
            cache: cache_state::StreamCache::new(state.hot_bytes_max),
            state,
            feed: feed::Feed::default(),
            copies: copies::Copies::new(),
            clock: Millis(0),
            changed: Vec::new(),
            history_changed: false,
        };
        if !streams.history_recorded() {
            streams.partition.state = GroupState::HistoryPending;
        }
        streams
    }

    /// Gives a record the leader's time, which does not go back when a node with a slower clock takes over.
    /// It does go back once a majority of the clocks, which was far ahead, has been corrected.
    fn stamp(&mut self, record: &mut [u8], cx: &Context<'_, T>) {
        let was_wrong = cx.may_expire && self.clock.since(cx.now.wall) > SKEW_MS_MAX && !active(Bug::TimeNeverGoesBack);
        self.clock = if was_wrong { cx.now.wall } else { self.clock.max(cx.now.wall) };
        Command::restamp(&mut record[ENTRY_HEADER_BYTES..], self.clock);
    }

    /// Serves or queues a read. Returns whether the group has work for the next event-loop iteration.
    fn query(&mut self, pending: PendingRead<T>, now: Now, out: &mut Vec<Output<T>>) -> bool {
        match pending.query {
            Query::Read { request } if read_queue::is_local(&request) => {
                self.answer_local(pending.token, request, now, out)
            }
            _ => self.enqueue_read(pending),
        }
        self.is_due(now)
    }

    /// The current position, and the streams that changed after `since`.
    pub fn changes(&self, since: Option<Position>) -> Changes {
        let now = Position {
            history: self.state.machine.history_events(),
            index: self.partition.replication.status().applied,
        };
        (now, self.feed.read(now, since))
    }

    fn enqueue_read(&mut self, pending: PendingRead<T>) {
        self.reads.pending.push(pending);
    }

    pub fn is_due(&self, now: Now) -> bool {
        self.has_accessed() || !self.reads.pending.is_empty() || self.cache.is_due(now.monotonic)
    }
}

impl<T: Token> Service<T> for Streams<T> {
    fn partition(&self) -> &Partition<T> {
        &self.partition
    }

    fn partition_mut(&mut self) -> &mut Partition<T> {
        &mut self.partition
    }

    fn machine(&mut self) -> &mut dyn StateMachine {
        &mut self.state
    }

    fn request(&mut self, token: T, request: Request, cx: &mut Context<'_, T>) -> bool {
        let failure = request.failure();
        match request {
            Request::Write { mut proposal } => {
                if let WriteTarget::Stream(path) = &proposal.place {
                    // The stream is loaded while the WAL is synced.
                    self.prefetch(path);
                }
                if cx.is_member {
                    self.stamp(&mut proposal.record, cx);
                }
                self.partition.propose_write((token, failure), proposal, cx.uncommitted, cx.out);
            }
            Request::Query(query) => return self.query(PendingRead { token, query }, cx.now, cx.out),
            Request::Locate { object, range, .. } => self.locate_object(token, object, range, cx.out),
            Request::Copies { exchange, .. } => {
                self.exchange_copies(token, exchange, cx.now, cx.out);
                return self.is_due(cx.now);
            }
            other => cx.reject_misrouted(token, &other),
        }
        true
    }

    fn apply(&mut self, entry: &Entry, location: Location, cx: &mut Context<'_, T>) -> Result<Applied, PartitionError> {
        // Decoding and examining a large command again after each of its lookups would take quadratic time.
        if !self.cache.awaited.is_empty() {
            return Ok(Applied::Later);
        }
        let command = machine::command(entry)?;
        let store = &mut self.partition.store;
        let missing = self.state.machine.missing(&command, &|key| machine::is_stored(store, key));
        if !missing.is_empty() {
            self.cache.awaited = missing.into_iter().collect();
            return Ok(Applied::Later);
        }
        self.cache.has_loaded_for_entry = false;
        self.clock = self.clock.max(command.at);
        self.state.machine.set_hole_support(cx.protocol >= highwater_cluster::version::V5);
        let applied = self.state.machine.apply(&command);
        machine::apply_effects(&command, &applied, location, store);
        self.partition.heartbeats += u64::from(matches!(command.operation, Operation::Heartbeat { .. }));
        self.note_applied(&command.path, &applied);
        self.history_changed |= applied.effects.contains(&Effect::HistoryBegun);
        if self.partition.serving.is_some() && applied.result.is_ok() && applied.effects.iter().any(Effect::wakes) {
            self.notify_copies(&command, cx.now);
        }
        let machine = &self.state.machine;
        if self.feed.is_on() && !applied.effects.is_empty() {
            let position = Position { history: machine.history_events(), index: entry.index };
            self.feed.record(position, &command.path, machine.tail(&command.path));
        }
        if self.waiters.len() > 0 && applied.effects.iter().any(Effect::wakes) {
            self.changed.push(command.path);
        }
        let durability = self.partition.replication.durability(entry.index);
        Ok(Applied::Done(Some(Answer::Write(Ok(WriteAnswer { result: applied.result, durability })))))
    }

    fn lead(&mut self, term: u64, cx: &mut Context<'_, T>) -> bool {
        self.copies.lead(self.partition.id.0, term, cx.now);
        self.prepare_to_lead(term, cx)
    }

    fn step_down(&mut self, why: &Unavailable, out: &mut Vec<Output<T>>) {
        self.forget_touches();
        self.copies.step_down(why, out);
        for pending in self.reads.take_all() {
            out.push(pending.reject(why.clone()));
        }
        for waiter in self.waiters.take_all() {
            out.push(Output::Answer(waiter.token, Answer::Read(Err(why.clone()))));
        }
        self.cache.abandon(why, out);
    }

    fn begin_turn(&mut self, cx: &mut Context<'_, T>) {
        self.resume_parked(cx.now, cx.waiters_left, cx.out);
        self.resume_copies(cx.now, cx.out);
        if self.cache.take_sweep_due() && cx.may_free {
            self.sweep(cx);
        }
        self.request_read_index(cx.out);
    }

    fn reads_confirmed(&mut self, confirmed: &[ReadConfirmed], lost: &[u64], out: &mut Vec<Output<T>>) {
        self.note_confirmations(confirmed, lost, out);
    }

    fn end_turn(&mut self, cx: &mut Context<'_, T>) {
        if std::mem::take(&mut self.history_changed) {
            self.wake_all(cx.now.wall, cx.out);
        }
        for path in std::mem::take(&mut self.changed) {
            self.wake(&path, cx.now.wall, cx.out);
        }
        self.answer_confirmed(cx.now, cx.waiters_left, cx.out);
        self.touch_accessed(cx.now, cx.may_write && self.partition.serving.is_some(), cx.uncommitted);
        self.expire(cx.now, cx.out);
        self.copies.respond(cx.now, cx.out);
        self.begin_load(cx.now, cx.out);
        self.evict();
    }

    fn tick(&mut self, ticks: u64, cx: &mut Context<'_, T>) -> bool {
        self.keep_time(cx);
        if cx.may_free {
            self.sweep(cx);
        }
        self.evict_idle();
        self.feed.tick();
        self.copies.tick(ticks, cx.now, cx.out);
        if ticks.is_multiple_of(ABANDONED_TICKS) {
            self.waiters.drop_where(T::abandoned);
        }
        self.is_due(cx.now)
    }

    fn waiting(&self) -> (usize, Option<u64>) {
        (self.waiters.len(), self.waiters.deadline())
    }

    fn wants_checkpoint(&self) -> bool {
        self.needs_checkpoint()
    }

    fn checkpointed(&mut self) {
        self.note_stored();
    }

    fn status(&self) -> GroupStatus {
        let machine = &self.state.machine;
        let cache_state::CacheStats { loads, loads_us, evictions } = self.cache.stats;
        let hot =
            HotStatus { streams: machine.resident().streams, bytes: self.resident_bytes(), loads, loads_us, evictions };
        GroupStatus {
            streams: machine.streams(),
            hot,
            history_events: machine.history_events(),
            overdue: machine.streams_overdue(),
            ..self.partition.status()
        }
    }
}
