//! The relay: sends the rows of a database's outbox table to their queues, as `outbox::machine` decides.
//!
//! Its thread starts when there is work, and ends when it is idle. Each step runs under a lock that the database's
//! processes share. It reads through a connection of its own, and never writes the database or claims the stream.

mod send;
mod shared_state;
pub(crate) mod table;

pub(crate) use shared_state::Outbox;

use crate::ffi::Api;
use crate::ffi::api::SqlError;
use crate::guard::lock;
use crate::outbox::machine::{Action, Machine, View};
use crate::replicator::Replication;
use crate::shared::{Lock, Word};
use crate::spawn::spawn;
use highwater_disk::memory;
use send::{ClientOptions, Sender, cause};
use std::collections::BTreeSet;
use std::ffi::CStr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError, Weak};
use std::time::{Duration, Instant};
use table::{Reader, Snapshot};

/// How often a waiting relay polls the state machine.
const TICK: Duration = Duration::from_millis(50);
/// The wait while another process takes a step.
const LOCK_RETRY: Duration = Duration::from_millis(5);
/// Time without work after which the thread ends.
const IDLE: Duration = Duration::from_secs(5);
/// Failed attempts after which a queue's rows are reported as held (stuck). They take about three seconds, which
/// outlasts a failover.
const NOTICE_ATTEMPTS: u32 = 7;

/// One process's relay for one database.
pub(crate) struct Relay {
    outbox: Arc<Outbox>,
    replication: Weak<Replication>,
    client: ClientOptions,
    /// The SQLite library and VFS of the first connection that may write. Nothing is relayed before there is one.
    sqlite: OnceLock<(Api, &'static CStr)>,
    /// `None` once stopped. Held whenever the thread uses the database's files, and never during a request.
    reader: Mutex<Option<Reader>>,
    thread: Mutex<Thread>,
    woken: Condvar,
    woken_for_commit: AtomicU64,
    /// The queues that were reported as held. The empty name means the whole outbox.
    reported: Mutex<BTreeSet<String>>,
}

#[derive(Default)]
struct Thread {
    running: bool,
    woken: bool,
    stopped: bool,
}

impl Relay {
    pub fn new(outbox: Arc<Outbox>, replication: &Arc<Replication>, client: ClientOptions) -> Arc<Self> {
        Arc::new(Self {
            outbox,
            replication: Arc::downgrade(replication),
            client,
            sqlite: OnceLock::new(),
            reader: Mutex::new(Some(Reader::default())),
            thread: Mutex::default(),
            woken: Condvar::new(),
            woken_for_commit: AtomicU64::new(0),
            reported: Mutex::default(),
        })
    }

    /// A connection has opened the database for writing.
    pub fn activate(&self, api: Api, vfs: &'static CStr) {
        if api.is_threadsafe() {
            self.sqlite.get_or_init(|| (api, vfs));
        }
    }

    /// A write transaction of this process has ended.
    pub fn after_write(self: &Arc<Self>) {
        if !self.outbox.is_used() {
            return;
        }
        let commit = self.outbox.changed_commit();
        if self.woken_for_commit.swap(commit, SeqCst) != commit {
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
        let mut thread = lock(&self.thread);
        if !thread.running && !thread.stopped {
            let relay = self.clone();
            // If no thread starts, the next poll tries again.
            thread.running = spawn("highwater-relay", move || relay.run()).is_ok();
        } else if !thread.woken {
            thread.woken = true;
            self.woken.notify_one();
        }
    }

    /// Waits up to `at_most` for the current rows, except those that a queue rejects.
    pub fn drain(self: &Arc<Self>, at_most: Duration) {
        let started = Instant::now();
        let commit = self.outbox.changed_commit();
        let mut last_id = None;
        while self.is_active() && started.elapsed() < at_most {
            let machine = self.outbox.machine();
            last_id = last_id.or(machine.last_id_at(commit));
            let is_drained = machine.last_id_at(commit).is_some() && last_id.is_some_and(|id| machine.is_drained(id));
            if is_drained || machine.failure().is_some() {
                return;
            }
            self.wake();
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// When this returns, the relay's connection is closed and nothing writes the database's files.
    pub fn stop(&self) {
        lock(&self.thread).stopped = true;
        self.woken.notify_one();
        if let Some(mut reader) = lock(&self.reader).take() {
            reader.close();
        }
    }

    fn run(&self) {
        if catch_unwind(AssertUnwindSafe(|| self.work())).is_err() {
            // The next poll starts another thread.
            lock(&self.thread).running = false;
        }
    }

    fn work(&self) {
        let mut sender = Sender::default();
        let mut hurried_commit = 0;
        loop {
            let progress = self.outbox.engine.shared.word(Word::Progress);
            let seen_progress = progress.load(SeqCst);
            let may_work = self.is_active() && !lock(&self.thread).stopped;
            let action = if may_work { self.outbox.machine().next(self.outbox.view()) } else { Action::Idle };
            match action {
                Action::Scan | Action::Send(_) => self.step(&mut sender),
                Action::AwaitCommit { commit, hurry } => {
                    if hurry
                        && hurried_commit < commit
                        && let Some(replication) = self.replication.upgrade()
                    {
                        hurried_commit = commit;
                        replication.push();
                    }
                    memory::wait(progress, seen_progress, TICK);
                }
                Action::Backoff => self.sleep(TICK),
                Action::Idle if self.ends_when_idle() => return,
                Action::Idle => {}
            }
        }
    }

    fn sleep(&self, at_most: Duration) {
        let waited = self.woken.wait_timeout_while(lock(&self.thread), at_most, |thread| !thread.woken);
        waited.unwrap_or_else(PoisonError::into_inner).0.woken = false;
    }

    /// Waits for work. Returns `true` if none came and the thread must end.
    fn ends_when_idle(&self) -> bool {
        let is_idle = |thread: &mut Thread| !thread.woken && !thread.stopped;
        let waited = self.woken.wait_timeout_while(lock(&self.thread), IDLE, is_idle);
        let (mut thread, _) = waited.unwrap_or_else(PoisonError::into_inner);
        thread.running = thread.woken && !thread.stopped;
        thread.woken = false;
        !thread.running
    }

    /// Scans the table or sends one batch, unless another process is doing so.
    fn step(&self, sender: &mut Sender) {
        let engine = &self.outbox.engine;
        let Some(_only_relay) = engine.shared.try_lock(Lock::Relay) else { return std::thread::sleep(LOCK_RETRY) };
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
            lock(&self.thread).stopped = true;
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
        match sender.send(&self.outbox.engine, &self.client, queue, &request, batch.rows.len()) {
            Ok(()) => machine.sent(queue, batch),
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
        let machine = self.outbox.machine();
        let backlogs = machine.backlogs();
        let rows: u64 = backlogs.values().map(|backlog| backlog.rows).sum();
        let failure = backlogs.values().find_map(|backlog| backlog.failure.as_ref());
        let why =
            failure.map(|failure| format!(" ({}: {})", failure.cause.code, failure.cause.text)).unwrap_or_default();
        let text = format!("exiting with {rows} unsent outbox message(s){why}; the next process to open it sends them");
        (rows > 0 && machine.is_enabled()).then_some(text)
    }
}

fn messages_for(queue: &str) -> String {
    if queue.is_empty() { "outbox messages".to_owned() } else { format!("outbox messages for the queue {queue}") }
}
