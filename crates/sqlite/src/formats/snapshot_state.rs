//! What a database remembers of its snapshots.

use serde::{Deserialize, Serialize};

/// The stream's snapshot as last seen, and the result of the last attempt. Times are Unix milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct State {
    /// The stream offset of the snapshot; 0 if there is none.
    pub offset: u64,
    /// The snapshot's commit.
    pub commit: u64,
    /// The time of the snapshot's commit.
    pub commit_ms: Option<u64>,
    /// The snapshot's size, or the size of its latest image if it is incremental.
    pub bytes: u64,
    /// Whether it is stored as chunks.
    pub incremental: bool,
    /// The bytes of chunks that the last snapshot from this directory uploaded.
    pub uploaded_bytes: u64,
    /// The first byte that the stream retains.
    pub retained_offset: u64,
    /// The point-in-time window that the snapshot records.
    pub retention_ms: Option<u64>,
    /// The time of the oldest commit that retention can still remove; `None` if there was none at `examined_offset`.
    pub oldest_commit_ms: Option<u64>,
    /// The end of the stream at the last attempt.
    pub examined_offset: u64,
    /// Consecutive failed attempts.
    pub failures: u32,
    /// Consecutive attempts that found corrupt data on the server.
    pub corrupt_attempts: u32,
    /// Why the last one failed.
    pub last_error: Option<String>,
    /// No background attempt starts before this time.
    pub next_attempt_ms: u64,
    /// When the server's latest outage ended; 0 if it has reported none.
    pub outage_end_ms: u64,
    /// The length of that outage, which does not count toward the window.
    pub outage_ms: u64,
}
