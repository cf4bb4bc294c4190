//! The cluster as one node sees it, from the reports of all nodes.

use crate::api::Unavailable;
use crate::api::cluster::{ClusterStatus, NodeStatus, PartitionStatus, ReplicaStatus, SpoolSummary};
use crate::handle::Handle;
use crate::problems;
use crate::shard::{ShardCore, Token};
use highwater_cluster::PartitionId;
use highwater_cluster::version::V6;
use highwater_cluster::{Node, NodeState, ReplicaId, Spool};
use highwater_peer::LinkStatus;
use std::collections::BTreeMap;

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
            if_lost: Vec::new(),
            reported: peers.get(id).filter(|_| up).map(|peer| peer.report.problems.clone()).unwrap_or_default(),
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
        let (have_copies, need_copies) = self.spool_quorum(partition, spool);
        SpoolSummary {
            account: spool.account.clone(),
            name: spool.name.clone(),
            primary,
            epoch: spool.epoch,
            copies,
            healthy,
            growing,
            num_sync: spool.sync,
            need_copies,
            have_copies,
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

    /// The cluster as this node sees it, before [`problems::complete`].
    pub(crate) fn cluster_view(&self, cluster_id: String, mut links: BTreeMap<u64, LinkStatus>) -> ClusterStatus {
        let routes = self.routes();
        let topology = &routes.topology;
        let (node_id, clustered) = (self.own_node(), self.is_member());
        let mut known = if clustered { topology.nodes.clone() } else { Default::default() };
        known.entry(node_id).or_default();
        for (id, address) in &routes.addresses {
            known.entry(*id).or_default().peer_address.clone_from(address);
        }
        let mut nodes = Vec::new();
        for (id, info) in known {
            nodes.push(self.node_status(id, info, links.remove(&id).unwrap_or_default(), self.groups()));
        }
        let spools = topology.spools.by_number.iter();
        let spools =
            spools.map(|(number, spool)| self.spool_summary(self.number_of(PartitionId::Spool(*number)), spool));
        let pds = topology.replicates_pds().then(|| self.partition_status(self.pds_number()));
        let is_pds_unopened = self.peers().leader(self.pds_number()).is_some_and(|leader| leader.hosts == Some(false));
        let pds_home = if clustered { topology.pds_node } else { node_id };
        ClusterStatus {
            cluster_id,
            node_id,
            clustered,
            healthy: false,
            problems: None,
            replicas: topology.replicas(),
            pds_node: pds.as_ref().and_then(|pds| pds.leader).unwrap_or(pds_home),
            pds_failed: is_pds_unopened && pds.is_some(),
            pds_pending: clustered && pds.is_none() && self.is_hosting_pds() && topology.supports(V6),
            pds,
            replace_after_s: topology.v3.replace_after_ms.map(|delay| delay / 1_000),
            protocol: topology.version(),
            nodes,
            groups: Vec::from_iter((0..self.groups()).map(|id| self.partition_status(id))),
            control: self.partition_status(self.number_of(PartitionId::Control)),
            spools: spools.collect(),
            zones: Vec::new(),
        }
    }
}

impl Handle {
    /// The cluster as this node sees it, with its problems. Needs no quorum.
    /// # Errors
    /// `GroupRestarting` after a shutdown.
    pub async fn cluster_status(&self) -> Result<ClusterStatus, Unavailable> {
        Ok(self.status_and_facts().await?.0)
    }

    /// Whether this node hears a majority of the control group's voters. Needs no quorum.
    /// # Errors
    /// `GroupRestarting` after a shutdown.
    pub async fn hears_majority(&self) -> Result<bool, Unavailable> {
        self.query_core(|core| {
            let voters = core.partition_status(core.number_of(PartitionId::Control)).voters;
            let heard = voters.iter().filter(|node| core.routes().up.contains(node)).count();
            !core.is_member() || voters.is_empty() || 2 * heard > voters.len()
        })
        .await
    }

    pub(super) async fn status_and_facts(&self) -> Result<(ClusterStatus, problems::NodeFacts), Unavailable> {
        let cluster_id = self.identity().cluster_id.clone();
        let links = self.shared.network.get().map(|network| network.transport.status()).unwrap_or_default();
        let mut status = self.query_core(move |core| core.cluster_view(cluster_id, links)).await?;
        let node = self.node_facts().await?;
        problems::complete(&mut status, &node, &self.service_facts());
        self.record_problems(status.problems.as_deref_mut().unwrap_or_default());
        Ok((status, node))
    }
}
