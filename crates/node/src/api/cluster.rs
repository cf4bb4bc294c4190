//! The status of a cluster, as one node sees it.

use super::{Impairment, Loss, Problem};
use highwater_cluster::Node;
use highwater_cluster::report::ReportedProblem;
use serde::{Deserialize, Serialize};

/// The whole cluster. A single node is shown as a cluster of one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterStatus {
    /// The cluster's ID.
    pub cluster_id: String,
    /// The node whose view this is.
    pub node_id: u64,
    /// Whether `cluster init` was run.
    pub clustered: bool,
    /// Whether no problem affects its groups, spools, nodes or object store.
    pub healthy: bool,
    /// What is wrong, the worst first. `None` from a release that does not list problems.
    #[serde(default)]
    pub problems: Option<Vec<Problem>>,
    /// The replicas that each group should have.
    #[serde(default)]
    pub replicas: usize,
    /// The node that serves the PDS, or else the one that created it.
    pub pds_node: u64,
    /// The PDS group, once the cluster replicates it.
    #[serde(default)]
    pub pds: Option<PartitionStatus>,
    /// Whether the node that leads the PDS cannot open it.
    #[serde(default)]
    pub pds_failed: bool,
    /// Whether this node has the only replica of the PDS, and is about to replicate it.
    #[serde(default)]
    pub pds_pending: bool,
    /// The peer protocol version that every node supports.
    #[serde(default = "oldest_protocol")]
    pub protocol: u16,
    /// Seconds for which a node may be down before its replicas move to other nodes; `None` is never.
    pub replace_after_s: Option<u64>,
    /// Every node, removed ones included.
    pub nodes: Vec<NodeStatus>,
    /// The stream groups.
    pub groups: Vec<PartitionStatus>,
    /// The control group.
    pub control: PartitionStatus,
    /// The spools of all accounts.
    pub spools: Vec<SpoolSummary>,
    /// The named zones, if the nodes are in more than one.
    #[serde(default)]
    pub zones: Vec<ZoneStatus>,
}

/// One zone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ZoneStatus {
    /// Its name.
    pub name: String,
    /// Its members.
    pub nodes: Vec<u64>,
    /// What the loss of all of them would cost now.
    pub if_lost: Vec<Loss>,
}

/// A server that does not report a protocol version has the oldest.
fn oldest_protocol() -> u16 {
    highwater_cluster::version::OLDEST
}

/// One spool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpoolSummary {
    /// Its account; empty if it has none.
    pub account: String,
    /// Its name.
    pub name: String,
    /// The node that serves it.
    pub primary: Option<u64>,
    /// Its epoch; 0 until it is activated.
    pub epoch: u64,
    /// The nodes that hold a replica.
    pub copies: Vec<u64>,
    /// Whether it is inactive, or has a primary and an intact, current replica on each of its nodes and on no other,
    /// and is not growing.
    pub healthy: bool,
    /// Whether it has yet to reach the number of replicas, or the `numSync`, that the cluster has enough nodes for.
    #[serde(default)]
    pub growing: bool,
    /// How many replicas besides the primary confirm each write.
    #[serde(default)]
    pub num_sync: usize,
    /// The replicas that must be up for writes or, without a primary, for an election.
    #[serde(default)]
    pub need_copies: usize,
    /// The replicas that are up and count towards a quorum.
    #[serde(default)]
    pub have_copies: usize,
    /// The last committed LSN.
    #[serde(default)]
    pub commit: u64,
    /// The state of each replica.
    #[serde(default)]
    pub replicas: Vec<ReplicaStatus>,
}

impl ClusterStatus {
    /// Whether a node runs although the responding node does not hear it: their link is broken, and others hear it.
    #[must_use]
    pub fn is_heard_only_by_others(&self, node: &NodeStatus) -> bool {
        // The impairment shows that the fault has lasted. Nodes notice a crash at slightly different moments.
        let own = self.nodes.iter().find(|own| own.id == self.node_id).and_then(|own| own.impairment);
        let has_link_fault = matches!(own, Some(Impairment::BrokenLink | Impairment::Isolated));
        has_link_fault && !node.up && self.nodes.iter().any(|other| other.up && !other.unheard.contains(&node.id))
    }

    /// Whether the control group has two voters and no third to come, so that the loss of either ends its majority.
    #[must_use]
    pub fn needs_witness(&self) -> bool {
        self.control.voters.len() == 2 && self.control.placement.len() <= 2
    }

    /// A node's replicas of the stream groups, the control group and the PDS.
    pub fn replicas(&self, node: u64) -> impl Iterator<Item = &ReplicaStatus> {
        let replicas = self.groups.iter().chain([&self.control]).chain(&self.pds).flat_map(|group| &group.replicas);
        replicas.filter(move |replica| replica.node == node)
    }

    /// Committed entries that its Raft and spool replicas have not applied.
    #[must_use]
    pub fn lag(&self, node: u64) -> u64 {
        let copies = self.spools.iter().flat_map(|spool| &spool.replicas).filter(|copy| copy.node == node);
        self.replicas(node).chain(copies).map(|replica| replica.lag).sum()
    }
}

/// One node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Its ID.
    pub id: u64,
    /// Its addresses and state.
    #[serde(flatten)]
    pub info: Node,
    /// Its zone.
    pub zone: Option<String>,
    /// Whether it has been down for so long that its replicas move to other nodes.
    #[serde(default)]
    pub absent: bool,
    /// Whether it was heard from in the last 1.5 seconds.
    pub up: bool,
    /// Why this node cannot connect to it.
    pub error: Option<String>,
    /// Bytes sent to it.
    pub sent_bytes: u64,
    /// Frames for it that were dropped.
    pub dropped_frames: u64,
    /// The fault that makes it give up its leaderships, if any.
    pub impairment: Option<Impairment>,
    /// How far its system clock is ahead of the cluster's time, if it is up and reports it.
    pub clock_skew_ms: Option<i64>,
    /// The members from which it receives no messages.
    #[serde(default)]
    pub unheard: Vec<u64>,
    /// Why its drain cannot finish.
    pub drain_blocked: Option<String>,
    /// Replicas that it keeps in `divergent/`, because they hold writes that their group or spool lost.
    #[serde(default)]
    pub divergent_copies: u32,
    /// What its loss would cost now. Empty if nothing would be lost, and all services would continue.
    #[serde(default)]
    pub if_lost: Vec<Loss>,
    /// The problems in its latest report, if it is up.
    #[serde(skip)]
    pub reported: Vec<ReportedProblem>,
}

/// One group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionStatus {
    /// Its number.
    pub id: u32,
    /// The node that serves it.
    pub leader: Option<u64>,
    /// Its term.
    pub term: u64,
    /// Its commit index.
    pub commit: u64,
    /// The nodes that vote.
    pub voters: Vec<u64>,
    /// The nodes that should vote, the preferred leader first.
    pub placement: Vec<u64>,
    /// Its voters and learners.
    pub replicas: Vec<ReplicaStatus>,
    /// Whether it has a leader, its members match its placement, and all are up, intact and current.
    pub healthy: bool,
}

/// One replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaStatus {
    /// Its node.
    pub node: u64,
    /// Whether it is open on a node that is up.
    pub up: bool,
    /// Whether corruption was found in its files.
    pub corrupt: bool,
    /// Whether its history differs from another replica's.
    #[serde(default)]
    pub diverged: bool,
    /// Committed entries that it had not applied at its last report.
    pub lag: u64,
    /// Whether it lacks entries that were committed five seconds ago.
    #[serde(default)]
    pub stale: bool,
}
