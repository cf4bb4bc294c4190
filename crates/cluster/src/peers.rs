//! Tracks the status reports of all nodes: which nodes are up, which replica leads each partition, and which replicas
//! were rolled back, that is, restarted with less data than they had reported.

use crate::health::{Fitness, Health};
use crate::report::{NodeReport, ReplicaId, ReplicaReport};
use crate::version::OLDEST;
use std::collections::BTreeMap;

/// Milliseconds of silence after which a node counts as down.
pub const SILENCE_MS_MAX: u64 = 1_500;

/// How long a node must have been up before it is given a leadership.
const SETTLE_MS: u64 = 1_000;

/// Replica IDs remembered for each node and partition.
const REMEMBERED_MAX: usize = 4;

/// What is known about one node.
#[derive(Debug, Clone, Default)]
pub struct Peer {
    /// The random ID of its process.
    pub process: u64,
    /// Its latest report, without rolled-back replicas.
    pub report: NodeReport,
    /// When its last packet arrived.
    pub heard_at: u64,
    /// When its latest report arrived.
    pub reported_at: u64,
    /// Since when it has been up, if it is.
    pub up_since: Option<u64>,
    /// By partition, the latest replica first.
    positions: BTreeMap<u32, Vec<ReportedPosition>>,
    rolled_back: Vec<(u32, ReplicaId)>,
}

/// The highest WAL position that a replica reported.
#[derive(Debug, Clone)]
struct ReportedPosition {
    replica: ReplicaId,
    position: u64,
    process: u64,
}

impl Peer {
    /// What it last reported about itself. A peer of protocol version 2 reports nothing.
    #[must_use]
    pub fn health(&self) -> Option<&Health> {
        self.report.v3.health.as_ref()
    }

    /// Whether it has sent a report that has no health, as a peer of protocol version 2 does.
    pub(crate) fn reports_no_health(&self) -> bool {
        self.process != 0 && self.health().is_none()
    }

    /// Stores a report, without the replicas that opened with less than an earlier process had reported.
    fn take_report(&mut self, mut report: NodeReport) {
        self.rolled_back.clear();
        for (partition, replica) in &report.replicas {
            let positions = self.positions.entry(*partition).or_default();
            let is_rolled_back = positions.iter().any(|known| {
                known.replica == replica.id
                    && known.process != self.process
                    && replica.position_at_open < known.position
            });
            if is_rolled_back {
                self.rolled_back.push((*partition, replica.id));
                continue;
            }
            positions.retain(|known| known.replica != replica.id);
            positions
                .insert(0, ReportedPosition { replica: replica.id, position: replica.position, process: self.process });
            positions.truncate(REMEMBERED_MAX);
        }
        for (partition, _) in &self.rolled_back {
            report.replicas.remove(partition);
        }
        self.report = report;
    }
}

/// One node's view of all nodes, itself included.
#[derive(Debug, Clone, Default)]
pub struct Peers(BTreeMap<u64, Peer>);

impl Peers {
    /// Notes a packet, and says whether to process its messages.
    ///
    /// A new process must report first. While one process of a node is up, any other (a clone) is ignored.
    pub fn admit(&mut self, node: u64, process: u64, report: Option<NodeReport>, now: u64) -> bool {
        let peer = self.0.entry(node).or_default();
        let known = peer.process == process;
        if !known && (report.is_none() || peer.up_since.is_some()) {
            return false;
        }
        peer.process = process;
        peer.heard_at = now;
        peer.up_since.get_or_insert(now);
        if let Some(report) = report.filter(|report| !known || report.clock >= peer.report.clock) {
            peer.reported_at = now;
            peer.take_report(report);
        }
        true
    }

    /// Marks a node as down.
    pub fn disconnect(&mut self, node: u64) {
        if let Some(peer) = self.0.get_mut(&node) {
            peer.up_since = None;
        }
    }

    /// Marks silent nodes as down.
    pub fn expire(&mut self, now: u64) {
        for peer in self.0.values_mut().filter(|peer| now > peer.heard_at + SILENCE_MS_MAX) {
            peer.up_since = None;
        }
    }

    /// A node that was heard from, up or down.
    #[must_use]
    pub fn get(&self, node: u64) -> Option<&Peer> {
        self.0.get(&node)
    }

    /// Whether a node is up.
    #[must_use]
    pub fn is_up(&self, node: u64) -> bool {
        self.get(node).is_some_and(|peer| peer.up_since.is_some())
    }

    /// Whether a node is up and supports a protocol version.
    #[must_use]
    pub fn supports(&self, node: u64, version: u16) -> bool {
        self.is_up(node) && self.get(node).is_some_and(|peer| version <= peer.report.v3.version.max(OLDEST))
    }

    /// The nodes that are up.
    pub fn up(&self) -> impl Iterator<Item = (u64, &Peer)> {
        self.0.iter().filter(|(_, peer)| peer.up_since.is_some()).map(|(node, peer)| (*node, peer))
    }

    /// Whether a node has been up for a second and is willing to lead.
    #[must_use]
    pub fn may_lead(&self, node: u64, now: u64) -> bool {
        self.get(node)
            .is_some_and(|peer| !peer.report.yielding && peer.up_since.is_some_and(|at| now >= at + SETTLE_MS))
    }

    /// The health of a node that is up.
    #[must_use]
    pub fn health(&self, node: u64) -> Option<&Health> {
        self.get(node).filter(|peer| peer.up_since.is_some())?.health()
    }

