//! Chooses the next membership change or leadership transfer that moves a Raft group to its placement, which is the set
//! of nodes that should hold it. Each leader decides for its own group.

use crate::health::Fitness;
use crate::peers::Peers;
use crate::report::{ReplicaId, ReplicaReport};
use crate::topology::Placement;

/// What a leader does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Add a learner, or demote a voter.
    Learner(ReplicaId),
    /// Make a learner a voter.
    Promote(ReplicaId),
    /// Remove a member.
    Remove(ReplicaId),
    /// Transfer the leadership.
    HandOver(ReplicaId),
}

/// What a leader knows.
pub struct Leader<'a> {
    /// The partition.
    pub partition: u32,
    /// The leader's own state.
    pub own: &'a ReplicaReport,
    /// Where the group should be. If that is not known it is empty, and the only possible step is a leadership
    /// transfer.
    pub placement: &'a Placement,
    /// All nodes.
    pub peers: &'a Peers,
    /// Whether a member holds everything that was committed a moment ago.
    pub caught_up: &'a dyn Fn(ReplicaId) -> bool,
    /// Whether this node should give up its leaderships.
    pub yielding: bool,
    /// Monotonic milliseconds.
    pub now: u64,
}

impl Leader<'_> {
    /// The next step, if the group is not where it should be.
    #[must_use]
    pub fn next_step(&self) -> Option<Step> {
        let successor = self.successor();
        if (self.yielding || self.own.corrupt) && successor.is_some() {
            return successor.map(Step::HandOver);
        }
        let first = *self.placement.voters.first()?;
        let preferred = |to: &ReplicaId| {
            let returns = to.node() == first && self.peers.fitness(first) == Fitness::Fit;
            returns || !self.placement.voters.contains(&self.own.id.node())
        };
        self.change().or(successor.filter(preferred).map(Step::HandOver))
    }

    fn change(&self) -> Option<Step> {
        let Self { own, placement, .. } = self;
        let hosted = |node: u64| self.peers.replica(node, self.partition).map(|replica| replica.id);
        let replaced = |id: &ReplicaId| *id != own.id && hosted(id.node()).is_some_and(|now| now != *id);
        let unwanted = own.learners.iter().copied().find(|id| !placement.contains(id.node()));
        if let Some(id) = own.members().find(replaced).or(unwanted) {
            return Some(Step::Remove(id));
        }
        if let Some(id) = placement.nodes().filter_map(hosted).find(|id| own.members().all(|member| member != *id)) {
            return Some(Step::Learner(id));
        }
        let votes = |id: &ReplicaId| placement.voters.contains(&id.node());
        if let Some(id) = own.learners.iter().copied().find(|id| votes(id) && self.healthy(*id)) {
            return Some(Step::Promote(id));
        }
        // A voter leaves only after its replacement votes, and only if the remaining voters still have a live majority.
        if own.voters.len() <= placement.voters.len() {
            return None;
        }
        let surplus = own.voters.iter().copied().filter(|id| !votes(id) && *id != own.id);
        let id = surplus.min_by_key(|id| self.healthy(*id))?;
        let staying = own.voters.iter().filter(|voter| **voter != id && self.healthy(**voter)).count();
        (staying > (own.voters.len() - 1) / 2).then_some(Step::Learner(id))
    }

    fn healthy(&self, id: ReplicaId) -> bool {
        id == self.own.id || self.peers.live(id, self.partition).is_some() && (self.caught_up)(id)
    }

    /// The fittest other voter that can lead, and of those the most preferred.
    fn successor(&self) -> Option<ReplicaId> {
        let Self { own, peers, .. } = *self;
        let mut nodes = self.placement.voters.clone();
        if self.yielding {
            nodes.extend(own.voters.iter().map(|id| id.node()));
        }
        nodes
            .into_iter()
            .filter(|node| peers.may_take_over(own.id.node(), *node, self.now))
            .filter_map(|node| peers.replica(node, self.partition))
            // A replica ignores a transfer until it has applied its own promotion.
            .filter(|other| !other.corrupt && other.voters == own.voters)
            .map(|other| other.id)
            .filter(|id| *id != own.id && own.voters.contains(id) && self.healthy(*id))
            .min_by_key(|id| peers.fitness(id.node()))
    }
}
