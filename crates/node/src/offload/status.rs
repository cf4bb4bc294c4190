//! The object store's status.

use super::watch::WatchedTier;
use crate::api::ColdStatus;
use highwater_base::{Lock as _, Millis};
use highwater_store::{ColdTier as _, GenerationId};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

/// How long reads count as failing after one has failed.
const READS_FAILING_MS: u64 = 10_000;

/// How long a read may be in flight before the object store counts as failing.
const READ_WAIT_MS_MAX: u64 = 8_000;

/// The current [`ColdStatus`], shared between threads.
pub(crate) struct OffloadStatus {
    tier: Arc<WatchedTier>,
    status: Mutex<ColdStatus>,
    /// When a read last failed, in monotonic milliseconds; 0 if none has.
    read_failed_at: AtomicU64,
}

impl OffloadStatus {
    pub fn new(tier: Arc<WatchedTier>, generation: GenerationId, local_bytes_max: u64) -> Self {
        let life = format!("life-{:016x}", generation.0);
        let status = ColdStatus { place: tier.place(), life, local_bytes_max, scrubbed: true, ..ColdStatus::default() };
        Self { tier, status: Mutex::new(status), read_failed_at: AtomicU64::new(0) }
    }

    pub fn lock(&self) -> MutexGuard<'_, ColdStatus> {
        self.status.locked()
    }

    pub fn status(&self, monotonic: u64, wall: Millis) -> ColdStatus {
        let mut status = self.lock().clone();
        let failed_at = self.read_failed_at.load(Ordering::Relaxed);
        status.reads_failing = failed_at > 0 && monotonic < failed_at + READS_FAILING_MS;
        let wait_ms = self.tier.observe_wait_ms(monotonic);
        if wait_ms >= READ_WAIT_MS_MAX {
            status.reads_failing |= status.files > 0;
            status.failing_since_ms.get_or_insert(wall.0.saturating_sub(wait_ms));
            status.last_error = Some(format!("{} does not respond", status.place));
        }
        status
    }

    /// Records a successful pass. Returns whether offloading had been failing.
    pub fn succeeded(&self) -> bool {
        self.lock().failing_since_ms.take().is_some()
    }

    /// Records a failure. Returns whether it is the first in a row.
    pub fn failed(&self, wall_ms: u64, error: &str) -> bool {
        let mut status = self.lock();
        status.moves_failed += 1;
        status.last_error = Some(error.to_owned());
        let first = status.failing_since_ms.is_none();
        status.failing_since_ms.get_or_insert(wall_ms);
        first
    }

    /// A read of it failed.
    pub fn read_failed(&self, error: &str, monotonic: u64) {
        self.read_failed_at.store(monotonic.max(1), Ordering::Relaxed);
        let mut status = self.lock();
        status.reads_failed += 1;
        status.last_error = Some(error.to_owned());
    }
}
