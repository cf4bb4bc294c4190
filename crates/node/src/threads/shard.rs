//! The production shard: the `ShardCore` state machine behind a lock, driven by its callers (flat combining). A *turn*
//! is one iteration of its event loop.
//!
//! Passing a request to another thread and back costs two wake-ups, each slower than the work itself. Instead, a caller
//! posts its request to the inbox. If the lock is free, it takes the whole inbox, runs a turn, and checks the inbox
//! again. Other callers post and move on, so batches grow with the load. A lone write is also appended and synced on
//! the caller's thread.

use super::longest_step::LongestStep;
use super::{PanicGuard, Reply, ShardMessage, Shared, Work, rejection_code};
use crate::shard::{Answer, Input, Job, Load, Now, Output, ShardCore};
use highwater_base::{GroupId, Lock as _};
use highwater_peer::Channel;
use highwater_wal::{Frame, WriterHandle};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, TryLockError};
use std::thread::Thread;
use std::time::Duration;

/// Milliseconds of a tick: the unit of elections and heartbeats.
const TICK_MS: u64 = 100;

/// Ticks between two checks for free disk space.
const SPACE_TICKS: u32 = 5;

/// Limit on the inputs of one turn. Large enough to batch all concurrent callers, and small enough that a turn takes
/// only a few milliseconds.
const INPUTS_MAX: usize = 4_096;

/// Limit on the turns that a caller runs before the shard's thread takes over, so that it can return to its own work.
const TURNS_MAX: u32 = 4;

/// Buckets counted per tick for quotas. With up to this many, a count is at most one tick old. Each bucket is looked up
/// in every group, which takes a few microseconds.
const BUCKETS_COUNTED: usize = 500;

/// An index lookup that takes longer probably read the disk.
const CACHED_LOOKUP_US: u64 = 60;

/// Milliseconds that a shutdown waits for writes in flight.
const DRAIN_MS_MAX: u64 = 10_000;

/// Index lookups that one thread does together.
pub(crate) type Loads = Vec<(GroupId, Load)>;

/// One shard of a running node.
pub(crate) struct Shard {
    shared: Arc<Shared>,
    writer: WriterHandle,
    inbox: Mutex<Vec<ShardMessage>>,
    /// `None` after the shard has stopped.
    engine: Mutex<Option<Engine>>,
    /// The monotonic time in milliseconds at which the shard's thread next wakes.
    wakes_at: AtomicU64,
    /// The WAL thread has a batch and takes the inbox afterwards. Writes wait there, which keeps the core in one CPU cache.
    syncing: AtomicBool,
    thread: OnceLock<Thread>,
    pub longest_step: LongestStep,
}

/// The core and what drives it.
struct Engine {
    core: ShardCore<Reply>,
    work: Sender<Work>,
    loads: Sender<Loads>,
    /// The last lookup was as fast as the page cache. One thread then does a turn's lookups, which saves wake-ups.
    loads_cached: bool,
    jobs: Sender<Job>,
    /// Signals that every group serves, or that the WAL failed.
    started: Sender<Result<(), String>>,
    tick_at: u64,
    ticks: u32,
    stop_at: Option<u64>,
    messages: Vec<ShardMessage>,
    out: Vec<Output<Reply>>,
    /// Bucket sizes counted so far in the current pass.
    counted: BTreeMap<String, u64>,
}

/// Work to do after the core's lock is released.
#[derive(Default)]
struct DeferredWork {
    answers: Vec<(Reply, Answer)>,
    frames: Option<Vec<Frame>>,
    /// The turn is incomplete, and another must follow.
    unfinished: bool,
}

/// The thread that drives the core.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Driver {
    /// A caller with a request.
    Caller,
    /// The WAL thread, which must return to its own work soon.
    Log,
    /// The shard's own thread.
    Shard,
}

impl Shard {
    /// The shard, which does nothing before [`Self::run`].
    pub fn new(
        core: ShardCore<Reply>,
        shared: Arc<Shared>,
        (work, loads, jobs): (Sender<Work>, Sender<Loads>, Sender<Job>),
        started: Sender<Result<(), String>>,
    ) -> Arc<Self> {
        let engine = Engine {
            core,
            work,
            loads,
            jobs,
            started,
            loads_cached: false,
            tick_at: 0,
            ticks: 0,
            stop_at: None,
            messages: Vec::new(),
            out: Vec::new(),
            counted: BTreeMap::new(),
        };
        let writer = shared.writer.clone();
        let inbox = Mutex::default();
        let engine = Mutex::new(Some(engine));
        Arc::new(Self {
            shared,
            writer,
            inbox,
            engine,
            wakes_at: AtomicU64::new(0),
            syncing: AtomicBool::new(false),
            longest_step: LongestStep::default(),
            thread: OnceLock::new(),
        })
    }

