//! A member's decisions while a declared cluster forms or changes: whom to admit, and when to take the first write.

use crate::partition::PartitionId;
use crate::peers::{Peers, SILENCE_MS_MAX};
use crate::report::ReplicaId;
use crate::topology::{Change, Node, NodeState, Topology};
use crate::version::V7;
use std::collections::BTreeSet;
use thiserror::Error;

/// Why an empty node is not admitted now.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Refusal {
    /// The sponsor cannot decide yet.
    #[error("the cluster is starting, upgrading or electing a leader")]
    Unsettled,
    /// The newcomer may be a member under a mistyped name, or the successor of one at another address.
    #[error(
        "the list of peers lacks node {0} at {1}. If this machine takes its place, stop this server, run `highwater \
         cluster replace {0} --url MEMBER_URL --data DIR --peer-address OWN_ADDRESS` here, and start it again. \
         Otherwise list every member as `highwater cluster status` shows it"
    )]
    Unlisted(u64, String),
    /// Its predecessor runs.
    #[error("node {0} has this peer address, and was running a moment ago")]
    Running(u64),
    /// Fencing its predecessor could lose data.
    #[error(
        "this node is empty, and {1} cannot be rebuilt without the old disk of node {0}. Mount that disk, or start the \
         nodes that are down. If the data is lost, see docs/operations/lost-node.md"
    )]
    WouldLose(u64, String),
}

/// What a member knows.
pub struct Sponsor<'a> {
    /// The member.
    pub node: u64,
    /// The number of stream groups.
    pub groups: u32,
    /// Its copy of the topology.
    pub topology: &'a Topology,
    /// All nodes.
    pub peers: &'a Peers,
    /// Whether it can serve the PDS.
    pub hosts_pds: bool,
}

impl Sponsor<'_> {
    /// Whether this member leads the control group.
    #[must_use]
    pub fn leads(&self) -> bool {
        let leader = self.peers.leader(PartitionId::Control.number(self.groups));
        leader.is_some_and(|leader| leader.serves && leader.id.node() == self.node)
    }

    /// The change that admits an empty node with this peer address and list of peers.
    /// # Errors
    /// [`Refusal`].
    pub fn admit(&self, address: &str, listed: &BTreeSet<String>) -> Result<Change, Refusal> {
        // A newcomer could not tell that a PDS is about to be assigned to it, and would be ready too early.
        if !self.leads() || !self.topology.supports(V7) || self.is_pds_pending() {
            return Err(Refusal::Unsettled);
        }
        let Some((id, known)) = self.topology.members().find(|(_, node)| node.peer_address == address) else {
            let mut active =
                self.topology.members().filter(|(_, node)| node.state == NodeState::Active && !node.witness);
            return match active.find(|(_, node)| !listed.contains(&node.peer_address)) {
                Some((id, node)) => Err(Refusal::Unlisted(id, node.peer_address.clone())),
                None => Ok(Change::Join(Node { peer_address: address.to_owned(), ..Node::default() })),
            };
        };
        // Nodes that failed together must all count as down before the others' replicas are counted.
        let heard_at = |node| self.peers.get(node).map(|peer| peer.heard_at);
        if heard_at(id).zip(heard_at(self.node)).is_some_and(|(then, now)| now < then + 2 * SILENCE_MS_MAX) {
            return Err(Refusal::Running(id));
        }
        match self.topology.partitions(self.groups).find(|partition| self.depends_on(*partition, id)) {
            Some(partition) => Err(Refusal::WouldLose(id, self.name(partition))),
            None => Ok(Change::Supersede(id, known.clone())),
        }
    }

    /// Whether every group has as many voters as a new cluster of `size` nodes should have.
    #[must_use]
    pub fn has_replicas(&self, size: usize) -> bool {
        let wanted = size.min(self.topology.replicas());
        let is_complete = |id: PartitionId| {
            self.peers.leader(id.number(self.groups)).is_some_and(|leader| leader.voters.len() >= wanted)
        };
        self.topology.nodes.contains_key(&self.node)
            && !self.is_pds_pending()
            && self.topology.partitions(self.groups).filter(|id| !id.is_spool()).all(is_complete)
    }

    fn is_pds_pending(&self) -> bool {
        self.hosts_pds && self.topology.pds_node == self.node && !self.topology.replicates_pds()
    }

    /// Whether a partition may need the disk of a node that is down, for its data or for its majority.
    fn depends_on(&self, partition: PartitionId, node: u64) -> bool {
        let number = partition.number(self.groups);
        let is_intact = |id: &ReplicaId| self.peers.live(*id, number).is_some_and(|replica| !replica.corrupt);
        let intact = |replicas: &[ReplicaId]| replicas.iter().filter(|id| is_intact(id)).count();
        let includes_node = |replicas: &[ReplicaId]| replicas.iter().any(|id| id.node() == node);
        if let Some(spool) = partition.as_spool().and_then(|spool| self.topology.spools.by_number.get(&spool)) {
            let has_primary = spool.elected().is_some_and(|elected| is_intact(&elected.primary));
            return includes_node(&spool.copies) && !has_primary && intact(&spool.copies) < spool.seals_needed();
        }
        let Some(leader) = self.peers.leader(number).filter(|leader| leader.serves) else {
            // Only a leader knows the voters for certain.
            let known = Vec::from_iter(self.peers.up().filter_map(|(other, _)| self.peers.replica(other, number)));
            let is_listed = known.iter().any(|replica| replica.members().any(|id| id.node() == node));
            return is_listed || known.is_empty() || self.topology.placement(partition).contains(node);
        };
        includes_node(&leader.voters) && intact(&leader.voters) <= leader.voters.len() / 2
    }

    fn name(&self, partition: PartitionId) -> String {
        match partition {
            PartitionId::Streams(group) => format!("group {group}"),
            PartitionId::Control => "the control group".to_owned(),
            PartitionId::Pds => "the PDS".to_owned(),
            PartitionId::Spool(number) => format!("spool {}", self.topology.spools.by_number[&number].name),
        }
    }
}
