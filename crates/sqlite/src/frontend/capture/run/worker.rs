//! The thread that runs the state machine's jobs.

mod comparing;
mod deletion;
mod opening;

pub use comparing::full_comparisons;

use super::follower;
use super::monitor::Monitor;
use super::queue::{Shared, Taken};
use crate::frontend::capture::access::Publisher;
use crate::frontend::capture::closed;
use crate::frontend::capture::context::{CaptureError, Context, Event, Result};
use crate::frontend::capture::decide::machine::{Input, Job, Obstacle, Outcome};
use crate::frontend::capture::faults::{is_interference, is_temporary};
use crate::frontend::capture::health::Condition;
use crate::frontend::capture::mirror::Mirror;
use crate::frontend::capture::mirror::image::Image;
use crate::frontend::capture::mirror::own::OwnMirror;
use crate::frontend::capture::mirror::state::State;
use crate::frontend::capture::platform::os::Version;
use crate::frontend::capture::recovery;
use crate::frontend::capture::source::{Depth, Ending, Source};
use crate::local::engine::shared_file;
use crate::sys::guard::lock;
use highwater_client::code::{Class, Code, Coded as _};
use std::io;
use std::sync::{Arc, Once, PoisonError};
use std::time::{Duration, Instant};

/// The longest sleep, which also keeps a deadline of "never" within the clock's range.
const SLEEP_MS_MAX: u64 = 60_000;
const REPLACEMENT_POLL: Duration = Duration::from_millis(200);

const UNEXPLAINED_CHANGE: &str = "has changed outside SQLite's commits, so nothing more is replicated and the gate \
    holds responses. The likely cause is a program that writes into the file, or a disk fault. Stop the application and \
    start capture again. Behind a gate, that restores the stream's database and sets the file aside, unless --adopt is \
    given. Without one, it replicates the file if its structure is intact";
const WAL_DELETED: &str = ", while it was still needed. Do not delete one that a crash has left, because it holds \
    commits. SQLite itself deletes that of a program which has lost its locks by copying its own open database file";
const JOURNAL_DELETED: &str = ", while it was still needed. Do not delete one that a crash has left, because only it \
    can undo the unfinished transaction";
const AWAITS_REPLACEMENT: &str = "it has lost a -wal or a -journal that it needs, so no response passes a gate until the \
    file is replaced. Behind a gate, the next start restores the stream's database instead";
const COMMITS_DROPPED: &str = "is no longer captured, because SQLite has dropped commits from its -wal after a crash. Old \
    versions write a large transaction without checksums after ROLLBACK TO, so upgrade SQLite. The stream has those \
    commits. Behind a gate, the next start restores them and sets the file aside";

/// Why the worker's thread has ended.
pub(crate) enum Exit {
    /// The worker continues on another thread.
    Asleep(Box<Worker>),
    Ended(Result<()>),
}

pub(crate) struct Worker {
    context: Context,
    url: String,
    shared: Arc<Shared>,
    source: Option<Arc<Source>>,
    /// The time that slow comparisons have taken, until the warning.
    slow_comparisons: Duration,
    created_at: Option<Instant>,
    own_mirror: OwnMirror,
    /// The file as it was last seen before it became the source.
    last_version: Option<Version>,
    monitor: Monitor,
    access: Publisher,
    maintained_lsn: u64,
    /// The mirror's last commit when its files were first found deleted or replaced.
    misplaced_at_lsn: Option<u64>,
    /// The ticket for the request of a `db push`.
    flush_ticket: Option<u64>,
    /// Why capture is paused, until it resumes.
    pause: Option<CaptureError>,
    /// Why it could not be woken.
    thread_error: Option<Condition>,
    /// What the status shows.
    saved_condition: Option<Condition>,
    /// The next start has been told to distrust the source.
    saved_overwritten: bool,
    /// `db status` shows the saved one, so the worker must not sleep before it has saved the current one.
    is_saved_condition_stale: bool,
    /// It has stopped between two jobs, and after the check of its source, so its mirror can take further commits.
    has_stopped_in_order: bool,
    /// The source as the start found it, if that did not read it.
    pub unchecked: Option<Image>,
}

