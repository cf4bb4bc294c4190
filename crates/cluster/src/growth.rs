//! Adds replicas to each account's default spool, which stores its queues, when there are nodes for them.
//!
//! `numReplicas` is the number of replicas, and rises at once. `numSync` is how many besides the primary confirm each
//! write. Its new value stays pending, and elections use the old one, until the primary reports that enough replicas
//! hold every acknowledged write. See `docs/internals/spools.md`.

use crate::partition::PartitionId;
use crate::peers::Peers;
use crate::rejection::Rejection;
use crate::spool::{DEFAULT_SPOOL, Spool, outdated};
use crate::topology::{Change, Topology};
use crate::version::V4;

/// The `numReplicas` of a default spool whose account has no limit on it, unless the cluster has more replicas.
pub const DEFAULT_REPLICAS: usize = 3;

/// Spools that one round of the control leader begins to grow.
const GROW_BATCH_MAX: usize = 64;

/// The largest `numSync` that keeps a spool writable with one node lost.
#[must_use]
pub fn default_sync(replicas: usize) -> usize {
    replicas.saturating_sub(2)
}

impl Topology {
    /// The `numSync` of a default spool with this many replicas. In a cluster of five replicas, writes and elections must
    /// both work with two nodes lost.
    #[must_use]
    pub fn default_sync(&self, replicas: usize) -> usize {
        if self.replicas() > DEFAULT_REPLICAS { default_sync(replicas).min(2) } else { default_sync(replicas) }
    }

    /// The `numSync` that a spool gets once enough replicas hold its writes.
    #[must_use]
    pub fn pending_sync(&self, number: u32) -> Option<usize> {
        self.v3.suspended_sync.get(&number).copied()
    }

    /// The data nodes that are up. A default spool does not grow onto a node that has not started.
    #[must_use]
    pub fn running_data_nodes(&self, peers: &Peers) -> Vec<u64> {
        self.data_nodes().into_iter().filter(|node| peers.is_up(*node)).collect()
    }

    /// The changes that grow default spools onto the `running` nodes. `wanted` gives an account's `numReplicas`.
    #[must_use]
    pub fn growth_changes(&self, running: &[u64], wanted: impl Fn(&str) -> usize) -> Vec<Change> {
        let mut changes = Vec::new();
        if !self.supports(V4) {
            return changes;
        }
        for (&number, spool) in self.spools.by_number.iter().filter(|(_, spool)| spool.name == DEFAULT_SPOOL) {
            let replicas = wanted(&spool.account).min(running.len());
            if replicas > spool.replicas {
                changes.push(Change::GrowSpool { number, replicas, running: running.to_vec() });
            }
            if changes.len() == GROW_BATCH_MAX {
                break;
            }
        }
        changes
    }

    /// The changes that record a higher `numSync` which a primary reports that it already enforces.
    #[must_use]
    pub fn sync_changes(&self, groups: u32, peers: &Peers) -> Vec<Change> {
        let change = |(&number, &pending): (&u32, &usize)| {
            let spool = self.spools.by_number.get(&number)?;
            let primary = peers.live(spool.elected()?.primary, PartitionId::Spool(number).number(groups))?;
            let sync = primary.raised_sync?;
            let is_news = sync > spool.sync || sync == pending;
            let epoch = spool.epoch;
            (is_news && primary.term == epoch && self.supports(V4)).then_some(Change::RaiseSync { number, epoch, sync })
        };
        self.v3.suspended_sync.iter().filter_map(change).collect()
    }

    /// Whether a spool has fewer replicas or a lower `numSync` than the present nodes allow. `wanted` is its account's
    /// `numReplicas`.
    #[must_use]
    pub fn is_growing(&self, number: u32, wanted: usize) -> bool {
        let Some(spool) = self.spools.by_number.get(&number).filter(|spool| spool.epoch > 0) else { return false };
        if self.pending_sync(number).is_some_and(|sync| spool.nodes.len() > sync.max(1)) {
            return true;
        }
        if spool.name != DEFAULT_SPOOL {
            return false;
        }
        let may_grow = self.supports(V4) && wanted.min(self.data_nodes().len()) > spool.replicas;
        let lacks_copies = !spool.copies.is_empty() && spool.copies.len() < spool.nodes.len();
        may_grow || lacks_copies
    }

    pub(crate) fn grow_spool(&mut self, number: u32, replicas: usize, running: &[u64]) -> Result<(), Rejection> {
        let data_nodes = self.data_nodes();
        let sync = self.default_sync(replicas);
        let spool = self.spools.grow(number, replicas, &data_nodes, running, &self.v3.zones)?;
        let has_no_writes = spool.epoch == 0 && !self.v3.suspended_sync.contains_key(&number);
        if has_no_writes {
            spool.sync = sync;
        } else {
            self.v3.suspended_sync.insert(number, sync);
        }
        Ok(())
    }

