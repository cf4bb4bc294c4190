//! Counts the work of queue state machines, so that tests and the simulator can limit a step without a clock.

use std::cell::Cell;

thread_local! {
    static UNITS: Cell<u64> = const { Cell::new(0) };
}

/// The work done on this thread so far. A unit is one change of an index or a chunk, one unpacked message, or one
/// visit to a queue.
#[must_use]
pub fn units() -> u64 {
    UNITS.get()
}

pub(crate) fn count_unit() {
    UNITS.set(UNITS.get() + 1);
}
