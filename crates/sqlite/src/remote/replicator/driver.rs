//! Drives a database's replicator state machine in one process: performs its actions on the sender threads.
//!
//! Of the processes that share the database, only the holder of the replicator lock sends. It releases the lock when it
//! is idle or faces a long backoff, so a suspended or misconfigured process does not block the others. The next holder
//! continues the same producer epoch from `meta`, so it need not claim (take ownership of) the stream again.

mod actions;

use super::idle::Idle;
use super::machine::{Action, Environment, Event, LogView, Machine, Snapshot, Start, WaiterId};
use super::pacer::Pacer;
use super::perform::Performer;
use super::staging::Staging;
use super::threads::{Next, Pool, Schedule, Task};
use crate::formats::batch::{CLOCK_TOLERANCE_MS, ClaimNote};
use crate::local::engine::{Engine, LogPosition, Role, StopCode, StopReason, wall};
use crate::local::settings;
use crate::local::shared::{Lock, Word};
use crate::sys::guard::lock;
use highwater_base::{Clock, Offset};
use highwater_client::{Stream, StreamUrl};
use highwater_disk::{SystemClock, SystemRandom};
use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

/// Idle time after which the connection is closed.
const CONNECTION_IDLE_MS: u64 = 10_000;
/// Wait before a failed write of the local files is retried.
const LOCAL_RETRY_MS: u64 = 1_000;
/// How often a process looks for work that a dead one left.
const POLL_MS: u64 = 500;
/// How often a process with work retries the replicator lock while another process holds it.
const LOCK_RETRY_MS: u64 = 25;
/// How often a replacement asks for its turn, which nothing announces.
const TURN_POLL_MS: u64 = 10;
/// Delay after a commit, so that the append can serve as the round trip of a `synced()` that follows it.
const LINGER_MS: u64 = 2;
/// Time between appends while no caller waits. Each costs a sync here and one on the server, which compete with commits.
const INTERVAL_MS: u64 = 25;
/// Pending bytes that are sent without waiting.
const EAGER_BYTES: u64 = 2 << 20;
/// Pending bytes above which a batch counts as large.
const BULK_BYTES: u64 = 64 << 10;

/// The longest time for which a caller of `synced()` waits in its own request. The sender threads then repeat it.
pub(super) const DIRECT: Duration = Duration::from_millis(500);
/// A caller sends its own request only if the last one took less than this. A new TLS connection then still fits into
/// [`DIRECT`], and compared with a slower request, the cost of waking a thread is negligible.
const DIRECT_RESPONSE_MS_MAX: u64 = 100;

/// Called about every [`POLL_MS`], or more rarely while the database is [`Idle`], with whether this process may write to the stream.
pub(crate) type Poll = Box<dyn Fn(bool) + Send + Sync>;

pub(super) struct Driver {
    pub engine: Arc<Engine>,
    /// This process may claim and send.
    pub active: AtomicBool,
    /// Send without lingering.
    pub urgent: AtomicBool,
    pub has_sent: AtomicBool,
    /// This process has found the stream closed to writes.
    pub is_stream_closed: AtomicBool,
    /// The last request was refused for its credentials.
    pub was_forbidden: AtomicBool,
    pub poll: OnceLock<Poll>,
    pub last_snapshot: Mutex<Snapshot>,
    pub closed: AtomicBool,
    pub idle: Idle,
    /// A run is scheduled for pending commits, so further ones need not wake a thread.
    scheduled: AtomicBool,
    /// A `synced()` call was resolved in the last [`POLL_MS`], so another probably follows the next commit.
    expects_caller: AtomicBool,
    /// The version of the shared report that describes `last_snapshot`, or 0.
    report_version: AtomicU64,
    /// The last request succeeded within [`DIRECT_RESPONSE_MS_MAX`].
    responsive: AtomicBool,
    /// Whether this process holds the replicator lock. Locked while the database's files are written.
    holds_lock: Mutex<bool>,
    core: Mutex<DriverState>,
    clock: SystemClock,
    schedule: Schedule,
}

