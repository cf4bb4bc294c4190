//! Keeps the old names of renamed public items, so that code written for an earlier release still compiles.

use crate::scrub::Pace;
use crate::{CheckpointError, MoveError, ReadPlan, Store, StoreReader, UploadId};

impl CheckpointError {
    #[doc(hidden)]
    #[must_use]
    pub fn is_damage(&self) -> bool {
        self.is_corruption()
    }

    #[doc(hidden)]
    #[must_use]
    pub fn is_log_damage(&self) -> bool {
        self.is_wal_corruption()
    }
}

impl Store {
    #[doc(hidden)]
    pub fn release_front(&mut self, object: u64, start_offset: u64) {
        self.release_prefix(object, start_offset);
    }
}

impl StoreReader {
    #[doc(hidden)]
    pub fn move_outward(&self, file: u32, id: UploadId, pace: Pace<'_>) -> Result<Option<u64>, MoveError> {
        self.offload(file, id, pace)
    }

    #[doc(hidden)]
    pub fn bring_back(&self, file: u32, pace: Pace<'_>) -> Result<Option<u64>, MoveError> {
        self.recall(file, pace)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn reaches_out(&self, plan: &ReadPlan) -> bool {
        self.reads_object_store(plan)
    }
}
