//! The public handle for replicating one open database: start, wait for commits (`synced()`), drain and stop.
//!
//! Commits are appended to the database's stream on the server. Before it appends, a process *claims* the stream: it
//! becomes the only writer, which fences the previous one. The *status page* is the JSON document in `status.json`.

use super::driver::{DIRECT, Driver, Poll};
use super::errors::{StreamError, SyncedError};
use super::machine::Snapshot;
use super::nodes::ConnectOptions;
use super::report::Report;
use super::threads::{Pool, Task};
use crate::local::engine::status_page::{BucketRequests, ReplicatorStatus};
use crate::local::engine::{Engine, StopCode, StopReason};
use crate::local::shared::{Text, Word};
use crate::sys::guard::lock;
use highwater_base::Random;
use highwater_client::backend::Backend;
use highwater_client::code::Code;
use highwater_client::{Stream, StreamUrl};
use highwater_disk::{SystemRandom, memory};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::{Duration, Instant};

/// How often a waiting caller retries starting a sender thread.
const THREAD_RETRY: Duration = Duration::from_millis(100);

/// The condition while a restore from a bucket would stop at damage.
const DAMAGE_TEXT: &str = "the bucket has lost an object, so the latest commits cannot be restored until the snapshot that \
    is now taken has replaced it. Keep the local files";

/// Replicates one open database until it is stopped or dropped.
pub struct Replication {
    driver: Arc<Driver>,
    pub(crate) client: Arc<highwater_client::Client>,
    /// Present if the stream is in a bucket.
    backend: Option<Arc<dyn Backend>>,
    process: u32,
    /// Distinguishes this handle's sync points from those of an earlier handle.
    nonce: u32,
    /// Callers in this process that wait for a sync point.
    waiting: AtomicUsize,
    /// A version of the shared report that shows no trouble. The packages ask twice a second for each database.
    healthy_version: AtomicU64,
}

/// A token for a `synced()` call that has started. It can be waited for more than once.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct SyncPoint {
    nonce: u32,
    request: u64,
    lsn: u64,
    /// [`Engine::depositions`] when the caller read.
    pub(crate) depositions: u64,
}

impl Replication {
    /// Starts replicating an open database. Nothing is sent, and no thread started, before the first commit, the first
    /// `synced()` or [`Replication::push`].
    ///
    /// Closing the engine drains and stops replication.
    /// # Errors
    /// `Url` and `Setup`. Starting does not use the network.
    pub fn start(engine: Arc<Engine>, client: highwater_client::Options) -> Result<Arc<Self>, StreamError> {
        Self::start_with(engine, client.into())
    }

    /// Like [`Self::start()`], with further nodes for failover.
    /// # Errors
    /// As [`Self::start()`].
    pub fn start_with(engine: Arc<Engine>, client: ConnectOptions) -> Result<Arc<Self>, StreamError> {
        let binding = engine.binding();
        let url = StreamUrl::parse(&binding.url)?;
        let client = client.or_remembered(engine.disk(), engine.layout())?.connect()?;
        let stream = Stream::new(Arc::new(client.with_cluster_id(&binding.cluster_id)), url);
        let client = stream.client().clone();
        let backend = stream.backend().cloned();
        let driver = Driver::new(engine, stream);
        let nonce = SystemRandom.next_u64() as u32;
        let replication = Arc::new(Self {
            driver,
            client,
            backend,
            process: std::process::id(),
            nonce,
            waiting: AtomicUsize::new(0),
            healthy_version: AtomicU64::new(0),
        });
        replication.hook();
        Ok(replication)
    }

    /// Installs the engine's hooks. They hold weak references, so they do not keep the replication alive.
    fn hook(self: &Arc<Self>) {
        let engine = &self.driver.engine;
        let weak = Arc::downgrade(&self.driver);
        engine.on_confirmed(Box::new(move || {
            if let Some(driver) = weak.upgrade() {
                driver.active.store(true, SeqCst);
                driver.committed();
            }
        }));
        let weak = Arc::downgrade(self);
        engine.on_close(Box::new(move |at_most| {
            weak.upgrade().is_none_or(|this| {
                let drained = this.drain(at_most);
                this.stop();
                drained
            })
        }));
        let weak = Arc::downgrade(self);
        engine.set_replicator_status(move || weak.upgrade().map(|this| this.status()).unwrap_or_default());
    }

    /// Lets this process send whatever is or becomes pending, from any process.
    pub(crate) fn activate(&self) {
        if !self.driver.active.swap(true, SeqCst) {
            self.driver.wake();
        }
    }

    pub(crate) fn on_poll(&self, poll: Poll) {
        drop(self.driver.poll.set(poll));
        self.driver.wake();
    }

    /// Whether this process sends the database's commits.
    pub(crate) fn is_active(&self) -> bool {
        self.driver.active.load(SeqCst)
    }

