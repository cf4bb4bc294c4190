//! Counts what this process sends to providers, for the rate in an upload's progress.

use std::sync::atomic::{AtomicU64, Ordering};

pub(crate) static TAKEN_BYTES: AtomicU64 = AtomicU64::new(0);
pub(crate) static ARRIVED_BYTES: AtomicU64 = AtomicU64::new(0);

/// The bytes of request bodies so far. Those that have crossed the link lie between the two counts.
#[derive(Debug, Clone, Copy)]
pub struct Traffic {
    /// Connections have taken these, and may still have some in buffers.
    pub taken: u64,
    /// The requests of these have succeeded.
    pub arrived: u64,
}

impl Traffic {
    /// The counts of this process.
    #[must_use]
    pub fn now() -> Self {
        Self { taken: TAKEN_BYTES.load(Ordering::Relaxed), arrived: ARRIVED_BYTES.load(Ordering::Relaxed) }
    }
}
