//! The order in which a backup checkpoints the partitions: the control group, the spools that it lists, the streams.
//!
//! So for every job and ack in the backup, the database commit that sent it is there too.

use crate::api::backup::BackupError;
use highwater_cluster::PartitionId;
use highwater_cluster::topology::Topology;
use std::sync::Arc;

/// Limit on attempts to checkpoint the control group and the spools without a spool or queue changing meanwhile.
const ATTEMPTS_MAX: u32 = 10;
/// The longest that a stream's checkpoint may follow a spool's. A database's outbox (its table of messages for queues)
/// keeps sent rows this long, and a restored database can resend only the rows that it has kept.
const CHECKPOINT_GAP_MS_MAX: u64 = 10_000;
/// Checkpoints that took too long are repeated for this long. Each pass has less to write than the last.
const REPEAT_MS_MAX: u64 = 60_000;

/// What the backup does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// Drop all checkpoints so far.
    Begin,
    Pin(PartitionId),
    Done,
    /// All are pinned, but too far apart for an outbox. Asking for another step starts again.
    TooSlow {
        may_repeat: bool,
    },
}

/// In the order of an attempt.
#[derive(PartialEq, PartialOrd)]
enum Phase {
    Begin,
    Control,
    /// The index of the next spool.
    Spool(usize),
    Streams(u32),
}

pub(crate) struct PinOrder {
    groups: u32,
    phase: Phase,
    /// The topology when this attempt began, and its spools.
    topology: Arc<Topology>,
    spools: Vec<u32>,
    attempts: u32,
    first_began: u64,
    began: u64,
}

pub(crate) fn active_spools(topology: &Topology) -> Vec<u32> {
    topology.spools.active().map(|(spool, _)| spool).collect()
}

impl PinOrder {
    pub fn new(groups: u32, now: u64) -> Self {
        let topology = Arc::default();
        Self { groups, phase: Phase::Begin, topology, spools: Vec::new(), attempts: 0, first_began: now, began: now }
    }

    /// `now` is monotonic.
    pub fn next(&mut self, topology: &Arc<Topology>, now: u64) -> Result<Step, BackupError> {
        assert!(now >= self.began, "the time between checkpoints is measured on a clock that never goes back");
        let (id, phase) = match self.phase {
            Phase::Begin => return self.begin(topology, now),
            Phase::Control => (PartitionId::Control, Phase::Spool(0)),
            Phase::Spool(0) if self.spools != active_spools(topology) => return self.begin(topology, now),
            Phase::Spool(index) if index < self.spools.len() => {
                (PartitionId::Spool(self.spools[index]), Phase::Spool(index + 1))
            }
            // A queue that changed spools between their checkpoints could be in neither.
            Phase::Spool(_) if self.has_queue_moved(topology) => return self.begin(topology, now),
            Phase::Spool(_) => (PartitionId::Streams(0), Phase::Streams(1)),
            Phase::Streams(group) if group < self.groups => (PartitionId::Streams(group), Phase::Streams(group + 1)),
            Phase::Streams(_) if now - self.began < CHECKPOINT_GAP_MS_MAX => return Ok(Step::Done),
            Phase::Streams(_) => {
                self.phase = Phase::Begin;
                self.attempts = 0;
                return Ok(Step::TooSlow { may_repeat: now - self.first_began < REPEAT_MS_MAX });
            }
        };
        assert!(phase > self.phase, "an attempt pins each partition once, and no spool after a stream group");
        self.phase = phase;
        Ok(Step::Pin(id))
    }

    fn begin(&mut self, topology: &Arc<Topology>, now: u64) -> Result<Step, BackupError> {
        if self.attempts == ATTEMPTS_MAX {
            return Err(BackupError::SpoolsChanging);
        }
        self.attempts += 1;
        self.began = now;
        self.topology = Arc::clone(topology);
        self.spools = active_spools(topology);
        self.phase = Phase::Control;
        Ok(Step::Begin)
    }

    fn has_queue_moved(&self, current: &Topology) -> bool {
        self.topology.spools.queues.iter().any(|(account, queues)| {
            queues.iter().any(|(queue, spool)| current.spools.of_queue(account, queue).is_some_and(|now| now != *spool))
        })
    }
}
