//! The limits of the stream state machine.

use highwater_base::limits;

/// Limits on producers and snapshots. They must be equal on every node of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Options {
    /// Producers remembered for one stream.
    pub producers_max: usize,
    /// The idle time after which a producer's record expires at its next write.
    pub producer_idle_ms_max: u64,
    /// The idle time after which a producer can be evicted for a new one.
    pub producer_evictable_ms_min: u64,
    /// The limit on parts per snapshot.
    pub snapshot_parts_max: usize,
    /// The snapshot size limit.
    pub snapshot_bytes_max: u64,
    /// The limit on staged parts per stream.
    pub staged_parts_max: u64,
    /// The limit on their total size.
    pub staged_bytes_max: u64,
    /// The time after which a staged part may be removed.
    pub staged_ms_max: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            producers_max: limits::PRODUCERS_PER_STREAM_MAX,
            producer_idle_ms_max: limits::PRODUCER_IDLE_MS_MAX,
            producer_evictable_ms_min: limits::PRODUCER_EVICTABLE_MS_MIN,
            snapshot_parts_max: limits::SNAPSHOT_PARTS_MAX,
            snapshot_bytes_max: limits::SNAPSHOT_BYTES_MAX,
            staged_parts_max: limits::STAGED_PARTS_MAX,
            staged_bytes_max: limits::STAGED_BYTES_MAX,
            staged_ms_max: limits::STAGED_MS_MAX,
        }
    }
}