    /// What the threads of the node share.
    pub fn shared(&self) -> &Shared {
        &self.shared
    }

    /// Posts a message, and drives the core unless another thread does. May write and sync the WAL.
    pub fn post(self: &Arc<Self>, message: ShardMessage) {
        self.post_as(message, Driver::Caller);
    }

    /// As [`Self::post`], for inputs that share a turn.
    pub fn post_all(self: &Arc<Self>, inputs: Vec<Input<Reply>>) {
        if inputs.is_empty() {
            return;
        }
        let only_writes = inputs.iter().all(Input::is_write);
        self.inbox().extend(inputs.into_iter().map(ShardMessage::Input));
        if !(only_writes && self.syncing.load(Ordering::SeqCst)) {
            self.drive(Driver::Caller);
        }
    }

    /// Reads the core without running a turn, so that the caller never waits for a sync. `None` after the shard has stopped.
    pub fn inspect<R>(&self, visit: impl FnOnce(&ShardCore<Reply>) -> R) -> Option<R> {
        let found = self.engine().as_ref().map(|engine| visit(&engine.core));
        // A thread that posted meanwhile found the lock taken, and left its message to the holder.
        if !self.inbox_may_wait() {
            self.wake();
        }
        found
    }

    fn inbox_may_wait(&self) -> bool {
        let inbox = self.inbox();
        let syncing = self.syncing.load(Ordering::SeqCst);
        inbox.iter().all(|message| syncing && matches!(message, ShardMessage::Input(input) if input.is_write()))
    }

    fn flush(&self, channel: Channel) {
        if let Some(network) = self.shared.network.get() {
            network.transport.flush(channel);
        }
    }

    fn post_as(self: &Arc<Self>, message: ShardMessage, driver: Driver) {
        self.inbox().push(message);
        self.drive(driver);
    }

    /// The shard's thread: starts the groups, ticks, and takes over from callers. Returns when the shard stops.
    pub fn run(self: &Arc<Self>) {
        // On a panic, the node must be marked as failed before any waiting caller is released.
        let _guard = PanicGuard { shard: Arc::clone(self), name: "shard" };
        self.thread.get_or_init(std::thread::current);
        if let Some(engine) = self.engine().as_mut() {
            let now = self.now();
            engine.tick_at = now.monotonic + TICK_MS;
            engine.core.start(now, &mut engine.out);
            self.publish_health(&engine.core);
            if engine.core.is_member() {
                // A member becomes ready with its peers, which may start later.
                drop(engine.started.send(Ok(())));
            }
        }
        loop {
            self.drive(Driver::Shard);
            if self.engine().is_none() {
                return;
            }
            let wait_ms = self.wakes_at.load(Ordering::Relaxed).saturating_sub(self.now().monotonic);
            if self.inbox_may_wait() && wait_ms > 0 {
                std::thread::park_timeout(Duration::from_millis(wait_ms));
            }
        }
    }

    /// Fails the node after a thread panicked. Drops the core, which releases all waiting callers; another turn could
    /// panic too.
    pub fn abandon(&self, reason: String) {
        self.fail(reason);
        self.drop_engine(&mut self.engine());
    }

    fn fail(&self, reason: String) {
        tracing::error!(event = "node_failed", reason, "the node failed and is shutting down");
        self.shared.fail(reason);
    }

    fn drop_engine(&self, engine: &mut Option<Engine>) {
        *engine = None;
        drop(std::mem::take(&mut *self.inbox()));
        self.wake();
    }

