//! A one-shot channel that a thread or a task can wait on. It always delivers a value.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

/// A pending result. Tasks await it, and threads call [`Pending::wait`].
#[must_use = "the request may still fail"]
pub struct Pending<T>(Arc<Shared<T>>);

/// The sending half. If dropped unused, for example in a panic, it sends its fallback value.
pub struct Answer<T> {
    shared: Option<Arc<Shared<T>>>,
    fallback: fn() -> T,
}

struct Shared<T> {
    inner: Mutex<Inner<T>>,
    answered: Condvar,
}

struct Inner<T> {
    answer: Option<T>,
    waker: Option<Waker>,
}

impl<T> Shared<T> {
    fn lock(&self) -> MutexGuard<'_, Inner<T>> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn put(&self, answer: T) {
        let mut inner = self.lock();
        inner.answer = Some(answer);
        let waker = inner.waker.take();
        drop(inner);
        self.answered.notify_all();
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// Creates a channel. `fallback` produces the value sent if the sender is dropped unused.
pub fn pending<T>(fallback: fn() -> T) -> (Answer<T>, Pending<T>) {
    let inner = Mutex::new(Inner { answer: None, waker: None });
    let shared = Arc::new(Shared { inner, answered: Condvar::new() });
    (Answer { shared: Some(Arc::clone(&shared)), fallback }, Pending(shared))
}

impl<T> Answer<T> {
    /// Sends the result.
    pub fn send(mut self, answer: T) {
        if let Some(shared) = self.shared.take() {
            shared.put(answer);
        }
    }
}

impl<T> Drop for Answer<T> {
    fn drop(&mut self) {
        if let Some(shared) = self.shared.take() {
            shared.put((self.fallback)());
        }
    }
}

impl<T> Pending<T> {
    /// A result that is already available.
    pub fn ready(answer: T) -> Self {
        let inner = Mutex::new(Inner { answer: Some(answer), waker: None });
        Self(Arc::new(Shared { inner, answered: Condvar::new() }))
    }

    /// Blocks until the result is available.
    pub fn wait(self) -> T {
        let mut inner = self.0.lock();
        loop {
            if let Some(answer) = inner.answer.take() {
                return answer;
            }
            inner = self.0.answered.wait(inner).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Takes the result if it is available, for callers that drive the writer themselves.
    pub fn try_take(&mut self) -> Option<T> {
        self.0.lock().answer.take()
    }
}

impl<T> Future for Pending<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let mut inner = self.0.lock();
        match inner.answer.take() {
            Some(answer) => Poll::Ready(answer),
            None => {
                inner.waker = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl<T> std::fmt::Debug for Pending<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pending").field("answered", &self.0.lock().answer.is_some()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_sender_delivers_the_fallback() {
        let (answer, waiting) = pending(|| 0);
        let thread = std::thread::spawn(move || waiting.wait());
        answer.send(7);
        assert_eq!(thread.join().expect("no panic"), 7);
        let (answer, mut waiting) = pending(|| 0);
        assert_eq!(waiting.try_take(), None);
        drop(answer);
        assert_eq!(waiting.wait(), 0);
        assert_eq!(Pending::ready(3).wait(), 3);
    }
}
