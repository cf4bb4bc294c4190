//! The WAL writer's loop: appends and syncs queued submissions, frees segments, and preallocates the next one's file.
//!
//! The same `Worker` serves *inline* writes, which a caller performs on its own thread while the writer is idle.

use super::{Completion, Shared, Submission, panicked};
use crate::log::{Log, SpareDone, SpareJob};
use crate::types::{AppendError, Frame, Location, Metrics, Poisoned, ReleaseError};
use highwater_base::OwnerId;
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The longest sync that permits inline writes. A thread that serves other requests should be back within about a
/// millisecond, and on a slower disk a thread switch costs comparatively little.
const SYNC_BRIEF: Duration = Duration::from_millis(1);

/// The log and the state of its writer.
pub(super) struct Worker {
    log: Log,
    spare_thread: Option<JoinHandle<()>>,
    /// How long the last sync took.
    sync_last: Duration,
}

/// The work of one iteration of the writer's loop.
#[derive(Default)]
pub(super) struct Round {
    pub submissions: Vec<Submission>,
    pub releases: BTreeMap<OwnerId, u64>,
    pub abandoned: Vec<OwnerId>,
    pub retry_space: bool,
    pub forgets: Vec<(OwnerId, Completion<bool>)>,
    pub spare: Option<SpareDone>,
    pub last: bool,
}

/// The main loop of the writer thread.
pub(super) fn run(shared: &Arc<Shared>) -> Result<(), Poisoned> {
    // However this thread ends, even by a panic in a callback, queued work must fail and the log must be dropped.
    let _end = ExitGuard(shared);
    let ended = loop {
        let round = match next_round(shared) {
            Ok(round) => round,
            Err(poisoned) => break poisoned,
        };
        let last = round.last;
        let mut slot = shared.worker();
        let Some(worker) = slot.as_mut() else { return Err(panicked()) };
        let poisoned = worker.do_round(round, shared);
        worker.publish(shared);
        if let Some(poisoned) = poisoned {
            break poisoned;
        }
        if last && let Some(mut worker) = slot.take() {
            shared.lock().ended = Some(Poisoned { reason: "the WAL was closed".to_owned() });
            worker.join_spare_thread();
            return worker.log.close();
        }
    };
    shared.lock().ended = Some(ended.clone());
    // No thread may create files in the directory after the log's lock is released.
    if let Some(mut worker) = shared.worker().take() {
        worker.join_spare_thread();
    }
    Err(ended)
}

/// Waits until there is work and no inline write is running.
fn next_round(shared: &Shared) -> Result<Round, Poisoned> {
    let mut queue = shared.lock();
    queue.busy = false;
    loop {
        if let Some(ended) = &queue.ended {
            return Err(ended.clone());
        }
        if !queue.busy && queue.has_work() {
            queue.busy = true;
            return Ok(queue.take_round());
        }
        queue = shared.work.wait(queue).unwrap_or_else(PoisonError::into_inner);
    }
}

impl Worker {
    pub fn new(log: Log) -> Self {
        Self { log, spare_thread: None, sync_last: Duration::ZERO }
    }

    /// Appends one submission and syncs it.
    pub fn write(&mut self, frames: &[Frame]) -> Result<Vec<Location>, AppendError> {
        let locations = self.log.append(frames)?;
        self.sync()?;
        Ok(locations)
    }

    fn sync(&mut self) -> Result<(), Poisoned> {
        let begun = Instant::now();
        let result = self.log.sync();
        self.sync_last = begun.elapsed();
        result
    }

    /// Performs a round. Returns the error that poisoned the log, if any.
    fn do_round(&mut self, round: Round, shared: &Arc<Shared>) -> Option<Poisoned> {
        for owner in round.abandoned {
            self.log.abandon(owner);
        }
        if round.retry_space {
            self.log.retry_space();
        }
        let mut poisoned = self.commit(round.submissions, shared);
        for (owner, first_needed) in round.releases {
            // A full disk keeps the segment; the owner's next release tries again.
            if let Err(ReleaseError::Poisoned(error)) = self.log.release(owner, first_needed) {
                poisoned = Some(error);
            }
        }
        for (owner, done) in round.forgets {
            let forgotten = self.log.forget(owner);
            done.send(forgotten.is_ok());
            if let Err(ReleaseError::Poisoned(error)) = forgotten {
                poisoned = Some(error);
            }
        }
        if let Some(done) = round.spare
            && let Err(error) = self.take_spare(done)
        {
            poisoned = Some(error);
        }
        self.start_spare(shared);
        poisoned
    }

