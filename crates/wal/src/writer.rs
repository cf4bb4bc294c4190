//! Group commit: the log's single writer in production.
//!
//! Submissions queue while a sync runs, and the next batch takes all of them. There is no delay to fill a batch. A lone
//! submission need not wait for the writer thread either: its caller may write and sync it inline
//! ([`WriterHandle::write_here`]). Only one of the two writes at a time.

mod worker;

pub use crate::types::Metrics;

use crate::log::{Log, SpareDone};
use crate::types::{AppendError, Frame, Location, Poisoned};
use highwater_base::{Lock as _, OwnerId};
use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::JoinHandle;
use worker::{Round, Worker};

/// Called when frames are durable or have failed.
pub type Done = Box<dyn FnOnce(Result<Vec<Location>, AppendError>) + Send>;

/// Called with whether an owner was dropped durably.
pub type Forgotten = Box<dyn FnOnce(bool) + Send>;

/// The payload limit of a batch. A single submission may exceed it.
///
/// At 1.7 GB/s such a batch is written and synced in about 3 ms, well within the latency target, and larger batches are
/// no faster per byte. Metric: `bytes / batches`.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// The frame limit of an inline write: one entry and the records that its group writes with it.
const INLINE_FRAMES_MAX: usize = 4;

/// The payload limit of an inline write. Writing this much takes tens of microseconds, no longer than waking a thread.
const INLINE_BYTES_MAX: u64 = 64 << 10;

struct Submission {
    frames: Vec<Frame>,
    done: Completion<Result<Vec<Location>, AppendError>>,
}

/// A completion callback. If it is dropped without a result, as in a panic, it reports that the log has stopped.
struct Completion<R: PanicResult>(Option<Box<dyn FnOnce(R) + Send>>);

/// A result type that can report a panic of the writer.
trait PanicResult {
    fn panicked() -> Self;
}

impl PanicResult for Result<Vec<Location>, AppendError> {
    fn panicked() -> Self {
        Err(panicked().into())
    }
}

impl PanicResult for bool {
    fn panicked() -> Self {
        false
    }
}

impl<R: PanicResult> Completion<R> {
    fn send(mut self, result: R) {
        if let Some(done) = self.0.take() {
            done(result);
        }
    }
}

impl<R: PanicResult> Drop for Completion<R> {
    fn drop(&mut self) {
        if let Some(done) = self.0.take() {
            done(R::panicked());
        }
    }
}

fn panicked() -> Poisoned {
    Poisoned { reason: "the WAL writer thread panicked".to_owned() }
}

/// A request to the writer.
enum Work {
    Submit(Submission),
    Release(OwnerId, u64),
    Abandon(OwnerId),
    Forget(OwnerId, Completion<bool>),
}

#[derive(Default)]
struct Queue {
    /// Oldest first.
    work: VecDeque<Work>,
    retry_space: bool,
    spare: Option<SpareDone>,
    stopping: bool,
    /// The writer thread, or a caller of [`WriterHandle::write_here`], is using the log.
    busy: bool,
    /// The largest batch, in bytes on disk, that can currently be written inline: with one write and one short sync.
    inline_bytes_max: u64,
    /// Why the writer no longer accepts work.
    ended: Option<Poisoned>,
    metrics: Metrics,
    needs: Vec<(OwnerId, u64)>,
}

impl Queue {
    fn has_work(&self) -> bool {
        !self.work.is_empty() || self.retry_space || self.spare.is_some() || self.stopping
    }

