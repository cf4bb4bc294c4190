//! The `Replication` trait, which a partition uses to order and replicate its log. Spools, which store queues, use
//! primary-copy replication; all other partitions use Raft.

pub(crate) mod frozen;
mod order;
pub(crate) mod primary_copy;
pub(crate) mod raft;
pub(crate) mod staging;

use crate::api::Durability;
use bytes::Bytes;
use highwater_base::Broken;
use highwater_cluster::{Peers, Placement, ReplicaId, ReplicaReport, Spool};
use highwater_consensus::{Base, Entry, RaftStatus, Ready};

/// Why a committed membership entry cannot be applied.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MembershipError {
    #[error("entry {0} is a membership change, which a spool's log cannot hold")]
    InSpool(u64),
    /// Raft rejected it, for this reason.
    #[error("{0}")]
    Rejected(String),
}

/// From this size on, an entry takes noticeable memory and time to copy.
pub(crate) const LARGE_ENTRY_BYTES: usize = 4 << 20;

/// A replica's view of the cluster.
pub(crate) struct ClusterView<'a> {
    pub partition: u32,
    pub placement: &'a Placement,
    pub peers: &'a Peers,
    pub spool: Option<&'a Spool>,
    /// The `numSync` that the spool gets once enough replicas hold its writes.
    pub pending_sync: Option<usize>,
    pub process: u64,
    /// When this node's right to be a spool's primary ends.
    pub lease_end: u64,
    /// This node should give up its leaderships.
    pub yielding: bool,
    /// Monotonic milliseconds.
    pub now: u64,
}

/// An encoded message for another replica.
pub(crate) struct Outgoing {
    pub to: ReplicaId,
    pub message: Vec<u8>,
    /// The rest of the message, which is shared with the log. A follower may have it already.
    pub tail: Bytes,
    pub is_append: bool,
    pub has_entries: bool,
}

/// This replica has lost entries that it had acknowledged to the leader.
pub(crate) struct RolledBack;

/// One replica of a replicated log. Implementations do no I/O, except to read old entries for a lagging replica.
pub(crate) trait Replication: Send {
    /// Appends a record and returns its index, or `None` if nothing was proposed.
    fn propose(&mut self, record: Vec<u8>) -> Option<u64>;
    /// Asks for a confirmation of leadership, which comes back in a [`Ready`].
    fn read_index(&mut self, context: u64) -> bool;
    /// Takes a message. Without `has_space`, entries are dropped, and the leader sends them again.
    fn step(&mut self, from: ReplicaId, message: Bytes, has_space: bool) -> Result<(), RolledBack>;
    /// `node_ticks` is the same for all partitions of a node, so that their heartbeats share a packet.
    fn tick(&mut self, node_ticks: u64);
    /// Makes the next tick not count towards the election timeout.
    fn delay_timeout(&mut self) {}
    /// Whether a large entry is on its way to a replica.
    fn is_sending_large(&self, _to: ReplicaId) -> bool {
        false
    }
    /// Sets whether large entries that a lagging replica lacks have to wait.
    fn hold_large_catch_up(&mut self, _is_held: bool) {}
    /// The connection to a node closed.
    fn unreachable(&mut self, _node: u64) {}
    /// Sets the monotonic time, at the start of every event-loop iteration.
    fn set_time(&mut self, _now: u64) {}
    /// Takes the next step towards the membership and leader that the control group chose.
    fn reconcile(&mut self, cluster: &ClusterView<'_>);

    fn has_ready(&self) -> bool;
    /// What to store and apply. A batch may replace the unapplied end of the log.
    fn ready(&mut self) -> Ready;
    /// The messages that may be sent now, because the state that they depend on is durable.
    fn take_messages(&mut self) -> Vec<Outgoing>;
    fn persisted(&mut self, batch: u64);
    fn apply_membership(&mut self, entry: &Entry) -> Result<(), MembershipError>;
    fn applied(&mut self, index: u64);

    fn status(&self) -> RaftStatus;
    /// The term that this replica leads, once it has applied everything of earlier terms.
    fn current_term(&self) -> Option<u64>;
    /// The term that this replica leads as far as it knows, even if no majority confirms that any more.
    fn last_known_term(&self) -> Option<u64> {
        None
    }
    fn durability(&self, index: u64) -> Durability;
    /// The replication protocol's part of the status report that this node sends to its peers.
    fn report(&self) -> ReplicaReport;
    /// Whether the report has changed in a way that an election waits for.
    fn take_report_due(&mut self) -> bool {
        false
    }
    /// The monotonic time from which no earlier leader acts on volatile state, such as message leases.
    fn exclusive_from(&self) -> u64 {
        0
    }
    /// Whether any election or restore may have lost committed entries.
    fn has_lost_writes(&self) -> bool {
        false
    }
    /// The snapshot metadata that a checkpoint at the last applied entry stores.
    fn base(&self) -> Base;
    fn unapplied(&self) -> Vec<Entry>;
    fn check_invariants(&self) -> Result<(), Broken> {
        Ok(())
    }
    fn needs_snapshot(&self) -> bool;
    /// Whether its store must be kept for the operator when a snapshot replaces it.
    fn holds_lost_writes(&self) -> bool {
        false
    }
    /// Whether this snapshot may replace the replica's whole log.
    fn accepts_snapshot(&self, snapshot: &Base) -> bool;
}
