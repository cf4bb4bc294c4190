//! The interface of one captured database.

use super::queue::{Queue, Shared};
use super::succession;
use super::thread::Thread;
use super::worker::Worker;
use crate::frontend::capture::advice;
use crate::frontend::capture::context::{Context, Options, Result};
use crate::frontend::capture::decide::hold::{Decision, Hold, Progress};
use crate::frontend::capture::decide::machine::{Input, Machine, Outcome};
use crate::frontend::capture::folder;
use crate::frontend::capture::health::{Condition, Health};
use crate::frontend::capture::mirror::Mirror;
use crate::frontend::capture::mirror::image::Image;
use crate::frontend::capture::options::Retention;
use crate::frontend::capture::platform::os::Identity;
use crate::frontend::capture::setup::Setup;
use crate::frontend::capture::start::Started;
use crate::frontend::capture::unfinished::awaits_first_commit;
use crate::frontend::capture::unused_binding;
use crate::local::bind::bound_to;
use crate::remote::replicator::errors::cause_suffix;
use crate::remote::replicator::threads::Pool;
use crate::sys::guard::lock;
use highwater_base::Millis;
use highwater_client::code::Code;
use highwater_disk::File;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// How often a held response checks its timeout.
const HOLD_POLL: Duration = Duration::from_millis(100);
/// How long a program without a gate is assumed to need for its start.
const UNGATED_START: Duration = Duration::from_secs(60);
/// How long the databases of a response may take to log their commits, before each is left to its own wait.
const JOINT_LOG_TIMEOUT: Duration = Duration::from_millis(500);
/// A response that waits this long is explained in the log.
const LONG_HOLD: Duration = Duration::from_secs(2);
const HOLD_REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// A database that is being captured.
pub struct Capture {
    pub(crate) context: Context,
    pub(crate) shared: Arc<Shared>,
    pub(crate) worker: Mutex<Thread>,
    pub(crate) first_lsn: u64,
    pub(crate) started: Started,
    /// The last commit that the replicator was told to send without delay.
    requested_lsn: AtomicU64,
    hold_reported_at: Mutex<Option<Instant>>,
    /// The folder in which the source was found.
    pub(crate) parent: Option<Identity>,
    pub(crate) folder_lock: Mutex<Option<Arc<dyn File>>>,
}

/// A file that SQLite has put beside a database, perhaps only for a moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Sidecar {
    /// `-journal`.
    Journal,
    /// `-shm`.
    WalIndex,
    /// `.lock`, of a driver without POSIX locks.
    DotLock,
}

/// What a capture did.
#[derive(Debug, Clone, Copy)]
pub struct Finished {
    /// Commits since the start.
    pub commits: u64,
    /// The stream's last commit, or 0 if the application created no database.
    pub lsn: u64,
}

impl Capture {
    /// What its start did.
    #[must_use]
    pub fn started(&self) -> Started {
        self.started
    }

    /// Captures a database that a running application has just created. It waits for neither the server nor a lock.
    /// If the stream holds a database that did not leave this name during the run, capture stops, and confirms nothing.
    /// # Errors
    /// The file was replicated before, so only a start can tell whether it continues its stream. After `disk_full`,
    /// the call can be repeated.
    pub fn start_new(url: &str, file: &Path, options: Options, setup: Setup) -> Result<Self> {
        let abandoned = setup.abandoned.clone();
        let mut context = Context::new(file, options).with_setup(setup);
        let folder_lock = Self::prepare_new_folder(&context, url).map_err(|error| context.naming_file(error))?;
        context.abandoned = lock(&abandoned).remove(file);
        Self::run(context, url, folder_lock, None)
    }

