//! The pools of threads that all databases of a process share. Threads start on demand and exit when idle.

use crate::sys::spawn::spawn;
use highwater_base::Lock as _;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicPtr, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

/// Sender threads are started on demand and block on a sync or a request most of the time. With many in flight, the disk
/// and the server batch their syncs. An idle process keeps one.
const THREADS_MAX: usize = 64;

/// The limit on concurrent runs that may hold a large batch. This bounds memory when many databases catch up after an
/// outage.
const BULK_RUNS_MAX: u64 = 16;

/// Time after which a thread with nothing to do ends.
const THREAD_IDLE: Duration = Duration::from_secs(5);

/// When a task runs next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Next {
    /// Run again, after the tasks that are already queued.
    Again,
    /// Run at this time, unless woken earlier.
    At(Instant),
    /// Run only when woken.
    Idle,
}

/// A task for the pool. Its runs never overlap.
pub(crate) trait Task: Send + Sync + 'static {
    /// Does one unit of work. Must not panic.
    fn run(&self) -> Next;
    /// Whether the next run may hold a large batch.
    fn is_bulk(&self) -> bool {
        false
    }
    /// The task's scheduling state.
    fn schedule(&self) -> &Schedule;
}

/// A task's scheduling state, guarded by the pool's lock.
#[derive(Debug, Default)]
pub(crate) struct Schedule(Mutex<TaskState>);

#[derive(Debug, Default)]
struct TaskState {
    queued: bool,
    running: bool,
    again: bool,
    timer: Option<(Instant, u64)>,
}

impl Schedule {
    fn lock(&self) -> MutexGuard<'_, TaskState> {
        self.0.locked()
    }
}

type Guard = MutexGuard<'static, State>;

/// The threads and their queue.
pub(crate) struct Pool {
    process: u32,
    thread_name: &'static str,
    state: Mutex<State>,
    changed: Condvar,
    bulk_ended: Condvar,
}

#[derive(Default)]
struct State {
    /// Weak, so that a database that is closed while every thread is blocked releases its descriptors.
    ready: VecDeque<Weak<dyn Task>>,
    timers: BTreeMap<(Instant, u64), Weak<dyn Task>>,
    timers_created: u64,
    /// Bulk runs requested and finished, as tickets of a fair queue.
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
        self.timers_created += 1;
        let timer = (at, self.timers_created);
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
    fn new(thread_name: &'static str) -> Self {
        Self {
            process: std::process::id(),
            thread_name,
            state: Mutex::default(),
            changed: Condvar::new(),
            bulk_ended: Condvar::new(),
        }
    }

