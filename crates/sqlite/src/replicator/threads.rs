//! The pool of sender threads that all databases of a process share. Threads start on demand and exit when idle.

use crate::spawn::spawn;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicPtr, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

/// Sender threads are started on demand and block on a sync or a request most of the time. With many in flight, the disk
/// and the server batch their syncs. An idle process keeps one.
const THREADS_MAX: usize = 64;

/// Concurrent turns that may hold a large batch. This bounds memory when many databases catch up after an outage.
const BULK_TURNS_MAX: u64 = 16;

/// Time after which a thread with nothing to do ends.
const THREAD_IDLE: Duration = Duration::from_secs(5);

/// What a turn of a task wants next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    /// Another turn, after the others' turns.
    Again,
    /// Run at this time, unless woken earlier.
    At(Instant),
    /// No turn until it is woken.
    Idle,
}

/// A task for the pool. Its turns never overlap.
pub(super) trait Task: Send + Sync + 'static {
    /// Takes a turn. Does not panic.
    fn turn(&self) -> Next;
    /// Whether the next turn may hold a large batch.
    fn is_bulk(&self) -> bool {
        false
    }
    /// The task's scheduling state.
    fn schedule(&self) -> &Schedule;
}

/// A task's scheduling state, guarded by the pool's lock.
#[derive(Debug, Default)]
pub(super) struct Schedule(Mutex<TaskState>);

#[derive(Debug, Default)]
struct TaskState {
    queued: bool,
    running: bool,
    again: bool,
    timer: Option<(Instant, u64)>,
}

impl Schedule {
    fn lock(&self) -> MutexGuard<'_, TaskState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

type Guard = MutexGuard<'static, State>;

/// The threads and their queue.
pub(super) struct Pool {
    process: u32,
    state: Mutex<State>,
    changed: Condvar,
    bulk_ended: Condvar,
}

#[derive(Default)]
struct State {
    ready: VecDeque<Arc<dyn Task>>,
    timers: BTreeMap<(Instant, u64), Weak<dyn Task>>,
    timers_made: u64,
    /// Bulk turns requested and finished, as tickets of a fair queue.
    bulk_requested: u64,
    bulk_finished: u64,
    threads: usize,
    /// Threads that wait.
    waiting: usize,
    /// The time until which a waiting thread watches the timers.
    watched_until: Option<Instant>,
}

impl State {
    /// Replaces the task's timer.
    fn set_timer(&mut self, task: &Arc<dyn Task>, task_state: &mut TaskState, at: Instant) {
        self.timers_made += 1;
        let timer = (at, self.timers_made);
        if let Some(earlier) = task_state.timer.replace(timer) {
            self.timers.remove(&earlier);
        }
        self.timers.insert(timer, Arc::downgrade(task));
    }

    /// The earliest timer, if no waiting thread wakes in time for it.
    fn unwatched_timer(&self) -> Option<Instant> {
        let (first, _) = *self.timers.keys().next()?;
        self.watched_until.is_none_or(|until| first < until).then_some(first)
    }
}

impl Pool {
    /// The pool of this process. A child of `fork()` creates its own, because it inherits neither the parent's threads
    /// nor the holders of its locks.
    pub(super) fn shared() -> &'static Pool {
        static SHARED: AtomicPtr<Pool> = AtomicPtr::new(std::ptr::null_mut());
        loop {
            let seen = SHARED.load(Ordering::Acquire);
            // SAFETY: the pointer is null or comes from `Box::leak` below, which nothing ever frees.
            match unsafe { seen.as_ref() } {
                Some(pool) if pool.process == std::process::id() => return pool,
                _ => {}
            }
            let pool = Box::new(Pool {
                process: std::process::id(),
                state: Mutex::default(),
                changed: Condvar::new(),
                bulk_ended: Condvar::new(),
            });
            let fresh = Box::into_raw(pool);
            if SHARED.compare_exchange(seen, fresh, Ordering::AcqRel, Ordering::Acquire).is_err() {
                // SAFETY: `fresh` came from `Box::into_raw` above and was never shared.
                drop(unsafe { Box::from_raw(fresh) });
            }
        }
    }

    /// Requests a turn of `task`, soon.
    pub(super) fn wake(&'static self, task: &Arc<dyn Task>) {
        let mut state = self.lock();
        self.enqueue(&mut state, task);
    }

