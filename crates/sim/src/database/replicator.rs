//! The state of a simulated database's replicator.

use highwater_base::Digest;
use highwater_base::random::SplitMix;
use highwater_sqlite::replicator::machine::{Action, Machine, WaiterId};
use std::collections::{BTreeMap, VecDeque};

/// A caller of `synced()`.
#[derive(Debug, Clone, Copy)]
pub(super) struct SyncWaiter {
    pub(super) target_lsn: u64,
    /// Claims that the stream had at the call.
    pub(super) claims: usize,
}

/// A request in flight.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Sent {
    pub(super) body_bytes: u64,
    pub(super) digest: Option<Digest>,
    pub(super) at_ms: u64,
}

/// One database's replicator.
#[derive(Debug)]
pub struct Replicator {
    pub(super) machine: Machine,
    pub(super) random: SplitMix,
    pub(super) pending_actions: VecDeque<Action>,
    pub(super) blocked_until_ms: Option<u64>,
    pub(super) sync_waiters: BTreeMap<WaiterId, SyncWaiter>,
    pub(super) next_waiter: u64,
    pub(super) sent: Sent,
    pub(super) stop_reported: bool,
}

impl Replicator {
    /// A replicator that has done nothing yet.
    #[must_use]
    pub fn new(machine: Machine, seed: u64) -> Self {
        Self {
            machine,
            random: SplitMix::new(seed),
            pending_actions: VecDeque::new(),
            blocked_until_ms: None,
            sync_waiters: BTreeMap::new(),
            next_waiter: 0,
            sent: Sent::default(),
            stop_reported: false,
        }
    }

    /// Callers that wait in `synced()`.
    #[must_use]
    pub fn sync_waiters(&self) -> usize {
        self.sync_waiters.len()
    }

    /// Its next timer, in virtual milliseconds.
    #[must_use]
    pub fn deadline_ms(&self) -> Option<u64> {
        self.blocked_until_ms.or_else(|| self.machine.deadline())
    }

    /// A one-line summary for the trace.
    #[must_use]
    pub fn describe(&self) -> String {
        format!("{:?}, {} to do", self.machine.snapshot(), self.pending_actions.len())
    }
}
