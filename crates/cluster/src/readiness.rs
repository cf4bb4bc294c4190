//! Decides when a member is ready: when it counts in every partition that is assigned to it, so that the next node may
//! be stopped.
//!
//! A ready node stays ready until it loses contact with the cluster. Otherwise the replicas that move to it after
//! another node's failure would take it out of the load balancer too.

use crate::partition::PartitionId;
use crate::peers::Peers;
use crate::report::ReplicaReport;
use crate::topology::Topology;
use std::collections::BTreeMap;

/// How long a node stays ready without the control leader, or without any other leader.
const CONTACT_MS: u64 = 3_000;

/// A replica has caught up if it has applied what was committed this long ago. Under load its lag is never zero.
const LAG_MS_MAX: u64 = 2_000;

/// How long a starting node waits for a partition that cannot take it in, such as one without a leader.
const BLOCKED_MS_AT_START: u64 = 10_000;

/// The same for a node that regains contact. It only has to hear from the other nodes again.
const BLOCKED_MS: u64 = 1_000;

/// What a node knows.
pub struct View<'a> {
    /// The node.
    pub node: u64,
    /// The number of stream groups.
    pub groups: u32,
    /// Its copy of the topology.
    pub topology: &'a Topology,
    /// All nodes.
    pub peers: &'a Peers,
    /// When its control replica was last caught up with its leader.
    pub control_current_at: Option<u64>,
    /// Whether any partition other than the control group has a leader.
    pub has_data_leader: bool,
    /// Whether only an operator can give this node a replica of a partition.
    pub needs_operator: &'a dyn Fn(u32) -> bool,
    /// Monotonic milliseconds.
    pub now: u64,
}

/// Whether a member is ready.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum State {
    /// It cannot serve requests.
    #[default]
    NoContact,
    /// It serves requests, and does not count in this many of its partitions yet.
    Behind(u32),
    /// It serves requests, and the next node may be stopped.
    Ready,
}

/// One node's readiness.
#[derive(Debug, Default)]
pub struct Readiness {
    state: State,
    led_at: Option<u64>,
    was_ever_ready: bool,
    /// It has been ready since it last lost contact, so new assignments do not count.
    is_settled: bool,
    watched: BTreeMap<u32, Watch>,
}

/// The progress of this node's replica of one partition.
#[derive(Debug, Default)]
struct Watch {
    /// A commit index of the leader that the replica has yet to apply, and when it was seen.
    target: Option<(u64, u64)>,
    /// The replica has applied what was committed at this time.
    current_at: Option<u64>,
    blocked_since: Option<u64>,
}

#[derive(PartialEq, Eq)]
enum Progress {
    Done,
    Behind,
    /// The node does not wait for the partition now, and has to catch up if it recovers.
    Deferred,
}

impl Readiness {
    /// The result of the last update.
    #[must_use]
    pub fn state(&self) -> State {
        self.state
    }

    /// Takes the node's current view.
    pub fn update(&mut self, view: &View<'_>) {
        if view.has_data_leader {
            self.led_at = Some(view.now);
        }
        let is_recent = |at: Option<u64>| at.is_some_and(|at| view.now <= at + CONTACT_MS);
        if !is_recent(view.control_current_at) || !is_recent(self.led_at) {
            *self = Self { led_at: self.led_at, was_ever_ready: self.was_ever_ready, ..Self::default() };
            return;
        }
        if self.is_settled && self.watched.is_empty() {
            return;
        }
        let wait_ms = if self.was_ever_ready { BLOCKED_MS } else { BLOCKED_MS_AT_START };
        let mut previous = std::mem::take(&mut self.watched);
        let mut done = Vec::new();
        let mut behind = 0;
        for id in view.topology.partitions(view.groups).filter(|id| view.is_assigned(*id)) {
            let number = id.number(view.groups);
            let mut watch = match previous.remove(&number) {
                None if self.is_settled => continue,
                watch => watch.unwrap_or_default(),
            };
            match watch.update(view, id, wait_ms) {
                Progress::Done => done.push(number),
                Progress::Behind => behind += 1,
                Progress::Deferred => {}
            }
            self.watched.insert(number, watch);
        }
        if behind > 0 {
            self.state = State::Behind(behind);
            return;
        }
        for number in done {
            self.watched.remove(&number);
        }
        self.state = State::Ready;
        self.is_settled = true;
        self.was_ever_ready = true;
    }
}

impl Watch {
    fn update(&mut self, view: &View<'_>, id: PartitionId, wait_ms: u64) -> Progress {
        let number = id.number(view.groups);
        let own = view.peers.replica(view.node, number);
        let leader = view.peers.leader(number).filter(|leader| leader.serves);
        if let Some((own, leader)) = own.zip(leader) {
            self.note_progress(own, leader, view.now);
            if self.current_at.is_some_and(|at| view.now <= at + LAG_MS_MAX) && view.counts(id, own, leader) {
                self.blocked_since = None;
                return Progress::Done;
            }
        }
        let is_catching_up =
            leader.is_some_and(|leader| can_catch_up(id, own, leader)) && !(view.needs_operator)(number);
        if is_catching_up || view.peers.is_loading(view.node, number) {
            self.blocked_since = None;
            return Progress::Behind;
        }
        if view.now < *self.blocked_since.get_or_insert(view.now) + wait_ms {
            Progress::Behind
        } else if own.is_some_and(|own| own.voters.contains(&own.id)) {
            Progress::Done
        } else {
            Progress::Deferred
        }
    }

    fn note_progress(&mut self, own: &ReplicaReport, leader: &ReplicaReport, now: u64) {
        let (index, seen_at) = *self.target.get_or_insert((leader.commit, now));
        if own.applied >= leader.commit {
            self.current_at = Some(now);
            self.target = None;
        } else if own.applied >= index {
            self.current_at = Some(seen_at);
            self.target = Some((leader.commit, now));
        }
    }
}

