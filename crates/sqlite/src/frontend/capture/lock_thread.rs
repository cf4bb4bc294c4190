//! The thread that copies new frames and drives the lock protocol. It writes nothing, so that neither a slow disk nor
//! the network delays the application's checkpoints.

use super::image::Image;
use super::locks::{Lock, Locks, Observation};
use super::machine::{Input, Outcome};
use super::os::Watch;
use super::queue::Shared;
use super::source::{ReadLocks, Source};
use super::tail::Tail;
use crate::sys::guard::lock;
use crate::sys::spawn::spawn;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// SQLite publishes a commit in shared memory after writing it, which causes no event. So an event starts a time of
/// polling.
const ACTIVE: Duration = Duration::from_millis(20);
const ACTIVE_POLL: Duration = Duration::from_millis(1);
/// After a missed reset, every commit pays for a checkpoint until the locks are switched in time.
const RESET_POLL: Duration = Duration::from_micros(50);
/// A checkpoint that is further behind is held back by a reader, not by capture.
const RESET_LAG_FRAMES: u32 = 64;
/// For changes that cause no event, such as the end of a slow sync.
const WAITING_POLL: Duration = Duration::from_millis(10);
const IDLE: Duration = Duration::from_secs(60);

/// Queues every commit after `image`, until the queue's tail is dropped. `outcome` ends the job that took the image.
pub(super) fn follow(shared: &Arc<Shared>, image: Image, outcome: Option<Outcome>) -> io::Result<()> {
    let (cancelled, cancel) = io::pipe()?;
    let tail = Tail::after(&image, cancel);
    let Image { source, locks, .. } = image;
    let watch = Watch::new(&source.paths, cancelled);
    let mut queue = lock(&shared.queue);
    queue.generation += 1;
    let mut thread = LockThread { shared: shared.clone(), source, locks, generation: queue.generation };
    spawn("highwater-locks", move || {
        let error = thread.run(&watch).err();
        // The locks are still held, so no frame is read without them.
        let mut queue = lock(&thread.shared.queue);
        if let Some(error) = error.filter(|_| queue.generation == thread.generation) {
            queue.fail(error);
            thread.shared.wake_worker(&mut queue);
        }
        while queue.generation == thread.generation && queue.tail.is_some() {
            drop(queue);
            watch.wait(IDLE);
            queue = lock(&thread.shared.queue);
        }
    })?;
    queue.tail = Some(tail);
    if let Some(outcome) = outcome {
        queue.step(Input::Done(outcome));
    }
    queue.poll();
    Ok(())
}

struct LockThread {
    shared: Arc<Shared>,
    source: Arc<Source>,
    locks: ReadLocks,
    generation: u64,
}

impl LockThread {
    fn poll(&self) -> Option<Observation> {
        let mut queue = lock(&self.shared.queue);
        if queue.generation != self.generation {
            return None;
        }
        let seen = queue.poll();
        self.shared.wake_worker(&mut queue);
        seen
    }

    fn run(&mut self, watch: &Watch) -> io::Result<()> {
        let mut machine = Locks::default();
        let mut last = Observation::default();
        let mut active_at = Instant::now();
        loop {
            // Tested before the poll, which then sees what a writer published before it unlocked.
            let is_quiet = active_at.elapsed() >= ACTIVE && !self.source.is_busy()?;
            let Some(mut seen) = self.poll() else { return Ok(()) };
            seen.is_first_write = seen.frames == 0 && self.source.is_writing()?;
            let action = machine.step(seen);
            if let Some(action) = action
                && self.locks.perform(action, &self.source)?
            {
                machine.done(action);
                continue;
            }
            if seen != last {
                last = seen;
                active_at = Instant::now();
            }
            let missed_reset = machine.holds(Lock::NoReset)
                && seen.is_copied
                && seen.backfilled > 0
                && seen.frames.saturating_sub(seen.backfilled) < RESET_LAG_FRAMES;
            if missed_reset && active_at.elapsed() < ACTIVE_POLL {
                std::thread::sleep(RESET_POLL);
            } else if active_at.elapsed() < ACTIVE {
                std::thread::sleep(ACTIVE_POLL);
            } else if watch.wait(if is_quiet && seen.is_copied && action.is_none() { IDLE } else { WAITING_POLL }) {
                active_at = Instant::now();
                if self.source.replaced().is_some() {
                    return Err(io::Error::other("one of its files was replaced"));
                }
            }
        }
    }
}
