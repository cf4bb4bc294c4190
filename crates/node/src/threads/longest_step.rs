//! The longest time for which one step has held the shard lately. Every request to the node waits for that lock.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// A step is reported for one to two windows, so that every scrape sees it.
const WINDOW_MS: u64 = 60_000;

#[derive(Default)]
pub(crate) struct LongestStep {
    window: AtomicU64,
    current_ms: AtomicU64,
    previous_ms: AtomicU64,
}

impl LongestStep {
    /// Only the holder of the shard's lock calls this. The times are monotonic.
    pub fn record(&self, began: u64, ended: u64) {
        if self.window.load(Relaxed) != ended / WINDOW_MS {
            self.window.store(ended / WINDOW_MS, Relaxed);
            self.previous_ms.store(self.current_ms.load(Relaxed), Relaxed);
            self.current_ms.store(0, Relaxed);
        }
        if ended > began {
            self.current_ms.fetch_max(ended - began, Relaxed);
        }
    }

    pub fn milliseconds(&self) -> u64 {
        self.current_ms.load(Relaxed).max(self.previous_ms.load(Relaxed))
    }
}