/// Whether a leader can be expected to bring this node's replica up to date and make it a voter.
fn can_catch_up(id: PartitionId, own: Option<&ReplicaReport>, leader: &ReplicaReport) -> bool {
    let Some(own) = own else { return !leader.corrupt };
    // A restored PDS takes no members until a node has opened it.
    let is_unopened = id == PartitionId::Pds && leader.hosts != Some(true);
    !is_unopened && !own.v3.conflicts.contains(&leader.id)
}

impl View<'_> {
    fn is_assigned(&self, id: PartitionId) -> bool {
        id == PartitionId::Control || self.topology.placement(id).contains(self.node)
    }

    /// Whether commits and elections count this replica, and no longer a lost one of the same node.
    fn counts(&self, id: PartitionId, own: &ReplicaReport, leader: &ReplicaReport) -> bool {
        if !self.topology.placement(id).voters.contains(&self.node) {
            return leader.members().any(|member| member == own.id);
        }
        let spool = id.as_spool().and_then(|number| Some((number, self.topology.spools.by_number.get(&number)?)));
        let mut lists = vec![&leader.voters, &own.voters];
        if let Some((number, spool)) = spool {
            // Until its `numSync` has risen, a grown spool can lose writes with its primary.
            let is_complete = spool.copies.iter().all(|copy| self.peers.live(*copy, id.number(self.groups)).is_some());
            let is_rising = self.topology.pending_sync(number).is_some_and(|sync| spool.copies.len() > sync + 1);
            if is_complete && is_rising && own.id != leader.id {
                return false;
            }
            lists.push(&spool.copies);
        }
        lists.iter().all(|voters| voters.iter().filter(|voter| voter.node() == self.node).eq([&own.id]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Change, Node, NodeReport, ReplicaId};

    /// Node 2 of a cluster with one stream group. Node 1 leads.
    struct Fixture {
        readiness: Readiness,
        leader: ReplicaReport,
        own: Option<ReplicaReport>,
        has_contact: bool,
    }

    fn voter(node: u64) -> ReplicaReport {
        let voters = vec![ReplicaId(1), ReplicaId(2)];
        ReplicaReport { id: ReplicaId(node), leads: node == 1, serves: node == 1, voters, ..ReplicaReport::default() }
    }

    impl Fixture {
        fn new(own: Option<ReplicaReport>) -> Self {
            Self { readiness: Readiness::default(), leader: voter(1), own, has_contact: true }
        }

        fn at(&mut self, now: u64) -> State {
            let node = |id: u64| Node { peer_address: format!("n{id}:4439"), ..Node::default() };
            let mut topology = Topology::default();
            for change in [Change::Init { id: 1, node: node(1), groups: 1 }, Change::Join(node(2))] {
                topology.apply(change).expect("accepted");
            }
            let mut peers = Peers::default();
            for (node, replica) in [(1, Some(self.leader.clone())), (2, self.own.clone())] {
                let replicas = replica.map(|replica| (0, replica)).into_iter().chain([(1, voter(node))]).collect();
                peers.admit(node, 1, Some(NodeReport { replicas, ..NodeReport::default() }), now);
            }
            self.readiness.update(&View {
                node: 2,
                groups: 1,
                topology: &topology,
                peers: &peers,
                control_current_at: self.has_contact.then_some(now),
                has_data_leader: true,
                needs_operator: &|_| false,
                now,
            });
            self.readiness.state()
        }
    }

    #[test]
    fn replacement_is_ready_only_as_a_voter() {
        let mut node = Fixture::new(None);
        assert_eq!([node.at(0), node.at(600_000)], [State::Behind(1); 2]);
        let id = ReplicaId::new(2, 7);
        node.own = Some(ReplicaReport { id, ..voter(2) });
        assert_eq!(node.at(600_100), State::Behind(1));
        node.leader.voters = vec![ReplicaId(1), id];
        assert_eq!(node.at(600_200), State::Behind(1));
        node.own = Some(ReplicaReport { id, voters: node.leader.voters.clone(), ..voter(2) });
        assert_eq!(node.at(600_300), State::Ready);
    }

    #[test]
    fn lag_is_measured_in_time() {
        for (lag_ms, expected) in [(500, State::Ready), (5_000, State::Behind(1))] {
            let mut node = Fixture::new(None);
            for now in (10_000..30_000).step_by(100) {
                node.leader.commit = now;
                node.own = Some(ReplicaReport { applied: now - lag_ms, ..voter(2) });
                node.at(now);
            }
            assert_eq!(node.readiness.state(), expected);
        }
    }

    #[test]
    fn leaderless_partition_is_deferred_until_it_recovers() {
        let mut node = Fixture::new(None);
        node.leader.leads = false;
        assert_eq!([node.at(0), node.at(BLOCKED_MS_AT_START)], [State::Behind(1), State::Ready]);
        node.leader.leads = true;
        assert_eq!(node.at(20_000), State::Behind(1));
        node.own = Some(voter(2));
        assert_eq!(node.at(20_100), State::Ready);
    }

    #[test]
    fn ready_node_catches_up_again_only_after_losing_contact() {
        let mut node = Fixture::new(Some(voter(2)));
        assert_eq!(node.at(0), State::Ready);
        node.leader.commit = 9;
        assert_eq!(node.at(60_000), State::Ready);
        node.has_contact = false;
        assert_eq!(node.at(61_000), State::NoContact);
        node.has_contact = true;
        assert_eq!(node.at(62_000), State::Behind(1));
    }
}