    /// Runs turns until the inbox is empty or another thread holds the lock. That thread checks the inbox again after
    /// unlocking.
    fn drive(self: &Arc<Self>, driver: Driver) {
        if std::thread::panicking() {
            // A second panic would end the process.
            return self.wake();
        }
        // The shard's thread never waits for a sync: it must keep ticking to notice one that hangs.
        let mut writes_here = driver == Driver::Caller;
        for _ in 0..TURNS_MAX {
            let guard = match driver {
                Driver::Shard => Ok(self.engine()),
                Driver::Caller | Driver::Log => self.engine.try_lock(),
            };
            let engine = match guard {
                Ok(guard) => guard,
                Err(TryLockError::WouldBlock) => return,
                Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
            };
            let mut guard = TurnGuard { shard: self, engine };
            let began = self.shared.clock.monotonic();
            let due = self.turn(&mut guard.engine, driver);
            self.longest_step.record(began, self.shared.clock.monotonic());
            drop(guard);
            self.flush(Channel::Replication);
            // The WAL thread must return to sync the batch that it has just queued.
            let must_sync = driver == Driver::Log && due.frames.is_some();
            if let Some(frames) = due.frames {
                self.append(frames, std::mem::take(&mut writes_here) && due.answers.is_empty());
            }
            let forwarded = due.answers.iter().any(|(reply, _)| matches!(reply, Reply::Peer(..)));
            for (reply, answer) in due.answers {
                if let Some(release) = reply.send(answer) {
                    self.inbox().push(ShardMessage::Input(release));
                }
            }
            if forwarded {
                self.flush(Channel::Calls);
            }
            if due.unfinished {
                break;
            }
            if self.inbox_may_wait() {
                return;
            }
            if must_sync {
                break;
            }
        }
        self.wake();
    }

    /// One turn with everything that was posted. The WAL thread leaves it unfinished if the next batch is ready early.
    fn turn(&self, slot: &mut MutexGuard<'_, Option<Engine>>, driver: Driver) -> DeferredWork {
        let Some(engine) = slot.as_mut() else {
            drop(std::mem::take(&mut *self.inbox()));
            return DeferredWork::default();
        };
        let now = self.now();
        self.take_messages(&mut engine.messages);
        engine.step(now, self);
        let batch = engine.out.iter().any(|output| matches!(output, Output::Append(_)));
        if driver == Driver::Log && batch {
            return DeferredWork { unfinished: true, ..self.perform(engine) };
        }
        let waits = engine.core.turn_may_wait();
        if !waits {
            engine.core.turn(now, &mut engine.out);
        }
        let mut due = self.perform(engine);
        self.publish(engine);
        if waits {
            return due;
        }
        let wakes_at = engine.core.deadline().map_or(engine.tick_at, |deadline| deadline.min(engine.tick_at));
        let before = self.wakes_at.swap(wakes_at, Ordering::Relaxed);
        if wakes_at < before {
            self.wake();
        }
        if engine.stop_at.is_some_and(|at| engine.core.idle() || now.monotonic >= at) {
            engine.core.close(&mut engine.out);
            due.answers.append(&mut self.perform(engine).answers);
            let groups = (engine.core.status(), engine.core.control_status());
            *self.shared.groups.locked() = groups;
            **slot = None;
            self.wake();
        }
        due
    }

    /// Takes the inbox's messages by swapping buffers, which reuses their allocations.
    fn take_messages(&self, messages: &mut Vec<ShardMessage>) {
        let mut inbox = self.inbox();
        std::mem::swap(&mut *inbox, messages);
        if messages.len() > INPUTS_MAX {
            inbox.extend(messages.drain(INPUTS_MAX..));
        }
    }

