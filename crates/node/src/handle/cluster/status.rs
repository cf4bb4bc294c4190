//! The cluster as one node sees it, from the reports of all nodes.

use crate::api::{Impairment, Unavailable};
use crate::handle::Handle;
use crate::shard::{ShardCore, Token};
use highwater_cluster::PartitionId;
use highwater_cluster::version::V6;
use highwater_cluster::{Node, NodeState, ReplicaId, Spool};
use highwater_peer::LinkStatus;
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
    /// Whether every group and spool is healthy, and no node is impaired.
    pub healthy: bool,
    /// The node that serves the PDS, or else the one that created it.
    pub pds_node: u64,
    /// The PDS group, once the cluster replicates it.
    #[serde(default)]
    pub pds: Option<PartitionStatus>,
    /// Whether the node that leads the PDS cannot open it.
    #[serde(default)]
    pub pds_failed: bool,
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
    /// The last committed LSN.
    #[serde(default)]
    pub commit: u64,
    /// The state of each replica.
    #[serde(default)]
    pub replicas: Vec<ReplicaStatus>,
}

impl ClusterStatus {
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

impl<T: Token> ShardCore<T> {
    fn node_status(&self, id: u64, info: Node, link: LinkStatus, groups: u32) -> NodeStatus {
        let peers = self.peers();
        let topology = &self.routes().topology;
        let up = self.routes().up.contains(&id);
        let members = topology.members().map(|(other, _)| other);
        NodeStatus {
            id,
            up,
            zone: topology.v3.zones.get(id).map(str::to_owned),
            absent: topology.v3.absent.contains(&id),
            error: link.error,
            sent_bytes: link.sent_bytes,
            dropped_frames: link.dropped_frames,
            impairment: peers.health(id).and_then(|health| health.impairment),
            clock_skew_ms: self.clock().peer_skew_ms(peers, id).filter(|_| up),
            unheard: members.filter(|other| up && !peers.receives_from(id, *other)).collect(),
            drain_blocked: if info.state == NodeState::Draining { self.drain_obstacle(id, groups) } else { None },
            divergent_copies: peers.get(id).map_or(0, |peer| peer.report.v3.divergent_copies),
            info,
        }
    }

    fn spool_summary(&self, partition: u32, spool: &Spool) -> SpoolSummary {
        let primary = self.routes().leaders.get(&partition).copied();
        let mut copies = Vec::from_iter(spool.copies.iter().map(|id| id.node()));
        copies.sort_unstable();
        // The control group counts the replicas for elections, and the primary for commits. Either may be ahead.
        let placed = self.placement(partition).is_met_by(&spool.copies, &[]);
        let PartitionStatus { commit, replicas, healthy: replicas_healthy, .. } = self.partition_status(partition);
        let growing = self.is_growing(partition, &spool.account);
        let healthy = spool.epoch == 0 || replicas_healthy && placed && !growing;
        SpoolSummary {
            account: spool.account.clone(),
            name: spool.name.clone(),
            primary,
            epoch: spool.epoch,
            copies,
            healthy,
            growing,
            commit,
            replicas,
        }
    }

    /// The status of a partition across the cluster.
    #[must_use]
    pub fn partition_status(&self, id: u32) -> PartitionStatus {
        let peers = self.peers();
        let placement = self.placement(id);
        let leader = self.routes().leaders.get(&id).copied();
        let furthest = peers.up().filter_map(|(node, _)| peers.replica(node, id)).max_by_key(|replica| replica.commit);
        let best = peers.leader(id).or(furthest).cloned().unwrap_or_default();
        let replica = |member: ReplicaId| {
            let known = peers.last_known(member.node(), id).filter(|known| known.id == member);
            let lag = best.commit.saturating_sub(known.map_or(0, |known| known.applied));
            let corrupt = known.is_some_and(|known| known.corrupt);
            let diverged = known.is_some_and(|known| best.members().any(|id| known.v3.conflicts.contains(&id)));
            let stale = self.commits().is_stale(id, best.commit - lag, best.commit);
            ReplicaStatus { node: member.node(), up: peers.live(member, id).is_some(), corrupt, diverged, lag, stale }
        };
        let mut replicas = Vec::from_iter(best.members().map(replica));
        let mut voters = Vec::from_iter(best.voters.iter().map(|id| id.node()));
        replicas.sort_by_key(|replica| replica.node);
        voters.sort_unstable();
        let agrees = |member| peers.live(member, id).is_some_and(|known| !known.corrupt && known.voters == best.voters);
        let placed = placement.is_met_by(&best.voters, &best.learners);
        let diverged = replicas.iter().any(|replica| replica.diverged);
        let current = replicas.iter().all(|replica| !replica.stale);
        let healthy = leader.is_some() && !diverged && placed && current && best.members().all(agrees);
        PartitionStatus {
            id,
            leader,
            term: best.term,
            commit: best.commit,
            voters,
            placement: placement.voters,
            replicas,
            healthy,
        }
    }
}

impl Handle {
    /// The cluster as this node sees it. Needs no quorum.
    /// # Errors
    /// `GroupRestarting` after a shutdown.
    pub async fn cluster_status(&self) -> Result<ClusterStatus, Unavailable> {
        let count = self.groups();
        let identity = self.identity().clone();
        let clustered = self.is_member();
        let mut links = self.shared.network.get().map(|network| network.transport.status()).unwrap_or_default();
        self.query_core(move |core| {
            let routes = core.routes();
            let node_id = identity.node_id;
            let mut known = if clustered { routes.topology.nodes.clone() } else { Default::default() };
            known.entry(node_id).or_default();
            for (id, address) in &routes.addresses {
                known.entry(*id).or_default().peer_address.clone_from(address);
            }
            let mut nodes = Vec::new();
            for (id, info) in known {
                let link = links.remove(&id).unwrap_or_default();
                nodes.push(core.node_status(id, info, link, count));
            }
            let groups = Vec::from_iter((0..count).map(|id| core.partition_status(id)));
            let control = core.partition_status(core.number_of(PartitionId::Control));
            let spools = routes.topology.spools.by_number.iter();
            let spools = Vec::from_iter(
                spools.map(|(number, spool)| core.spool_summary(core.number_of(PartitionId::Spool(*number)), spool)),
            );
            let impaired = nodes.iter().any(|node| node.info.state != NodeState::Removed && node.impairment.is_some());
            let pds = routes.topology.replicates_pds().then(|| core.partition_status(core.pds_number()));
            // A lone replica that is about to be replicated is not safe yet.
            let is_pds_pending = clustered && pds.is_none() && core.is_hosting_pds() && routes.topology.supports(V6);
            let pds_failed = core.peers().leader(core.pds_number()).is_some_and(|leader| leader.hosts == Some(false));
            let pds_failed = pds_failed && pds.is_some();
            let healthy = !impaired
                && !pds_failed
                && !is_pds_pending
                && pds.as_ref().is_none_or(|pds| pds.healthy)
                && control.healthy
                && groups.iter().all(|group| group.healthy)
                && spools.iter().all(|spool| spool.healthy);
            let home = if clustered { routes.topology.pds_node } else { node_id };
            let pds_node = pds.as_ref().and_then(|pds| pds.leader).unwrap_or(home);
            ClusterStatus {
                cluster_id: identity.cluster_id,
                node_id,
                clustered,
                healthy,
                pds_node,
                pds,
                pds_failed,
                replace_after_s: routes.topology.v3.replace_after_ms.map(|delay| delay / 1_000),
                protocol: routes.topology.version(),
                nodes,
                groups,
                control,
                spools,
            }
        })
        .await
    }
}
