//! The relay: sends the rows of a database's outbox table to their queues, as `outbox::machine` decides.
//!
//! It runs on a thread pool that all databases of the process share. Each step runs under a lock that the database's
//! processes share. It reads through a connection of its own, and never writes the database or claims the stream.

mod send;
mod shared_state;
pub(crate) mod table;

pub(crate) use shared_state::Outbox;

use crate::local::engine::Role;
use crate::local::outbox::machine::{Action, Backlog, Machine, View, cause};
use crate::local::shared::{Lock, Word};
use crate::remote::replicator::threads::{Next, Pool, Schedule, Task};
use crate::remote::replicator::{ConnectOptions, Replication};
use crate::sys::ffi::Api;
use crate::sys::ffi::api::SqlError;
use crate::sys::guard::lock;
use highwater_client::Nodes;
use highwater_disk::memory;
use send::{ClientOptions, Sender};
use std::collections::BTreeSet;
use std::ffi::CStr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::{Duration, Instant};
use table::{Reader, Snapshot};

/// How often a waiting relay polls the state machine at first, and how long one run keeps its thread.
const TICK: Duration = Duration::from_millis(50);
/// The wait while another process takes a step.
const LOCK_RETRY: Duration = Duration::from_millis(5);
/// Polls slow down to this during a long wait, which many databases may share.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// Time without work after which the connection to the server is closed.
const IDLE: Duration = Duration::from_secs(5);
/// Failed attempts after which a queue's rows are reported as held (stuck). They take about three seconds, which
/// outlasts a failover.
const NOTICE_ATTEMPTS: u32 = 7;

/// One process's relay for one database.
pub(crate) struct Relay {
    outbox: Arc<Outbox>,
    replication: Weak<Replication>,
    client: ClientOptions,
    /// Replaces the nodes that the database remembers.
    nodes: OnceLock<Nodes>,
    /// The SQLite library and VFS of the first connection that may write. Nothing is relayed before there is one.
    sqlite: OnceLock<(Api, &'static CStr)>,
    /// `None` once stopped. Held whenever a run uses the database's files, and never during a request.
    reader: Mutex<Option<Reader>>,
    pool: &'static Pool,
    schedule: Schedule,
    run_state: Mutex<RunState>,
    stopped: AtomicBool,
    /// A run will ask the state machine again, so a commit need not wake one.
    woken: AtomicBool,
    sent_rows: AtomicU64,
    woken_for_commit: AtomicU64,
    /// The queues that were reported as held. The empty name means the whole outbox.
    reported: Mutex<BTreeSet<String>>,
}

/// Why a drain ended early.
pub(crate) struct UnsentRows {
    pub description: String,
}

/// What one run leaves to the next.
#[derive(Default)]
struct RunState {
    sender: Sender,
    hurried_commit: u64,
    /// The first run after the last step.
    waiting_since: Option<Instant>,
}

impl Task for Relay {
    fn run(&self) -> Next {
        // After a panic, the next poll wakes it again.
        catch_unwind(AssertUnwindSafe(|| self.work(&mut lock(&self.run_state)))).unwrap_or(Next::Idle)
    }

    fn schedule(&self) -> &Schedule {
        &self.schedule
    }
}

impl Relay {
    pub fn new(outbox: Arc<Outbox>, replication: &Arc<Replication>, client: ClientOptions) -> Arc<Self> {
        Arc::new(Self {
            outbox,
            replication: Arc::downgrade(replication),
            client,
            sqlite: OnceLock::new(),
            reader: Mutex::new(Some(Reader::default())),
            nodes: OnceLock::new(),
            pool: Pool::relays(),
            schedule: Schedule::default(),
            run_state: Mutex::default(),
            stopped: AtomicBool::new(false),
            woken: AtomicBool::new(false),
            sent_rows: AtomicU64::new(0),
            woken_for_commit: AtomicU64::new(0),
            reported: Mutex::default(),
        })
    }

    /// A connection has opened the database for writing. A replica relays nothing.
    pub fn activate(&self, api: Api, vfs: &'static CStr) {
        if api.is_threadsafe() && self.outbox.engine.role() != Role::Replica {
            self.sqlite.get_or_init(|| (api, vfs));
        }
    }

    /// What [`Self::activate`] was given.
    pub fn sqlite(&self) -> Option<(Api, &'static CStr)> {
        self.sqlite.get().copied()
    }

    pub fn set_nodes(&self, nodes: Nodes) {
        self.nodes.get_or_init(|| nodes);
    }

    /// The rows that queues have confirmed to this relay.
    pub fn sent_rows(&self) -> u64 {
        self.sent_rows.load(SeqCst)
    }

    /// A write transaction of this process has ended.
    pub fn after_write(self: &Arc<Self>) {
        if !self.outbox.is_used() {
            return;
        }
        let commit = self.outbox.changed_commit();
        if self.woken_for_commit.swap(commit, SeqCst) != commit && !self.woken.swap(true, SeqCst) {
            self.wake();
        }
    }