    /// Performs the core's outputs. Replies and WAL appends are slow, so they are returned to be done outside the lock.
    fn perform(&self, engine: &mut Engine) -> DeferredWork {
        let mut due = DeferredWork::default();
        due.answers.reserve(engine.out.len());
        let mut loads = Vec::new();
        for output in engine.out.drain(..) {
            match output {
                Output::Answer(reply, answer) => due.answers.push((reply, answer)),
                Output::Append(frames) => due.frames = Some(frames),
                Output::Checkpoint(group, checkpoint) => {
                    self.background(&engine.work, Work::Checkpoint(group, checkpoint));
                }
                Output::Load(group, load) if engine.loads_cached => loads.push((group, load)),
                Output::Load(group, load) => self.background(&engine.loads, vec![(group, load)]),
                Output::Publish(view) => drop(self.shared.control.send_replace(Some(view))),
                Output::Reclaim(reclaim) => self.background(&engine.work, Work::Reclaim(reclaim)),
                Output::HistoryRecorded => self.background(&engine.work, Work::RemoveRestoreMarker),
                Output::Release(owner, first_needed) => self.writer.release(owner, first_needed),
                // Queued under the core's lock, so that packets keep their order.
                Output::Send(node, packet) => {
                    if let Some(network) = self.shared.network.get() {
                        network
                            .transport
                            .enqueue(node, Channel::Replication, |queue, version| packet.enqueue(queue, version));
                    }
                }
                Output::Routes(routes) => drop(self.shared.routes.send_replace(routes)),
                Output::Cleanup(steps) => drop(self.shared.cleanups.send(steps)),
                Output::Unpublish => {
                    if let Some(view) = self.shared.control.send_replace(None) {
                        *self.shared.stale_control.locked() = Some(view);
                    }
                }
                Output::ClockJump(jump) => self.background(&engine.work, Work::ClockJump(jump)),
                Output::Job(job) => self.background(&engine.jobs, job),
                Output::Reader(group, reader) => {
                    let mut readers = self.shared.readers.write().unwrap_or_else(PoisonError::into_inner);
                    match reader {
                        Some(reader) => readers.insert(group, Arc::new(reader)),
                        None => readers.remove(&group),
                    };
                    self.shared.storage.forget(group.0);
                }
                Output::Abandon(owner) => self.writer.abandon(owner),
                Output::Failed(reason) => self.shared.fail(reason),
            }
        }
        if !loads.is_empty() {
            self.background(&engine.loads, loads);
        }
        due
    }

    fn background<W>(&self, work: &Sender<W>, what: W) {
        if work.send(what).is_err() {
            // The thread that runs this turn checks the inbox again.
            self.inbox().push(ShardMessage::Input(Input::Failed("a thread for the disk is gone".to_owned())));
        }
    }

    /// Makes frames durable: on this thread if that is allowed and fast, otherwise on the WAL thread. The core has one
    /// batch in flight, so the two paths cannot reorder batches.
    fn append(self: &Arc<Self>, frames: Vec<Frame>, here: bool) {
        let written = if here { self.writer.write_here(frames) } else { Err(frames) };
        match written {
            Ok(result) => self.inbox().push(ShardMessage::Input(Input::Appended(result))),
            Err(frames) => {
                let shard = Arc::clone(self);
                self.syncing.store(true, Ordering::SeqCst);
                let done = move |result| {
                    shard.syncing.store(false, Ordering::SeqCst);
                    shard.post_as(ShardMessage::Input(Input::Appended(result)), Driver::Log);
                };
                self.writer.submit(frames, Box::new(done));
            }
        }
    }

    fn publish(&self, engine: &mut Engine) {
        let shared = &self.shared;
        let core = &mut engine.core;
        if core.clock().offset() != shared.time_offset.load(Ordering::Relaxed) {
            self.publish_health(core);
        }
        if core.take_rejections_changed() {
            for (code, rejection) in shared.rejections.iter().zip(core.rejections()) {
                code.store(rejection_code(rejection.as_ref()), Ordering::Relaxed);
            }
        }
        shared.history_pending.store(core.history_pending(), Ordering::Relaxed);
        shared.uncommitted_bytes.store(core.uncommitted_bytes(), Ordering::Relaxed);
        shared.live_reads.store(core.live_reads() as u64, Ordering::Relaxed);
        shared.wal_free_bytes.store(core.wal_free_bytes().unwrap_or(u64::MAX), Ordering::Relaxed);
        let log_full = core.log_full();
        shared.log_full.store(log_full, Ordering::Relaxed);
        let failed = shared.failed.borrow().clone();
        let behind = core.partitions_behind();
        // A single node opens while it is behind in the spools that it loads.
        let has_behind_changed = behind != shared.partitions_behind();
        shared.partitions_behind.store(behind, Ordering::Relaxed);
        shared.spools_loading.store(core.spools_loading(), Ordering::Relaxed);
        let ready = core.ready();
        // On a full disk the groups cannot elect a leader yet. The node opens anyway, to report that and to free space.
        if ready != shared.ready.load(Ordering::Relaxed) || has_behind_changed || failed.is_some() || log_full {
            shared.ready.store(ready, Ordering::Relaxed);
            let sent = engine.started.send(failed.map_or(Ok(()), Err));
            // The receiver is gone once the node has opened.
            drop(sent);
        }
    }

