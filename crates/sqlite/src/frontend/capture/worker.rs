//! The thread that writes the mirror: it logs queued frames, and compares after any time without locks.

use super::context::{CaptureError, Context, Event, Result};
use super::image::Image;
use super::lock_thread;
use super::mirror::Mirror;
use super::queue::{Queue, Shared};
use super::source::Source;
use super::start::create_mirror;
use super::state::State;
use crate::frontend::vfs::notices::{NoticeTracker, Observation};
use crate::local::engine::AppendFailed;
use crate::remote::replicator::report::Report;
use crate::sys::guard::lock;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

/// How long frames wait for others to share their sync of the `-wal`, unless the gate waits for them.
const LINGER: Duration = Duration::from_millis(20);
/// How often the state of replication is checked. A mirror that was idle for this long is checkpointed.
const TICK: Duration = Duration::from_secs(1);
/// How often a database that does not exist yet is looked for.
const CREATION_POLL: Duration = Duration::from_millis(100);
/// When a database that does not exist is first reported, and how often after that.
const MISSING_TIMEOUT: Duration = Duration::from_secs(10);
const MISSING_INTERVAL: Duration = Duration::from_secs(60);
/// How long a new database may stay uncaptured while it is written without a gap.
const CREATION_MAX: Duration = Duration::from_secs(2);
/// A lock on a new database is reported after this time. A migration can hold one too.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);
/// After a failure, the pause is this many times as long as the attempt, which may read the whole database.
const RETRY_FACTOR: u32 = 4;
const RETRY_MAX: Duration = Duration::from_secs(10);
/// Log bytes after which the mirror is checkpointed. Frames wait meanwhile.
const CHECKPOINT_BYTES: u64 = 8 << 20;
/// A `-wal` with this much that is not checkpointed is reported after [`LARGE_WAL_TICKS`] ticks with commits.
const LARGE_WAL_BYTES: u64 = 64 << 20;
const LARGE_WAL_TICKS: u32 = 5;

pub(super) struct Worker {
    context: Context,
    url: String,
    shared: Arc<Shared>,
    source: Option<Arc<Source>>,
    started: Instant,
    created_at: Option<Instant>,
    missing_warned_at: Option<Instant>,
    ticked_at: Instant,
    ticked_lsn: u64,
    large_wal_ticks: u32,
    retry_at: Instant,
    /// The code of the failure that was reported last, until capture resumes.
    condition: Option<String>,
    notices: NoticeTracker,
}

/// Whether waiting can help.
fn is_temporary(error: &CaptureError) -> bool {
    matches!(error.code(), "backlog_full" | "disk_full" | "exclusive_lock" | "io" | "unreachable" | "unavailable")
}

impl Worker {
    pub fn new(context: Context, url: &str, shared: Arc<Shared>, source: Option<Arc<Source>>) -> Self {
        let now = Instant::now();
        Self {
            context,
            url: url.to_owned(),
            shared,
            source,
            started: now,
            created_at: None,
            missing_warned_at: None,
            ticked_at: now,
            ticked_lsn: 0,
            large_wal_ticks: 0,
            retry_at: now,
            condition: None,
            notices: NoticeTracker::default(),
        }
    }

