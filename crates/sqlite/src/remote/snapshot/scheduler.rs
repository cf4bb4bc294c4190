//! Runs snapshot attempts: in the background, at process exit, or on request.

use super::build::{Attempt, Trigger};
use super::policy::{PolicyInput, State};
use crate::formats::batch::HEADER_BYTES;
use crate::local::bind::BindError;
use crate::local::engine::{Engine, Layout, wall};
use crate::local::settings;
use crate::local::shared::Lock;
use crate::remote::replicator::connect::RemoteStream;
use crate::remote::replicator::{ConnectOptions, StreamError};
use crate::remote::restore::RestoreProgress;
use crate::sys::json_file::read_json;
use crate::sys::spawn::spawn;
use highwater_base::Offset;
use highwater_base::planted::{Bug, active};
use highwater_client::code::Code;
use highwater_disk::Disk;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::{Duration, Instant};

/// A process waits at exit for the snapshot of a database up to this size, so that short jobs get snapshots too.
const EXIT_BYTES_MAX: u64 = 64 << 20;

/// An idle database is checked at every this many polls.
const IDLE_POLLS: u64 = 10;

/// The longest time between two attempts to repair a bucket. Responses wait for that, so it does not back off further.
const REPAIR_PAUSE_MS_MAX: u64 = 10_000;
const REPAIR_POLL: Duration = Duration::from_millis(100);

/// This process's ID while it runs an attempt: one at a time bounds its memory and disk use.
static RUNNING: AtomicU32 = AtomicU32::new(0);

type Client = Box<dyn Fn() -> highwater_client::Options + Send + Sync>;

pub(crate) struct Scheduler {
    engine: Arc<Engine>,
    client: Client,
    /// The stream's end at the last poll, and the polls since it changed.
    stream_end: AtomicU64,
    idle_polls: AtomicU64,
    polls: AtomicU64,
    /// When the last attempt began, in Unix milliseconds.
    started_ms: AtomicU64,
    progressed_ms: AtomicU64,
}

impl Scheduler {
    pub fn new(engine: Arc<Engine>, client: Client) -> Arc<Self> {
        Arc::new(Self {
            engine,
            client,
            stream_end: AtomicU64::new(0),
            idle_polls: AtomicU64::new(0),
            polls: AtomicU64::new(0),
            started_ms: AtomicU64::new(0),
            progressed_ms: AtomicU64::new(0),
        })
    }

    pub fn poll(self: &Arc<Self>) {
        let end = self.engine.progress().stream_end.0;
        if self.stream_end.swap(end, SeqCst) != end {
            self.idle_polls.store(0, SeqCst);
        }
        let idle = self.idle_polls.fetch_add(1, SeqCst);
        // A process that has just started leaves the server alone unless a snapshot is needed.
        let settled = self.polls.fetch_add(1, SeqCst) >= IDLE_POLLS;
        let is_turn = (idle == 0 || idle % IDLE_POLLS == 2) && !self.is_paced();
        if (is_turn || needs_repair(&self.engine)) && self.is_due(idle > 0, settled) {
            self.start(if idle > 0 { Trigger::Idle } else { Trigger::Busy });
        }
    }

    /// At process exit, runs a snapshot of a small database if one is due, and waits up to `at_most` for it.
    pub fn finish(self: &Arc<Self>, at_most: Duration) {
        let started = Instant::now();
        let wait = || {
            while RUNNING.load(SeqCst) == std::process::id() && started.elapsed() < at_most {
                std::thread::sleep(Duration::from_millis(2));
            }
            started.elapsed() < at_most
        };
        if self.engine.database_bytes() <= EXIT_BYTES_MAX && wait() && self.is_due(true, true) {
            self.start(Trigger::Idle);
            wait();
        }
    }

    /// At process exit, looks for lost objects in a bucket and replaces them, whatever the database's size. Attempts
    /// begin for `timeout`, and each may take as long as it makes progress. Returns whether a restore would work.
    pub fn repair(self: &Arc<Self>, timeout: Duration) -> bool {
        let url = self.engine.binding().url;
        self.engine.remote.audit_once(&url);
        let started = Instant::now();
        while needs_repair(&self.engine) && started.elapsed() < timeout {
            if self.is_due(true, true) {
                self.start(Trigger::Idle);
            }
            std::thread::sleep(REPAIR_POLL);
            let silence = || Duration::from_millis(wall().0.abs_diff(self.progressed_ms.load(SeqCst)));
            while RUNNING.load(SeqCst) == std::process::id() && silence() < timeout {
                std::thread::sleep(REPAIR_POLL);
            }
            self.engine.remote.audit_once(&url);
        }
        !needs_repair(&self.engine)
    }

    fn since_attempt_ms(&self) -> u64 {
        wall().0.abs_diff(self.started_ms.load(SeqCst))
    }

    fn is_paced(&self) -> bool {
        self.since_attempt_ms() < self.engine.remote.transport.snapshot_pause_ms
    }

    fn is_due(&self, quiet: bool, may_examine: bool) -> bool {
        let engine = &self.engine;
        let progress = engine.progress();
        if owner_epoch(engine).is_none()
            || progress.acknowledged_lsn == 0
            || engine.shared.is_locked(Lock::Snapshot)
            || !engine.is_at_original_path()
        {
            return false;
        }
        let state = state(engine);
        let input = state.without_outage(input(engine, progress.stream_end.0));
        let overdue = state.has_overdue_history(input) && progress.acknowledged_lsn > state.commit;
        let expiring =
            !state.is_paused(input.now_ms, quiet) && (overdue || (may_examine && state.is_unexamined(input)));
        let is_repair_overdue = needs_repair(engine) && self.since_attempt_ms() >= REPAIR_PAUSE_MS_MAX;
        is_repair_overdue || expiring || state.is_due(input, quiet)
    }