struct DriverState {
    machine: Machine,
    performer: Performer,
    staging: Staging,
    pending_actions: VecDeque<Action>,
    /// The machine sees the log up to here.
    limit: Limit,
    /// The last `synced()` call given to the machine.
    requested: u64,
    /// A caller requested a claim, whether or not commits are pending.
    claim_requested: bool,
    /// As of the last look. Each rise ends the wait of some commits.
    lsn_before_turn: Option<u64>,
    /// `Word::ReplicationSteps` as the machine knows it.
    steps: Option<u64>,
    /// [`Driver::success_marker`] when the lock was released.
    success_marker: (Offset, u64),
    pending_since: Option<u64>,
    sent_at: Option<u64>,
    pacer: Pacer,
    /// When a `synced()` call was last resolved.
    resolved_at: Option<u64>,
    polled_at: u64,
    local_retry_at: u64,
}

impl DriverState {
    /// The earliest time of the next small batch. Only a bucket has a limit.
    fn paced_until(&self, is_awaited: bool) -> u64 {
        self.performer.stream.transport().pacing.map_or(0, |pacing| self.pacer.next_at_ms(pacing, is_awaited))
    }
}

/// The two ends of the log at one moment.
///
/// A ceiling that was raised later could lie beyond `confirmed`. A batch would then end between two ceilings, and give the
/// stream only a part of the commits that belong to the stored files.
#[derive(Clone, Copy, Default)]
struct Limit {
    confirmed: LogPosition,
    sendable: LogPosition,
}

impl Limit {
    /// `ceiling` is the last commit that may be sent, as read before this call.
    fn read(engine: &Engine, ceiling: u64) -> Self {
        let confirmed = engine.confirmed_end();
        // A commit that has left the log was sent.
        let held = (ceiling < engine.last_lsn()).then(|| engine.record_end(ceiling).unwrap_or_default());
        Self { confirmed, sendable: held.map_or(confirmed, |end| end.min(confirmed)) }
    }
}

struct LogPrefix<'a>(&'a Engine, Limit);

impl LogView for LogPrefix<'_> {
    fn confirmed_end(&self) -> LogPosition {
        self.1.confirmed
    }

    fn sendable_end(&self) -> LogPosition {
        self.1.sendable
    }

    fn record_start(&self, position: LogPosition) -> Option<LogPosition> {
        self.0.record_start(position)
    }

    fn lsn_below(&self, position: LogPosition) -> Option<u64> {
        self.0.lsn_below(position)
    }

    fn holds(&self, position: LogPosition, bytes: &[u8]) -> io::Result<bool> {
        self.0.holds(position, bytes)
    }
}

fn start(engine: &Engine) -> Start {
    let meta = engine.meta();
    Start {
        incarnation: meta.binding.incarnation,
        cluster_id: meta.binding.cluster_id.clone(),
        lineage: meta.binding.lineage,
        acknowledged: meta.acknowledged,
        acknowledged_lsn: meta.acknowledged_lsn,
        stream_end: meta.stream_end,
        epoch: meta.epoch,
        in_flight: meta.in_flight,
    }
}

impl Driver {
    pub fn new(engine: Arc<Engine>, stream: Stream) -> Arc<Self> {
        let machine = Machine::new(start(&engine)).without_idle_claims().with_transport(stream.transport());
        let last_snapshot = Mutex::new(machine.snapshot());
        let performer = Performer { stream, incarnation: engine.binding().incarnation };
        let core = DriverState {
            machine,
            performer,
            staging: Staging::default(),
            pending_actions: VecDeque::new(),
            limit: Limit::default(),
            requested: 0,
            claim_requested: false,
            lsn_before_turn: None,
            steps: None,
            success_marker: Default::default(),
            pending_since: None,
            sent_at: None,
            pacer: Pacer::default(),
            resolved_at: None,
            polled_at: 0,
            local_retry_at: 0,
        };
        let [active, urgent, has_sent, closed, scheduled, expects_caller, responsive] = Default::default();
        Arc::new(Self {
            engine,
            active,
            urgent,
            has_sent,
            is_stream_closed: AtomicBool::new(false),
            was_forbidden: AtomicBool::new(false),
            poll: OnceLock::new(),
            last_snapshot,
            closed,
            idle: Idle::default(),
            scheduled,
            expects_caller,
            report_version: AtomicU64::new(0),
            responsive,
            holds_lock: Mutex::new(false),
            core: Mutex::new(core),
            clock: SystemClock::new(),
            schedule: Schedule::default(),
        })
    }

