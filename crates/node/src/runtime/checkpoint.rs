//! Tracks a group's checkpoints, which move its state and data from the WAL into its own files.

use highwater_store::CheckpointError;
use highwater_wal::Location;

/// Milliseconds before a failed checkpoint is retried. This avoids spinning on a full disk, yet uses freed space
/// promptly.
const RETRY_MS: u64 = 1_000;

/// What the running checkpoint covers.
struct RunningCheckpoint {
    /// Where replay begins after it.
    position: u64,
    /// The frame bytes that it covers. They are counted again if it fails.
    logged_bytes: u64,
}

/// What a group has in the log that a checkpoint would release.
#[derive(Default)]
pub(crate) struct CheckpointState {
    running: Option<RunningCheckpoint>,
    /// Bytes of frames since the last checkpoint began.
    pub logged_bytes: u64,
    /// The segment of the oldest frame that no finished checkpoint covers.
    segment_oldest: Option<u64>,
    /// The same for frames since the running checkpoint began, which it does not cover.
    segment_oldest_next: Option<u64>,
    /// Monotonic milliseconds before which no checkpoint begins.
    not_before: u64,
    /// Why the last checkpoint failed, if it did. A run of failures is logged once.
    pub failure: Option<String>,
    /// Corruption that the latest checkpoints hit, and that a retry will hit again.
    corruption: Option<Corruption>,
}

/// Corruption that prevents a group's checkpoints.
struct Corruption {
    /// Consecutive attempts that hit it.
    attempts: u32,
    /// Whether it is in the WAL.
    in_wal: bool,
    reason: String,
}

/// Attempts that must hit WAL corruption before it counts as permanent, since a read error may be transient.
const CORRUPT_ATTEMPTS_MAX: u32 = 2;

impl CheckpointState {
    /// Notes a frame of the group in the log.
    pub fn logged(&mut self, location: Location) {
        self.logged_bytes += u64::from(location.length);
        let oldest = if self.running.is_some() { &mut self.segment_oldest_next } else { &mut self.segment_oldest };
        oldest.get_or_insert(location.segment);
    }

    /// The oldest segment that holds frames which are still needed.
    pub fn segment_oldest(&self) -> Option<u64> {
        self.segment_oldest.or(self.segment_oldest_next)
    }

    pub fn may_begin(&self, monotonic: u64) -> bool {
        self.running.is_none() && monotonic >= self.not_before
    }

    /// A checkpoint begins. `segment_unapplied` holds the first entry that it does not cover.
    pub fn begin(&mut self, position: u64, segment_unapplied: Option<u64>) {
        self.running = Some(RunningCheckpoint { position, logged_bytes: std::mem::take(&mut self.logged_bytes) });
        self.segment_oldest_next = segment_unapplied;
    }

    /// The checkpoint is durable. Returns where replay begins, and the WAL bytes that it covered.
    pub fn succeeded(&mut self) -> Option<(u64, u64)> {
        self.failure = None;
        self.corruption = None;
        self.segment_oldest = self.segment_oldest_next.take();
        self.running.take().map(|running| (running.position, running.logged_bytes))
    }

    /// The checkpoint failed. Returns whether the one before it had succeeded.
    pub fn failed(&mut self, error: &CheckpointError, monotonic: u64) -> bool {
        self.logged_bytes += self.running.take().map_or(0, |running| running.logged_bytes);
        self.corruption = error.is_corruption().then(|| Corruption {
            attempts: self.corruption.as_ref().map_or(0, |corruption| corruption.attempts) + 1,
            in_wal: error.is_wal_corruption(),
            reason: error.fault.to_string(),
        });
        self.pause_until(monotonic.saturating_add(RETRY_MS));
        self.segment_oldest = self.segment_oldest.or(self.segment_oldest_next.take());
        self.failure.replace(error.to_string()).is_none()
    }

    pub fn pause_until(&mut self, monotonic: u64) {
        self.not_before = monotonic;
    }

    /// Why the group must stop, if it must. `blocks_wal` says whether it keeps WAL space that other groups need.
    ///
    /// WAL corruption stops the group: recovery rejects such a log, so further acknowledged writes would be lost at a
    /// restart. A group with corrupt store files runs until its WAL space is needed, so that its streams can be copied.
    pub fn stop_reason(&self, blocks_wal: bool) -> Option<String> {
        let Corruption { attempts, in_wal, reason } = self.corruption.as_ref()?;
        (blocks_wal || *in_wal && *attempts >= CORRUPT_ATTEMPTS_MAX).then(|| reason.clone())
    }
}