    /// Returns once it was told to finish, and has closed the source.
    pub fn run(mut self) -> Result<()> {
        let captured = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| self.capture()));
        let result = captured.unwrap_or_else(|_| Err(self.context.error("internal", "is no longer captured")));
        let mut queue = lock(&self.shared.queue);
        queue.tail = None;
        queue.progress.is_stopped = true;
        drop(queue);
        self.shared.logged.notify_all();
        let close = || self.source.as_ref().map_or(Ok(false), |source| source.close(&self.context));
        let error = match result {
            Ok(is_last) => return State::mark_ended(&self.context, close()? && is_last),
            Err(error) => error,
        };
        // At once, so that the old `-wal` is not applied to a file that has replaced the database. If this fails, the
        // `-wal` stays for the next connection.
        drop(close());
        (self.context.options.report)(Event::Stopped);
        drop(State::update(&self.context, |state| {
            state.condition = Some(error.to_string());
            state.overwritten = self.source.as_ref().is_some_and(|source| source.is_overwritten.load(Ordering::SeqCst));
        }));
        drop(self.shared.work.wait_while(lock(&self.shared.queue), |queue| !queue.is_finishing));
        drop(close());
        Err(error)
    }

    fn capture(&mut self) -> Result<bool> {
        while self.wait() {
            self.while_writing(Self::work)?;
        }
        self.while_writing(Self::finish)
    }

    /// Keeps the gate from logging frames during `work`, and after its failure, which may have skipped some.
    fn while_writing<T>(&mut self, work: fn(&mut Self) -> Result<T>) -> Result<T> {
        let shared = self.shared.clone();
        let _writing = shared.writing.lock().expect("no frames were lost in a panic");
        let result = work(self);
        if result.is_err() {
            lock(&shared.queue).tail = None;
        }
        result
    }

    fn work(&mut self) -> Result<()> {
        self.check()?;
        self.warn_if_missing();
        let started = Instant::now();
        if started < self.retry_at || self.is_being_created() {
            return Ok(());
        }
        match self.step(false) {
            Err(error) if is_temporary(&error) => {
                self.check()?;
                self.pause(&error);
                self.retry_at = Instant::now() + (started.elapsed() * RETRY_FACTOR).clamp(CREATION_POLL, RETRY_MAX);
                Ok(())
            }
            result => result,
        }
    }

    /// A mistyped path looks like a database that the application has yet to create.
    fn warn_if_missing(&mut self) {
        if self.source.is_some() || !self.context.is_source_empty() {
            return;
        }
        let is_due = match self.missing_warned_at {
            Some(at) => at.elapsed() >= MISSING_INTERVAL,
            None => self.started.elapsed() >= MISSING_TIMEOUT || lock(&self.shared.queue).responded_without_source,
        };
        if is_due {
            self.missing_warned_at = Some(Instant::now());
            self.context.notice(
                "database_missing: it is still missing or empty, so nothing is replicated. Check that the application \
                 uses this path",
            );
        }
    }

    /// The switch to WAL mode locks a new database for a moment, which fails a statement that has no busy timeout. So
    /// it waits for a gap in the first writes, unless the gate waits.
    fn is_being_created(&mut self) -> bool {
        let Context { source: layout, .. } = &self.context;
        if self.source.is_some() || self.context.is_source_empty() || layout.sidecar("-wal").exists() {
            return false;
        }
        let modified = layout.database.metadata().and_then(|file| file.modified());
        modified.is_ok_and(|time| time.elapsed().is_ok_and(|idle| idle < CREATION_POLL))
            && self.created_at.get_or_insert_with(Instant::now).elapsed() < CREATION_MAX
            && lock(&self.shared.queue).ticket == 0
    }

    /// Returns `false` when it is time to finish.
    fn wait(&self) -> bool {
        let is_calm = |queue: &mut Queue| !queue.is_urgent && !queue.is_finishing;
        let is_empty = |queue: &Queue| queue.tail.as_ref().is_none_or(|tail| tail.spans.is_empty());
        let work = &self.shared.work;
        let mut queue = lock(&self.shared.queue);
        queue.progress.is_working = false;
        let timeout = if queue.tail.is_some() { TICK } else { CREATION_POLL };
        let waited = work.wait_timeout_while(queue, timeout, |queue| is_calm(queue) && is_empty(queue));
        queue = waited.unwrap_or_else(PoisonError::into_inner).0;
        if !is_empty(&queue) {
            queue = work.wait_timeout_while(queue, LINGER, is_calm).unwrap_or_else(PoisonError::into_inner).0;
        }
        queue.is_urgent = false;
        queue.progress.is_working = self.shared.mirror.get().is_some();
        !queue.is_finishing
    }

    /// Fails if capture cannot continue, and reports trouble with replication.
    fn check(&mut self) -> Result<()> {
        self.require_in_place()?;
        let Some((mirror, source)) = self.shared.mirror.get().zip(self.source.as_ref()) else { return Ok(()) };
        mirror.require_running(&self.context)?;
        if self.ticked_at.elapsed() < TICK {
            return Ok(());
        }
        self.ticked_at = Instant::now();
        let progress = mirror.engine.progress();
        let seen = Observation {
            stop: None,
            trouble: mirror.replication.trouble(),
            acknowledged: progress.acknowledged,
            pending_commits: progress.last_lsn - progress.acknowledged_lsn,
        };
        if !seen.trouble.is_empty() && Report::load(&mirror.engine.shared).staleness().is_some() {
            // The round trip stops a mirror that was fenced while it was idle.
            drop(mirror.replication.sync_point());
        }
        if let Some(line) = self.notices.observe(self.started.elapsed().as_millis() as u64, &seen) {
            self.context.notice(line);
        }
        if std::mem::replace(&mut self.ticked_lsn, progress.last_lsn) == progress.last_lsn {
            // A failure that matters stops the engine.
            drop(mirror.checkpoint());
            return Ok(());
        }
        let lag_frames = source.index().map_or(0, |index| index.frames().saturating_sub(index.backfilled));
        let is_large = u64::from(lag_frames) * u64::from(source.page_size) >= LARGE_WAL_BYTES;
        self.large_wal_ticks = if is_large { self.large_wal_ticks.saturating_add(1) } else { 0 };
        if self.large_wal_ticks == LARGE_WAL_TICKS {
            self.context.notice(
                "large_wal: its -wal file is not being checkpointed, which capture leaves to the application. Remove \
                 PRAGMA wal_autocheckpoint=0, or end long read transactions",
            );
        }
        Ok(())
    }

    fn require_in_place(&self) -> Result<()> {
        let Some(path) = self.source.as_ref().and_then(|source| source.replaced()) else { return Ok(()) };
        let text = format!(
            "is no longer captured, because {} was deleted or replaced. The next start restores the stream's database \
             if necessary; with --adopt it replicates the new file instead",
            path.display()
        );
        Err(self.context.error("file_replaced", text))
    }

    /// Releases the reader locks, so that the application's checkpoints go on. The gate holds meanwhile.
    fn pause(&mut self, error: &CaptureError) {
        let mut queue = lock(&self.shared.queue);
        queue.tail = None;
        queue.ticket += 1;
        drop(queue);
        if self.condition.as_deref() != Some(error.code()) {
            self.condition = Some(error.code().to_owned());
            (self.context.options.report)(Event::Paused(error.to_string()));
            // The disk may be full.
            drop(State::update(&self.context, |state| state.condition = Some(error.to_string())));
        }
    }

    /// Logs what the application has published. The last step ignores the backlog limit.
    fn step(&mut self, is_last: bool) -> Result<()> {
        let Self { context, shared, .. } = &*self;
        if self.source.is_none() {
            self.source = Source::open(context, LOCK_TIMEOUT)?.map(Arc::new);
            return if self.source.is_some() { self.step(is_last) } else { Ok(()) };
        }
        let Some(source) = &self.source else { return Ok(()) };
        let mirror = match shared.mirror.get() {
            Some(mirror) => mirror,
            None => {
                if !context.has_mirror()? {
                    create_mirror(context, &self.url, source)?;
                }
                let mirror = Mirror::open(context)?;
                mirror.replication.push();
                shared.mirror.get_or_init(|| mirror)
            }
        };
        let is_copied = lock(&shared.queue).tail.as_ref().map(|tail| tail.is_copied() && tail.error.is_none());
        if mirror.engine.admit_write().is_err() && !is_last {
            let text = "has too many unsent commits, so capture pauses. Later ones become one commit when the server \
                        has caught up";
            // Frames in memory can wait without holding the application back.
            return if is_copied == Some(true) { Ok(()) } else { Err(context.error("backlog_full", text)) };
        }
        if is_copied.is_none() {
            let image = Image::take(source)?;
            let difference = mirror.compare(context, &image)?;
            self.require_in_place()?;
            mirror.log_difference(&image, &difference).map_err(|failed| Mirror::error(context, failed))?;
            lock_thread::follow(shared, image)?;
        }
        let is_flush = context.flush_request().exists();
        self.log_queued(mirror)?;
        if is_flush {
            // The requester times out if this fails.
            drop(std::fs::remove_file(context.flush_request()));
        }
        if mirror.checkpoint_lag_bytes() >= CHECKPOINT_BYTES {
            mirror.checkpoint()?;
        }
        if self.condition.take().is_some() {
            self.context.notice("capture has resumed");
            drop(State::update(&self.context, |state| state.condition = None));
        }
        Ok(())
    }

    fn log_queued(&self, mirror: &Mirror) -> Result<()> {
        let failure = |failed: AppendFailed| Mirror::error(&self.context, failed);
        let mut queue = lock(&self.shared.queue);
        self.shared.poll(&mut queue);
        if let Some(error) = queue.tail.as_mut().and_then(|tail| tail.error.take()) {
            queue.tail = None;
            return Err(failure(error.into()));
        }
        let taken = queue.take_spans();
        drop(queue);
        // After the poll, so that no frame and no ticket belongs to another file.
        self.require_in_place()?;
        taken.map_or(Ok(()), |taken| self.shared.log(mirror, taken).map_err(failure))
    }

    /// Returns whether connections are excluded, so that the mirror has the last commit.
    fn finish(&mut self) -> Result<bool> {
        self.check()?;
        if self.step(true).is_err() {
            lock(&self.shared.queue).tail = None;
            self.check()?;
            self.step(true)?;
        }
        let Some((mirror, source)) = self.shared.mirror.get().zip(self.source.as_ref()) else { return Ok(false) };
        let is_last = source.try_exclude()?;
        self.log_queued(mirror)?;
        mirror.engine.sync_log()?;
        Ok(is_last)
    }
}