    pub fn wake(self: &Arc<Self>) {
        Pool::shared().wake(&(self.clone() as Arc<dyn Task>));
    }

    /// Runs the task on this thread, for at most [`DIRECT`] of network time, if it is likely to be short. That saves
    /// waking a sender thread and being woken by it.
    pub fn run_or_wake(self: &Arc<Self>) {
        if !self.responsive.load(SeqCst) || self.is_bulk() {
            return self.wake();
        }
        Pool::shared().run_or_wake(&(self.clone() as Arc<dyn Task>), || {
            highwater_client::with_deadline(Instant::now() + DIRECT, || self.run_once(false))
        });
    }

    pub fn committed(self: &Arc<Self>) {
        let was_scheduled = self.scheduled.swap(true, SeqCst);
        if !was_scheduled && self.expects_caller.load(SeqCst) && !self.is_eager() {
            self.engine.start_log_writeback();
            // The caller will send this commit. A thread that did so first would cost it a second round trip.
            let at = Instant::now() + Duration::from_millis(INTERVAL_MS - LINGER_MS);
            Pool::shared().wake_by(&(self.clone() as Arc<dyn Task>), at);
        } else if !was_scheduled {
            self.wake();
        } else if self.is_eager() {
            let was_urgent = self.urgent.swap(true, SeqCst);
            if !was_urgent {
                self.wake();
            }
        }
    }

    /// When this returns, nothing writes the database's files. The next sender repeats a request in flight.
    pub fn close(&self) {
        self.closed.store(true, SeqCst);
        self.release_lock();
        self.engine.shared.notify();
    }

    fn release_lock(&self) {
        if std::mem::take(&mut *lock(&self.holds_lock)) {
            self.engine.shared.unlock(Lock::Replicator);
        }
    }

    fn is_eager(&self) -> bool {
        self.engine.pending_bytes() >= EAGER_BYTES.min(self.engine.max_pending_bytes() / 8).max(1)
    }

    /// Changes when any process gets through to the stream.
    fn success_marker(&self) -> (Offset, u64) {
        let shared = &self.engine.shared;
        (self.engine.meta().stream_end, shared.get(Word::SyncResolved) + shared.get(Word::Reconnects))
    }

    /// Sends at most one request. Returns when to run again.
    fn round(&self, core: &mut DriverState, now: u64) -> u64 {
        if let Some(reason) = self.engine.stop_reason() {
            self.step(core, Event::Stopped(reason));
            core.staging.cancel();
            core.pending_actions.clear();
            *lock(&self.last_snapshot) = core.machine.snapshot();
            self.release_lock();
            return u64::MAX;
        }
        self.engine.supervise();
        if !*lock(&self.holds_lock) {
            let due = self.due(core, now);
            if due > now {
                return due;
            }
            if !self.acquire_lock(core) {
                return now + LOCK_RETRY_MS;
            }
        }
        if core.local_retry_at > now {
            return core.local_retry_at;
        }
        if core.pending_actions.is_empty() {
            core.limit = Limit::read(&self.engine, self.engine.sendable_lsn());
            let request = self.next_request(core);
            if let Some((id, target_lsn)) = request {
                self.step(core, Event::Synced { id, target_lsn });
            }
            let wanted = std::mem::take(&mut core.claim_requested) || self.engine.pending_bytes() > 0;
            self.step(core, if wanted { Event::Wanted } else { Event::Timer });
        }
        let sends = !core.pending_actions.is_empty();
        self.perform_actions(core);
        let now = self.clock.monotonic();
        match core.machine.deadline() {
            _ if !core.pending_actions.is_empty() => now,
            Some(at) if at < now + POLL_MS => at,
            _ => {
                core.staging.cancel();
                core.success_marker = self.success_marker();
                self.release_lock();
                // Another process may have added work and found the lock taken.
                self.due(core, now).max(now + u64::from(!sends))
            }
        }
    }