    /// Returns the folder's lock.
    fn prepare_new_folder(context: &Context, url: &str) -> Result<Arc<dyn File>> {
        unused_binding::remove(context)?;
        if context.source.meta.exists() {
            return Err(context.error(Code::BoundElsewhere, "is in use by the extension or by `db follow`"));
        }
        succession::discard_hard_links(context)?;
        succession::resume(context);
        let has_come_with_file = succession::take_folder(context);
        let awaited_ends = lock(&context.awaited_ends).clone();
        let awaits_end = !awaited_ends.is_empty();
        let predecessor = context.predecessor();
        let is_bound_here =
            || bound_to(&*context.disk, &context.mirror.database).is_ok_and(|it| it.is_some_and(|it| it.url == url));
        let is_left_over = || awaits_end || predecessor.is_some() || !is_bound_here();
        let may_discard = context.root().is_some() && is_left_over() && !context.is_running();
        if context.has_mirror()? && !may_discard {
            let text =
                "has appeared beside the files of a replicated database. The next start compares it with its stream";
            return Err(context.error(Code::FileReplaced, text));
        }
        let folder_lock = context.lock()?;
        // The mirror of this name stays until it is sent, because a start in the same outage would need it. One that has
        // come from another name or from a backup would mislead that start.
        let is_being_sent =
            || awaits_end && is_bound_here() && !awaited_ends.iter().any(|end| end.sends_moved_mirror());
        if context.mirror.folder.exists() && !is_being_sent() {
            if has_come_with_file {
                folder::remove_unused_mirror(context);
            }
            succession::discard_mirror(context)?;
        } else if let Some(predecessor) = &predecessor {
            // The worker waits for a pause in the file's writes before it records this, and reports a failure.
            drop(succession::record(context, predecessor, context.file_in_place(), None));
        }
        // Otherwise a start would take it for a missing file, and bring the old rows back.
        let is_blank = predecessor.as_ref().is_some_and(|it| it.has_moved) && context.is_source_empty();
        context.is_blank.store(is_blank, Ordering::SeqCst);
        Ok(folder_lock)
    }

    /// Has no effect, because capture watches those files itself.
    pub fn note(&self, _sidecar: Sidecar) {}

    pub(crate) fn run(
        context: Context,
        url: &str,
        folder_lock: Arc<dyn File>,
        ready: Option<(Mirror, Image)>,
    ) -> Result<Self> {
        let starts_asleep = ready.is_some() && context.setup.as_ref().is_some_and(|setup| setup.starts_asleep);
        let (shared, unchecked, first_lsn) = match ready {
            None => (Arc::new(Shared::new(&context, Machine::unopened())), None, 0),
            Some((mirror, image)) => {
                let first_lsn = mirror.engine.last_lsn();
                mirror.set_file_lsn(first_lsn);
                let machine = if image.is_unchecked { Machine::checking } else { Machine::following };
                let shared = Arc::new(Shared::new(&context, machine(first_lsn)));
                shared.mirror.get_or_init(|| mirror);
                let mut queue = lock(&shared.queue);
                queue.source = Some(image.source.clone());
                queue.page_size = image.page_size;
                drop(queue);
                (shared, image.is_unchecked.then_some(image), first_lsn)
            }
        };
        let mut worker = Box::new(Worker::new(context.clone(), url, shared.clone(), shared.source()));
        super::open_gate::remove_mark(&context);
        worker.unchecked = unchecked;
        worker.publish_access();
        lock(&shared.queue).is_asleep = true;
        let capture = Self {
            parent: Identity::at(&context.source.parent()),
            context,
            shared,
            worker: Mutex::new(Thread::Asleep(worker)),
            first_lsn,
            started: Started::Empty,
            requested_lsn: AtomicU64::new(0),
            hold_reported_at: Mutex::new(None),
            folder_lock: Mutex::new(Some(folder_lock)),
        };
        let woken = if starts_asleep { Ok(()) } else { capture.wake() };
        // Only a directory tries again to wake its databases.
        if capture.context.root().is_none() {
            woken?;
        }
        Ok(capture)
    }

    /// What monitoring needs. It makes no request.
    #[must_use]
    pub fn health(&self) -> Health {
        // That a database has left its name is no fault.
        let cause = lock(&self.shared.queue).condition.clone().filter(|_| self.shared.end.get().is_none());
        let mut health = Health { cause, ..Health::default() };
        if let Some(mirror) = self.shared.mirror.get() {
            let progress = mirror.engine.progress();
            health.cause = health.cause.or_else(|| mirror.condition());
            health.pending_commits = progress.last_lsn - progress.acknowledged_lsn;
            health.pending_bytes = mirror.engine.pending_bytes();
            health.oldest_pending = mirror.oldest_pending();
            health.acknowledged_commit = progress.acknowledged_lsn;
        } else {
            health.is_missing = self.context.is_source_empty();
        }
        health.condition = health.cause.as_ref().map(|Condition { message, .. }| message.clone());
        health
    }

