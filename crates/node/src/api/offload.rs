//! Settings and status of offloading, which moves old data files to an object store to free the local disk.
//!
//! To *recall* a file is to download it again, so that it can be compacted.

use highwater_store::{ColdStore, ColdTier};
use serde::Serialize;
use std::sync::Arc;

/// Milliseconds between two offload passes.
///
/// At 500 MB/s of writes, the local limit can be exceeded by 2.5 GB in that time.
pub const OFFLOAD_INTERVAL_MS: u64 = 5_000;

/// A node's offload settings.
#[derive(Debug, Clone)]
pub struct ColdOptions {
    /// The object store.
    pub store: ColdStore,
    /// Limit on the bytes of local data files. Above it, the oldest full files are offloaded.
    pub local_bytes_max: u64,
    /// Bytes per second for uploads, verification reads and recalls together.
    ///
    /// The default, 64 MiB/s, is about half of a gigabit link.
    pub bytes_per_second: u64,
    /// Milliseconds between two offload passes.
    pub interval_ms: u64,
}

impl ColdOptions {
    /// The defaults, with this object store.
    #[must_use]
    pub fn new(tier: Arc<dyn ColdTier>) -> Self {
        Self {
            store: ColdStore(tier),
            local_bytes_max: 16 << 30,
            bytes_per_second: 64 << 20,
            interval_ms: OFFLOAD_INTERVAL_MS,
        }
    }
}

/// The progress of offloading, for the status page.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct ColdStatus {
    /// The object store's location, without credentials.
    pub place: String,
    /// The data directory's generation ID, as it appears in object names. A restore from a backup changes it.
    pub life: String,
    /// Limit on the bytes of local data files.
    pub local_bytes_max: u64,
    /// Bytes of local data files at the last pass.
    pub local_bytes: u64,
    /// Files in the object store at the last pass.
    pub files: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Files offloaded since the start.
    pub moved_files: u64,
    /// Their bytes.
    pub moved_bytes: u64,
    /// Files recalled for compaction since the start.
    pub recalled_files: u64,
    /// Objects that were deleted since the start.
    pub erased_objects: u64,
    /// Reads that failed since the start because the object store was unreachable.
    pub reads_failed: u64,
    /// Moves, recalls and deletions that failed, since the start.
    pub moves_failed: u64,
    /// When offloading began to fail, in milliseconds since the Unix epoch; `None` while it works.
    pub failing_since_ms: Option<u64>,
    /// The latest error since the start.
    pub last_error: Option<String>,
    /// Files that cannot be offloaded because they are corrupt.
    pub files_kept: u64,
    /// Whether unreferenced objects are kept because the data directory appears to be a copy, whose original may
    /// still need them.
    pub erasures_held: bool,
    /// Whether a read has failed or timed out in the last ten seconds.
    pub reads_failing: bool,
    /// Always true: the scrub reads offloaded data too.
    pub scrubbed: bool,
}
