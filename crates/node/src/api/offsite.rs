//! The status of the off-site backup, and the positions by which it finds what has changed.

use highwater_base::{Lock as _, Millis};
use serde::{Deserialize, Serialize};
use std::sync::Mutex;

/// The data between two restores. The original has the default value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct History {
    /// How many restores led to it.
    pub(crate) restores: u64,
    /// The random number of the last one.
    pub(crate) nonce: u64,
}

/// One replica in one term of one process. While this is unchanged, a partition's files only grow.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub process: u64,
    pub replica: u64,
    pub opened_at: u64,
    pub term: u64,
}

/// How far a partition's leader has applied its log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    pub(crate) origin: Origin,
    pub(crate) applied: u64,
    /// `applied` without this origin's heartbeats.
    pub(crate) written: u64,
    /// Only stream groups record it.
    pub(crate) history: History,
    /// Whether corruption has been found in its files.
    pub(crate) is_corrupt: bool,
}

/// In `opened_at`, marks a position that [`Position::to_stored`] made.
const STORED: u64 = 1 << 63;

impl Position {
    /// Its form in a manifest. An earlier release must see another origin, or it would append a replica's files to the
    /// mirror's. It must also see a lower term, or it would report a rollback.
    pub(crate) fn to_stored(mut self) -> Self {
        self.origin.opened_at |= STORED;
        self.origin.term = self.origin.term.wrapping_sub(1);
        self
    }

    /// Reverses [`Self::to_stored`].
    pub(crate) fn to_actual(mut self) -> Self {
        if self.origin.opened_at & STORED != 0 {
            self.origin.opened_at &= !STORED;
            self.origin.term = self.origin.term.wrapping_add(1);
        }
        self
    }

    pub(crate) fn has_same_writes(&self, other: &Self) -> bool {
        self.origin == other.origin && self.written == other.written
    }

    /// Whether a Raft group cannot have reached this position from `earlier`.
    pub(crate) fn is_rolled_back_from(&self, earlier: &Self) -> bool {
        self.applied < earlier.applied || (self.origin != earlier.origin && self.origin.term <= earlier.origin.term)
    }
}

/// The off-site backup, for the status page. Nodes also send it to each other.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OffsiteStatus {
    /// The bucket.
    pub url: String,
    /// Whether objects are encrypted.
    pub encrypted: bool,
    /// The node that uploads.
    pub node: u64,
    /// The time between rounds.
    pub interval_ms: u64,
    /// The age of the oldest write that may not be in the bucket, or 0.
    pub lag_ms: u64,
    /// The time of the newest restore point.
    pub last_point_ms: Option<u64>,
    /// Why rounds fail, or leave a partition out.
    pub error: Option<String>,
    /// Why the last cleanup failed.
    pub cleanup_error: Option<String>,
    /// Whether this server is not the backup's owner, or another one writes to the same prefix.
    pub shared: bool,
    /// Whether this is a single server whose data a restore returns only with `--point`. No peer needs it.
    #[serde(skip)]
    pub(crate) is_left_out: bool,
    /// Objects that the uploading node has written since its start.
    pub uploads: u64,
    /// Their bytes.
    pub uploaded_bytes: u64,
    /// All of its calls to the bucket.
    pub requests: u64,
    /// Its rounds that failed.
    pub rounds_failed: u64,
}

impl OffsiteStatus {
    /// The bucket has every write that is older than this. Unlike `lag_ms`, it also holds after a restart.
    #[must_use]
    pub fn lag_ms_max(&self, now: Millis) -> u64 {
        // Both the uploading node and this one may have trusted an old status.
        let margin_ms = 2 * FRESH_MS;
        if self.lag_ms == 0 {
            return margin_ms;
        }
        // With an error, the last point may lack a partition.
        let complete_at_ms = self.last_point_ms.filter(|_| self.error.is_none()).unwrap_or(0);
        self.lag_ms.max(now.0.abs_diff(complete_at_ms)) + margin_ms
    }
}

/// A status without lag is trusted for this long. An uploader that is silent for longer is stuck, and misses new writes.
const FRESH_MS: u64 = 5_000;

/// The latest status, and its monotonic time. The lag thus grows while a call to the bucket hangs.
#[derive(Default)]
pub(crate) struct StatusCell(Mutex<Option<(OffsiteStatus, u64)>>);

impl StatusCell {
    pub fn set(&self, status: OffsiteStatus, now: u64) {
        *self.0.locked() = Some((status, now));
    }

    pub fn status(&self, now: u64) -> Option<OffsiteStatus> {
        let (mut status, set_at) = self.0.locked().clone()?;
        let age_ms = now.saturating_sub(set_at);
        if status.lag_ms > 0 || age_ms > FRESH_MS {
            status.lag_ms += age_ms;
        }
        Some(status)
    }
}