    /// The database's retention window. `None` until the database exists.
    #[must_use]
    pub fn retention(&self) -> Option<Retention> {
        Retention::load(&self.context)
    }

    /// Says since when the gate has let responses pass, or that their commits are replicated.
    pub fn show_open_gate(&self, since: Option<Millis>) {
        super::open_gate::show(&self.context, &self.shared, since);
    }

    /// Whether it knows that its stream will take no more of its commits, as after a takeover or a move.
    #[must_use]
    pub fn has_lost_stream(&self) -> bool {
        self.shared.mirror.get().is_some_and(|mirror| {
            let stop = mirror.engine.stop_reason().and_then(|reason| advice::describe_stop(reason.code));
            stop.is_some() || mirror.replication.is_stream_closed()
        })
    }

    /// Repeats a request that has failed. Without pending commits nothing else would, and its error would stay.
    pub fn retry_if_idle(&self) {
        let Some(Mirror { engine, replication, .. }) = self.shared.mirror.get() else { return };
        if engine.pending_bytes() == 0 && !replication.trouble().is_empty() {
            drop(replication.sync_point());
        }
    }

    /// Has it check soon that its stream can be reached, and show a lasting failure as its condition.
    pub fn check_contact(&self) {
        if let Some(mirror) = self.shared.mirror.get() {
            mirror.owner.check_soon();
        }
    }

    /// Like [`Self::check_contact`], while another request to its store has waited since `asked_at`.
    pub fn note_silence(&self, asked_at: Instant) {
        if let Some(mirror) = self.shared.mirror.get() {
            mirror.owner.note_silence(asked_at);
        }
    }

    /// Asks the server whether another machine has claimed the stream. `false` also if it does not respond in time.
    #[must_use]
    pub fn confirm_ownership(&self, timeout: Duration) -> bool {
        let Some(Mirror { replication, .. }) = self.shared.mirror.get() else { return true };
        replication.sync_point().and_then(|point| replication.wait(point, Some(timeout))).is_ok()
    }

    /// A ticket for every commit that the application has published. Their replication starts at once.
    #[must_use]
    pub fn ticket(&self) -> u64 {
        let mut queue = lock(&self.shared.queue);
        queue.responded_at.get_or_insert_with(Instant::now);
        self.take_ticket(queue)
    }

    /// Like [`Self::ticket`], but it is no sign that the application is up and should have opened its database.
    #[must_use]
    pub fn ticket_without_response(&self) -> u64 {
        let mut queue = lock(&self.shared.queue);
        // Only a gate sees a response. A program with a mistyped path must not stay "protected" without one.
        if !self.context.setup.as_ref().is_some_and(|setup| setup.has_gate) {
            queue.responded_at.get_or_insert_with(|| Instant::now() + UNGATED_START);
        }
        self.take_ticket(queue)
    }

