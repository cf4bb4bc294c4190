//! The thread that keeps up with the program's logs. It writes nothing, so that neither a slow disk nor the network
//! makes it miss frames.

use super::pace::Pace;
use super::queue::{Queue, Shared};
use crate::frontend::capture::decide::locks::{Lock, Locks, Observation};
use crate::frontend::capture::source::{Depth, Index, Slots, Source};
use crate::sys::guard::lock;
use crate::sys::spawn::spawn;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// SQLite publishes a commit in shared memory after writing it, which causes no event. So an event starts a time of
/// polling.
const ACTIVE: Duration = Duration::from_millis(20);
const ACTIVE_POLL: Duration = Duration::from_millis(1);
/// Without a wal-index there are no locks to switch, and deleted logs can wait.
const UNINDEXED_POLL: Duration = Duration::from_millis(5);
/// After a missed reset, every commit pays for a checkpoint until the locks are switched in time.
const RESET_POLL: Duration = Duration::from_micros(50);
/// A checkpoint that is further behind is held back by a reader, not by capture.
const RESET_LAG_FRAMES: u32 = 64;
/// For changes that cause no event, such as the end of a slow sync.
const WAITING_POLL: Duration = Duration::from_millis(20);
const IDLE: Duration = Duration::from_secs(60);

/// Starts the thread, unless there is no source yet.
pub(crate) fn start(shared: &Arc<Shared>, queue: &Queue) -> io::Result<()> {
    let Some(source) = queue.source.clone() else { return Ok(()) };
    let follower = Follower { shared: shared.clone(), source, generation: queue.generation, held: None };
    spawn("highwater-logs", move || follower.run()).map(drop)
}

pub(crate) fn stop(queue: &mut Queue) {
    queue.generation += 1;
    if let Some(source) = &queue.source {
        source.files.signal().raise();
    }
}

struct Follower {
    shared: Arc<Shared>,
    source: Arc<Source>,
    generation: u64,
    held: Option<(Slots, Locks)>,
}

impl Follower {
    /// Returns whether no frame needs to stay in the `-wal`, or `None` if the thread must end.
    fn poll(&self, depth: Depth) -> Option<bool> {
        let mut queue = lock(&self.shared.queue);
        if queue.generation != self.generation {
            return None;
        }
        queue.poll(depth);
        self.shared.wake_worker(&mut queue);
        Some(queue.machine.is_copied() && self.source.reader().state.is_copied())
    }

    fn is_busy(&self) -> bool {
        self.source.reader().is_wal_busy().unwrap_or(false)
    }

    fn run(mut self) {
        let mut last = None;
        let mut pace = Pace::new(self.source.files.now());
        let mut active_at = Instant::now();
        let mut signals = 0;
        loop {
            // Tested before the poll, which then sees what a writer published before it unlocked.
            let is_quiet = active_at.elapsed() >= ACTIVE && !self.is_busy();
            let Some(is_copied) = self.poll(if is_quiet { Depth::Thorough } else { Depth::Quick }) else { return };
            let found = self.source.index();
            match last.zip(found) {
                Some(((before, earlier_file), (now, file))) if earlier_file == file => pace.add(before, now),
                _ => pace = Pace::new(self.source.files.now()),
            }
            pace.update(self.source.files.now(), || self.is_busy());
            if std::mem::replace(&mut last, found) != found {
                active_at = Instant::now();
            }
            let index = found.map(|(index, _)| index).unwrap_or_default();
            let needs_slots = found.is_some() && (pace.needs_locks() || !is_copied);
            self.held.take_if(|(slots, _)| !needs_slots || found.is_some_and(|(_, file)| file != slots.id()));
            // Without the locks, a miss is only more likely.
            let has_switched = needs_slots && self.switch_locks(index, is_copied).unwrap_or(false);
            if has_switched {
                continue;
            }
            let has_missed_reset = self.held.as_ref().is_some_and(|(_, locks)| locks.holds(Lock::NoReset))
                && is_copied
                && index.backfilled > 0
                && index.frames().saturating_sub(index.backfilled) < RESET_LAG_FRAMES;
            if has_missed_reset && active_at.elapsed() < ACTIVE_POLL {
                std::thread::sleep(RESET_POLL);
            } else if active_at.elapsed() < ACTIVE {
                std::thread::sleep(if found.is_some() { ACTIVE_POLL } else { UNINDEXED_POLL });
            } else {
                let is_idle = is_quiet && !needs_slots && self.source.files.has_events();
                let count = self.source.files.signal().wait(signals, if is_idle { IDLE } else { WAITING_POLL });
                if std::mem::replace(&mut signals, count) != count {
                    active_at = Instant::now();
                }
                if is_idle {
                    pace = Pace::new(self.source.files.now());
                }
            }
        }
    }

    /// Takes one step of the lock protocol. Returns whether a lock has changed.
    fn switch_locks(&mut self, index: Index, is_copied: bool) -> io::Result<bool> {
        let Some((slots, locks)) = &mut self.held else {
            self.held = Slots::take(&*self.source.files)?.map(|slots| (slots, Locks::default()));
            return Ok(self.held.is_some());
        };
        let Index { backfilled, attempted, .. } = index;
        let is_first_write = index.frames() == 0 && slots.is_writing()?;
        let seen = Observation { frames: index.frames(), backfilled, attempted, is_copied, is_first_write };
        let Some(action) = locks.step(seen) else { return Ok(false) };
        let is_done = slots.perform(action)?;
        if is_done {
            locks.done(action);
        }
        Ok(is_done)
    }
}
