//! Settings and status of offloading to an object store.

use highwater_store::{ColdStore, ColdTier};
use serde::Serialize;
use std::sync::Arc;

/// Milliseconds between two looks at what should move.
///
/// A disk that takes 500 MB/s is 2.5 GB over its bound by then.
pub const OFFLOAD_INTERVAL_MS: u64 = 5_000;

/// The object store of a node.
#[derive(Debug, Clone)]
pub struct ColdOptions {
    /// Where it is.
    pub store: ColdStore,
    /// Bytes of data files that stay on the disk. Of what is beyond them the oldest files move, as far as they are full.
    pub local_bytes_max: u64,
    /// Bytes a second that move there, are read back to be verified, and come back.
    ///
    /// A link of a gigabit, half used.
    pub bytes_per_second: u64,
    /// Milliseconds between two looks at what should move.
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

/// The object store, for the status page.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct ColdStatus {
    /// Where it is, without credentials.
    pub place: String,
    /// This life of the directory, as the names of its objects have it.
    pub life: String,
    /// Bytes of data files that stay on the disk.
    pub local_bytes_max: u64,
    /// Bytes of data files that are on the disk, as of the last look.
    pub local_bytes: u64,
    /// Files in the object store, as of the last look.
    pub files: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Files that moved there since the start.
    pub moved_files: u64,
    /// Their bytes.
    pub moved_bytes: u64,
    /// Files that came back since the start, to be emptied.
    pub recalled_files: u64,
    /// Objects that were deleted since the start.
    pub erased_objects: u64,
    /// Reads of the object store that were refused because it did not answer, since the start.
    pub reads_failed: u64,
    /// Moves, recalls and deletions that failed, since the start.
    pub moves_failed: u64,
    /// Milliseconds since the Unix epoch when moving began to fail; absent if it does not.
    pub failing_since_ms: Option<u64>,
    /// What failed last, if something did since the start.
    pub last_error: Option<String>,
    /// Files that should move and cannot, because they are damaged.
    pub files_kept: u64,
    /// Whether objects that nothing needs stay because the directory looks like a copy.
    pub erasures_held: bool,
    /// Whether a scrub reads what is there. It does not: reading all of it would cost more than it keeps safe, and what is
    /// read is verified as ever.
    pub scrubbed: bool,
}