    fn publish_health(&self, core: &ShardCore<Reply>) {
        self.shared.time_offset.store(core.clock().offset(), Ordering::Relaxed);
        *self.shared.health.locked() = core.health();
    }

    fn now(&self) -> Now {
        // In this order, a pause between the two readings makes the time early and never late.
        let wall = self.shared.clock.wall();
        Now { monotonic: self.shared.clock.monotonic(), wall }
    }

    fn wake(&self) {
        if let Some(thread) = self.thread.get() {
            thread.unpark();
        }
    }

    fn inbox(&self) -> MutexGuard<'_, Vec<ShardMessage>> {
        self.inbox.locked()
    }

    fn engine(&self) -> MutexGuard<'_, Option<Engine>> {
        self.engine.locked()
    }
}

impl Engine {
    /// Passes the new inputs and any due tick to the core.
    fn step(&mut self, now: Now, shard: &Shard) {
        let core = &mut self.core;
        let out = &mut self.out;
        core.step(now, Input::LogRoom(shard.writer.metrics().room), out);
        for message in self.messages.drain(..) {
            match message {
                ShardMessage::Input(input) => {
                    if let Input::Loaded { result: Ok(found), took_us, .. } = &input {
                        self.loads_cached = *took_us < CACHED_LOOKUP_US * found.len() as u64;
                    }
                    core.step(now, input, out);
                }
                ShardMessage::Status(sender) => drop(sender.send((core.status(), core.control_status()))),
                ShardMessage::Query(query) => query(core),
                ShardMessage::Stop => {
                    self.stop_at.get_or_insert(now.monotonic + DRAIN_MS_MAX);
                }
            }
        }
        if now.monotonic >= self.tick_at {
            // An append in flight reports this failure too.
            if let Some(ended) = shard.writer.ended() {
                core.step(now, Input::Failed(ended.to_string()), out);
            }
            self.ticks = self.ticks.wrapping_add(1);
            if core.wal_free_bytes().is_some() && self.ticks.is_multiple_of(SPACE_TICKS) {
                shard.writer.retry_space();
            }
            if self.ticks.is_multiple_of(SPACE_TICKS) {
                core.set_disk_free(shard.shared.disk.free_bytes(&shard.shared.data).unwrap_or(u64::MAX));
            }
            shard.shared.storage.forget_removed(|group, object| core.is_removed(group, object));
            if core.is_member() && self.ticks.is_multiple_of(5) {
                let faults = shard.shared.storage.repairable();
                core.clear_corruption_except(&faults);
                for fault in faults {
                    core.step(now, Input::Corrupt(GroupId(fault.group), fault.file.into()), out);
                }
            }
            core.step(now, Input::Tick, out);
            shard.publish_health(core);
            self.count_buckets(&shard.shared);
            // Skip ticks missed during a pause. Replaying them would make the peers look silent.
            self.tick_at = now.monotonic + TICK_MS;
        }
    }
}

impl Engine {
    /// Counts the next batch of buckets, and publishes the counts when the pass is complete.
    fn count_buckets(&mut self, shared: &Shared) {
        let Some(view) = shared.control.borrow().clone() else { return };
        let last = self.counted.last_key_value().map(|(bucket, _)| bucket.clone());
        let mut count = 0;
        for bucket in view.buckets_behind(last.as_deref(), BUCKETS_COUNTED) {
            self.counted.insert(bucket.to_owned(), self.core.stored_bytes(bucket));
            count += 1;
        }
        if count < BUCKETS_COUNTED {
            let counted = std::mem::take(&mut self.counted);
            *shared.stored_bytes.write().unwrap_or_else(PoisonError::into_inner) = counted;
        }
    }
}

/// Holds the lock for one turn. If the turn panics, this fails the node and drops the core before it unlocks, so that no
/// other thread runs the inconsistent core.
struct TurnGuard<'a> {
    shard: &'a Shard,
    engine: MutexGuard<'a, Option<Engine>>,
}

impl Drop for TurnGuard<'_> {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        let thread = std::thread::current();
        let reason = format!("a turn of the shard panicked on the thread `{}`", thread.name().unwrap_or("?"));
        self.shard.fail(reason);
        self.shard.drop_engine(&mut self.engine);
    }
}
