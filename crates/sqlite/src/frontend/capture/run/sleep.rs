//! Lets an idle database do without threads, timers and tickets.
//!
//! The caller watches [`Capture::watched_paths`], and only then calls [`Capture::try_sleep`]. Every commit that the
//! stream lacks from then on follows a write to one of those paths, which must make the caller wake the capture.

use super::follower;
use super::handle::Capture;
use super::queue::Queue;
use super::thread::Thread;
use super::worker::{Exit, Worker};
use crate::frontend::capture::context::Result;
use crate::local::engine::shared_file;
use crate::remote::snapshot::is_marked_damaged;
use crate::sys::guard::lock;
use highwater_parallel::spawn_with;
use std::path::PathBuf;
use std::time::Duration;

/// Maintenance runs once a second. The first idle round checkpoints the mirror.
const IDLE_ROUNDS: u32 = 3;
/// Only a worker reports an upload that hangs without an error.
const UNMONITORED_UPLOAD: Duration = Duration::from_secs(60);

impl Capture {
    /// Whether it has had nothing to do for a few seconds. This does no I/O.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        let queue = lock(&self.shared.queue);
        queue.is_asleep || is_idle(&queue)
    }

    /// Whether it lacks threads and needs them. An upload that is going well does not.
    #[must_use]
    pub fn needs_waking(&self) -> bool {
        let Thread::Asleep(worker) = &*lock(&self.worker) else { return false };
        worker.has_timed_work()
            || !self.has_no_local_work(&mut lock(&self.shared.queue))
            || self.shared.mirror.get().is_some_and(|mirror| mirror.oldest_pending() >= UNMONITORED_UPLOAD)
    }

    /// The database, its `-wal` and `-shm`, and the directory in which other commands leave their requests.
    #[must_use]
    pub fn watched_paths(&self) -> [PathBuf; 4] {
        let source = &self.context.source;
        [source.database.clone(), source.sidecar("-wal"), source.sidecar("-shm"), self.context.folder.clone()]
    }

    /// Ends the threads if it is idle, and the stream has every commit. Returns whether it did.
    #[must_use]
    pub fn try_sleep(&self) -> bool {
        let Some(mirror) = self.shared.mirror.get() else { return false };
        let mut thread = lock(&self.worker);
        let mut queue = lock(&self.shared.queue);
        if let Thread::Asleep(worker) = &*thread {
            let is_settled = self.is_settled(&mut queue) && !worker.has_timed_work();
            drop(queue);
            if is_settled {
                mirror.replication.watch(false);
            }
            return is_settled;
        }
        // A worker that waits for its deadline ends without starting another job.
        if !is_idle(&queue) || !self.is_settled(&mut queue) || queue.worker_wakes_at_ms == 0 {
            self.shared.wake_worker(&mut queue);
            return false;
        }
        queue.is_asleep = true;
        follower::stop(&mut queue);
        drop(queue);
        self.shared.work.notify_one();
        let Some(Exit::Asleep(worker)) = thread.join() else { unreachable!("a waiting worker falls asleep") };
        *thread = Thread::Asleep(worker);
        mirror.replication.watch(false);
        true
    }

    /// Does the timed work of a sleeping database, such as snapshots. Returns `false` if it must be woken, as when it
    /// was fenced.
    #[must_use]
    pub fn check_sleep(&self) -> bool {
        if let Some(mirror) = self.shared.mirror.get() {
            mirror.replication.watch(true);
        }
        // Its files are watched, so a commit during this check wakes it.
        let is_unchanged = lock(&self.shared.queue).is_unchanged();
        is_unchanged && self.is_healthy() && self.has_sent_all()
    }

    /// Starts the threads again, if it sleeps.
    /// # Errors
    /// A thread cannot be started. It is then not protected, and [needs waking](Self::needs_waking) again.
    pub fn wake(&self) -> Result<()> {
        let mut thread = lock(&self.worker);
        let worker = match std::mem::replace(&mut *thread, Thread::Ended) {
            Thread::Asleep(worker) => worker,
            other => {
                *thread = other;
                return Ok(());
            }
        };
        if let Some(mirror) = self.shared.mirror.get() {
            mirror.replication.unwatch();
        }
        let mut queue = lock(&self.shared.queue);
        *thread = match spawn_with("highwater-capture", worker, Worker::run) {
            Ok(running) => Thread::Running(running),
            Err((cause, mut worker)) => {
                drop(queue);
                let error = worker.report_no_thread(&cause);
                *thread = Thread::Asleep(worker);
                return Err(error);
            }
        };
        queue.is_asleep = false;
        queue.idle_rounds = 0;
        // Without a follower, the worker's own polls miss more logs.
        drop(follower::start(&self.shared, &queue));
        Ok(())
    }

    /// Waits for the end of a worker that was told to finish. One that sleeps runs on this thread.
    pub(super) fn run_to_end(&self) -> Option<Exit> {
        let mut thread = lock(&self.worker);
        match std::mem::replace(&mut *thread, Thread::Ended) {
            Thread::Asleep(worker) => {
                if let Some(mirror) = self.shared.mirror.get() {
                    mirror.replication.unwatch();
                }
                lock(&self.shared.queue).is_asleep = false;
                Some(worker.run())
            }
            mut other => other.join(),
        }
    }

    /// Whether its stream has everything that its files hold now.
    pub(in crate::frontend::capture) fn is_up_to_date(&self) -> bool {
        let mut queue = lock(&self.shared.queue);
        let is_settled = self.is_settled(&mut queue);
        self.shared.wake_worker(&mut queue);
        is_settled
    }

    fn is_settled(&self, queue: &mut Queue) -> bool {
        // Only a complete queue keeps the mirror from getting further commits, so that comes first.
        self.has_no_local_work(queue) && self.has_sent_all()
    }

    fn has_sent_all(&self) -> bool {
        self.shared.mirror.get().is_some_and(|mirror| mirror.engine.pending_bytes() == 0)
    }

    fn has_no_local_work(&self, queue: &mut Queue) -> bool {
        queue.is_complete() && self.is_healthy()
    }

    /// Whether nothing is wrong with its mirror, and no command waits for it.
    fn is_healthy(&self) -> bool {
        let Some(mirror) = self.shared.mirror.get() else { return false };
        mirror.require_running().is_ok()
            && mirror.replication.trouble().is_empty()
            && mirror.owner.lasting_failure().is_none()
            && !self.context.flush_request().exists()
            && !is_marked_damaged(&*self.context.disk, &self.context.mirror)
            && !shared_file::is_requested(&self.context.mirror)
    }
}

fn is_idle(queue: &Queue) -> bool {
    queue.idle_rounds >= IDLE_ROUNDS && queue.condition.is_none() && queue.machine.is_at_rest()
}
