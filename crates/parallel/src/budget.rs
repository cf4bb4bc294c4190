//! Limits the bytes that running jobs hold.

use highwater_base::Lock as _;
use std::sync::{Condvar, Mutex, PoisonError};

pub(crate) struct Budget {
    bytes_max: u64,
    held_bytes: Mutex<u64>,
    released: Condvar,
}

/// Releases its bytes when it is dropped, so that a job which panics leaves no other job waiting.
pub(crate) struct Held<'a> {
    budget: &'a Budget,
    bytes: u64,
}

impl Budget {
    pub fn new(bytes_max: u64) -> Self {
        Self { bytes_max, held_bytes: Mutex::new(0), released: Condvar::new() }
    }

    /// Waits until the bytes fit, or until nothing else is held.
    pub fn hold(&self, bytes: u64) -> Held<'_> {
        let is_full = |held: &mut u64| *held > 0 && *held + bytes > self.bytes_max;
        let mut held =
            self.released.wait_while(self.held_bytes.locked(), is_full).unwrap_or_else(PoisonError::into_inner);
        *held += bytes;
        Held { budget: self, bytes }
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        *self.budget.held_bytes.locked() -= self.bytes;
        self.budget.released.notify_all();
    }
}
