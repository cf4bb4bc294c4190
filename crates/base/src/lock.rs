//! Locking that ignores poisoning.
//!
//! A thread that panics is reported where it is joined or supervised. Its locks must stay usable until then, so that
//! the other threads can report the failure and shut down.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// The one way in which Highwater takes a mutex.
pub trait Lock<T: ?Sized> {
    /// Blocks until the mutex is free, and takes it even if its last holder panicked.
    fn locked(&self) -> MutexGuard<'_, T>;
}

impl<T: ?Sized> Lock<T> for Mutex<T> {
    fn locked(&self) -> MutexGuard<'_, T> {
        self.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