    /// Takes the oldest work, up to one batch of submissions. After a forget it takes only further forgets, because a
    /// forget runs last and must not drop frames that were submitted after it.
    fn take_round(&mut self) -> Round {
        let last = self.stopping && self.work.is_empty() && !self.retry_space && self.spare.is_none();
        let retry_space = std::mem::take(&mut self.retry_space);
        let mut round = Round { retry_space, spare: self.spare.take(), last, ..Round::default() };
        let mut bytes = 0usize;
        while let Some(work) = self.work.pop_front_if(|work| match work {
            Work::Submit(_) => round.forgets.is_empty() && bytes < BATCH_BYTES_MAX,
            Work::Release(..) | Work::Abandon(_) => round.forgets.is_empty(),
            Work::Forget(..) => true,
        }) {
            match work {
                Work::Submit(submission) => {
                    bytes += submission.frames.iter().map(|frame| frame.payload.len()).sum::<usize>();
                    round.submissions.push(submission);
                }
                Work::Release(owner, first_needed) => {
                    let released = round.releases.entry(owner).or_insert(first_needed);
                    *released = (*released).max(first_needed);
                }
                Work::Abandon(owner) => round.abandoned.push(owner),
                Work::Forget(owner, done) => round.forgets.push((owner, done)),
            }
        }
        round
    }
}

struct Shared {
    queue: Mutex<Queue>,
    work: Condvar,
    /// Used by the thread that set `busy`. `None` once the writer has ended.
    worker: Mutex<Option<Worker>>,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.locked()
    }

    fn worker(&self) -> MutexGuard<'_, Option<Worker>> {
        self.worker.locked()
    }

    /// Stops accepting work and fails all queued work. An earlier reason takes precedence.
    fn end(&self, reason: Poisoned) {
        let mut queue = self.lock();
        let reason = queue.ended.get_or_insert(reason).clone();
        let waiting = std::mem::take(&mut queue.work);
        drop(queue);
        // Wake the writer thread so that it exits.
        self.work.notify_all();
        for work in waiting {
            match work {
                Work::Submit(submission) => submission.done.send(Err(reason.clone().into())),
                Work::Forget(_, done) => done.send(false),
                Work::Release(..) | Work::Abandon(_) => {}
            }
        }
    }
}

/// Exclusive use of the log by a caller of [`WriterHandle::write_here`].
struct InlineWrite<'a>(&'a Shared);

impl Drop for InlineWrite<'_> {
    fn drop(&mut self) {
        let mut queue = self.0.lock();
        queue.busy = false;
        let waits = queue.has_work();
        drop(queue);
        if std::thread::panicking() {
            // The log may be in the middle of an operation.
            drop(self.0.worker().take());
            self.0.end(panicked());
        } else if waits {
            self.0.work.notify_one();
        }
    }
}

/// The writer's thread.
pub struct Writer {
    handle: WriterHandle,
    thread: std::io::Result<JoinHandle<Result<(), Poisoned>>>,
}

/// Submits work to the writer. Cheap to clone.
#[derive(Clone)]
pub struct WriterHandle {
    shared: Arc<Shared>,
}

impl Writer {
    /// Starts the thread. If that fails, every submission gets an error.
    #[must_use]
    pub fn spawn(log: Log) -> Self {
        let queue = Queue { needs: log.oldest_segment_needs(), ..Queue::default() };
        let worker = Mutex::new(Some(Worker::new(log)));
        let shared = Arc::new(Shared { queue: Mutex::new(queue), work: Condvar::new(), worker });
        let of_thread = Arc::clone(&shared);
        let thread = std::thread::Builder::new().name("wal".to_owned()).spawn(move || worker::run(&of_thread));
        if let Err(error) = &thread {
            shared.lock().ended = Some(Poisoned { reason: format!("cannot start the WAL writer thread: {error}") });
        }
        Self { handle: WriterHandle { shared }, thread }
    }

    /// A handle.
    #[must_use]
    pub fn handle(&self) -> WriterHandle {
        self.handle.clone()
    }

    /// Finishes the queued work, closes the log and joins the thread. Later submissions are rejected.
    /// # Errors
    /// `Poisoned` if the log had failed, or fails while closing.
    pub fn stop(self) -> Result<(), Poisoned> {
        self.handle.shared.lock().stopping = true;
        self.handle.shared.work.notify_all();
        match self.thread {
            Ok(thread) => thread.join().unwrap_or_else(|_| Err(panicked())),
            Err(error) => Err(Poisoned { reason: format!("cannot start the WAL writer thread: {error}") }),
        }
    }
}

