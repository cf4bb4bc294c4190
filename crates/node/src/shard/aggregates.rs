//! Cached aggregates over all groups, so that a turn (one event-loop iteration) touches only the groups that have work.
//!
//! After a sync, the groups' state is no longer in the CPU caches. Visiting every group in every turn would cost a
//! single write more than processing its own group.

use super::{ShardCore, Slot, Token};
use crate::api::GroupState;
use highwater_cluster::readiness;

/// Aggregates over all groups. Valid unless `stale` is set.
pub(super) struct Aggregates {
    /// The values must be recomputed.
    stale: bool,
    /// The number of waiting readers, and their earliest deadline.
    waiting: usize,
    deadline: Option<u64>,
    /// Groups that do not serve yet.
    starting: usize,
    /// The oldest segment that holds something that is still needed.
    segment_oldest: Option<u64>,
    /// A checkpoint may be due.
    checkpoint_due: bool,
    /// Frame bytes logged since the last check for a due checkpoint.
    logged_bytes: u64,
}

/// A shard checks for a due checkpoint at every tick, and this many times per checkpoint threshold of bytes written.
const CHECKS_PER_THRESHOLD: u64 = 16;

impl Default for Aggregates {
    fn default() -> Self {
        Self {
            stale: true,
            waiting: 0,
            deadline: None,
            starting: 0,
            segment_oldest: None,
            checkpoint_due: true,
            logged_bytes: 0,
        }
    }
}

impl Aggregates {
    /// Invalidates everything, after an input other than a single group's write or read.
    pub fn invalidate_all(&mut self) {
        self.stale = true;
        self.checkpoint_due = true;
    }

    /// Invalidates the aggregates after a group's readers or state changed.
    pub fn invalidate(&mut self) {
        self.stale = true;
    }

    /// Records frames appended to the WAL. `rolled` says whether they began a new segment.
    pub fn logged(&mut self, segment_first: Option<u64>, bytes: u64, rolled: bool, checkpoint_bytes: u64) {
        self.segment_oldest = self.segment_oldest.or(segment_first);
        self.logged_bytes += bytes;
        if rolled || self.logged_bytes >= checkpoint_bytes / CHECKS_PER_THRESHOLD {
            self.logged_bytes = 0;
            self.checkpoint_due = true;
        }
    }

    /// Whether a checkpoint may be due. Returns true once per change.
    pub fn take_checkpoint_due(&mut self) -> bool {
        std::mem::take(&mut self.checkpoint_due)
    }
}

impl<T: Token> ShardCore<T> {
    /// Recomputes stale aggregates.
    pub(super) fn refresh_aggregates(&mut self) {
        if self.aggregates.stale {
            self.aggregates = Aggregates {
                stale: false,
                waiting: self.count_live_reads(),
                deadline: self.find_deadline(),
                starting: self.count_starting(),
                segment_oldest: self.find_segment_oldest(),
                ..self.aggregates
            };
        }
    }

    /// Readers that wait.
    #[must_use]
    pub fn live_reads(&self) -> usize {
        if self.aggregates.stale { self.count_live_reads() } else { self.aggregates.waiting }
    }

    /// The monotonic time in milliseconds at which a turn is due even without input.
    #[must_use]
    pub fn deadline(&self) -> Option<u64> {
        if self.aggregates.stale { self.find_deadline() } else { self.aggregates.deadline }
    }

    /// Whether every group that can serve does, and every spool has loaded. In a cluster: whether this node reaches a
    /// majority and has caught up.
    #[must_use]
    pub fn ready(&self) -> bool {
        self.readiness() == readiness::State::Ready && self.failed.is_none() && !self.is_out_of_service()
    }

    /// A single node is behind in the spools that it is loading.
    pub(super) fn readiness(&self) -> readiness::State {
        if self.is_member() {
            return self.cluster.readiness.state();
        }
        let starting = if self.aggregates.stale { self.count_starting() } else { self.aggregates.starting };
        match (starting, self.spools_loading()) {
            (0, 0) => readiness::State::Ready,
            (0, loading) => readiness::State::Behind(loading),
            _ => readiness::State::NoContact,
        }
    }

    /// The oldest segment that holds something that is still needed.
    pub(super) fn segment_oldest(&self) -> Option<u64> {
        if self.aggregates.stale { self.find_segment_oldest() } else { self.aggregates.segment_oldest }
    }

    pub(super) fn count_live_reads(&self) -> usize {
        self.slots.values().filter_map(Slot::service).map(|service| service.waiting().0).sum()
    }

    fn find_deadline(&self) -> Option<u64> {
        self.slots.values().filter_map(|slot| slot.service()?.waiting().1).min()
    }

    fn count_starting(&self) -> usize {
        self.running_partitions()
            .filter(|group| !self.id_of(group.id.0).is_spool() && group.state != GroupState::Serving)
            .count()
    }

    fn find_segment_oldest(&self) -> Option<u64> {
        // Stopped groups do not count: the WAL sets their segments aside when it needs the space.
        let running = self.running_partitions().filter_map(|group| group.checkpoint.segment_oldest());
        running.chain(self.unloaded.values().filter_map(|spool| spool.segment_oldest())).min()
    }
}
