//! The thread that copies new frames and drives the lock protocol. It writes nothing, so that neither a slow disk nor
//! the network delays the application's checkpoints.

use super::image::Image;
use super::locks::{Lock, Locks, Observation};
use super::machine::{Input, Outcome};
use super::os::Watch;
use super::queue::{Queue, Shared};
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
    let mut queue = lock(&shared.queue);
    attach(shared, &mut queue, image)?;
    if let Some(outcome) = outcome {
        queue.step(Input::Done(outcome));
    }
    queue.poll();
    Ok(())
}

/// Gives the queue a tail after `image`, in place of any other.
pub(super) fn attach(shared: &Arc<Shared>, queue: &mut Queue, image: Image) -> io::Result<()> {
    let mut tail = Tail::after(image);
    queue.generation += 1;
    if !queue.is_asleep {
        start(shared, &mut tail, queue.generation)?;
    }
    queue.tail = Some(tail);
    queue.marks = None;
    Ok(())
}

/// Ends the thread. The reader locks stay as they are, so no frame is overwritten meanwhile.
pub(super) fn suspend(queue: &mut Queue) {
    queue.generation += 1;
    if let Some(tail) = &mut queue.tail {
        tail.cancel = None;
    }
}

pub(super) fn resume(shared: &Arc<Shared>, queue: &mut Queue) -> io::Result<()> {
    queue.tail.as_mut().map_or(Ok(()), |tail| start(shared, tail, queue.generation))
}

/// The caller holds the queue's lock.
fn start(shared: &Arc<Shared>, tail: &mut Tail, generation: u64) -> io::Result<()> {
    let (cancelled, cancel) = io::pipe()?;
    let thread = LockThread { shared: shared.clone(), source: tail.source.clone(), generation };
    let locks = tail.locks.clone();
    spawn("highwater-locks", move || {
        let watch = Watch::new(&thread.source.paths, cancelled);
        let result = {
            // This waits for a suspended thread to end.
            let (held, machine) = &mut *lock(&locks);
            thread.run(&watch, held, machine)
        };
        // Closing the watch is slow, and must not delay their release.
        drop(locks);
        let mut queue = lock(&thread.shared.queue);
        if let Some(error) = result.err().filter(|_| queue.generation == generation) {
            queue.fail(error);
            thread.shared.wake_worker(&mut queue);
        }
    })?;
    tail.cancel = Some(cancel);
    Ok(())
}

struct LockThread {
    shared: Arc<Shared>,
    source: Arc<Source>,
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

    fn run(&self, watch: &Watch, held: &mut ReadLocks, machine: &mut Locks) -> io::Result<()> {
        let mut last = Observation::default();
        let mut active_at = Instant::now();
        loop {
            self.source.sample_connections()?;
            // Tested before the poll, which then sees what a writer published before it unlocked.
            let is_quiet = active_at.elapsed() >= ACTIVE && !self.source.is_busy()?;
            let Some(mut seen) = self.poll() else { return Ok(()) };
            seen.is_first_write = seen.frames == 0 && self.source.is_writing()?;
            let action = machine.step(seen);
            if let Some(action) = action
                && held.perform(action, &self.source)?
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