    /// Looks for work that an earlier run, another machine or a dead process has left.
    pub fn poll(self: &Arc<Self>) {
        if self.is_active() && self.outbox.machine().next(self.outbox.view()) != Action::Idle {
            self.wake();
        }
    }

    fn is_active(&self) -> bool {
        self.outbox.is_used() && self.sqlite.get().is_some() && self.outbox.engine.stop_reason().is_none()
    }

    fn wake(self: &Arc<Self>) {
        // If no thread starts, the next poll tries again.
        self.pool.wake(&(self.clone() as Arc<dyn Task>));
    }

    /// Waits up to `at_most` for the current rows, except those that a queue rejects. `progress` gets the number of
    /// unsent rows.
    pub fn drain(self: &Arc<Self>, at_most: Duration, progress: &mut dyn FnMut(u64)) -> Result<(), UnsentRows> {
        let started = Instant::now();
        let commit = self.outbox.changed_commit();
        let mut last_id = None;
        while self.is_active() && !self.stopped.load(SeqCst) && started.elapsed() < at_most {
            let machine = self.outbox.machine();
            last_id = last_id.or(machine.last_id_at(commit));
            let is_drained = machine.last_id_at(commit).is_some() && last_id.is_some_and(|id| machine.is_drained(id));
            if is_drained || machine.failure().is_some() {
                break;
            }
            progress(machine.backlogs().values().map(|backlog| backlog.rows).sum());
            self.wake();
            std::thread::sleep((started.elapsed() / 20).clamp(Duration::from_millis(1), TICK));
        }
        self.describe_unsent(last_id).map_or(Ok(()), |description| Err(UnsentRows { description }))
    }

    /// When this returns, the relay's connection is closed and nothing writes the database's files.
    pub fn stop(&self) {
        self.stopped.store(true, SeqCst);
        let reader = lock(&self.reader).take();
        if let Some(mut reader) = reader {
            reader.close();
            self.save_scanned_commit();
        }
    }

    /// Lets commands see in the state file that the commits after the last scan have no rows.
    fn save_scanned_commit(&self) {
        let engine = &self.outbox.engine;
        let has_table = self.outbox.is_used() || self.outbox.was_created.load(SeqCst);
        if !has_table || engine.stop_reason().is_some() || !engine.is_at_original_path() {
            return;
        }
        let Some(_only_relay) = engine.shared.try_lock(Lock::Relay) else { return };
        let last_commit = engine.last_lsn();
        let mut machine = Machine::clone(&self.outbox.machine());
        if machine.skip_commits(self.outbox.changed_commit(), last_commit) {
            self.outbox.save(machine);
        }
    }

    fn work(&self, state: &mut RunState) -> Next {
        let started = Instant::now();
        let progress = self.outbox.engine.shared.word(Word::Progress);
        loop {
            self.woken.store(false, SeqCst);
            let seen_progress = progress.load(SeqCst);
            let may_work = self.is_active() && !self.stopped.load(SeqCst);
            let action = if may_work { self.outbox.machine().next(self.outbox.view()) } else { Action::Idle };
            let now = Instant::now();
            let waited = now - *state.waiting_since.get_or_insert(now);
            let pause = |at_least: Duration| Next::At(now + (waited / 4).clamp(at_least, PAUSE_MAX));
            match action {
                Action::Scan | Action::Send(_) => {
                    let Some(_only_relay) = self.outbox.engine.shared.try_lock(Lock::Relay) else {
                        return pause(LOCK_RETRY);
                    };
                    self.step(&mut state.sender);
                    state.waiting_since = None;
                }
                Action::AwaitCommit { commit, hurry } => {
                    if hurry
                        && state.hurried_commit < commit
                        && let Some(replication) = self.replication.upgrade()
                    {
                        state.hurried_commit = commit;
                        replication.push();
                    }
                    // An acknowledgement that takes longer is not worth a thread.
                    if waited >= PAUSE_MAX {
                        return pause(TICK);
                    }
                    memory::wait(progress, seen_progress, TICK);
                }
                Action::Backoff => return pause(TICK),
                Action::Idle if state.sender.is_connected() && waited < IDLE => return Next::At(now + (IDLE - waited)),
                Action::Idle => {
                    state.sender = Sender::default();
                    state.waiting_since = None;
                    return Next::Idle;
                }
            }
            if started.elapsed() >= TICK {
                return Next::Again;
            }
        }
    }

    /// Scans the table or sends one batch. The caller holds the relay lock.
    fn step(&self, sender: &mut Sender) {
        let engine = &self.outbox.engine;
        let mut machine = Machine::clone(&self.outbox.machine());
        let view = self.outbox.view();
        let result = match machine.next(view) {
            Action::Scan => self.read(|table| machine.scan(table, view)).map(drop),
            Action::Send(queue) => self.send(&mut machine, sender, &queue, view),
            _ => return,
        };
        if let Err(error) = result {
            machine
                .read_failed(cause("unreadable", &format!("cannot read highwater_outbox: {error}"), true), view.now_ms);
        }
        let reader = lock(&self.reader);
        if reader.is_some() && engine.is_at_original_path() {
            self.outbox.save(machine);
        } else {
            self.stopped.store(true, SeqCst);
        }
    }

