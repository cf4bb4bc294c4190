//! Cheaper wake-ups for connection tasks.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::ptr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, ThreadId};
use tokio::sync::Notify;

thread_local! {
    static THREAD: ThreadId = thread::current().id();
    /// The waker that [`intercept`] watches, until it is woken.
    static INTERCEPTED: Cell<*const ()> = const { Cell::new(ptr::null()) };
}

/// Collects the wake-ups that other threads have for one connection thread.
///
/// Tokio makes a system call for each task that another thread wakes, and one WAL sync or stream event wakes many.
#[derive(Debug, Default)]
pub(crate) struct Wakeups {
    queued: Mutex<Vec<Waker>>,
    ready: Notify,
}

struct Batched {
    wakeups: Arc<Wakeups>,
    thread: ThreadId,
    task: Waker,
}

impl Wake for Batched {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if INTERCEPTED.get() == Arc::as_ptr(self).cast() {
            return INTERCEPTED.set(ptr::null());
        }
        if THREAD.try_with(|thread| *thread == self.thread).unwrap_or(true) {
            return self.task.wake_by_ref();
        }
        self.wakeups.queued().push(self.task.clone());
        self.wakeups.ready.notify_one();
    }
}

impl Wakeups {
    fn queued(&self) -> MutexGuard<'_, Vec<Waker>> {
        self.queued.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Delivers wake-ups on the connection thread, until dropped.
    pub async fn deliver(&self) {
        let mut batch = Vec::new();
        loop {
            self.ready.notified().await;
            std::mem::swap(&mut batch, &mut self.queued());
            batch.drain(..).for_each(Waker::wake);
        }
    }

    /// Runs the whole body of a task on that thread.
    pub async fn run(self: Arc<Self>, mut body: Pin<&mut impl Future<Output = ()>>) {
        let task = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
        let waker = Waker::from(Arc::new(Batched { wakeups: self, thread: thread::current().id(), task }));
        poll_fn(|_| body.as_mut().poll(&mut Context::from_waker(&waker))).await;
    }
}

/// Runs `poll` and returns whether it woke the current connection task. That wake-up is left to the caller.
pub(crate) fn intercept<R>(cx: &mut Context<'_>, poll: impl FnOnce(&mut Context<'_>) -> R) -> (R, bool) {
    INTERCEPTED.set(cx.waker().data());
    let result = poll(cx);
    (result, INTERCEPTED.replace(ptr::null()) != cx.waker().data())
}

struct Flagged {
    woken: AtomicBool,
    task: Waker,
}

impl Wake for Flagged {
    fn wake(self: Arc<Self>) {
        self.woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

/// Polls a future only after its own wake-ups. For rare signals whose poll takes a lock that many busy tasks share.
pub(crate) fn rarely<F: Future>(future: F) -> impl Future<Output = F::Output> {
    let (mut future, mut flag) = (Box::pin(future), None::<Arc<Flagged>>);
    poll_fn(move |cx| {
        if flag.as_ref().is_some_and(|flag| !flag.woken.load(Ordering::Acquire) && flag.task.will_wake(cx.waker())) {
            return Poll::Pending;
        }
        let flag = flag.insert(Arc::new(Flagged { woken: AtomicBool::new(false), task: cx.waker().clone() }));
        future.as_mut().poll(&mut Context::from_waker(&Arc::clone(flag).into()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A connection's waker, and the flag that its task sets.
    fn connection() -> (Waker, Arc<Flagged>) {
        let flag = Arc::new(Flagged { woken: AtomicBool::new(false), task: Waker::noop().clone() });
        let batched =
            Batched { wakeups: Arc::default(), thread: thread::current().id(), task: Arc::clone(&flag).into() };
        (Arc::new(batched).into(), flag)
    }

    #[test]
    fn only_the_current_connection_is_intercepted_and_only_during_the_poll() {
        let ((own, own_flag), (other, other_flag)) = (connection(), connection());
        let cx = &mut Context::from_waker(&own);
        assert!(intercept(cx, |cx| cx.waker().wake_by_ref()).1);
        assert!(!intercept(cx, |_| other.wake_by_ref()).1);
        assert!(other_flag.woken.load(Ordering::Acquire) && !own_flag.woken.load(Ordering::Acquire));
        own.wake_by_ref();
        assert!(own_flag.woken.load(Ordering::Acquire));
    }
}
