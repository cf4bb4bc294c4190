//! How many requests a restore from a bucket has in flight.
//!
//! One restore of a process at a time is *wide*. Those of a directory run beside each other anyway, and would multiply
//! the memory.

use crate::formats::batch::BATCH_BYTES_MAX;
use crate::remote::replicator::connect::RemoteStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How many times the usual chunks a wide restore has in flight, which makes 48.
const CHUNKS_FACTOR: u64 = 3;
/// The most full-sized objects of the log that one read covers. Up to three such reads are in memory.
const OBJECTS_MAX: u64 = 6;
/// The time that a read is meant to take. A larger one would only show its progress later, and lose more if it fails.
const READ_TIME: Duration = Duration::from_secs(2);

static IS_TAKEN: AtomicBool = AtomicBool::new(false);

pub(super) struct Width {
    is_wide: bool,
}

impl Width {
    pub const NARROW: Self = Self { is_wide: false };

    /// The widest that is available.
    pub fn take(remote: &RemoteStream) -> Self {
        if remote.transport().is_prompt {
            return Self::NARROW;
        }
        let was_taken = IS_TAKEN.swap(true, Ordering::Relaxed);
        Self { is_wide: !was_taken }
    }

    /// The size of the next read of the log, after one of `bytes` that `took` so long.
    pub fn read_bytes_after(&self, bytes: u64, took: Duration) -> u64 {
        let fitting_bytes = bytes * READ_TIME.as_millis() as u64 / (took.as_millis() as u64).max(1);
        let objects_max = if self.is_wide { OBJECTS_MAX } else { 1 };
        (fitting_bytes / BATCH_BYTES_MAX).clamp(1, objects_max) * BATCH_BYTES_MAX
    }

    pub fn workers(&self, remote: &RemoteStream) -> u64 {
        remote.transport().workers_max * if self.is_wide { CHUNKS_FACTOR } else { 1 }
    }
}

impl Drop for Width {
    fn drop(&mut self) {
        if self.is_wide {
            IS_TAKEN.store(false, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_is_as_large_as_the_link_fills() {
        // Its drop would free the place of another test's restore.
        let wide = std::mem::ManuallyDrop::new(Width { is_wide: true });
        for (objects, took_ms, next) in [(1, 0, 6), (1, 100, 6), (1, 1_000, 2), (6, 4_000, 3), (6, 60_000, 1)] {
            let (bytes, took) = (objects * BATCH_BYTES_MAX, Duration::from_millis(took_ms));
            assert_eq!(wide.read_bytes_after(bytes, took), next * BATCH_BYTES_MAX, "{objects} in {took_ms} ms");
            assert_eq!(Width::NARROW.read_bytes_after(bytes, took), BATCH_BYTES_MAX);
        }
    }
}
