//! Distinguishes a forked child from the process that opened a database.

use std::sync::atomic::{AtomicU64, Ordering};

static GENERATION: AtomicU64 = AtomicU64::new(0);

/// The number of forks between the process that loaded the extension and this one.
#[must_use]
pub fn generation() -> u64 {
    GENERATION.load(Ordering::Relaxed)
}

/// Called in the child after a fork.
pub(crate) fn advance() {
    GENERATION.fetch_add(1, Ordering::Relaxed);
}