    /// When this process should take the lock.
    fn due(&self, core: &mut DriverState, now: u64) -> u64 {
        let shared = &self.engine.shared;
        self.follow_address(core);
        if core.success_marker != self.success_marker() {
            core.machine.retry_now();
        }
        self.expects_caller.store(core.resolved_at.is_some_and(|at| now < at + POLL_MS), SeqCst);
        self.scheduled.store(false, SeqCst);
        let requested = shared.get(Word::SyncRequested);
        // Calls that began before the owner stepped down. They fail instead if it was deposed.
        if requested > shared.get(Word::SyncResolved)
            && self.engine.role() == Role::Failover
            && self.engine.is_standby()
        {
            if shared.is_locked(Lock::Replicator) {
                // That may not be decided yet.
                return now + LINGER_MS;
            }
            shared.raise(Word::SyncResolved, requested);
            shared.notify();
        }
        let before = std::mem::replace(&mut core.lsn_before_turn, self.engine.lsn_before_turn());
        if before.is_some() && before != core.lsn_before_turn {
            self.urgent.store(true, SeqCst);
        }
        let awaited = requested > shared.get(Word::SyncResolved) || self.urgent.load(SeqCst);
        if !self.may_send() || (!awaited && self.engine.pending_bytes() == 0) || self.is_held_back() {
            core.pending_since = None;
            if core.sent_at.take_if(|at| *at + CONNECTION_IDLE_MS <= now).is_some() {
                core.performer.stream.client().rest();
            }
            return if core.lsn_before_turn.is_some() { now + TURN_POLL_MS } else { u64::MAX };
        }
        self.scheduled.store(true, SeqCst);
        let pending_since = *core.pending_since.get_or_insert(now);
        let batched = (pending_since + LINGER_MS).max(core.sent_at.map_or(0, |at| at + INTERVAL_MS));
        let paced = if awaited { now } else { batched }.max(core.paced_until(awaited));
        core.machine.deadline().unwrap_or(if self.is_eager() { now } else { paced })
    }

    /// Whether the stream has all that may be sent, and nothing asks for a claim. A cut wakes this task.
    fn is_held_back(&self) -> bool {
        !self.urgent.load(SeqCst) && self.engine.is_held_back()
    }

    /// A standby's log holds another machine's commits, which look pending until a round of catching up ends.
    fn may_send(&self) -> bool {
        self.active.load(SeqCst) && !self.engine.is_standby() && self.engine.role() != Role::Replica
    }

    fn follow_address(&self, core: &mut DriverState) {
        let stream = &mut core.performer.stream;
        let meta = self.engine.meta();
        if stream.url().as_str() != meta.binding.url
            && let Ok(url) = StreamUrl::parse(&meta.binding.url)
            && url.as_str() != stream.url().as_str()
        {
            *stream = Stream::new(stream.client().clone(), url);
            core.machine.retry_now();
        }
    }

    fn acquire_lock(&self, core: &mut DriverState) -> bool {
        let shared = &self.engine.shared;
        let mut holds_lock = lock(&self.holds_lock);
        *holds_lock =
            !self.closed.load(SeqCst) && !shared.is_locked(Lock::StepDown) && shared.try_acquire(Lock::Replicator);
        // The lock's last holder may have stepped down.
        if *holds_lock && (!self.may_send() || self.engine.refresh().is_err()) {
            *holds_lock = false;
            shared.unlock(Lock::Replicator);
        }
        if *holds_lock {
            if self.must_record_server_time(core) {
                shared.set(Word::Claimed, 0);
                shared.increment(Word::ReplicationSteps);
            }
            let steps = shared.get(Word::ReplicationSteps);
            if core.steps.replace(steps) != Some(steps) {
                let next_seq = (shared.get(Word::Claimed) != 0).then(|| self.engine.progress().next_seq);
                core.machine.resume(start(&self.engine), next_seq);
            }
            core.machine.forget_waiters();
            core.requested = shared.get(Word::SyncResolved);
            core.pending_since = None;
            core.claim_requested |= self.urgent.swap(false, SeqCst);
        }
        *holds_lock
    }

