//! Lets one thread of `queue work` run a job while the others hold no message.

use highwater_base::Lock as _;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

#[derive(Default)]
struct State {
    /// Threads that receive or run a message.
    used: usize,
    /// One of them runs alone, or waits to.
    is_reserved: bool,
}

#[derive(Default)]
pub(super) struct Slots {
    state: Mutex<State>,
    changed: Condvar,
}

/// The right to receive and run a message.
pub(super) struct Slot<'a> {
    slots: &'a Slots,
    has_reserved: bool,
}

impl Slots {
    /// Waits while another thread has reserved the worker.
    pub fn take(&self) -> Slot<'_> {
        let waited = self.changed.wait_while(self.state.locked(), |state| state.is_reserved);
        waited.unwrap_or_else(PoisonError::into_inner).used += 1;
        Slot { slots: self, has_reserved: false }
    }
}

impl Slot<'_> {
    /// Reserves the worker for a message that runs alone, or frees it for any other. Returns `false` if another thread
    /// has reserved it. The message must then be released, or that thread's crash would cost it an attempt.
    pub fn admit(&mut self, runs_alone: bool) -> bool {
        let mut state = self.slots.state.locked();
        if state.is_reserved && !self.has_reserved {
            return false;
        }
        state.is_reserved = runs_alone;
        self.has_reserved = runs_alone;
        self.slots.changed.notify_all();
        true
    }

    pub fn has_reserved(&self) -> bool {
        self.has_reserved
    }

    /// Returns whether every other job was settled within `limit`.
    pub fn wait_for_others(&self, limit: Duration) -> bool {
        let waited = self.slots.changed.wait_timeout_while(self.slots.state.locked(), limit, |state| state.used > 1);
        !waited.unwrap_or_else(PoisonError::into_inner).1.timed_out()
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        let mut state = self.slots.state.locked();
        state.used -= 1;
        if self.has_reserved {
            state.is_reserved = false;
        }
        self.slots.changed.notify_all();
    }
}