    /// Appends the submissions, syncs once, and runs their callbacks.
    fn commit(&mut self, submissions: Vec<Submission>, shared: &Arc<Shared>) -> Option<Poisoned> {
        if submissions.is_empty() {
            return None;
        }
        let mut results = self.append(&submissions);
        let mut poisoned = None;
        if let Err(error) = self.sync() {
            for result in &mut results {
                *result = Err(error.clone().into());
            }
            poisoned = Some(error);
        }
        assert_eq!(results.len(), submissions.len(), "each submission gets its own result");
        let mut last_frames = results.iter().flatten().filter_map(|locations| locations.last());
        assert!(last_frames.all(|frame| self.log.is_durable(frame)), "only synced frames are acknowledged");
        let refused = results.iter().filter(|result| matches!(result, Err(AppendError::Full { .. }))).count();
        shared.lock().metrics.refused += refused as u64;
        if poisoned.is_none() && self.log.ends_soon() {
            poisoned = self.await_spare(shared).err();
        }
        // Publish first, so that callbacks see current metrics and free space.
        self.publish(shared);
        for (submission, result) in submissions.into_iter().zip(results) {
            submission.done.send(result);
        }
        poisoned
    }

    fn append(&mut self, submissions: &[Submission]) -> Vec<Result<Vec<Location>, AppendError>> {
        if let [only] = submissions {
            return vec![self.log.append(&only.frames)];
        }
        let all: Vec<Frame> = submissions.iter().flat_map(|submission| &submission.frames).cloned().collect();
        match self.log.append(&all) {
            Ok(mut locations) => {
                let mut results = Vec::with_capacity(submissions.len());
                for submission in submissions {
                    let rest = locations.split_off(submission.frames.len());
                    results.push(Ok(std::mem::replace(&mut locations, rest)));
                }
                results
            }
            // A submission that does not fit must not fail the others.
            Err(_) => {
                let mut refused = BTreeMap::new();
                submissions.iter().map(|submission| self.append_submission(&submission.frames, &mut refused)).collect()
            }
        }
    }

    /// Appends one submission, unless an earlier one of the same owner was rejected. A smaller submission might fit,
    /// and would leave a gap in the owner's frames.
    fn append_submission(
        &mut self,
        frames: &[Frame],
        refused: &mut BTreeMap<OwnerId, AppendError>,
    ) -> Result<Vec<Location>, AppendError> {
        let earlier = frames.iter().find_map(|frame| refused.get(&frame.owner).cloned());
        let result = earlier.map_or_else(|| self.log.append(frames), Err);
        if let Err(error) = &result {
            refused.extend(frames.iter().map(|frame| (frame.owner, error.clone())));
        }
        result
    }

    /// Publishes the log's metrics and state to the handles.
    pub fn publish(&self, shared: &Shared) {
        let (metrics, needs) = (self.log.metrics(), self.log.oldest_segment_needs());
        let inline_bytes_max = if self.sync_last <= SYNC_BRIEF { self.log.single_write_bytes_max() } else { 0 };
        let mut queue = shared.lock();
        queue.metrics = Metrics { refused: queue.metrics.refused, ..metrics };
        queue.needs = needs;
        queue.inline_bytes_max = inline_bytes_max;
    }

    /// Preallocates the next segment on another thread, so that no append waits for it to be zeroed.
    pub fn start_spare(&mut self, shared: &Arc<Shared>) {
        if self.spare_thread.is_some() {
            return;
        }
        let Some(job) = self.log.prepare() else { return };
        let shared = Arc::clone(shared);
        let make = move |job: SpareJob| {
            let done = job.run();
            shared.lock().spare = Some(done);
            shared.work.notify_one();
        };
        // If no thread starts, the append that needs the file creates it.
        self.spare_thread = std::thread::Builder::new().name("wal-spare".to_owned()).spawn(move || make(job)).ok();
    }

    /// Waits for the next segment's file, so that callbacks learn of a full disk in time. An append would otherwise
    /// wait just as long for it.
    fn await_spare(&mut self, shared: &Arc<Shared>) -> Result<(), Poisoned> {
        self.start_spare(shared);
        self.join_spare_thread();
        let made = shared.lock().spare.take();
        made.map_or(Ok(()), |done| self.take_spare(done))
    }

    fn take_spare(&mut self, done: SpareDone) -> Result<(), Poisoned> {
        self.join_spare_thread();
        self.log.take_spare(done).map(drop)
    }

    fn join_spare_thread(&mut self) {
        if let Some(thread) = self.spare_thread.take() {
            // A panic there leaves an unfinished file, which the next open removes.
            drop(thread.join());
        }
    }
}

/// Fails all queued work when the writer thread exits.
struct ExitGuard<'a>(&'a Shared);

impl Drop for ExitGuard<'_> {
    fn drop(&mut self) {
        drop(self.0.worker().take());
        self.0.end(panicked());
    }
}