    /// A clock that is behind makes commits look old, and retention would delete them early.
    /// Each claim records the server's time, so such an owner claims again about once a minute.
    fn must_record_server_time(&self, core: &DriverState) -> bool {
        let Some(server) = core.performer.stream.client().server_time() else { return false };
        let recorded = wall().0.max(self.engine.shared.get(Word::ClaimTime));
        self.engine.shared.get(Word::Claimed) != 0 && server.0 > recorded + CLOCK_TOLERANCE_MS
    }

    /// All new `synced()` calls as one waiter, once their commits are confirmed.
    fn next_request(&self, core: &mut DriverState) -> Option<(WaiterId, u64)> {
        let requested = self.engine.shared.get(Word::SyncRequested);
        let target_lsn = self.engine.shared.get(Word::SyncTarget);
        let progress = self.engine.progress();
        if requested <= core.requested || target_lsn > progress.last_lsn {
            return None;
        }
        core.requested = requested;
        let ceiling = self.engine.sendable_lsn();
        core.limit = Limit::read(&self.engine, ceiling);
        // A waiter for a commit that is held back would repeat its round trip without a pause.
        Some((WaiterId(requested), target_lsn.min(ceiling)))
    }

    fn step(&self, core: &mut DriverState, event: Event) {
        if core.machine.is_claiming() {
            let window = settings::retention_ms(self.engine.disk(), &self.engine.layout().database);
            core.machine.set_claim_note(ClaimNote::new(window, core.performer.stream.client().server_time()));
        }
        let mut out = Vec::new();
        let log = LogPrefix(&self.engine, core.limit);
        core.machine.step(
            event,
            &mut Environment { now_ms: self.clock.monotonic(), log: &log, random: &mut SystemRandom },
            &mut out,
        );
        core.pending_actions.extend(out);
    }

    /// Only a sender thread may poll, because the hook can close the database.
    fn run_once(&self, may_poll: bool) -> Next {
        if self.closed.load(SeqCst) {
            return Next::Idle;
        }
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            let mut core = lock(&self.core);
            let now = self.clock.monotonic();
            if may_poll && now >= core.polled_at + POLL_MS {
                core.polled_at = now;
                self.idle.observe(&self.engine, now);
                if let Some(poll) = self.poll.get() {
                    poll(self.active.load(SeqCst));
                }
            }
            let due = self.round(&mut core, now);
            let has_work = due != u64::MAX || core.sent_at.is_some();
            let is_idle = self.idle.update(&self.engine, has_work, now);
            (!is_idle).then(|| due.min(core.polled_at + POLL_MS))
        }));
        match outcome.map(|at| at.map(|at| at.saturating_sub(self.clock.monotonic()))) {
            Ok(None) => Next::Idle,
            Ok(Some(0)) => Next::Again,
            Ok(Some(wait)) => Next::At(Instant::now() + Duration::from_millis(wait)),
            Err(_) => {
                self.engine.stop(StopReason::new(
                    StopCode::LogFailed,
                    "an internal error ended replication; reopen the database",
                ));
                self.close();
                Next::Idle
            }
        }
    }
}

impl Task for Driver {
    fn run(&self) -> Next {
        self.run_once(true)
    }

    fn is_bulk(&self) -> bool {
        // If this panics, so does the next run, which stops the database.
        !self.closed.load(SeqCst)
            && catch_unwind(AssertUnwindSafe(|| self.engine.pending_bytes() > BULK_BYTES)).unwrap_or(false)
    }

    fn schedule(&self) -> &Schedule {
        &self.schedule
    }
}