impl Worker {
    pub fn new(context: Context, url: &str, shared: Arc<Shared>, source: Option<Arc<Source>>) -> Self {
        Self {
            last_version: Version::at(&context.source.database).ok().flatten(),
            access: Publisher::new(url),
            monitor: Monitor::new(context.setup.as_ref().and_then(|setup| setup.usage.clone()).unwrap_or_default()),
            context,
            url: url.to_owned(),
            shared,
            source,
            slow_comparisons: Duration::ZERO,
            created_at: None,
            own_mirror: OwnMirror::None,
            maintained_lsn: 0,
            misplaced_at_lsn: None,
            flush_ticket: None,
            pause: None,
            thread_error: None,
            saved_condition: None,
            saved_overwritten: false,
            is_saved_condition_stale: false,
            has_stopped_in_order: false,
            unchecked: None,
        }
    }

    /// Must precede the first response, so that a restore of what that confirms has the right mode and owner.
    pub fn publish_access(&mut self) {
        if self.shared.mirror.get().is_some()
            && let Some(access) = self.access.publish(&self.context)
        {
            // Without it, a restore reads the stream's.
            drop(State::update(&self.context, |state| state.access = Some(access)));
        }
    }

    pub fn has_timed_work(&self) -> bool {
        self.thread_error.is_some()
            || self.is_saved_condition_stale
            || self.monitor.awaits_use()
            || self.access.will_retry()
            || self.source.as_ref().is_some_and(|source| self.monitor.has_unnoted_use(&self.context, source))
    }

