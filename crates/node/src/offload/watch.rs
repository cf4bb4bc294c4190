//! Notices reads of the object store that do not return. A hung network mount never reports an error.

use bytes::Bytes;
use highwater_base::Lock as _;
use highwater_store::cold::ChunkSource;
use highwater_store::{ColdError, ColdTier};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

#[derive(Default)]
struct Reads {
    begun: u64,
    /// By number: the monotonic time at which each was first observed.
    in_flight: BTreeMap<u64, Option<u64>>,
}

/// An object store that tracks its reads in flight.
pub(crate) struct WatchedTier {
    tier: Arc<dyn ColdTier>,
    reads: Mutex<Reads>,
}

impl WatchedTier {
    pub fn new(tier: Arc<dyn ColdTier>) -> Self {
        Self { tier, reads: Mutex::default() }
    }

    fn reads(&self) -> MutexGuard<'_, Reads> {
        self.reads.locked()
    }

    /// How long the oldest read has been in flight, counted from the first call that saw it.
    pub fn observe_wait_ms(&self, monotonic: u64) -> u64 {
        let mut oldest = monotonic;
        for observed_at in self.reads().in_flight.values_mut() {
            oldest = oldest.min(*observed_at.get_or_insert(monotonic));
        }
        monotonic - oldest
    }
}

impl ColdTier for WatchedTier {
    fn put(&self, name: &str, bytes: u64, next_chunk: ChunkSource<'_>) -> Result<(), ColdError> {
        self.tier.put(name, bytes, next_chunk)
    }

    fn read(&self, name: &str, offset: u64, length: u64) -> Result<Bytes, ColdError> {
        let mut reads = self.reads();
        let number = reads.begun;
        reads.begun += 1;
        reads.in_flight.insert(number, None);
        drop(reads);
        let result = self.tier.read(name, offset, length);
        self.reads().in_flight.remove(&number);
        result
    }

    fn delete(&self, name: &str) -> Result<(), ColdError> {
        self.tier.delete(name)
    }

    fn place(&self) -> String {
        self.tier.place()
    }
}