    /// Requests a turn of `task` no later than `at`. Usually that wakes no thread.
    pub(super) fn wake_by(&'static self, task: &Arc<dyn Task>, at: Instant) {
        let mut state = self.lock();
        let mut task_state = task.schedule().lock();
        if task_state.running || task_state.queued {
            drop(task_state);
            return self.enqueue(&mut state, task);
        }
        if task_state.timer.is_none_or(|(due, _)| at < due) {
            state.set_timer(task, &mut task_state, at);
        }
        drop(task_state);
        if state.unwatched_timer().is_some() {
            self.call_thread(&mut state);
        }
    }

    /// Takes a turn of `task` on this thread by calling `turn`. If a turn is running or due, it only wakes the task.
    pub(super) fn run_or_wake(&'static self, task: &Arc<dyn Task>, turn: impl FnOnce() -> Next) {
        let mut state = self.lock();
        let mut task_state = task.schedule().lock();
        if task_state.running || task_state.queued {
            drop(task_state);
            return self.enqueue(&mut state, task);
        }
        task_state.running = true;
        if let Some(timer) = task_state.timer.take() {
            state.timers.remove(&timer);
        }
        drop(task_state);
        drop(state);
        let next = turn();
        let mut state = self.lock();
        self.settle(&mut state, task, next);
        if state.unwatched_timer().is_some() {
            self.call_thread(&mut state);
        }
    }

    fn enqueue(&'static self, state: &mut State, task: &Arc<dyn Task>) {
        let mut task_state = task.schedule().lock();
        if task_state.running {
            task_state.again = true;
            return;
        }
        if std::mem::replace(&mut task_state.queued, true) {
            drop(task_state);
            self.ensure_thread(state);
            return;
        }
        if let Some(timer) = task_state.timer.take() {
            state.timers.remove(&timer);
        }
        drop(task_state);
        state.ready.push_back(Arc::clone(task));
        self.call_thread(state);
    }

    /// Wakes a waiting thread, or starts one.
    fn call_thread(&'static self, state: &mut State) {
        if state.waiting > 0 {
            self.changed.notify_one();
        } else if state.threads < THREADS_MAX {
            self.spawn(state);
        }
    }

    /// Tries again to start a thread for a queued task.
    pub(super) fn retry(&'static self) {
        let mut state = self.lock();
        if !state.ready.is_empty() {
            self.ensure_thread(&mut state);
        }
    }

    fn ensure_thread(&'static self, state: &mut State) {
        if state.threads == 0 {
            self.spawn(state);
        }
    }

    fn spawn(&'static self, state: &mut State) {
        let spawned = spawn("highwater-send", || self.work());
        // If no thread starts, the task stays queued. The next wake, or a caller that waits for it, tries again.
        state.threads += usize::from(spawned.is_ok());
    }

    fn work(&'static self) {
        let mut state = self.lock();
        loop {
            let (now, task) = self.take(state);
            state = now;
            let Some(task) = task else { break };
            drop(state);
            let bulk = task.is_bulk();
            if bulk {
                let mut state = self.lock();
                state.bulk_requested += 1;
                let ticket = state.bulk_requested;
                drop(self.bulk_ended.wait_while(state, |state| ticket > state.bulk_finished + BULK_TURNS_MAX));
            }
            let next = task.turn();
            state = self.lock();
            if bulk {
                state.bulk_finished += 1;
                self.bulk_ended.notify_all();
            }
            self.settle(&mut state, &task, next);
        }
        state.threads -= 1;
    }

    /// The next task that is due; waits for one, and gives up when nothing is to be waited for.
    fn take(&'static self, mut state: Guard) -> (Guard, Option<Arc<dyn Task>>) {
        loop {
            self.fire(&mut state, Instant::now());
            if let Some(task) = state.ready.pop_front() {
                let mut task_state = task.schedule().lock();
                task_state.queued = false;
                task_state.running = true;
                drop(task_state);
                // This thread may have been watching the timers, and its request may block.
                if state.unwatched_timer().is_some() {
                    self.call_thread(&mut state);
                }
                return (state, Some(task));
            }
            // One thread watches the timers. The others exit after being idle for a while.
            let first = state.unwatched_timer();
            let wait = first.map_or(THREAD_IDLE, |at| at.saturating_duration_since(Instant::now()));
            state.waiting += 1;
            state.watched_until = first.or(state.watched_until);
            let (now, result) = self.changed.wait_timeout(state, wait).unwrap_or_else(PoisonError::into_inner);
            state = now;
            state.waiting -= 1;
            if first.is_some() && state.watched_until == first {
                state.watched_until = None;
            }
            let covered = state.unwatched_timer().is_none();
            if result.timed_out() && first.is_none() && state.ready.is_empty() && covered {
                return (state, None);
            }
        }
    }