    pub(crate) fn raise_sync(&mut self, number: u32, epoch: u64, sync: usize) -> Result<(), Rejection> {
        let pending = self.pending_sync(number).filter(|pending| sync <= *pending).ok_or_else(outdated)?;
        let spool: &mut Spool = self.spools.get_mut(number)?;
        if spool.epoch != epoch {
            return Err(outdated());
        }
        spool.sync = spool.sync.max(sync);
        assert!(spool.sync < spool.replicas, "numSync is less than numReplicas");
        if sync == pending {
            self.v3.suspended_sync.remove(&number);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::Elections;
    use crate::report::{NodeReport, ReplicaId, ReplicaReport};
    use crate::spool::{Decision, Elected, SpoolChange};
    use crate::topology::Node;
    use crate::version::V3;
    use highwater_base::{Millis, wire};

    /// Spool 1 is an active default spool, spool 2 a user's, and spool 3 an unused default spool. All have one replica.
    fn cluster(size: u64, version: u16) -> Topology {
        let node = |id: u64| Node { peer_address: format!("n{id}:4439"), ..Node::default() };
        let mut changes = Vec::new();
        for (account, name) in [("a", DEFAULT_SPOOL), ("a", "own"), ("b", DEFAULT_SPOOL)] {
            let create = SpoolChange::Create { account: account.into(), name: name.into(), replicas: 1, sync: 0 };
            changes.push(Change::Spool(create));
        }
        let elected = Elected { epoch: 1, primary: ReplicaId(1), process: 1, ..Elected::default() };
        changes.push(Change::Spool(SpoolChange::Activate(1, vec![1])));
        changes.push(decide(1, Decision::Elect(elected, vec![ReplicaId(1)])));
        changes.push(Change::Init { id: 1, node: node(1), groups: 0 });
        changes.push(Change::RaiseVersion(version));
        changes.extend((2..=size).map(|id| Change::Join(node(id))));
        let mut topology = Topology::default();
        apply(&mut topology, changes);
        topology
    }

    fn decide(epoch: u64, decision: Decision) -> Change {
        Change::Spool(SpoolChange::Decide(1, epoch, decision))
    }

    fn apply(topology: &mut Topology, changes: Vec<Change>) {
        for change in changes {
            topology.apply(change).expect("accepted");
        }
    }

    fn grow(topology: &mut Topology, running: &[u64], wanted: usize) {
        let changes = topology.growth_changes(running, |_| wanted);
        apply(topology, changes);
    }

    fn numbers(topology: &Topology) -> Vec<(usize, usize)> {
        topology.spools.by_number.values().map(|spool| (spool.replicas, spool.sync)).collect()
    }

    #[test]
    fn only_default_spools_grow_and_none_shrinks() {
        assert_eq!(cluster(3, V3).growth_changes(&[1, 2, 3], |_| 3), []);
        let mut topology = cluster(5, V4);
        grow(&mut topology, &[1, 3, 5], 7);
        assert_eq!(numbers(&topology), [(3, 0), (1, 0), (3, 1)]);
        assert_eq!(topology.spools.by_number[&1].nodes, [1, 3, 5]);
        assert_eq!(topology.growth_changes(&[1, 2, 3, 4, 5], |_| 2), []);
        assert!(topology.apply(Change::GrowSpool { number: 2, replicas: 3, running: vec![1, 2, 3] }).is_err());
        assert!(topology.apply(Change::GrowSpool { number: 1, replicas: 2, running: vec![1, 2, 3] }).is_err());
    }

    #[test]
    fn new_copies_win_no_election_until_the_primary_has_raised_num_sync() {
        let mut topology = cluster(3, V4);
        grow(&mut topology, &[1, 2, 3], 3);
        let added = [2, 3].map(|node| decide(1, Decision::Add(ReplicaId(node))));
        apply(&mut topology, added.into());
        assert!(topology.is_growing(1, 3));

        let elects_without_node_1 = |topology: &Topology| {
            let mut topology = topology.clone();
            apply(&mut topology, vec![decide(1, Decision::Begin(2))]);
            let mut peers = Peers::default();
            for node in [2, 3] {
                let copy = ReplicaReport { id: ReplicaId(node), term: 2, sealed: Some((1, 5)), ..Default::default() };
                peers.admit(node, 1, Some(NodeReport { replicas: [(1, copy)].into(), ..NodeReport::default() }), 0);
            }
            let mut elections = Elections::new(0);
            [0, 60_000].iter().any(|now| !elections.decide(&topology, 0, &peers, *now, Millis(0)).is_empty())
        };
        assert!(!elects_without_node_1(&topology));
        assert!(topology.apply(Change::RaiseSync { number: 1, epoch: 7, sync: 1 }).is_err());
        apply(&mut topology, vec![Change::RaiseSync { number: 1, epoch: 1, sync: 1 }]);
        assert!(elects_without_node_1(&topology));
        assert!(!topology.is_growing(1, 3));
    }

    #[test]
    fn changes_keep_their_bytes() {
        let changes = [
            Change::GrowSpool { number: 1, replicas: 3, running: vec![4, 5] },
            Change::RaiseSync { number: 1, epoch: 2, sync: 3 },
        ];
        assert_eq!(wire::encode(&[], &changes), include_bytes!("../golden/growth-1.bin"));
    }
}
