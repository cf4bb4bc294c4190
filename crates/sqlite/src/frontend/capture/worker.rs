//! The thread that runs the state machine's jobs.

mod opening;
mod yielding;

use super::access::Publisher;
use super::closed;
use super::code::{Code, is_refusal, is_temporary};
use super::context::{CaptureError, Context, Event, Result};
use super::emptying::empty_idle_wal;
use super::evidence::Evidence;
use super::handling::Handling;
use super::health::Condition;
use super::image::Image;
use super::lock_thread;
use super::machine::{Comparison, Input, Job, Obstacle, Outcome};
use super::marks::{Marks, Version};
use super::mirror::Mirror;
use super::monitor::Monitor;
use super::queue::{Shared, Taken};
use super::source::Source;
use super::state::State;
use super::watching::until_unspoiled;
use crate::sys::guard::lock;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The longest sleep, which also keeps a deadline of "never" within the clock's range.
const SLEEP_MS_MAX: u64 = 60_000;

const UNLOCKED_WRITER: &str = "is written without SQLite's shared wal-index, so capture cannot follow it and the gate \
    holds responses. The likely cause is a driver without POSIX locks, such as a WebAssembly build or the VFS \
    unix-dotfile, or a volume that does not share locks. Use --leave-alone, or a native driver on a local disk";
const UNEXPLAINED_CHANGE: &str = "has changed outside SQLite's checkpoints, so nothing more is replicated and the gate \
    holds responses. The likely cause is a program that writes into the file, or a disk fault. Stop the application and \
    start capture again. Behind a gate, that restores the stream's database and sets the file aside, unless --adopt is \
    given. Without one, it replicates the file if its structure is intact";
const WAL_DELETED: &str = ", as a driver without POSIX locks does without --leave-alone. A program also loses those \
    locks by copying its own open database file";

/// The result of a job that succeeded.
enum Done {
    Plain(Outcome),
    /// Frames are followed from this image on.
    Compared(Box<Image>),
    /// The file stays watched. The mirror has this commit, which is current while the marks are.
    Watched(Box<Marks>, u64),
}

/// Why the worker's thread has ended.
pub(super) enum Exit {
    /// It continues on another thread.
    Asleep(Box<Worker>),
    Ended(Result<()>),
}

pub(super) struct Worker {
    context: Context,
    url: String,
    shared: Arc<Shared>,
    source: Option<Arc<Source>>,
    released: Option<yielding::Released>,
    /// How long a connection must last before the source yields its locks.
    lasting_min: Duration,
    created_at: Option<Instant>,
    /// The file as it was found.
    first_version: Option<Version>,
    monitor: Monitor,
    access: Publisher,
    maintained_lsn: u64,
    /// The ticket for the request of a `db push`.
    flush_ticket: Option<u64>,
    /// Why capture is paused, until it resumes.
    pause: Option<CaptureError>,
    /// What the status shows.
    saved_condition: Option<Condition>,
    /// The next start has been told to distrust the source.
    saved_overwritten: bool,
    /// No connection is left, so the mirror gets the last commit.
    is_excluded: bool,
    /// The source as the start found it, if that did not read it.
    pub unchecked: Option<Image>,
}