    /// Whether `listener` is up and hears `speaker`, as far as it says.
    #[must_use]
    pub fn receives_from(&self, listener: u64, speaker: u64) -> bool {
        let hears = |health: &Health| listener == speaker || health.hears.contains(&speaker);
        self.is_up(listener) && self.health(listener).is_none_or(hears)
    }

    /// How well a node can lead.
    #[must_use]
    pub fn fitness(&self, node: u64) -> Fitness {
        match self.health(node) {
            Some(health) => health.fitness(),
            None if self.is_up(node) && self.get(node).is_some_and(|peer| !peer.report.yielding) => Fitness::Fit,
            None => Fitness::Unable,
        }
    }

    /// Whether a leadership may go from one node to another. An impaired node takes one only from a node that is worse off.
    #[must_use]
    pub fn may_take_over(&self, from: u64, to: u64, now: u64) -> bool {
        let settled = self.get(to).and_then(|peer| peer.up_since).is_some_and(|since| now >= since + SETTLE_MS);
        let fitness = self.fitness(to);
        settled && self.receives_from(to, from) && (fitness <= Fitness::Recovering || fitness < self.fitness(from))
    }

    /// A node's replica of a partition, as last reported.
    #[must_use]
    pub fn last_known(&self, node: u64, partition: u32) -> Option<&ReplicaReport> {
        self.get(node)?.report.replicas.get(&partition)
    }

    /// A node's replica of a partition, if the node is up.
    #[must_use]
    pub fn replica(&self, node: u64, partition: u32) -> Option<&ReplicaReport> {
        self.last_known(node, partition).filter(|_| self.is_up(node))
    }

    /// Whether a node is up and is loading its replica of a partition, which its report lacks until then.
    #[must_use]
    pub fn is_loading(&self, node: u64, partition: u32) -> bool {
        self.is_up(node) && self.get(node).is_some_and(|peer| peer.report.loading.contains(&partition))
    }

    /// The report of exactly this replica, if it is open on a node that is up.
    #[must_use]
    pub fn live(&self, id: ReplicaId, partition: u32) -> Option<&ReplicaReport> {
        self.replica(id.node(), partition).filter(|replica| replica.id == id)
    }

    /// The reachable leader of a partition with the highest term.
    #[must_use]
    pub fn leader(&self, partition: u32) -> Option<&ReplicaReport> {
        let replicas = self.up().filter_map(|(_, peer)| peer.report.replicas.get(&partition));
        replicas.filter(|replica| replica.leads).max_by_key(|replica| replica.term)
    }

    /// Whether a Raft group can never elect a leader, because half of its voters or more run without their replicas.
    /// If no running node has a replica, each of the cluster's `members` is taken for a voter.
    #[must_use]
    pub fn has_lost_majority(&self, partition: u32, members: usize) -> bool {
        let mut replicas = self.up().filter_map(|(node, _)| self.replica(node, partition)).peekable();
        if replicas.peek().is_none() {
            return 2 * self.up().count() >= members;
        }
        let is_lost = |id: &&ReplicaId| self.is_up(id.node()) && self.live(**id, partition).is_none();
        replicas
            .all(|replica| !replica.leads && 2 * replica.voters.iter().filter(is_lost).count() >= replica.voters.len())
    }

    /// The value for [`NodeReport::rolled_back`].
    #[must_use]
    pub fn rolled_back(&self) -> Vec<(u64, u32, ReplicaId)> {
        let peers = self.0.values();
        peers.flat_map(|peer| peer.rolled_back.iter().map(|(partition, id)| (peer.process, *partition, *id))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(position_at_open: u64, position: u64) -> Option<NodeReport> {
        let replica = ReplicaReport { id: ReplicaId(2), position, position_at_open, ..ReplicaReport::default() };
        Some(NodeReport { replicas: [(0, replica)].into(), ..NodeReport::default() })
    }

    #[test]
    fn a_majority_is_lost_only_if_its_nodes_run_without_their_replicas() {
        // Whether each running node has its replica.
        for (nodes, is_lost) in [
            (&[false][..], false),
            (&[true, false], false),
            (&[true, true, false], false),
            (&[false, false], true),
            (&[true, false, false], true),
        ] {
            let mut peers = Peers::default();
            for (node, has_replica) in (1..).zip(nodes) {
                let voters = [1, 2, 3].map(ReplicaId).into();
                let replica =
                    has_replica.then(|| (0, ReplicaReport { id: ReplicaId(node), voters, ..Default::default() }));
                peers.admit(
                    node,
                    1,
                    Some(NodeReport { replicas: replica.into_iter().collect(), ..Default::default() }),
                    0,
                );
            }
            assert_eq!(peers.has_lost_majority(0, 3), is_lost, "{nodes:?}");
        }
    }

    #[test]
    fn a_clone_is_ignored_and_then_reported_as_rolled_back() {
        let mut peers = Peers::default();
        assert!(peers.admit(2, 100, report(5, 9), 0));
        assert!(!peers.admit(2, 200, report(7, 7), 10));
        peers.expire(SILENCE_MS_MAX + 1);
        assert!(peers.admit(2, 200, report(7, 12), 2_000));
        assert_eq!((peers.replica(2, 0), peers.rolled_back()), (None, vec![(200, 0, ReplicaId(2))]));

        peers.disconnect(2);
        assert!(peers.admit(2, 300, report(9, 9), 3_000));
        assert!(peers.replica(2, 0).is_some() && peers.rolled_back().is_empty(), "the original disk is accepted");
    }
}
