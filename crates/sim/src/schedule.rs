//! The simulator's event queue, which is also its clock: virtual time jumps from one event to the next.

use std::collections::BTreeMap;

/// Events ordered by time. Those of the same millisecond keep the order in which they were scheduled.
#[derive(Debug)]
pub struct Schedule<E> {
    now_ms: u64,
    next: u64,
    events: BTreeMap<(u64, u64), E>,
}

impl<E> Default for Schedule<E> {
    fn default() -> Self {
        Self { now_ms: 0, next: 0, events: BTreeMap::new() }
    }
}

impl<E> Schedule<E> {
    /// Virtual milliseconds since the start of the run; never goes back.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Schedules an event after a delay.
    pub fn after(&mut self, delay_ms: u64, event: E) {
        self.events.insert((self.now_ms + delay_ms, self.next), event);
        self.next += 1;
    }

    /// Removes the next event, and advances the clock to it.
    pub fn take(&mut self) -> Option<E> {
        let ((at, _), event) = self.events.pop_first()?;
        self.now_ms = at;
        Some(event)
    }
}
