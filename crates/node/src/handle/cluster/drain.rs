//! Explains why draining a node (moving all its replicas to other nodes) cannot finish.

use crate::shard::{ShardCore, Token};
use highwater_cluster::PartitionId;
use highwater_cluster::health::Impairment;

impl<T: Token> ShardCore<T> {
    /// The first thing that keeps a draining node's replicas from moving; `None` while they move.
    pub(super) fn drain_obstacle(&self, node: u64, groups: u32) -> Option<String> {
        let pds = self.routes().topology.replicates_pds().then_some(PartitionId::Pds);
        for id in PartitionId::permanent(groups).rev().chain(pds) {
            let number = self.number_of(id);
            let name = match id {
                PartitionId::Control => "the control group".to_owned(),
                PartitionId::Pds => "the PDS".to_owned(),
                _ => format!("group {number}"),
            };
            let status = self.partition_status(number);
            if status.leader.is_none() {
                return Some(format!("{name} has no leader"));
            }
            if status.voters.contains(&node)
                && let Some(why) = self.placement_obstacle(number, &status.voters, status.placement.len() / 2 + 1)
            {
                return Some(format!("{name} needs {why}"));
            }
        }
        for (number, spool) in self.routes().topology.spools.active() {
            let name = &spool.name;
            let partition = self.number_of(PartitionId::Spool(number));
            let copies = Vec::from_iter(spool.copies.iter().map(|id| id.node()));
            if !copies.contains(&node) {
                continue;
            }
            if !self.routes().leaders.contains_key(&partition) {
                return Some(format!("spool {name} has no primary; see `highwater spool show {name}`"));
            }
            if let Some(why) = self.placement_obstacle(partition, &copies, spool.sync + 1) {
                return Some(format!("spool {name} needs {why}"));
            }
            let holds_none = |target: &&u64| self.peers().replica(**target, partition).is_none();
            if let Some(target) = spool.nodes.iter().filter(holds_none).find(|target| self.is_at_spool_limit(**target))
            {
                return Some(format!(
                    "spool {name} needs node {target}, whose limit on open files allows no more spools"
                ));
            }
        }
        None
    }

    fn is_at_spool_limit(&self, node: u64) -> bool {
        let held = self.peers().get(node).into_iter().flat_map(|peer| peer.report.replicas.keys());
        let copies = held.filter(|number| self.id_of(**number).is_spool()).count();
        self.peers().health(node).and_then(|health| health.spools_max).is_some_and(|max| copies >= max as usize)
    }

    /// Describes a faulty node that blocks the move: one that has yet to get a replica, or any if fewer than `quorum`
    /// nodes work.
    fn placement_obstacle(&self, partition: u32, holders: &[u64], quorum: usize) -> Option<String> {
        let placed = self.placement(partition).voters;
        let faulty = Vec::from_iter(placed.iter().filter_map(|node| Some((*node, self.fault_of(*node)?))));
        let has_quorum = placed.len() - faulty.len() >= quorum;
        let (node, fault) = faulty.iter().find(|(node, _)| !has_quorum || !holders.contains(node))?;
        Some(format!("node {node}, which {fault}"))
    }

    fn fault_of(&self, node: u64) -> Option<String> {
        if !self.peers().is_up(node) {
            return Some("is down".to_owned());
        }
        self.peers().health(node)?.impairment.as_ref().map(Impairment::to_string)
    }
}
