//! When a group's state and bytes move from the log into its own files.

use highwater_store::CheckpointError;
use highwater_wal::Location;

/// Milliseconds before a checkpoint that failed is tried again: long enough not to burn a full disk's time, short
/// enough that a disk with space again is used at once.
const RETRY_MS: u64 = 1_000;

/// What a checkpoint under way covers.
struct Running {
    /// Where replay begins after it.
    position: u64,
    /// Bytes of frames that it was begun for; they count again if it fails.
    logged_bytes: u64,
}

/// What a group has in the log that a checkpoint would release.
#[derive(Default)]
pub(crate) struct CheckpointState {
    running: Option<Running>,
    /// Bytes of frames since the last checkpoint began.
    pub logged_bytes: u64,
    /// Segment of the first frame that only a finished checkpoint makes superfluous.
    segment_oldest: Option<u64>,
    /// The same for frames since the running checkpoint began, which it does not cover.
    segment_oldest_next: Option<u64>,
    /// Monotonic milliseconds before which no checkpoint begins.
    not_before: u64,
    /// Whether the last one failed, to say it once.
    failing: bool,
    /// What the last ones met that no later one will find otherwise.
    damage: Option<Damage>,
}

/// Damage that keeps a group from making a checkpoint.
struct Damage {
    /// Attempts in a row that met it.
    attempts: u32,
    /// Whether it is the log's.
    of_log: bool,
    reason: String,
}

/// Attempts that must meet damage in the log before it is believed: a read may also fail once.
const DAMAGED_ATTEMPTS: u32 = 2;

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
        self.running = Some(Running { position, logged_bytes: std::mem::take(&mut self.logged_bytes) });
        self.segment_oldest_next = segment_unapplied;
    }

    /// The checkpoint is durable. Returns where replay begins, and the WAL bytes that it covered.
    pub fn succeeded(&mut self) -> Option<(u64, u64)> {
        (self.failing, self.damage) = (false, None);
        self.segment_oldest = self.segment_oldest_next.take();
        self.running.take().map(|running| (running.position, running.logged_bytes))
    }

    /// The checkpoint failed. Returns whether the one before it had succeeded.
    pub fn failed(&mut self, error: &CheckpointError, monotonic: u64) -> bool {
        self.logged_bytes += self.running.take().map_or(0, |running| running.logged_bytes);
        self.damage = error.is_damage().then(|| Damage {
            attempts: self.damage.as_ref().map_or(0, |damage| damage.attempts) + 1,
            of_log: error.is_log_damage(),
            reason: error.fault.to_string(),
        });
        self.pause_until(monotonic.saturating_add(RETRY_MS));
        self.segment_oldest = self.segment_oldest.or(self.segment_oldest_next.take());
        !std::mem::replace(&mut self.failing, true)
    }

    pub fn pause_until(&mut self, monotonic: u64) {
        self.not_before = monotonic;
    }

    /// Why the group must stop, if it must. `behind` says whether its part of the log is in the way of others.
    ///
    /// What the log alone holds and does not give back is lost to this node: a group that went on would acknowledge writes
    /// that no restart finds, since none believes such a log. One whose files are damaged goes on until the log is needed,
    /// so that its streams can be copied.
    pub fn doom(&self, behind: bool) -> Option<String> {
        let Damage { attempts, of_log, reason } = self.damage.as_ref()?;
        (behind || *of_log && *attempts >= DAMAGED_ATTEMPTS).then(|| reason.clone())
    }
}