    /// Returns once it was told to sleep, or was told to finish and has closed the source.
    pub fn run(mut self: Box<Self>) -> Exit {
        if self.thread_error.take().is_some() {
            self.context.notice("it has a thread again");
            self.save_condition();
        }
        let captured = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| self.capture()));
        let result = captured.unwrap_or_else(|_| Err(self.context.error(Code::Internal, "is no longer captured")));
        if result.is_ok() && lock(&self.shared.queue).is_asleep {
            return Exit::Asleep(self);
        }
        Exit::Ended(self.end(result))
    }

    /// Shows in the verdict that it is needed and has no thread.
    pub fn report_no_thread(&mut self, cause: &io::Error) -> CaptureError {
        let text = format!(
            "is not captured until a thread can be started: {cause}. Raise the limit on tasks (TasksMax, --pids-limit or \
             ulimit -u)"
        );
        let error = self.context.error(Code::Io, text);
        if self.thread_error.is_none() {
            (self.context.options.report)(Event::Paused(error.to_string()));
        }
        self.thread_error = Some(Condition::of(&error));
        self.save_condition();
        error
    }

    fn end(&self, result: Result<()>) -> Result<()> {
        let mut queue = lock(&self.shared.queue);
        queue.step(Input::Stop);
        follower::stop(&mut queue);
        drop(queue);
        self.shared.logged.notify_all();
        let error = match (result, &self.source) {
            (Ok(()), Some(source)) => return recovery::close(&self.context, source),
            (Ok(()), None) => return State::mark_ended(&self.context, None),
            (Err(error), _) => error,
        };
        self.show_condition(Some(Condition::of(&error)));
        self.await_replacement(&error);
        (self.context.options.report)(Event::Stopped);
        // The program may be deleting the whole folder, and a new file there would fail that.
        let awaits_replacement = self.source.as_ref().is_some_and(|source| source.reader().awaits_replacement());
        let may_be_deleted = !self.context.source.database.is_file() || awaits_replacement;
        if self.context.root().is_none() || !(may_be_deleted || self.shared.has_lost_mirror()) {
            self.save_stop(&error);
        }
        drop(self.shared.work.wait_while(lock(&self.shared.queue), |queue| !queue.machine.is_finishing()));
        self.log_commits_since_deletion();
        Err(error)
    }

    /// The metrics show the condition even if this fails.
    fn save_stop(&self, error: &CaptureError) {
        let overwritten = self.is_overwritten();
        drop(State::update(&self.context, |state| {
            state.condition = Some(error.to_string());
            state.overwritten = overwritten;
        }));
    }

    /// A restore deletes the log of a closed database, and replaces the file some time later. Nothing is confirmed
    /// meanwhile, but the program is stopped only if it opens the file, which lacks commits.
    fn await_replacement(&self, error: &CaptureError) {
        let (Some(source), Some(_)) = (&self.source, self.context.root()) else { return };
        let explained = Once::new();
        while source.reader().awaits_replacement() && !lock(&self.shared.queue).machine.is_finishing() {
            std::thread::sleep(REPLACEMENT_POLL);
            if source.ending() == Some(Ending::LogLost) {
                self.save_stop(error);
                explained.call_once(|| self.context.notice(AWAITS_REPLACEMENT));
            }
        }
    }

    /// The job with which `Machine::checking` begins. A failure stops capture, because a comparison would log the damage.
    fn check_source(&mut self) -> Result<()> {
        let Some((image, mirror)) = self.unchecked.take().zip(self.shared.mirror.get()) else { return Ok(()) };
        let checked = closed::check(&self.context, &image, &mirror.engine, || {
            lock(&self.shared.queue).written_pages(&image.source)
        });
        self.require_running().and(checked)?;
        let progress = mirror.engine.progress();
        self.complete(Outcome::Maintained { epoch: progress.epoch, acknowledged_lsn: progress.acknowledged_lsn })
    }

    fn capture(&mut self) -> Result<()> {
        self.check_source()?;
        let result = self.run_jobs();
        if result.is_err() {
            self.has_stopped_in_order = true;
            self.log_commits_before_deletion();
        }
        result
    }

    fn run_jobs(&mut self) -> Result<()> {
        while self.await_deadline() {
            let Some((job, taken)) = self.next_job()? else { continue };
            match self.perform(job, taken) {
                Ok(outcome) if job == Job::End => return self.complete(outcome),
                Ok(outcome) => self.complete(outcome)?,
                Err(error) => self.fail(error)?,
            }
            self.save_condition();
        }
        Ok(())
    }

    /// Ends the running job. Returns the error if the machine does not try again.
    fn fail(&mut self, error: CaptureError) -> Result<()> {
        // A replaced file or a stopped mirror is the better explanation.
        lock(&self.shared.queue).poll(Depth::Thorough);
        if let Err(reason) = self.require_running() {
            lock(&self.shared.queue).step(Input::Done(Outcome::Failed { is_temporary: true }));
            return Err(reason);
        }
        let mut queue = lock(&self.shared.queue);
        let outlasts_refusals = self.context.setup.as_ref().is_some_and(|setup| setup.outlasts_refusals);
        queue.has_lost_folder = self.context.root().is_some() && is_interference(&error);
        // The other databases of a directory wait out a refusal, so a new one must not stop the program for it.
        let is_refused_member =
            self.context.root().is_some() && matches!(error.class(), Class::Denied | Class::Blocked);
        let may_pass =
            is_temporary(&error) || is_refused_member || (outlasts_refusals && error.class() == Class::Denied);
        let is_temporary = may_pass && !queue.has_lost_folder;
        queue.step(Input::Done(Outcome::Failed { is_temporary }));
        if queue.machine.is_stopped() {
            return Err(error);
        }
        // The last attempt must not wait out the same outage a second time.
        if let (Class::Outage, Some(deadline)) = (error.class(), queue.finish_by) {
            self.context.options.timeout = deadline.saturating_duration_since(Instant::now());
        }
        if let Some(source) = &self.source
            && std::mem::take(&mut source.reader().has_stalled)
        {
            let now_ms = queue.now_ms();
            queue.machine.retry_soon(now_ms);
        }
        drop(queue);
        self.report_pause(self.context.naming_file(error));
        Ok(())
    }

    /// Returns `false` if the capture is put to sleep before the machine's deadline.
    fn await_deadline(&mut self) -> bool {
        let shared = self.shared.clone();
        let mut queue = lock(&shared.queue);
        if self.flush_ticket.take_if(|ticket| *ticket <= queue.machine.progress().logged_ticket).is_some() {
            // The requester times out if this fails.
            drop(std::fs::remove_file(self.context.flush_request()));
        }
        while !queue.is_asleep
            && let wait_ms @ 1.. = queue.machine.deadline_ms().saturating_sub(queue.now_ms())
        {
            queue.worker_wakes_at_ms = queue.machine.deadline_ms();
            let timeout = Duration::from_millis(wait_ms.min(SLEEP_MS_MAX));
            queue = shared.work.wait_timeout(queue, timeout).unwrap_or_else(PoisonError::into_inner).0;
        }
        queue.worker_wakes_at_ms = 0;
        !queue.is_asleep
    }

    fn next_job(&mut self) -> Result<Option<(Job, Option<Taken>)>> {
        let shared = self.shared.clone();
        self.require_running()?;
        let has_room = shared.mirror.get().is_none_or(|mirror| mirror.engine.admit_write().is_ok());
        let is_flush =
            self.flush_ticket.is_none() && shared.mirror.get().is_some() && self.context.flush_request().exists();
        let mut queue = lock(&shared.queue);
        if is_flush {
            self.flush_ticket = Some(queue.ticket());
        }
        let evidence = queue.poll(Depth::Thorough);
        Ok(queue.start_job(Input::Ready { evidence, has_room }))
    }

    fn perform(&mut self, job: Job, taken: Option<Taken>) -> Result<Outcome> {
        let shared = self.shared.clone();
        match (job, shared.mirror.get().zip(self.source.clone())) {
            (Job::Open { is_awaited }, _) => self.open(is_awaited),
            (Job::Report(obstacle), _) => Err(self.describe(obstacle)),
            (Job::Maintain, _) => self.maintain(shared.mirror.get()),
            (Job::Exclude, _) => unreachable!("the machine does not run this job"),
            (Job::End, None) => Ok(Outcome::Succeeded),
            (_, None) => unreachable!("{job:?} follows a successful open"),
            (Job::Log, Some((mirror, source))) => {
                // Frames that were queued before a deletion are the first of its last commits.
                if !self.is_deleted_member(&source) {
                    self.require_in_place()?;
                }
                taken.expect("the job has frames").log(mirror).map_err(|failed| mirror.error(failed))
            }
            (Job::Compare(_), Some((mirror, source))) => self.compare(mirror, &source),
            (Job::End, Some((mirror, source))) => {
                // Of several databases, a short command may well need none.
                if self.context.setup.as_ref().is_some_and(|setup| setup.usage.is_none()) {
                    self.monitor.check_use_at_end(&self.context, &source);
                }
                // A last close with `synchronous=OFF` leaves its checkpoint unsynced.
                source.sync_frames()?;
                mirror.engine.sync_log()?;
                self.publish_access();
                Ok(Outcome::Succeeded)
            }
        }
    }

    fn complete(&self, outcome: Outcome) -> Result<()> {
        let mut queue = lock(&self.shared.queue);
        let was_following = queue.machine.is_following();
        queue.step(Input::Done(outcome));
        if queue.machine.is_stopped() && matches!(outcome, Outcome::Failed { .. }) {
            return Err(self.context.error(Code::Io, "is written faster than its last commits can be captured"));
        }
        // No further event announces what the program has committed during a comparison.
        if !was_following {
            queue.poll(Depth::Quick);
        }
        self.shared.logged.notify_all();
        Ok(())
    }

    fn maintain(&mut self, mirror: Option<&Mirror>) -> Result<Outcome> {
        let responded_at = lock(&self.shared.queue).responded_at;
        self.monitor.check_use(&self.context, self.source.as_deref(), responded_at);
        let Some(mirror) = mirror else { return Ok(Outcome::Maintained { epoch: 0, acknowledged_lsn: 0 }) };
        // The command that has asked reports a failure.
        drop(shared_file::serve_request(&*self.context.disk, &self.context.mirror));
        let progress = mirror.engine.progress();
        let is_misplaced = self.context.root().is_some() && !mirror.engine.is_at_original_path();
        if !is_misplaced {
            self.misplaced_at_lsn = None;
        }
        if is_misplaced {
            self.shared.check_folder(&self.context);
            // The program may be deleting the whole folder, so only a later commit shows that a new mirror is needed.
            if *self.misplaced_at_lsn.get_or_insert(progress.last_lsn) < progress.last_lsn {
                mirror.give_up();
            }
        } else if mirror.needs_checkpoint() {
            mirror.checkpoint()?;
        } else if progress.last_lsn == self.maintained_lsn {
            // A failure that matters stops the engine.
            drop(mirror.checkpoint());
        }
        let had_commits = std::mem::replace(&mut self.maintained_lsn, progress.last_lsn) < progress.last_lsn;
        if had_commits && let Some(source) = &self.source {
            self.monitor.check_wal_size(&self.context, source);
        }
        if let Some(source) = &self.source {
            self.monitor.check_log_place(&self.context, source);
        }
        mirror.forget_sent();
        self.monitor.check_replication(&self.context, mirror);
        self.publish_access();
        let is_idle = !had_commits && !self.has_timed_work();
        let mut queue = lock(&self.shared.queue);
        queue.idle_rounds = if is_idle { queue.idle_rounds.saturating_add(1) } else { 0 };
        Ok(Outcome::Maintained { epoch: progress.epoch, acknowledged_lsn: progress.acknowledged_lsn })
    }

    fn describe(&self, obstacle: Obstacle) -> CaptureError {
        match obstacle {
            Obstacle::BacklogFull => self.context.error(
                Code::BacklogFull,
                "has too many unsent commits, so capture pauses. Later ones become one commit when the stream has \
                 caught up",
            ),
            Obstacle::Seen(_) => self.context.error(Code::UnexplainedChange, UNEXPLAINED_CHANGE),
        }
    }

    /// As of the last poll.
    fn ending(&self) -> Option<Ending> {
        self.source.as_ref()?.reader().state.ending()
    }

    fn has_lost_journal(&self) -> bool {
        self.source.as_ref().is_some_and(|source| source.reader().has_lost_journal())
    }

    /// Fails if capture cannot continue.
    fn require_running(&self) -> Result<()> {
        self.require_in_place()?;
        self.shared.mirror.get().map_or(Ok(()), Mirror::require_running)
    }

    fn require_in_place(&self) -> Result<()> {
        let Some(ending) = self.ending() else { return Ok(()) };
        if self.source.as_ref().is_some_and(|source| source.reader().has_dropped_commits) {
            return Err(self.context.error(Code::FileReplaced, COMMITS_DROPPED));
        }
        let (suffix, advice) = match ending {
            Ending::LogLost if self.has_lost_journal() => ("-journal", JOURNAL_DELETED),
            Ending::LogLost => ("-wal", WAL_DELETED),
            _ => ("", ""),
        };
        let path = self.context.source.sidecar(suffix);
        let text = format!(
            "is no longer captured, because {} was deleted or replaced{advice}. The next start restores the stream's \
             database if necessary; with --adopt, the new file replaces that database",
            path.display()
        );
        Err(self.context.error(Code::FileReplaced, text))
    }

    fn report_pause(&mut self, error: CaptureError) {
        if self.pause.as_ref().is_none_or(|earlier| earlier.kind() != error.kind()) {
            (self.context.options.report)(Event::Paused(error.to_string()));
            self.pause = Some(error);
        }
    }

    fn show_condition(&self, condition: Option<Condition>) {
        super::open_gate::report_condition(&self.shared, condition.as_ref());
        lock(&self.shared.queue).condition = condition;
    }

    fn save_condition(&mut self) {
        if let Some(source) = &self.source {
            self.monitor.check_kept_lock(&self.context, source);
        }
        let Monitor { silence, hidden_log, kept_lock, warning, .. } = &self.monitor;
        let observed = [&self.thread_error, silence, hidden_log, kept_lock, warning].into_iter().flatten().next();
        let condition = self.pause.as_ref().map(Condition::of).or_else(|| observed.cloned());
        let overwritten = self.is_overwritten();
        self.show_condition(condition.clone());
        self.is_saved_condition_stale = condition != self.saved_condition || overwritten != self.saved_overwritten;
        if !self.is_saved_condition_stale {
            return;
        }
        let saved = State::update(&self.context, |state| {
            state.condition = condition.as_ref().map(|condition| condition.message.clone());
            state.overwritten = overwritten;
        });
        // The disk may be full. The next job tries again.
        if saved.is_ok() {
            self.saved_condition = condition;
            self.saved_overwritten = overwritten;
            self.is_saved_condition_stale = false;
        }
    }

    /// Whether the next start must prefer the stream. After an unexplained change or the loss of a `-wal`, a gate has
    /// confirmed only what the stream has. Without a gate the application has gone on confirming writes that only the
    /// source has. A source that has lost its journal holds no committed state at all.
    fn is_overwritten(&self) -> bool {
        let is_unexplained = self.pause.as_ref().is_some_and(|pause| pause.kind() == Code::UnexplainedChange);
        let has_gate = self.context.setup.as_ref().is_some_and(|setup| setup.has_gate);
        let is_gated = || has_gate || lock(&self.shared.queue).has_issued_ticket;
        matches!(self.ending(), Some(Ending::Overwritten { was_open }) if was_open || self.context.root().is_none())
            || (is_unexplained && is_gated())
            || (has_gate && self.ending() == Some(Ending::LogLost))
            || self.has_lost_journal()
            || self.saved_overwritten
    }
}