    fn fire(&'static self, state: &mut State, now: Instant) {
        while let Some(entry) = state.timers.first_entry()
            && entry.key().0 <= now
        {
            if let Some(task) = entry.remove().upgrade() {
                task.schedule().lock().timer = None;
                self.enqueue(state, &task);
            }
        }
    }

    /// Schedules what follows a turn. The caller must see to it that a new timer is watched.
    fn settle(&'static self, state: &mut State, task: &Arc<dyn Task>, next: Next) {
        let mut task_state = task.schedule().lock();
        task_state.running = false;
        let again = std::mem::take(&mut task_state.again);
        match next {
            Next::At(at) if !again => state.set_timer(task, &mut task_state, at),
            Next::Idle if !again => {}
            _ => {
                drop(task_state);
                self.enqueue(state, task);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicU32;
    use std::thread;

    #[derive(Default)]
    struct Counting {
        schedule: Schedule,
        turns: AtomicU32,
        running: AtomicU32,
        overlaps: AtomicU32,
        timed: AtomicU32,
    }

    impl Task for Counting {
        fn turn(&self) -> Next {
            self.overlaps.fetch_max(self.running.fetch_add(1, Ordering::SeqCst), Ordering::SeqCst);
            thread::sleep(Duration::from_millis(1));
            self.turns.fetch_add(1, Ordering::SeqCst);
            self.running.fetch_sub(1, Ordering::SeqCst);
            match self.timed.load(Ordering::SeqCst) {
                0 => Next::Idle,
                left => {
                    self.timed.store(left - 1, Ordering::SeqCst);
                    Next::At(Instant::now() + Duration::from_millis(5))
                }
            }
        }

        fn schedule(&self) -> &Schedule {
            &self.schedule
        }
    }

    fn eventually(what: &str, holds: impl Fn() -> bool) {
        let started = Instant::now();
        while !holds() {
            assert!(started.elapsed() < Duration::from_secs(10), "{what}");
            thread::sleep(Duration::from_millis(1));
        }
    }

    #[test]
    fn a_task_takes_one_turn_at_a_time_and_none_is_lost() {
        let tasks: Vec<Arc<Counting>> = (0..20).map(|_| Arc::default()).collect();
        for _ in 0..50 {
            for task in &tasks {
                Pool::shared().wake(&(Arc::clone(task) as Arc<dyn Task>));
            }
        }
        for task in &tasks {
            let before = task.turns.load(Ordering::SeqCst);
            Pool::shared().wake(&(Arc::clone(task) as Arc<dyn Task>));
            eventually("a turn after the last wake", || task.turns.load(Ordering::SeqCst) > before);
            assert_eq!(task.overlaps.load(Ordering::SeqCst), 0);
        }
    }

    #[test]
    fn a_turn_on_the_callers_thread_overlaps_no_other_and_its_timer_fires() {
        let counting: Arc<Counting> = Arc::default();
        let task = Arc::clone(&counting) as Arc<dyn Task>;
        counting.timed.store(1, Ordering::SeqCst);
        let caller = thread::current().id();
        let mut ran_on = None;
        Pool::shared().run_or_wake(&task, || {
            ran_on = Some(thread::current().id());
            Pool::shared().run_or_wake(&task, || unreachable!("a turn is running"));
            task.turn()
        });
        assert_eq!(ran_on, Some(caller));
        eventually("the turn of the second call", || counting.turns.load(Ordering::SeqCst) == 2);
        let timed: Arc<Counting> = Arc::default();
        Pool::shared().run_or_wake(&(Arc::clone(&timed) as Arc<dyn Task>), || Next::At(Instant::now()));
        eventually("the timer", || timed.turns.load(Ordering::SeqCst) == 1);
        assert_eq!(counting.overlaps.load(Ordering::SeqCst), 0);
    }

    #[test]
    fn the_earliest_requested_time_gets_the_turn() {
        let counting: Arc<Counting> = Arc::default();
        let task = Arc::clone(&counting) as Arc<dyn Task>;
        for wait_ms in [3_600_000, 5, 3_600_000] {
            Pool::shared().wake_by(&task, Instant::now() + Duration::from_millis(wait_ms));
        }
        eventually("a turn", || counting.turns.load(Ordering::SeqCst) > 0);
    }

    #[test]
    fn failed_spawn_is_retried_at_the_next_wake() {
        for again in [Pool::wake as fn(&'static Pool, &Arc<dyn Task>), |pool, _| pool.retry()] {
            let pool = Pool {
                process: std::process::id(),
                state: Mutex::default(),
                changed: Condvar::new(),
                bulk_ended: Condvar::new(),
            };
            let pool: &'static Pool = Box::leak(Box::new(pool));
            let counting: Arc<Counting> = Arc::default();
            let task = Arc::clone(&counting) as Arc<dyn Task>;
            crate::spawn::failures::set(1);
            pool.wake(&task);
            assert_eq!(pool.lock().threads, 0, "refused");
            again(pool, &task);
            eventually("a turn", || counting.turns.load(Ordering::SeqCst) == 1);
        }
    }

    #[test]
    fn a_timer_set_while_other_threads_idle_is_not_left_to_them() {
        // Several threads are idle when one of them sets a timer and goes to wait as well.
        let busy: Vec<Arc<Counting>> = (0..8).map(|_| Arc::default()).collect();
        for _ in 0..20 {
            for task in &busy {
                Pool::shared().wake(&(Arc::clone(task) as Arc<dyn Task>));
            }
            thread::sleep(Duration::from_millis(5));
            let timed: Arc<Counting> = Arc::default();
            timed.timed.store(1, Ordering::SeqCst);
            let started = Instant::now();
            Pool::shared().wake(&(Arc::clone(&timed) as Arc<dyn Task>));
            eventually("the turn that the timer requests", || timed.turns.load(Ordering::SeqCst) >= 2);
            assert!(started.elapsed() < THREAD_IDLE / 2, "{:?}", started.elapsed());
        }
    }

    #[test]
    fn few_bulk_turns_run_at_once_and_all_finish() {
        static RUNNING: Mutex<(u64, Vec<u64>)> = Mutex::new((0, Vec::new()));
        struct Bulk(Schedule);
        impl Task for Bulk {
            fn turn(&self) -> Next {
                RUNNING.lock().unwrap().0 += 1;
                thread::sleep(Duration::from_millis(30));
                let (running, seen) = &mut *RUNNING.lock().unwrap();
                seen.push(*running);
                *running -= 1;
                Next::Idle
            }
            fn is_bulk(&self) -> bool {
                true
            }
            fn schedule(&self) -> &Schedule {
                &self.0
            }
        }
        let pool = Box::leak(Box::new(Pool {
            process: 0,
            state: Mutex::default(),
            changed: Condvar::new(),
            bulk_ended: Condvar::new(),
        }));
        for _ in 0..THREADS_MAX {
            pool.wake(&(Arc::new(Bulk(Schedule::default())) as Arc<dyn Task>));
        }
        eventually("every turn", || RUNNING.lock().unwrap().1.len() == THREADS_MAX);
        assert!(RUNNING.lock().unwrap().1.iter().all(|running| *running <= BULK_TURNS_MAX));
    }

    #[test]
    fn timers_fire_and_threads_are_few() {
        let tasks: Vec<Arc<Counting>> = (0..3 * THREADS_MAX).map(|_| Arc::default()).collect();
        for task in &tasks {
            task.timed.store(3, Ordering::SeqCst);
            Pool::shared().wake(&(Arc::clone(task) as Arc<dyn Task>));
        }
        let started = Instant::now();
        for task in &tasks {
            eventually("three timers and the first turn", || task.turns.load(Ordering::SeqCst) >= 4);
        }
        // Well below the idle timeout, which shows that a thread always watches the next timer.
        assert!(started.elapsed() < THREAD_IDLE / 2, "{:?}", started.elapsed());
        assert!(Pool::shared().lock().threads <= THREADS_MAX);
    }
}