    /// Whether nothing has happened for a while. Only a database that is watched can be idle.
    pub(crate) fn is_idle(&self) -> bool {
        self.driver.idle.is_idle()
    }

    /// Looks after an idle database, which has no timer. The caller is a sender thread, and repeats this twice a
    /// second until [`Self::unwatch`]. With `polls`, the database does its timed work, such as starting a snapshot.
    pub(crate) fn watch(&self, polls: bool) {
        let driver = &self.driver;
        if !driver.idle.is_idle() {
            driver.idle.is_watched.store(true, SeqCst);
        } else if driver.idle.has_changed(&driver.engine) {
            driver.wake();
        } else if polls {
            Pool::shared().run_or_wake(&(driver.clone() as Arc<dyn Task>), || driver.run());
        }
    }

    pub(crate) fn unwatch(&self) {
        if self.driver.idle.is_watched.swap(false, SeqCst) {
            self.driver.wake();
        }
    }

    /// Whether the last request was refused for its credentials.
    pub(crate) fn was_forbidden(&self) -> bool {
        self.driver.was_forbidden.load(SeqCst)
    }

    pub(crate) fn has_sent(&self) -> bool {
        self.driver.has_sent.load(SeqCst)
    }

    /// Whether a restore would stop at damage in the bucket, until the next snapshot.
    pub(crate) fn needs_repair(&self) -> bool {
        self.backend.as_deref().is_some_and(Backend::needs_repair)
    }

    /// Rises while large uploads cross the link to its bucket.
    pub(crate) fn link_progress(&self) -> u64 {
        self.backend.as_deref().map_or(0, Backend::upload_progress)
    }

    /// Whether the stream will never take another commit.
    pub(crate) fn is_stream_closed(&self) -> bool {
        self.driver.is_stream_closed.load(SeqCst)
    }

    /// Why commits are not getting through; empty if they are.
    pub(crate) fn trouble(&self) -> String {
        if self.needs_repair() {
            return format!("{}: {DAMAGE_TEXT}", Code::Damaged);
        }
        let shared = &self.driver.engine.shared;
        let version = shared.version(Text::Replication);
        if self.healthy_version.load(SeqCst) == version {
            return String::new();
        }
        let trouble = Report::load(shared).trouble();
        if trouble.is_empty() {
            self.healthy_version.store(version, SeqCst);
        }
        trouble
    }

    /// The code with which a [trouble](Self::trouble) begins.
    pub(crate) fn trouble_code(&self) -> Code {
        if self.needs_repair() { Code::Damaged } else { Report::load(&self.driver.engine.shared).code() }
    }

    /// Waits until the stream has every commit logged before the call. It also waits for a round trip, started after
    /// the call, that proves that no other writer has written to the stream since those commits.
    ///
    /// Network errors are retried. Without a timeout, it waits indefinitely.
    /// # Errors
    /// `Timeout`; `Stopped` if the database was closed or has stopped, as when fenced; `Forked` in a child process.
    pub fn synced(&self, timeout: Option<Duration>) -> Result<(), SyncedError> {
        let started = Instant::now();
        let point = self.begin_synced(timeout.unwrap_or(Duration::MAX))?;
        self.wait(point, timeout.map(|timeout| timeout.saturating_sub(started.elapsed())))
    }

    /// Starts a `synced()` call without waiting.
    /// # Errors
    /// `Stopped` or `Forked`.
    pub fn sync_point(&self) -> Result<SyncPoint, SyncedError> {
        self.begin_synced(Duration::ZERO)
    }

    /// Starts a call for a caller that will wait up to `timeout`. If that is long enough, the request may be sent from
    /// this thread.
    pub(crate) fn begin_synced(&self, timeout: Duration) -> Result<SyncPoint, SyncedError> {
        self.running()?;
        let shared = &self.driver.engine.shared;
        let depositions = self.driver.engine.depositions();
        let lsn = self.driver.engine.visible_lsn();
        shared.raise(Word::SyncTarget, lsn);
        let request = shared.increment(Word::SyncRequested);
        self.driver.active.store(true, SeqCst);
        if timeout >= DIRECT {
            self.waiting.fetch_add(1, SeqCst);
            self.driver.run_or_wake();
            self.waiting.fetch_sub(1, SeqCst);
        } else {
            self.driver.wake();
        }
        Ok(SyncPoint { nonce: self.nonce, request, lsn, depositions })
    }