    fn start(self: &Arc<Self>, trigger: Trigger) {
        if RUNNING.swap(std::process::id(), SeqCst) == std::process::id() {
            return;
        }
        self.started_ms.store(wall().0, SeqCst);
        let this = self.clone();
        let run = move || {
            if let Some(_only) = this.engine.shared.try_lock(Lock::Snapshot) {
                // The status shows a failure.
                let attempt = || {
                    attempt(&this.engine, (this.client)().into(), trigger, &mut |_| {
                        this.progressed_ms.store(wall().0, SeqCst)
                    })
                };
                drop(std::panic::catch_unwind(std::panic::AssertUnwindSafe(attempt)));
            }
            RUNNING.store(0, SeqCst);
        };
        if spawn("highwater-snapshot", run).is_err() {
            RUNNING.store(0, SeqCst);
        }
    }
}

/// Takes a snapshot of the replicated commits now and applies retention. The application may be running.
/// # Errors
/// See [`StreamError`]. Retention has not moved then.
pub fn snapshot(
    disk: &Arc<dyn Disk>,
    path: &Path,
    client: ConnectOptions,
    progress: &mut dyn FnMut(RestoreProgress),
) -> Result<State, StreamError> {
    let engine = Engine::attach_for_command(disk, path).map_err(BindError::Open)?;
    let result = if owner_epoch(&engine).is_none() && engine.progress().acknowledged_lsn > 0 {
        let found =
            "that this file is a standby, not its writer; take the snapshot on the machine that writes".to_owned();
        Err(StreamError::refused(Code::Fenced, engine.binding().url, found))
    } else {
        let _only = engine.shared.lock(Lock::Snapshot);
        attempt(&engine, client, Trigger::Command, progress)
    };
    engine.close();
    result
}

/// The epoch under which the database may change its stream's snapshot and retention. A standby has none, whatever
/// window it was given.
#[must_use]
pub fn owner_epoch(engine: &Engine) -> Option<u64> {
    let epoch = engine.progress().epoch;
    (epoch > 0 || active(Bug::CopyTrims)).then_some(epoch)
}

fn attempt(
    engine: &Arc<Engine>,
    client: ConnectOptions,
    trigger: Trigger,
    progress: &mut dyn FnMut(RestoreProgress),
) -> Result<State, StreamError> {
    let disk = &engine.disk;
    let layout = engine.layout();
    let started = Instant::now();
    // Before the state, so that only an attempt that checks every chunk removes the mark.
    let was_marked = is_marked_damaged(&**disk, layout);
    let mut state = state(engine);
    let meta = engine.meta().clone();
    let result = client.or_remembered(&**disk, layout).and_then(|client| {
        engine.sync_meta().map_err(BindError::Io)?;
        let remote = RemoteStream::new(&meta.binding.url, client)?.owned_by(engine.clone());
        let is_last_writer = &|end| is_last_writer(engine, end);
        Attempt {
            engine,
            disk,
            layout,
            remote: &remote,
            meta: &meta,
            input: input(engine, meta.stream_end.0),
            is_last_writer,
        }
        .run(&mut state, trigger, progress)
    });
    state.corrupt_attempts = match &result {
        Ok(()) => 0,
        Err(StreamError::Damaged { .. }) => state.corrupt_attempts.saturating_add(1),
        Err(_) => state.corrupt_attempts,
    };
    state.finish(result.as_ref().err().map(ToString::to_string), wall().0, started.elapsed().as_millis() as u64);
    if engine.is_at_original_path() {
        if was_marked && result.is_ok() {
            // After a failure, the repair is repeated.
            drop(disk.remove(&layout.damage_mark()));
        }
        // The state is only a cache of what the stream says.
        drop(settings::replace(&**disk, &layout.snapshot_state(), &serde_json::json!(state).to_string()));
        engine.status_changed();
    }
    result.map(|()| state)
}

fn is_last_writer(engine: &Engine, stream_end: Offset) -> bool {
    let progress = engine.progress();
    let in_flight_bytes = progress.in_flight.map_or(0, |batch| HEADER_BYTES as u64 + batch.to.since(batch.from));
    stream_end.0 <= progress.stream_end.0 + in_flight_bytes
}

fn needs_repair(engine: &Engine) -> bool {
    let url = engine.meta().binding.url.clone();
    engine.remote.needs_repair(&url) || is_marked_damaged(engine.disk(), engine.layout())
}

pub(crate) fn is_marked_damaged(disk: &dyn Disk, layout: &Layout) -> bool {
    disk.exists(&layout.damage_mark()).unwrap_or(false)
}

/// Has the writer of the bound database at `path` repair its stream, now or at its next start.
/// # Errors
/// Its folder cannot be written.
pub fn request_repair(disk: &dyn Disk, path: &Path) -> std::io::Result<()> {
    settings::replace(disk, &Layout::of(path).damage_mark(), "")
}

fn state(engine: &Engine) -> State {
    let stored = read_json(engine.disk(), &engine.layout().snapshot_state()).unwrap_or_default();
    let state: State = serde_json::from_value(stored).unwrap_or_default();
    State { corrupt_attempts: state.corrupt_attempts.max(needs_repair(engine).into()), ..state }
}

fn input(engine: &Engine, stream_end: u64) -> PolicyInput {
    let retention_ms = settings::retention_ms(engine.disk(), &engine.layout().database);
    let commit = engine.progress().acknowledged_lsn;
    PolicyInput { now_ms: wall().0, retention_ms, stream_end, commit, database_bytes: engine.database_bytes() }
}
