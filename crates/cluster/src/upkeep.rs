//! Changes that the control leader makes by itself when nodes move, fail and return.

use crate::peers::Peers;
use crate::placement::REPLICAS;
use crate::topology::{Change, Node, NodeState, Topology, check_node};

impl Topology {
    /// Records the address of a node that now reports another one.
    #[must_use]
    pub fn address_change(&self, peers: &Peers) -> Option<Change> {
        self.members().find_map(|(id, known)| {
            let address = &peers.get(id).filter(|_| peers.is_up(id))?.report.peer_address;
            if self.members().any(|(_, member)| member.peer_address == *address) {
                return None;
            }
            let node = Node { peer_address: address.clone(), ..known.clone() };
            check_node(&node).is_ok().then_some(Change::Replace(id, node))
        })
    }

    /// Takes back a node that has returned, or gives up one that has been down for too long, if another can take its replicas.
    /// `leading_since` and `now` are monotonic; a new leader starts the delay again for nodes that it never heard.
    #[must_use]
    pub fn absence_change(&self, peers: &Peers, leading_since: u64, now: u64) -> Option<Change> {
        if let Some(id) = self.v3.absent.iter().find(|id| peers.may_lead(**id, now)) {
            return Some(Change::SetAbsent(*id, false));
        }
        let delay_ms = self.v3.replace_after_ms?;
        let running = self.data_nodes().into_iter().filter(|id| peers.is_up(*id)).count();
        let overdue = |id: u64| {
            let heard_at = peers.get(id).map_or(leading_since, |peer| peer.heard_at);
            !peers.is_up(id) && now.saturating_sub(heard_at) >= delay_ms && !self.v3.absent.contains(&id)
        };
        let (id, _) = self.members().find(|(id, node)| node.state == NodeState::Active && overdue(*id))?;
        (running >= REPLICAS).then_some(Change::SetAbsent(id, true))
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
        assert_eq!(cluster(3).absence_change(&up(2..=3), 0, 99_000), None);
        let mut topology = cluster(4);
        assert_eq!(topology.absence_change(&up(2..=4), 0, 9_999), None);
        topology.apply(topology.absence_change(&up(2..=4), 0, 10_000).expect("due")).expect("accepted");
        assert!(topology.groups.iter().all(|group| group.len() == 3 && !group.contains(&1)));
        assert_eq!(topology.spools.by_number[&1].nodes, [1], "an only copy waits for its node");
        assert!(!topology.spools.by_number[&2].nodes.contains(&1));

        topology.apply(topology.absence_change(&up(1..=4), 0, 20_000).expect("back")).expect("accepted");
        assert!(topology.groups.iter().any(|group| group.contains(&1)));
    }
}