    fn send(&self, machine: &mut Machine, sender: &mut Sender, queue: &str, view: View) -> Result<(), SqlError> {
        let read = self.read(|table| {
            let Some(mut batch) = machine.batch(table, queue, view)? else { return Ok(None) };
            let request = table.request(queue, &mut batch)?;
            Ok(Some((batch, request)))
        })?;
        let Some((batch, request)) = read.flatten() else { return Ok(()) };
        let started = Instant::now();
        let options = || ConnectOptions { client: (self.client)(), nodes: self.nodes.get().cloned() };
        match sender.send(
            &self.outbox.engine,
            &options,
            queue,
            &request,
            batch.rows.len(),
            machine.begin_send(view.now_ms),
        ) {
            Ok(backup_lag_ms) => {
                self.sent_rows.fetch_add(batch.rows.len() as u64, SeqCst);
                machine.confirmed(queue, batch, backup_lag_ms, view.now_ms);
            }
            Err(cause) => {
                let took_ms = started.elapsed().as_millis() as u64;
                machine.send_failed(queue, batch, cause, self.outbox.view().now_ms, took_ms);
            }
        }
        Ok(())
    }

    /// Returns `None` once the relay has stopped.
    fn read<T>(&self, read: impl FnOnce(&Snapshot<'_>) -> Result<T, SqlError>) -> Result<Option<T>, SqlError> {
        let mut reader = lock(&self.reader);
        let (Some(reader), Some(sqlite)) = (reader.as_mut(), self.sqlite.get()) else { return Ok(None) };
        reader.snapshot(*sqlite, &self.outbox.engine, self.outbox.branch_path().as_deref(), read).map(Some)
    }

    /// Lines for the application's log: once when a queue's rows are held, and once when they move again.
    pub fn notices(&self) -> Vec<String> {
        if !self.is_active() {
            return Vec::new();
        }
        let machine = self.outbox.machine();
        let mut lines = Vec::new();
        let mut reported = lock(&self.reported);
        let mut held = BTreeSet::new();
        let queues = machine.backlogs().iter().map(|(queue, backlog)| (queue.as_str(), backlog.failure.as_ref()));
        for (queue, failure) in queues.chain([("", machine.failure())]) {
            let Some(failure) = failure else { continue };
            let is_new = !reported.contains(queue);
            if is_new && failure.attempts < NOTICE_ATTEMPTS {
                continue;
            }
            if is_new {
                lines.push(format!(
                    "{} are held ({}: {})",
                    messages_for(queue),
                    failure.cause.code,
                    failure.cause.text
                ));
            }
            held.insert(queue.to_owned());
        }
        for queue in reported.difference(&held) {
            lines.push(format!("{} are no longer held", messages_for(queue)));
        }
        *reported = held;
        lines
    }

    /// The line to log at exit, if rows are unsent.
    pub fn notice_at_exit(&self) -> Option<String> {
        if !self.is_active() {
            return None;
        }
        let unsent = describe_backlogs(&self.outbox.machine(), i64::MAX)?;
        Some(format!("exiting with {unsent}; `highwater db push` or the next process to open it sends them"))
    }

    /// What is unsent and why, if anything is. With `last_id`, later rows do not count.
    pub fn describe_unsent(&self, last_id: Option<i64>) -> Option<String> {
        if !self.outbox.is_used() {
            return None;
        }
        let machine = self.outbox.machine();
        if let Some(failure) = machine.failure() {
            return Some(format!("any outbox messages ({}: {})", failure.cause.code, failure.cause.text));
        }
        let is_scanned = last_id.is_some() || machine.last_id_at(self.outbox.changed_commit()).is_some();
        let unscanned = (!is_scanned).then(|| "any new outbox messages".to_owned());
        describe_backlogs(&machine, last_id.unwrap_or(i64::MAX)).or(unscanned)
    }
}

/// Counts the rows of the queues that have an unsent row up to `last_id`.
fn describe_backlogs(machine: &Machine, last_id: i64) -> Option<String> {
    let backlogs: Vec<&Backlog> = machine.backlogs().values().filter(|backlog| backlog.first.id <= last_id).collect();
    let rows: u64 = backlogs.iter().map(|backlog| backlog.rows).sum();
    let failure = backlogs.iter().find_map(|backlog| backlog.failure.as_ref());
    let why = failure.map(|failure| format!(" ({}: {})", failure.cause.code, failure.cause.text)).unwrap_or_default();
    (rows > 0 && machine.is_enabled()).then(|| format!("{rows} unsent outbox message(s){why}"))
}

fn messages_for(queue: &str) -> String {
    if queue.is_empty() { "outbox messages".to_owned() } else { format!("outbox messages for the queue {queue}") }
}