impl Worker {
    pub fn new(context: Context, url: &str, shared: Arc<Shared>, source: Option<Arc<Source>>) -> Self {
        shared.set_source(source.clone());
        Self {
            first_version: Version::at(&context.source.database).ok().flatten(),
            access: Publisher::new(url),
            monitor: Monitor::new(context.setup.as_ref().and_then(|setup| setup.usage.clone()).unwrap_or_default()),
            context,
            url: url.to_owned(),
            shared,
            source,
            released: None,
            lasting_min: yielding::LASTING_MIN,
            created_at: None,
            maintained_lsn: 0,
            flush_ticket: None,
            pause: None,
            saved_condition: None,
            saved_overwritten: false,
            is_excluded: false,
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
        self.monitor.awaits_use() || self.access.will_retry()
    }

    /// The thread ends once it was told to sleep, or was told to finish and has closed the source.
    pub fn spawn(mut self: Box<Self>) -> io::Result<JoinHandle<Exit>> {
        std::thread::Builder::new().name("highwater-capture".into()).spawn(move || {
            let captured = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| self.capture()));
            let result = captured.unwrap_or_else(|_| Err(self.context.error(Code::Internal, "is no longer captured")));
            if result.is_ok() && lock(&self.shared.queue).is_asleep {
                return Exit::Asleep(self);
            }
            Exit::Ended(self.end(result))
        })
    }

    fn end(&self, result: Result<()>) -> Result<()> {
        lock(&self.shared.queue).step(Input::Stop);
        self.shared.logged.notify_all();
        let close = || self.source.as_ref().map_or(Ok(true), |source| source.close(&self.context));
        let Err(error) = result else { return State::mark_ended(&self.context, close()? && self.is_excluded) };
        // At once, so that the old `-wal` is not applied to a file that has replaced the database. If this fails, the
        // `-wal` stays for the next connection.
        let in_directory = self.source.as_ref().filter(|_| self.context.root().is_some());
        let is_handed_on = in_directory.is_some_and(|source| source.hand_on().unwrap_or(false));
        let close = || if is_handed_on { Ok(false) } else { close() };
        drop(close());
        lock(&self.shared.queue).has_closed_source = true;
        self.shared.logged.notify_all();
        self.show_condition(Some(Condition::of(&error)));
        (self.context.options.report)(Event::Stopped);
        // The program may be deleting the whole folder, and a new file there would fail that.
        let has_lost_sidecar = in_directory.is_some_and(|source| source.paths.iter().any(|path| !path.exists()));
        let may_be_deleted = !self.context.source.database.exists() || (has_lost_sidecar && !self.is_overwritten());
        if self.context.root().is_none() || !may_be_deleted {
            drop(State::update(&self.context, |state| {
                state.condition = Some(error.to_string());
                state.overwritten = self.is_overwritten();
            }));
        }
        drop(self.shared.work.wait_while(lock(&self.shared.queue), |queue| !queue.machine.is_finishing()));
        drop(close());
        Err(error)
    }

    /// The job with which `Machine::checking` begins. A failure stops capture, because a comparison would log the damage.
    fn check_source(&mut self) -> Result<()> {
        let Some((image, mirror)) = self.unchecked.take().zip(self.shared.mirror.get()) else { return Ok(()) };
        if let Err(error) = closed::check(&self.context, image, mirror.engine.last_commit()) {
            // A file that was overwritten meanwhile is the better explanation, and must not get the old `-wal`.
            lock(&self.shared.queue).poll();
            return self.require_running().and(Err(error));
        }
        let progress = mirror.engine.progress();
        self.complete(Done::Plain(Outcome::Maintained {
            epoch: progress.epoch,
            acknowledged_lsn: progress.acknowledged_lsn,
        }))
    }

    fn capture(&mut self) -> Result<()> {
        self.check_source()?;
        while self.await_deadline() {
            let Some((job, taken)) = self.next_job()? else { continue };
            match self.perform(job, taken).and_then(|done| self.complete(done)) {
                Ok(()) if job == Job::End => return Ok(()),
                Ok(()) => {}
                Err(error) => self.fail(error)?,
            }
            self.save_condition();
        }
        Ok(())
    }

    /// Ends the running job. Returns the error if the machine does not try again.
    fn fail(&mut self, error: CaptureError) -> Result<()> {
        // A replaced file or a stopped mirror is the better explanation.
        self.require_running()?;
        let mut queue = lock(&self.shared.queue);
        let outlasts_refusals = self.context.setup.as_ref().is_some_and(|setup| setup.outlasts_refusals);
        let is_temporary = is_temporary(&error) || (outlasts_refusals && is_refusal(&error));
        queue.step(Input::Done(Outcome::Failed { is_temporary }));
        if queue.machine.is_stopped() {
            return Err(error);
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
        let evidence = queue.evidence();
        let job = queue.start_job(Input::Ready { evidence, has_room });
        // The evidence alone can complete the tickets of a watched file.
        if queue.marks.is_some() {
            shared.logged.notify_all();
        }
        Ok(job)
    }

    fn perform(&mut self, job: Job, taken: Option<Taken>) -> Result<Done> {
        let shared = self.shared.clone();
        let outcome = match (job, shared.mirror.get()) {
            (Job::Open { is_awaited }, _) => self.open(is_awaited)?,
            (Job::Report(obstacle), _) => return Err(self.describe(obstacle)),
            (Job::Maintain, mirror) => self.maintain(mirror)?,
            (Job::End, None) => Outcome::Succeeded,
            (_, None) => unreachable!("{job:?} follows a successful open"),
            (Job::Log, Some(mirror)) => {
                self.require_in_place()?;
                taken.expect("the job has frames").log(mirror).map_err(|failed| mirror.error(failed))?
            }
            (Job::Compare(comparison), Some(mirror)) => {
                return until_unspoiled(&self.context.clone(), || self.compare_either(comparison, mirror));
            }
            (Job::Exclude, Some(_)) => {
                let source = self.source.as_ref().expect("only a followed file is locked");
                let is_locked = self.end_yield(source)?;
                self.is_excluded = if is_locked { source.try_exclude()? } else { false };
                Outcome::Succeeded
            }
            (Job::End, Some(mirror)) => {
                // Of several databases, a short command may well need none.
                if let Some(source) = &self.source
                    && self.context.setup.as_ref().is_some_and(|setup| setup.usage.is_none())
                {
                    self.monitor.check_use_at_end(&self.context, source);
                }
                mirror.engine.sync_log()?;
                self.publish_access();
                self.is_excluded |= lock(&shared.queue).marks.as_ref().is_some_and(Marks::is_current);
                Outcome::Succeeded
            }
        };
        Ok(Done::Plain(outcome))
    }

    fn complete(&mut self, done: Done) -> Result<()> {
        if !matches!(done, Done::Plain(_)) && self.pause.take().is_some() {
            self.context.notice("capture has resumed");
        }
        match done {
            Done::Plain(outcome) => _ = lock(&self.shared.queue).step(Input::Done(outcome)),
            Done::Compared(image) => lock_thread::follow(&self.shared, *image, Some(Outcome::Succeeded))?,
            Done::Watched(marks, lsn) => {
                let mut queue = lock(&self.shared.queue);
                queue.marks = Some(*marks);
                queue.step(Input::Done(Outcome::Logged { lsn, needs_checkpoint: false }));
            }
        }
        self.shared.logged.notify_all();
        Ok(())
    }

    fn compare_either(&mut self, comparison: Comparison, mirror: &Mirror) -> Result<Done> {
        let is_awaited = lock(&self.shared.queue).machine.is_awaited();
        self.relock_or_release()?;
        self.follow_if_used(is_awaited)?;
        let done = match (self.source.clone(), self.shared.watched.get()) {
            _ if self.released.is_some() => self.compare_released(mirror)?,
            (Some(source), _) => self.compare(comparison, mirror, &source)?,
            (None, Some(watched)) => {
                let marks = watched.compare(&self.context, mirror, &self.shared.signs)?;
                Done::Watched(Box::new(marks), mirror.engine.last_lsn())
            }
            (None, None) => unreachable!("an opened file is followed or watched"),
        };
        // The journal mode may have changed.
        self.publish_access();
        Ok(done)
    }

    fn compare(&mut self, comparison: Comparison, mirror: &Mirror, source: &Arc<Source>) -> Result<Done> {
        let context = &self.context;
        if comparison == Comparison::Recover {
            if source.has_unlocked_user() {
                return Err(self.describe(Obstacle::Seen(Evidence::UnlockedWriter)));
            }
            source.clear_index()?;
        }
        // A backup can have the header of its original. With commits in the `-wal`, a stray write must not pass for one.
        let may_be_copy =
            comparison == Comparison::Verify && context.root().is_some() && source.was_whole_and_closed()?;
        let compared = Image::take(source).and_then(|image| Ok((mirror.compare(&image)?, image)));
        let is_other_file = match &compared {
            Ok((difference, _)) => !difference.is_only_in_wal,
            Err(error) => error.kind() == io::ErrorKind::InvalidData,
        };
        if may_be_copy && is_other_file {
            // Any frames that the image has found are not known to be the old file's.
            source.has_frames.store(false, Ordering::SeqCst);
            source.is_overwritten.store(true, Ordering::SeqCst);
        }
        let (difference, image) = compared?;
        self.require_in_place()?;
        // A writer without locks may have been stopped in the middle of a checkpoint.
        if !difference.is_only_in_wal && comparison == Comparison::Recover && image.structure(context)?.is_none() {
            return Err(self.describe(Obstacle::Seen(Evidence::UnlockedWriter)));
        }
        if !difference.is_only_in_wal && comparison == Comparison::Verify {
            self.report_pause(self.describe(Obstacle::Seen(Evidence::DatabaseChanged)));
            return Ok(Done::Plain(Outcome::Unexplained));
        }
        mirror.log_difference(&image, &difference).map_err(|failed| mirror.error(failed))?;
        Ok(Done::Compared(Box::new(image)))
    }

    fn maintain(&mut self, mirror: Option<&Mirror>) -> Result<Outcome> {
        let responded_at = lock(&self.shared.queue).responded_at;
        self.monitor.check_use(&self.context, self.source.as_deref(), responded_at);
        let Some(mirror) = mirror else { return Ok(Outcome::Maintained { epoch: 0, acknowledged_lsn: 0 }) };
        let progress = mirror.engine.progress();
        if mirror.needs_checkpoint() {
            mirror.checkpoint()?;
        } else if progress.last_lsn == self.maintained_lsn {
            // A failure that matters stops the engine.
            drop(mirror.checkpoint());
        }
        let had_commits = std::mem::replace(&mut self.maintained_lsn, progress.last_lsn) < progress.last_lsn;
        if let Some(source) = &self.source
            && self.context.root().is_some()
        {
            let is_open = source.has_connections()?;
            // After a change, the connection may be to the next database.
            let is_unchanged = lock(&self.shared.queue).poll().is_some();
            if is_unchanged {
                source.was_open.store(is_open, Ordering::SeqCst);
            }
            if self.context.handling() == Handling::Switched {
                source.checkpoint_passively(|| lock(&self.shared.queue).evidence() == Evidence::Explained)?;
            }
            self.update_locks(source)?;
        }
        match &self.source {
            Some(source) if had_commits => self.monitor.check_wal_size(&self.context, source),
            Some(source) if source.has_yielded() => {}
            Some(source) => empty_idle_wal(&self.shared, source)?,
            None => {
                let is_used = self.review_use()?;
                if is_used {
                    lock(&self.shared.queue).step(Input::Interrupted(Evidence::DatabaseChanged));
                }
            }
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
            Obstacle::Seen(Evidence::UnlockedWriter | Evidence::AbandonedCommit) => {
                if let Some(source) = &self.source {
                    source.had_unlocked_writer.store(true, Ordering::SeqCst);
                }
                self.context.error(Code::UnlockedWriter, UNLOCKED_WRITER)
            }
            Obstacle::Seen(Evidence::DatabaseChanged) => {
                self.context.error(Code::UnexplainedChange, UNEXPLAINED_CHANGE)
            }
            Obstacle::Seen(_) => {
                let error = lock(&self.shared.queue).tail.as_mut().and_then(|tail| tail.error.take());
                let error = error.unwrap_or_else(|| io::Error::other("one of its files was replaced"));
                self.context.error(Code::Io, format!("cannot be captured: {error}"))
            }
        }
    }

    /// Fails if capture cannot continue.
    fn require_running(&self) -> Result<()> {
        self.require_in_place()?;
        self.shared.mirror.get().map_or(Ok(()), Mirror::require_running)
    }

    fn require_in_place(&self) -> Result<()> {
        let replaced = match (&self.source, self.shared.watched.get()) {
            (_, Some(watched)) if watched.has_left(&self.context) => Some(&*self.context.source.database),
            (source, _) => source.as_ref().and_then(|source| source.replaced()),
        };
        let Some(path) = replaced else { return Ok(()) };
        let is_wal = path == self.context.source.sidecar("-wal");
        let text = format!(
            "is no longer captured, because {} was deleted or replaced{}. The next start restores the stream's \
             database if necessary; with --adopt, the new file replaces that database",
            path.display(),
            if is_wal { WAL_DELETED } else { "" }
        );
        Err(self.context.error(Code::FileReplaced, text))
    }

    fn report_pause(&mut self, error: CaptureError) {
        if self.pause.as_ref().is_none_or(|earlier| earlier.code() != error.code()) {
            (self.context.options.report)(Event::Paused(error.to_string()));
            self.pause = Some(error);
        }
    }

    fn show_condition(&self, condition: Option<Condition>) {
        super::open_gate::report_condition(&self.shared, condition.as_ref());
        lock(&self.shared.queue).condition = condition;
    }

    fn save_condition(&mut self) {
        let observed = self.monitor.silence.as_ref().or(self.monitor.warning.as_ref());
        let condition = self.pause.as_ref().map(Condition::of).or_else(|| observed.cloned());
        let overwritten = self.is_overwritten();
        self.show_condition(condition.clone());
        if condition == self.saved_condition && overwritten == self.saved_overwritten {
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
        }
    }

    /// Whether the next start must prefer the stream. After an unexplained change, a gate has confirmed only what the
    /// stream has. Without a gate the application has gone on confirming writes that only the source has.
    fn is_overwritten(&self) -> bool {
        let is_unexplained = self.pause.as_ref().is_some_and(|pause| Code::UnexplainedChange.is(pause));
        let has_gate = self.context.setup.as_ref().is_some_and(|setup| setup.has_gate);
        let is_gated = || has_gate || lock(&self.shared.queue).responded_at.is_some();
        self.source.as_ref().is_some_and(|source| source.is_overwritten.load(Ordering::SeqCst))
            || (is_unexplained && is_gated())
            || self.saved_overwritten
    }
}
