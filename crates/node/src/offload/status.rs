//! The object store's status.

use crate::api::ColdStatus;
use highwater_store::GenerationId;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The current [`ColdStatus`], shared between threads.
#[derive(Debug)]
pub(crate) struct OffloadStatus(Mutex<ColdStatus>);

impl OffloadStatus {
    pub fn new(url: String, generation: GenerationId, local_bytes_max: u64) -> Self {
        let life = format!("life-{:016x}", generation.0);
        Self(Mutex::new(ColdStatus { place: url, life, local_bytes_max, ..ColdStatus::default() }))
    }

    pub fn lock(&self) -> MutexGuard<'_, ColdStatus> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn status(&self) -> ColdStatus {
        self.lock().clone()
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
    pub fn read_failed(&self, error: &str) {
        let mut status = self.lock();
        status.reads_failed += 1;
        status.last_error = Some(error.to_owned());
    }
}
