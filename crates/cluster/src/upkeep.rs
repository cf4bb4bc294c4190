//! Topology changes that the control group's leader proposes automatically: a node has a new address, has been down for
//! too long, or has returned.

use crate::peers::Peers;
use crate::topology::{Change, NODES_MAX, Node, NodeState, Topology, check_node};
use std::collections::BTreeMap;

impl Topology {
    /// Records the address of a node that now reports another one.
    #[must_use]
    pub fn address_change(&self, peers: &Peers) -> Option<Change> {
        let reported = |id: u64| peers.get(id).filter(|_| peers.is_up(id)).map(|peer| &peer.report.peer_address);
        let holder =
            |address: &String| self.members().find(|(_, node)| node.peer_address == *address).map(|(id, _)| id);
        let change = |id: u64, peer_address: String| {
            let node = Node { peer_address, ..self.nodes[&id].clone() };
            check_node(&node).is_ok().then_some(Change::Replace(id, node))
        };
        let to_free = |(id, _)| change(id, reported(id).filter(|address| holder(address).is_none())?.clone());
        self.members().find_map(to_free).or_else(|| {
            // No two members may have one address, so one of those that have exchanged theirs steps aside first.
            let next = |id: &u64| holder(reported(*id)?).filter(|other| other != id);
            let is_in_cycle =
                |id: &u64| std::iter::successors(next(id), next).take(NODES_MAX).any(|other| other == *id);
            let id = self.members().map(|(id, _)| id).find(is_in_cycle)?;
            change(id, format!("moving-{id}.invalid:1"))
        })
    }
}

/// Finds the members that have been down for too long. It lasts for one control leadership.
#[derive(Debug, Default)]
pub struct AbsenceWatch {
    /// When this leader first saw each member in the topology. A member never heard from counts as down since then.
    listed_since: BTreeMap<u64, u64>,
}

impl AbsenceWatch {
    /// Marks a returned node as present, or one that has been down for too long as absent if others can take its
    /// replicas.
    /// `now` is monotonic.
    pub fn next_change(&mut self, topology: &Topology, peers: &Peers, now: u64) -> Option<Change> {
        for (id, _) in topology.members() {
            self.listed_since.entry(id).or_insert(now);
        }
        let absent = &topology.v3.absent;
        if let Some(id) = absent.iter().find(|id| peers.may_lead(**id, now)) {
            return Some(Change::SetAbsent(*id, false));
        }
        let delay_ms = topology.v3.replace_after_ms?;
        let is_overdue = |id: u64| {
            let heard = peers.get(id).filter(|peer| peer.process != 0);
            let silent_since = heard.map_or(self.listed_since[&id], |peer| peer.heard_at);
            !peers.is_up(id) && now.saturating_sub(silent_since) >= delay_ms && !absent.contains(&id)
        };
        let (id, _) = topology.members().find(|(id, node)| node.state == NodeState::Active && is_overdue(*id))?;
        let has_spare = topology.running_data_nodes(peers).len() >= topology.replicas();
        has_spare.then_some(Change::SetAbsent(id, true))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SpoolChange;
    use crate::report::NodeReport;

    fn cluster(size: u64) -> Topology {
        let node = |id: u64| Node { peer_address: format!("n{id}:4439"), ..Node::default() };
        let mut changes = vec![Change::Init { id: 1, node: node(1), groups: 4 }, Change::SetReplaceAfter(Some(10_000))];
        changes.extend((2..=size).map(|id| Change::Join(node(id))));
        for (number, replicas) in [(1, 1), (2, 3)] {
            let create = SpoolChange::Create { account: String::new(), name: number.to_string(), replicas, sync: 0 };
            changes.extend([create, SpoolChange::Activate(number, vec![1])].map(Change::Spool));
        }
        let mut topology = Topology::default();
        for change in changes {
            topology.apply(change).expect("accepted");
        }
        topology
    }

    fn up(nodes: impl IntoIterator<Item = u64>) -> Peers {
        let mut peers = Peers::default();
        for node in nodes {
            peers.admit(node, 1, Some(NodeReport::default()), 0);
        }
        peers
    }

    #[test]
    fn replicas_leave_a_dead_node_after_the_delay_if_there_is_a_spare() {
        let mut watch = AbsenceWatch::default();
        let mut topology = cluster(4);
        assert_eq!(watch.next_change(&topology, &up(2..=4), 0), None);
        assert_eq!(watch.next_change(&topology, &up(2..=4), 9_999), None);
        assert_eq!(watch.next_change(&cluster(3), &up(2..=3), 99_000), None);
        topology.apply(watch.next_change(&topology, &up(2..=4), 10_000).expect("due")).expect("accepted");
        assert!(topology.groups.iter().all(|group| group.len() == 3 && !group.contains(&1)));
        assert_eq!(topology.spools.by_number[&1].nodes, [1], "a spool's only replica should stay on its node");
        assert!(!topology.spools.by_number[&2].nodes.contains(&1));

        topology.apply(watch.next_change(&topology, &up(1..=4), 20_000).expect("back")).expect("accepted");
        assert!(topology.groups.iter().any(|group| group.contains(&1)));
    }

    #[test]
    fn members_exchange_their_addresses() {
        let (mut topology, mut peers) = (cluster(3), Peers::default());
        let address = |id: u64| format!("n{}:4439", id % 3 + 1);
        for id in 1..=3 {
            peers.admit(id, 1, Some(NodeReport { peer_address: address(id), ..NodeReport::default() }), 0);
        }
        for _ in 0..4 {
            topology.apply(topology.address_change(&peers).expect("a step")).expect("accepted");
        }
        assert!(topology.members().all(|(id, node)| node.peer_address == address(id)));
        assert_eq!(topology.address_change(&peers), None);
    }

    #[test]
    fn a_node_that_has_not_started_gets_the_whole_delay() {
        let mut watch = AbsenceWatch::default();
        let mut peers = up(1..=3);
        assert_eq!(watch.next_change(&cluster(3), &peers, 0), None);
        assert_eq!(watch.next_change(&cluster(4), &peers, 60_000), None);
        // A packet that overtook the node's first report.
        peers.admit(4, 1, None, 60_000);
        assert_eq!(watch.next_change(&cluster(4), &peers, 69_999), None);
        assert_eq!(watch.next_change(&cluster(4), &peers, 70_000), Some(Change::SetAbsent(4, true)));
    }
}