impl WriterHandle {
    /// Queues frames. `done` runs on the writer thread when they are durable or have failed, and must not block. If the
    /// writer has ended, it runs at once with an error.
    ///
    /// Queued submissions share a batch. If one does not fit, later ones of the same owners in that batch are rejected
    /// too, so that no owner's frames have a gap.
    pub fn submit(&self, frames: Vec<Frame>, done: Done) {
        let mut queue = self.shared.lock();
        if let Some(ended) = queue.ended.clone() {
            drop(queue);
            return done(Err(ended.into()));
        }
        queue.work.push_back(Work::Submit(Submission { frames, done: Completion(Some(done)) }));
        drop(queue);
        self.shared.work.notify_one();
    }

    /// Writes and syncs frames on the calling thread, if that is no slower than queueing them: the writer is idle, they
    /// are small, and the last sync was short. Otherwise returns them, for [`Self::submit`].
    ///
    /// Blocks for one sync. The writer thread takes whatever is submitted meanwhile.
    /// # Errors
    /// The frames, if they were not written.
    pub fn write_here(&self, frames: Vec<Frame>) -> Result<Result<Vec<Location>, AppendError>, Vec<Frame>> {
        let bytes: u64 = frames.iter().map(|frame| frame.payload.len() as u64).sum();
        let mut queue = self.shared.lock();
        // The other half is for headers, checksums and whole pages.
        let small = bytes < INLINE_BYTES_MAX.min(queue.inline_bytes_max / 2) && frames.len() <= INLINE_FRAMES_MAX;
        if !small || queue.busy || queue.ended.is_some() || queue.has_work() {
            return Err(frames);
        }
        queue.busy = true;
        drop(queue);
        let _here = InlineWrite(&self.shared);
        let mut worker = self.shared.worker();
        let Some(worker) = worker.as_mut() else { return Err(frames) };
        let result = worker.write(&frames);
        worker.start_spare(&self.shared);
        worker.publish(&self.shared);
        if let Err(AppendError::Poisoned(poisoned)) = &result {
            self.shared.end(poisoned.clone());
        }
        Ok(result)
    }

    /// As [`Log::release`], in the background. If a full disk prevents it, the next release tries again.
    pub fn release(&self, owner: OwnerId, first_needed: u64) {
        self.enqueue(Work::Release(owner, first_needed));
        self.shared.work.notify_one();
    }

    /// As [`Log::abandon`], with the next round.
    pub fn abandon(&self, owner: OwnerId) {
        self.enqueue(Work::Abandon(owner));
    }

    /// Makes the log try again to allocate a segment after the disk was full.
    pub fn retry_space(&self) {
        self.shared.lock().retry_space = true;
        self.shared.work.notify_one();
    }

    /// Queues work that has no result.
    fn enqueue(&self, work: Work) {
        let mut queue = self.shared.lock();
        if queue.ended.is_none() {
            queue.work.push_back(work);
        }
    }

    /// As [`Log::forget`], in the background. `done` runs on the writer thread. Frames submitted earlier are dropped,
    /// and frames submitted later are kept.
    pub fn forget(&self, owner: OwnerId, done: Forgotten) {
        let mut queue = self.shared.lock();
        if queue.ended.is_some() {
            drop(queue);
            return done(false);
        }
        queue.work.push_back(Work::Forget(owner, Completion(Some(done))));
        drop(queue);
        self.shared.work.notify_one();
    }

    /// As [`Log::oldest_segment_needs`], as of the last batch.
    #[must_use]
    pub fn oldest_segment_needs(&self) -> Vec<(OwnerId, u64)> {
        self.shared.lock().needs.clone()
    }

    /// Why the writer no longer accepts work: a disk error, a panic or a shutdown. `None` while it runs.
    #[must_use]
    pub fn ended(&self) -> Option<Poisoned> {
        self.shared.lock().ended.clone()
    }

    /// The metrics as of the last batch.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        self.shared.lock().metrics
    }
}