    /// The pool that sends commits.
    pub(crate) fn shared() -> &'static Pool {
        static SENDERS: AtomicPtr<Pool> = AtomicPtr::new(std::ptr::null_mut());
        Self::of_this_process(&SENDERS, "highwater-send")
    }

    /// The pool that sends outbox rows. It is separate, so that a queue that does not respond delays no commit.
    pub(crate) fn relays() -> &'static Pool {
        static RELAYS: AtomicPtr<Pool> = AtomicPtr::new(std::ptr::null_mut());
        Self::of_this_process(&RELAYS, "highwater-relay")
    }

    /// The pool that follows streams and hands them over.
    pub(crate) fn followers() -> &'static Pool {
        static FOLLOWERS: AtomicPtr<Pool> = AtomicPtr::new(std::ptr::null_mut());
        Self::of_this_process(&FOLLOWERS, "highwater-follow")
    }

    /// A child of `fork()` creates its own pool, because it inherits neither the parent's threads nor the holders of
    /// its locks.
    fn of_this_process(current: &AtomicPtr<Pool>, thread_name: &'static str) -> &'static Pool {
        loop {
            let seen = current.load(Ordering::Acquire);
            // SAFETY: the pointer is null or comes from `Box::leak` below, which nothing ever frees.
            match unsafe { seen.as_ref() } {
                Some(pool) if pool.process == std::process::id() => return pool,
                _ => {}
            }
            let fresh = Box::into_raw(Box::new(Pool::new(thread_name)));
            if current.compare_exchange(seen, fresh, Ordering::AcqRel, Ordering::Acquire).is_err() {
                // SAFETY: `fresh` came from `Box::into_raw` above and was never shared.
                drop(unsafe { Box::from_raw(fresh) });
            }
        }
    }

    /// Queues `task` to run soon.
    pub(crate) fn wake(&'static self, task: &Arc<dyn Task>) {
        let mut state = self.lock();
        self.enqueue(&mut state, task);
    }

    /// Schedules `task` to run no later than `at`. Usually that wakes no thread.
    pub(crate) fn wake_by(&'static self, task: &Arc<dyn Task>, at: Instant) {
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
            self.wake_thread(&mut state);
        }
    }

    /// Runs `task` on this thread by calling `run`. If the task is already running or queued, only wakes it.
    pub(crate) fn run_or_wake(&'static self, task: &Arc<dyn Task>, run: impl FnOnce() -> Next) {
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
        let next = run();
        let mut state = self.lock();
        self.reschedule(&mut state, task, next);
        if state.unwatched_timer().is_some() {
            self.wake_thread(&mut state);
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
        state.ready.push_back(Arc::downgrade(task));
        self.wake_thread(state);
    }

    /// Wakes a waiting thread, or starts one.
    fn wake_thread(&'static self, state: &mut State) {
        if state.waiting > 0 {
            self.changed.notify_one();
        } else if state.threads < THREADS_MAX {
            self.spawn(state);
        }
    }

    /// Tries again to start a thread for a queued task.
    pub(crate) fn retry(&'static self) {
        let mut state = self.lock();
        if !state.ready.is_empty() {
            self.ensure_thread(&mut state);
        }
    }

    /// Runs a task that is due on this thread, if the pool can start none. The caller may block for a whole request.
    pub(crate) fn help_if_starved(&'static self) {
        let mut state = self.lock();
        self.fire_timers(&mut state, Instant::now());
        if state.threads > 0 {
            return;
        }
        let Some(task) = state.ready.pop_front().and_then(|task| task.upgrade()) else { return };
        task.schedule().lock().queued = false;
        drop(state);
        self.run_or_wake(&task, || task.run());
    }

    fn ensure_thread(&'static self, state: &mut State) {
        if state.threads == 0 {
            self.spawn(state);
        }
    }

    fn spawn(&'static self, state: &mut State) {
        let spawned = spawn(self.thread_name, || self.work());
        // If no thread starts, the task stays queued. The next wake, or a caller that waits for it, tries again.
        if spawned.is_ok() {
            state.threads += 1;
        }
    }

    fn work(&'static self) {
        let mut state = self.lock();
        loop {
            let (guard, task) = self.take(state);
            state = guard;
            let Some(task) = task else { break };
            drop(state);
            let bulk = task.is_bulk();
            if bulk {
                let mut state = self.lock();
                state.bulk_requested += 1;
                let ticket = state.bulk_requested;
                drop(self.bulk_ended.wait_while(state, |state| ticket > state.bulk_finished + BULK_RUNS_MAX));
            }
            let next = task.run();
            state = self.lock();
            if bulk {
                state.bulk_finished += 1;
                self.bulk_ended.notify_all();
            }
            self.reschedule(&mut state, &task, next);
        }
        state.threads -= 1;
    }

    /// Waits for the next task that is due. Returns `None` if this thread has been idle long enough to exit.
    fn take(&'static self, mut state: Guard) -> (Guard, Option<Arc<dyn Task>>) {
        loop {
            self.fire_timers(&mut state, Instant::now());
            if let Some(task) = state.ready.pop_front() {
                let Some(task) = task.upgrade() else { continue };
                let mut task_state = task.schedule().lock();
                task_state.queued = false;
                task_state.running = true;
                drop(task_state);
                // This task may block. Its thread may have been woken for several tasks, or been watching the timers.
                if !state.ready.is_empty() || state.unwatched_timer().is_some() {
                    self.wake_thread(&mut state);
                }
                return (state, Some(task));
            }
            // One thread watches the timers. The others exit after being idle for a while.
            let first = state.unwatched_timer();
            let wait = first.map_or(THREAD_IDLE, |at| at.saturating_duration_since(Instant::now()));
            state.waiting += 1;
            state.watched_until = first.or(state.watched_until);
            let (guard, result) = self.changed.wait_timeout(state, wait).unwrap_or_else(PoisonError::into_inner);
            state = guard;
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

    fn fire_timers(&'static self, state: &mut State, now: Instant) {
        while let Some(entry) = state.timers.first_entry()
            && entry.key().0 <= now
        {
            if let Some(task) = entry.remove().upgrade() {
                task.schedule().lock().timer = None;
                self.enqueue(state, &task);
            }
        }
    }

    /// Schedules a task's next run. The caller must ensure that a thread watches any new timer.
    fn reschedule(&'static self, state: &mut State, task: &Arc<dyn Task>, next: Next) {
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
        self.state.locked()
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
        runs: AtomicU32,
        running: AtomicU32,
        overlaps: AtomicU32,
        timed: AtomicU32,
    }

    impl Task for Counting {
        fn run(&self) -> Next {
            self.overlaps.fetch_max(self.running.fetch_add(1, Ordering::SeqCst), Ordering::SeqCst);
            thread::sleep(Duration::from_millis(1));
            self.runs.fetch_add(1, Ordering::SeqCst);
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
    fn runs_never_overlap_and_no_wake_is_lost() {
        let tasks: Vec<Arc<Counting>> = (0..20).map(|_| Arc::default()).collect();
        for _ in 0..50 {
            for task in &tasks {
                Pool::shared().wake(&(Arc::clone(task) as Arc<dyn Task>));
            }
        }
        for task in &tasks {
            let before = task.runs.load(Ordering::SeqCst);
            Pool::shared().wake(&(Arc::clone(task) as Arc<dyn Task>));
            eventually("a run after the last wake", || task.runs.load(Ordering::SeqCst) > before);
            assert_eq!(task.overlaps.load(Ordering::SeqCst), 0);
        }
    }

    #[test]
    fn inline_run_does_not_overlap_and_keeps_its_timer() {
        let counting: Arc<Counting> = Arc::default();
        let task = Arc::clone(&counting) as Arc<dyn Task>;
        counting.timed.store(1, Ordering::SeqCst);
        let caller = thread::current().id();
        let mut ran_on = None;
        Pool::shared().run_or_wake(&task, || {
            ran_on = Some(thread::current().id());
            Pool::shared().run_or_wake(&task, || unreachable!("the task is running"));
            task.run()
        });
        assert_eq!(ran_on, Some(caller));
        eventually("the run for the second call", || counting.runs.load(Ordering::SeqCst) == 2);
        let timed: Arc<Counting> = Arc::default();
        Pool::shared().run_or_wake(&(Arc::clone(&timed) as Arc<dyn Task>), || Next::At(Instant::now()));
        eventually("the timer", || timed.runs.load(Ordering::SeqCst) == 1);
        assert_eq!(counting.overlaps.load(Ordering::SeqCst), 0);
    }

    #[test]
    fn task_runs_at_the_earliest_requested_time() {
        let counting: Arc<Counting> = Arc::default();
        let task = Arc::clone(&counting) as Arc<dyn Task>;
        for wait_ms in [3_600_000, 5, 3_600_000] {
            Pool::shared().wake_by(&task, Instant::now() + Duration::from_millis(wait_ms));
        }
        eventually("a run", || counting.runs.load(Ordering::SeqCst) > 0);
    }

    #[test]
    fn failed_spawn_is_retried_at_the_next_wake() {
        for again in [Pool::wake as fn(&'static Pool, &Arc<dyn Task>), |pool, _| pool.retry()] {
            let pool: &'static Pool = Box::leak(Box::new(Pool::new("test")));
            let counting: Arc<Counting> = Arc::default();
            let task = Arc::clone(&counting) as Arc<dyn Task>;
            crate::sys::spawn::failures::set(1);
            pool.wake(&task);
            assert_eq!(pool.lock().threads, 0, "refused");
            again(pool, &task);
            eventually("a run", || counting.runs.load(Ordering::SeqCst) == 1);
        }
    }

    #[test]
    fn caller_runs_a_task_that_gets_no_thread() {
        let pool: &'static Pool = Box::leak(Box::new(Pool::new("test")));
        let counting: Arc<Counting> = Arc::default();
        crate::sys::spawn::failures::set(u32::MAX);
        pool.wake(&(Arc::clone(&counting) as Arc<dyn Task>));
        pool.help_if_starved();
        crate::sys::spawn::failures::set(0);
        assert_eq!(counting.runs.load(Ordering::SeqCst), 1);
    }

    /// Blocks until the test unlocks `gate`.
    #[derive(Default)]
    struct Blocked {
        schedule: Schedule,
        gate: Mutex<()>,
    }

    impl Task for Blocked {
        fn run(&self) -> Next {
            drop(self.gate.lock());
            Next::Idle
        }

        fn schedule(&self) -> &Schedule {
            &self.schedule
        }
    }

    #[test]
    fn blocked_task_does_not_delay_one_that_woke_the_same_thread() {
        let pool: &'static Pool = Box::leak(Box::new(Pool::new("test")));
        let counting: Arc<Counting> = Arc::default();
        let task = Arc::clone(&counting) as Arc<dyn Task>;
        pool.wake(&task);
        eventually("an idle thread", || pool.lock().waiting == 1);
        let blocked: Arc<Blocked> = Arc::default();
        let _gate = blocked.gate.lock();
        let mut state = pool.lock();
        pool.enqueue(&mut state, &(Arc::clone(&blocked) as Arc<dyn Task>));
        pool.enqueue(&mut state, &task);
        drop(state);
        eventually("a run beside the blocked task", || counting.runs.load(Ordering::SeqCst) == 2);
    }

    #[test]
    fn timer_fires_while_other_threads_idle() {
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
            eventually("the timer's run", || timed.runs.load(Ordering::SeqCst) >= 2);
            assert!(started.elapsed() < THREAD_IDLE / 2, "{:?}", started.elapsed());
        }
    }

    #[test]
    fn concurrent_bulk_runs_are_limited() {
        static RUNNING: Mutex<(u64, Vec<u64>)> = Mutex::new((0, Vec::new()));
        struct Bulk(Schedule);
        impl Task for Bulk {
            fn run(&self) -> Next {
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
        let pool = Box::leak(Box::new(Pool::new("test")));
        let tasks = Vec::from_iter((0..THREADS_MAX).map(|_| Arc::new(Bulk(Schedule::default())) as Arc<dyn Task>));
        for task in &tasks {
            pool.wake(task);
        }
        eventually("every run", || RUNNING.lock().unwrap().1.len() == THREADS_MAX);
        assert!(RUNNING.lock().unwrap().1.iter().all(|running| *running <= BULK_RUNS_MAX));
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
            eventually("the first run and three timers", || task.runs.load(Ordering::SeqCst) >= 4);
        }
        // Well below the idle timeout, which shows that a thread always watches the next timer.
        assert!(started.elapsed() < THREAD_IDLE / 2, "{:?}", started.elapsed());
        assert!(Pool::shared().lock().threads <= THREADS_MAX);
    }
}
