//! The process's timer threads, which sync logs under `synchronous=NORMAL` and publish status pages.
//!
//! The first thread starts on demand and sleeps while nothing is due. More start when several databases are due or a
//! disk is slow, so that no database waits for another's sync. They do not keep databases alive. They block all
//! signals, so that the application's handlers run on its own threads.

use crate::local::engine::Engine;
use crate::sys::fork_generation::generation;
use crate::sys::spawn::spawn;
use highwater_base::Lock as _;
use std::collections::BTreeMap;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

/// The thread limit. At 4 ms per sync, eight threads serve four hundred busy databases within 200 ms.
const THREADS_MAX: usize = 8;
/// Time without work after which all threads but one end.
const IDLE: Duration = Duration::from_secs(5);

struct TimerState {
    /// Engines by due time. The number breaks ties.
    engines: BTreeMap<(Instant, u64), Weak<Engine>>,
    scheduled: u64,
    /// The generation of the process in which the threads run.
    generation: u64,
    threads: usize,
    idle_threads: usize,
}

/// The threads and what they wait for.
pub(super) struct Timer {
    due: Mutex<TimerState>,
    changed: Condvar,
}

static TIMER: Timer = Timer::new();

/// The timer's lock, held across a fork so that the child finds it free.
pub(crate) struct Frozen(#[expect(dead_code, reason = "held for its lock")] MutexGuard<'static, TimerState>);

/// Takes the timer's lock across a fork.
pub(crate) fn freeze() -> Frozen {
    Frozen(TIMER.due())
}

/// Schedules [`Engine::tick`] for `at`. Returns `false` if no timer thread can be started.
#[must_use]
pub(super) fn schedule(engine: Weak<Engine>, at: Instant) -> bool {
    #[cfg(test)]
    if let Some(timer) = isolated::get() {
        return timer.schedule(engine, at);
    }
    TIMER.schedule(engine, at)
}

impl Timer {
    const fn new() -> Self {
        let due = TimerState { engines: BTreeMap::new(), scheduled: 0, generation: 0, threads: 0, idle_threads: 0 };
        Self { due: Mutex::new(due), changed: Condvar::new() }
    }

    fn due(&self) -> MutexGuard<'_, TimerState> {
        self.due.locked()
    }

    /// Starts another thread if none is idle. If that fails, the existing threads carry on.
    fn ensure_idle_thread(&'static self, due: &mut TimerState) {
        let run = || self.run();
        if due.idle_threads == 0 && due.threads < THREADS_MAX && spawn("highwater-timer", run).is_ok() {
            due.threads += 1;
            due.idle_threads += 1;
        }
    }

    fn schedule(&'static self, engine: Weak<Engine>, at: Instant) -> bool {
        let mut due = self.due();
        let generation = generation();
        if due.generation != generation {
            // After a fork, the scheduled work and the threads belong to the parent.
            due.engines.clear();
            due.generation = generation;
            due.threads = 0;
            due.idle_threads = 0;
        }
        self.ensure_idle_thread(&mut due);
        if due.threads == 0 {
            return false;
        }
        due.scheduled += 1;
        let key = (at, due.scheduled);
        let is_first = due.engines.first_key_value().is_none_or(|(first, _)| key < *first);
        due.engines.insert(key, engine);
        if is_first {
            self.changed.notify_all();
        }
        true
    }

    fn run(&'static self) {
        let mut due = self.due();
        let mut last_work_at = Instant::now();
        loop {
            let now = Instant::now();
            let first = due.engines.first_key_value().map(|(key, _)| *key);
            let Some(first) = first.filter(|first| first.0 <= now) else {
                if due.idle_threads > 1 && last_work_at.elapsed() >= IDLE {
                    due.threads -= 1;
                    due.idle_threads -= 1;
                    return;
                }
                due = self.wait(due, first.map(|first| first.0 - now));
                continue;
            };
            let engine = due.engines.remove(&first).and_then(|engine| engine.upgrade());
            due.idle_threads -= 1;
            if due.engines.first_key_value().is_some_and(|(next, _)| next.0 <= now) {
                self.ensure_idle_thread(&mut due);
            }
            drop(due);
            if let Some(engine) = engine {
                // A panic must not end the timer of every other database; this one's sync is then overdue, and its
                // next commit schedules it again.
                drop(std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| engine.tick())));
            }
            due = self.due();
            due.idle_threads += 1;
            last_work_at = Instant::now();
        }
    }

    /// Waits for something to be due; the last thread of an idle process is not woken at all.
    fn wait<'a>(&self, due: MutexGuard<'a, TimerState>, first: Option<Duration>) -> MutexGuard<'a, TimerState> {
        if first.is_none() && due.idle_threads == 1 {
            return self.changed.wait(due).unwrap_or_else(PoisonError::into_inner);
        }
        self.changed.wait_timeout(due, first.unwrap_or(IDLE)).unwrap_or_else(PoisonError::into_inner).0
    }
}

/// Gives a test its own timer, which other tests do not share.
#[cfg(test)]
pub(super) mod isolated {
    use super::Timer;
    use std::cell::Cell;

    thread_local!(static OWN: Cell<Option<&'static Timer>> = const { Cell::new(None) });

    /// Makes the calling thread use a new timer from now on.
    pub fn install() {
        OWN.set(Some(Box::leak(Box::new(Timer::new()))));
    }

    pub(super) fn get() -> Option<&'static Timer> {
        OWN.get()
    }
}