    /// Waits for a call that [`Self::sync_point`] started.
    /// # Errors
    /// As [`Self::synced`].
    pub fn wait(&self, point: SyncPoint, timeout: Option<Duration>) -> Result<(), SyncedError> {
        if point.nonce != self.nonce {
            return Err(closed());
        }
        let engine = &self.driver.engine;
        let started = Instant::now();
        self.waiting.fetch_add(1, SeqCst);
        let was_deposed = || engine.depositions() != point.depositions;
        let is_over =
            |_| engine.shared.get(Word::SyncResolved) >= point.request || (was_deposed() && engine.is_standby());
        let resolved = self.wait_until(timeout.unwrap_or(Duration::MAX), is_over);
        self.waiting.fetch_sub(1, SeqCst);
        let resolved = resolved?;
        if resolved && was_deposed() {
            return Err(SyncedError::deposed());
        }
        if resolved {
            return Ok(());
        }
        let commits = point.lsn.saturating_sub(engine.progress().acknowledged_lsn);
        Err(SyncedError::Timeout { commits, waited_ms: started.elapsed().as_millis() as u64, trouble: self.trouble() })
    }

    /// Waits until `done`, which gets the remaining time, returns true. Returns `false` on timeout.
    pub(crate) fn wait_until(&self, timeout: Duration, done: impl Fn(Duration) -> bool) -> Result<bool, SyncedError> {
        let progress = self.driver.engine.shared.word(Word::Progress);
        let started = Instant::now();
        loop {
            let seen = progress.load(SeqCst);
            let left = timeout.saturating_sub(started.elapsed());
            if done(left) {
                return Ok(true);
            }
            self.running()?;
            if left.is_zero() {
                return Ok(false);
            }
            memory::wait(progress, seen, left.min(THREAD_RETRY));
            if progress.load(SeqCst) == seen {
                Pool::shared().retry();
            }
        }
    }

    /// A forked child must touch no lock: the thread that held it does not exist there.
    fn is_forked(&self) -> bool {
        std::process::id() != self.process
    }

    fn running(&self) -> Result<(), SyncedError> {
        if self.is_forked() {
            return Err(SyncedError::Forked);
        }
        match self.driver.engine.stop_reason() {
            Some(reason) => Err(SyncedError::Stopped(reason)),
            None if self.driver.closed.load(SeqCst) => Err(closed()),
            None => Ok(()),
        }
    }

    /// Claims the stream if need be and sends what is pending, as the first commit would.
    pub fn push(&self) {
        if self.running().is_ok() {
            self.driver.active.store(true, SeqCst);
            self.driver.urgent.store(true, SeqCst);
            self.driver.wake();
        }
    }

    /// Waits up to `at_most` for the current commits to replicate, and returns whether they did. Returns early if
    /// nothing was written since the start, the database has stopped, or the next retry is after the timeout.
    #[must_use]
    pub fn drain(&self, at_most: Duration) -> bool {
        if self.is_forked() {
            return false;
        }
        let engine = &self.driver.engine;
        let end = self.driver.engine.confirmed_end();
        let drained = || engine.progress().acknowledged >= end;
        // Closing alone must not claim the stream, which would fence another owner.
        if !drained() && !at_most.is_zero() && self.driver.active.load(SeqCst) {
            self.push();
            let too_late = |left: Duration| Report::load(&engine.shared).retry_in_ms() > Some(left.as_millis() as u64);
            drop(self.wait_until(at_most, |left| drained() || too_late(left)));
        }
        drained()
    }

    /// Stops replicating. When it returns, nothing touches the database's files any more; what is pending stays there.
    pub fn stop(&self) {
        if self.is_forked() {
            return;
        }
        self.driver.close();
        // The final status page keeps the last error.
        let last = ReplicatorStatus { replication: self.status().replication.ended(), ..ReplicatorStatus::default() };
        self.driver.engine.set_replicator_status(move || last.clone());
    }

    fn status(&self) -> ReplicatorStatus {
        if self.is_forked() {
            return ReplicatorStatus { role: Some("forked".to_owned()), ..ReplicatorStatus::default() };
        }
        let engine = &self.driver.engine;
        let mut status = Report::load(&engine.shared).status(engine.stop_reason().is_some(), self.waiting.load(SeqCst));
        if self.needs_repair() {
            status.replication.condition = Some(Code::Damaged);
            status.replication.last_error = Some(DAMAGE_TEXT.to_owned());
        }
        if let Some((all, put_or_list)) = self.backend.as_deref().map(Backend::recent_requests) {
            status.replication.bucket_requests_per_minute = Some(BucketRequests { all, put_or_list });
        }
        status
    }

    /// The status page of the database.
    #[must_use]
    pub fn status_json(&self) -> serde_json::Value {
        self.driver.engine.status()
    }

    /// The state machine's status.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        let crate::local::engine::Progress { acknowledged, acknowledged_lsn, stream_end, epoch, .. } =
            self.driver.engine.progress();
        let waiters = self.waiting.load(SeqCst);
        Snapshot {
            acknowledged,
            acknowledged_lsn,
            stream_end,
            epoch,
            waiters,
            ..lock(&self.driver.last_snapshot).clone()
        }
    }
}

impl Drop for Replication {
    fn drop(&mut self) {
        self.stop();
    }
}

fn closed() -> SyncedError {
    SyncedError::Stopped(StopReason::new(StopCode::Closed, "the database was closed"))
}
