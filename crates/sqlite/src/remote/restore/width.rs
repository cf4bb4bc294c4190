//! How many requests a restore from a bucket has in flight.
//!
//! One restore of a process at a time is *wide*. Those of a directory run beside each other anyway, and would multiply
//! the memory.

use crate::remote::replicator::connect::RemoteStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How many times the usual requests a wide restore has in flight: 12 MiB of the log, or 48 chunks.
const FACTOR: u64 = 3;
/// A slower read has filled the link. A larger one would only show its progress later, and lose more if it fails.
const QUICK_READ: Duration = Duration::from_secs(4);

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

    /// The full-sized objects of the log that the next read covers, given the time of the last one.
    pub fn objects_after(&self, last_read: Duration) -> u64 {
        if self.is_wide && last_read < QUICK_READ { FACTOR } else { 1 }
    }

    pub fn workers(&self, remote: &RemoteStream) -> u64 {
        remote.transport().workers_max * if self.is_wide { FACTOR } else { 1 }
    }
}

impl Drop for Width {
    fn drop(&mut self) {
        if self.is_wide {
            IS_TAKEN.store(false, Ordering::Relaxed);
        }
    }
}