    fn take_ticket<'a>(&'a self, mut queue: MutexGuard<'a, Queue>) -> u64 {
        let ticket = self.issue_ticket(&mut queue);
        if ticket > queue.machine.progress().logged_ticket
            && let Some(mirror) = self.shared.mirror.get()
            && let Some((_, Some(taken))) =
                queue.start_job(Input::Offer { has_room: mirror.engine.admit_write().is_ok() })
        {
            drop(queue);
            // The worker's comparison meets a failure again, and reports it.
            let logged = catch_unwind(AssertUnwindSafe(|| taken.log(mirror)));
            let failed = Outcome::Failed { is_temporary: true };
            queue = lock(&self.shared.queue);
            queue.step(Input::Done(logged.ok().and_then(|result| result.ok()).unwrap_or(failed)));
            self.shared.logged.notify_all();
        }
        self.shared.wake_worker(&mut queue);
        ticket
    }

    /// Starts to send the commits of all these tickets, so that [waiting](Self::wait) for each in turn takes one round
    /// of uploads.
    pub fn send_together<'a>(tickets: impl Iterator<Item = (&'a Self, u64)>) {
        let decide =
            |capture: &Self, queue: &Queue, ticket| Hold::new(ticket, u64::MAX).step(0, capture.progress(queue));
        let mut held =
            Vec::from_iter(tickets.map(|(it, ticket)| (it, ticket, decide(it, &lock(&it.shared.queue), ticket))));
        held.retain(|(.., decision)| *decision != Decision::Release);
        // A single wait can send from its own thread, which is quicker.
        if held.len() < 2 {
            return;
        }
        held.sort_by_key(|(.., decision)| *decision == Decision::AwaitLog);
        let started = Instant::now();
        for (capture, ticket, _) in held {
            let Shared { queue, logged, mirror, .. } = &*capture.shared;
            let is_unlogged = |queue: &mut Queue| decide(capture, queue, ticket) == Decision::AwaitLog;
            drop(logged.wait_timeout_while(
                lock(queue),
                JOINT_LOG_TIMEOUT.saturating_sub(started.elapsed()),
                is_unlogged,
            ));
            let decision = decide(capture, &lock(queue), ticket);
            if let (Decision::AwaitStream(lsn), Some(mirror)) = (decision, mirror.get()) {
                capture.request(mirror, lsn, Duration::ZERO);
            }
        }
    }

    /// Like [`Self::ticket`], and begins an upload to a bucket at once, while the caller logs its other databases.
    pub fn ticket_for_response(&self) -> u64 {
        let ticket = self.ticket();
        // A wait can send to a server from its own thread, which is quicker.
        if let Some(mirror) = self.shared.mirror.get()
            && !mirror.engine.remote.transport.is_prompt
        {
            let decision = Hold::new(ticket, u64::MAX).step(0, self.progress(&lock(&self.shared.queue)));
            if let Decision::AwaitStream(lsn) = decision {
                self.request(mirror, lsn, Duration::ZERO);
            }
        }
        ticket
    }

    /// Whether the stream has every commit that the application has published. It waits for no sync, no request and
    /// no other thread, and is `false` if in doubt. The caller then takes a [ticket](Self::ticket).
    #[must_use]
    pub fn has_nothing_pending(&self) -> bool {
        let Ok(mut queue) = self.shared.queue.try_lock() else { return false };
        queue.responded_at.get_or_insert_with(Instant::now);
        let mut hold = Hold::new(self.issue_ticket(&mut queue), 0);
        let is_released = hold.step(0, self.progress(&queue)) == Decision::Release;
        drop(queue);
        is_released && !self.shared.mirror.get().is_some_and(|mirror| mirror.replication.needs_repair())
    }

    pub(super) fn issue_ticket(&self, queue: &mut Queue) -> u64 {
        queue.has_issued_ticket = true;
        if self.has_no_commit() { 0 } else { queue.ticket() }
    }

    /// Whether its file has never had a commit, so that no restore can lack one.
    #[must_use]
    pub fn has_no_commit(&self) -> bool {
        if self.shared.mirror.get().is_some() {
            return false;
        }
        let context = &self.context;
        // A file that was found and is gone may have been renamed, with its commits.
        let has_vanished = context.root().is_some() && !context.source.database.exists();
        !has_vanished
            && !context.is_blank.load(Ordering::SeqCst)
            && (context.is_source_empty() || awaits_first_commit(&context.source.database))
    }

    /// Waits until the stream has the ticket's commits. Returns `false` after `timeout` without progress, or if
    /// capture has stopped.
    #[must_use]
    pub fn wait(&self, ticket: u64, timeout: Duration) -> bool {
        let started = Instant::now();
        let mut hold = Hold::new(ticket, u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX));
        loop {
            let mut queue = lock(&self.shared.queue);
            match hold.step(started.elapsed().as_millis() as u64, self.progress(&queue)) {
                Decision::Release => {
                    drop(queue);
                    return self.await_repair(timeout);
                }
                Decision::Reset => {
                    // The worker may not have noticed yet that the mirror has stopped.
                    queue.step(Input::Check);
                    self.shared.wake_worker(&mut queue);
                    return false;
                }
                Decision::AwaitLog => drop(self.shared.logged.wait_timeout(queue, HOLD_POLL)),
                Decision::AwaitStream(lsn) => {
                    drop(queue);
                    self.await_stream(lsn);
                }
            }
            if started.elapsed() >= LONG_HOLD && lock(&self.shared.gate_open_since).is_none() {
                self.report_hold();
            }
        }
    }

    /// A commit that follows a lost one cannot be restored, and so is not confirmed, until a snapshot covers the loss.
    fn await_repair(&self, timeout: Duration) -> bool {
        let Some(mirror) = self.shared.mirror.get().filter(|mirror| mirror.replication.needs_repair()) else {
            return true;
        };
        let started = Instant::now();
        while mirror.replication.needs_repair() {
            if started.elapsed() >= timeout {
                return false;
            }
            std::thread::sleep(HOLD_POLL);
        }
        true
    }

    fn report_hold(&self) {
        let mut reported_at = lock(&self.hold_reported_at);
        if reported_at.is_some_and(|at| at.elapsed() < HOLD_REPORT_INTERVAL) {
            return;
        }
        *reported_at = Some(Instant::now());
        drop(reported_at);
        let hint = self.exclusion_hint().unwrap_or_default();
        let Some(mirror) = self.shared.mirror.get().filter(|mirror| mirror.engine.pending_bytes() > 0) else {
            return self
                .context
                .notice(format!("the gate holds responses until the latest commits are captured{hint}"));
        };
        if mirror.engine.is_held_back() {
            let awaited = if mirror.engine.awaits_files() {
                "the files that precede its commits"
            } else {
                "the databases that may have the rows which it replaces"
            };
            return self.context.notice(format!("the gate holds responses until {awaited} are stored"));
        }
        let is_first = mirror.engine.progress().acknowledged_lsn == 0;
        self.context.notice(format!(
            "the gate holds responses until the stream has {}: {} KiB left to send{}{hint}",
            if is_first { "the first copy of the database" } else { "the pending commits" },
            mirror.engine.pending_bytes().div_ceil(1 << 10),
            cause_suffix(&mirror.replication.trouble())
        ));
    }

    /// A new file that SQLite has not used since it arrived is most likely a backup.
    fn exclusion_hint(&self) -> Option<String> {
        let context = &self.context;
        let name = context.source.database.strip_prefix(context.root()?).ok()?;
        let pattern = advice::quoted(format!("/{}", name.display()));
        let is_stored = self.first_lsn == 0
            && context.predecessor().is_none()
            && !self.shared.source().is_some_and(|source| source.reader().was_used)
            && !context.leaves_alone();
        is_stored.then(|| format!(". If it is only a copy, --exclude {pattern} avoids that"))
    }

    /// Whether its commits wait for files that this run will not store.
    pub(super) fn is_held_for_good(&self, mirror: &Mirror) -> bool {
        self.context.file_guard().is_some_and(|guard| guard.has_ended()) && mirror.engine.awaits_files()
    }

    pub(super) fn progress(&self, queue: &Queue) -> Progress {
        let progress = self.local_progress(queue);
        let Some(mirror) = self.shared.mirror.get() else { return progress };
        let replicated = mirror.engine.progress();
        let may_not_claim = self.context.claim_guard().is_some_and(|guard| guard.has_refused());
        // A database that was deleted after the ticket may have ended before the wait for it begins.
        let has_failed = mirror.engine.stop_reason().is_some() && !mirror.has_ended_in_order();
        let sends_no_more = may_not_claim || has_failed || self.is_held_for_good(mirror);
        Progress {
            acknowledged_lsn: replicated.acknowledged_lsn,
            acknowledged_bytes: replicated.acknowledged.0,
            is_stopped: progress.is_stopped || sends_no_more,
            ..progress
        }
    }

    /// Has the replicator send up to this commit without delay. With a long enough `timeout`, this thread may do so.
    fn request(&self, mirror: &Mirror, lsn: u64, timeout: Duration) {
        let requested_before = self.requested_lsn.fetch_max(lsn, Ordering::Relaxed);
        if requested_before < lsn {
            drop(mirror.replication.begin_synced(timeout));
        }
    }

    /// Waits briefly. The caller finds a stop in the engine.
    pub(super) fn await_stream(&self, lsn: u64) {
        let Some(mirror) = self.shared.mirror.get() else { return };
        self.request(mirror, lsn, Duration::MAX);
        Pool::shared().help_if_starved();
        drop(mirror.replication.wait_until(HOLD_POLL, |_| mirror.engine.meta().acknowledged_lsn >= lsn));
    }
}
