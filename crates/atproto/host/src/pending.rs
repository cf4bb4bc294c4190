//! A one-shot channel that a thread or a task can wait on. It always delivers a value.

use highwater_base::Lock as _;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

/// A pending result. Tasks await it, and threads call [`Pending::wait`].
#[must_use = "the request may still fail"]
pub struct Pending<T>(Arc<Shared<T>>);

/// The sending half. If dropped unused, for example in a panic, it sends its fallback value.
pub struct ResultSender<T> {
    shared: Option<Arc<Shared<T>>>,
    fallback: fn() -> T,
}

struct Shared<T> {
    inner: Mutex<Inner<T>>,
    completed: Condvar,
}

struct Inner<T> {
    result: Option<T>,
    waker: Option<Waker>,
}

impl<T> Shared<T> {
    fn lock(&self) -> MutexGuard<'_, Inner<T>> {
        self.inner.locked()
    }

    fn put(&self, result: T) {
        let mut inner = self.lock();
        inner.result = Some(result);
        let waker = inner.waker.take();
        drop(inner);
        self.completed.notify_all();
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// Creates a channel. `fallback` produces the value sent if the sender is dropped unused.
pub fn pending<T>(fallback: fn() -> T) -> (ResultSender<T>, Pending<T>) {
    let inner = Mutex::new(Inner { result: None, waker: None });
    let shared = Arc::new(Shared { inner, completed: Condvar::new() });
    (ResultSender { shared: Some(Arc::clone(&shared)), fallback }, Pending(shared))
}

impl<T> ResultSender<T> {
    /// Sends the result.
    pub fn send(mut self, result: T) {
        if let Some(shared) = self.shared.take() {
            shared.put(result);
        }
    }
}

impl<T> Drop for ResultSender<T> {
    fn drop(&mut self) {
        if let Some(shared) = self.shared.take() {
            shared.put((self.fallback)());
        }
    }
}

impl<T> Pending<T> {
    /// A result that is already available.
    pub fn ready(result: T) -> Self {
        let inner = Mutex::new(Inner { result: Some(result), waker: None });
        Self(Arc::new(Shared { inner, completed: Condvar::new() }))
    }

    /// Blocks until the result is available.
    pub fn wait(self) -> T {
        let mut inner = self.0.lock();
        loop {
            if let Some(result) = inner.result.take() {
                return result;
            }
            inner = self.0.completed.wait(inner).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Takes the result if it is available, for callers that drive the writer themselves.
    pub fn try_take(&mut self) -> Option<T> {
        self.0.lock().result.take()
    }
}

impl<T> Future for Pending<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let mut inner = self.0.lock();
        match inner.result.take() {
            Some(result) => Poll::Ready(result),
            None => {
                inner.waker = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl<T> std::fmt::Debug for Pending<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pending").field("completed", &self.0.lock().result.is_some()).finish()
    }
}

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::ResultSender as Answer;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_sender_delivers_the_fallback() {
        let (sender, waiting) = pending(|| 0);
        let thread = std::thread::spawn(move || waiting.wait());
        sender.send(7);
        assert_eq!(thread.join().expect("no panic"), 7);
        let (sender, mut waiting) = pending(|| 0);
        assert_eq!(waiting.try_take(), None);
        drop(sender);
        assert_eq!(waiting.wait(), 0);
        assert_eq!(Pending::ready(3).wait(), 3);
    }
}
