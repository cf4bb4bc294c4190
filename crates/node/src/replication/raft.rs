//! Replication by Raft, for streams and the control group.

use super::{Replication, RolledBack, Surroundings};
use crate::api::Durability;
use bytes::Bytes;
use highwater_base::NodeId;
use highwater_cluster::membership::{Leader, Step};
use highwater_cluster::{Placement, ReplicaId, ReplicaReport};
use highwater_consensus::{Base, Entry, Group, MembershipChange, Message, Ready, Role, Standing, StepError};
use std::collections::VecDeque;

/// Ticks that a handover waits for proposals in flight.
const DRAIN_TICKS: u64 = 10;

/// Ticks before a failed handover is tried again. Writes wait during each attempt.
const HANDOVER_RETRY_TICKS: u64 = 100;

/// The same on a node that is impaired or shutting down, where staying costs more than another attempt.
const YIELD_RETRY_TICKS: u64 = 25;

pub(crate) struct Raft {
    id: ReplicaId,
    group: Group,
    outbox: Vec<Message>,
    /// Messages that wait for the batch with this number.
    held: VecDeque<(u64, Message)>,
    batch_latest: u64,
    ticks: u64,
    /// The commit index at the last two ticks, the older first.
    commits: [u64; 2],
    /// The next leader. Proposals stop first, so that none has an unknown outcome.
    successor: Option<NodeId>,
    /// Term and tick of the last handover.
    handover: (u64, u64),
}

impl Raft {
    pub fn new(id: ReplicaId, mut group: Group) -> Self {
        if group.voters() == [NodeId(id.0)] {
            group.campaign();
        }
        let (outbox, held, commits) = (Vec::new(), VecDeque::new(), [group.standing().commit; 2]);
        Self { id, group, outbox, held, batch_latest: 0, ticks: 0, commits, successor: None, handover: (0, 0) }
    }

    fn hand_over(&mut self) {
        let drained = |standing: Standing| standing.applied == standing.last || standing.role != Role::Leader;
        let due = |_: &mut NodeId| drained(self.group.standing()) || self.ticks >= self.handover.1 + DRAIN_TICKS;
        if let Some(successor) = self.successor.take_if(due) {
            self.group.transfer_leadership(successor);
        }
    }
}

impl Replication for Raft {
    fn propose(&mut self, record: Vec<u8>) -> Option<u64> {
        if self.successor.is_some() {
            return None;
        }
        self.group.propose(record).ok().map(|(_, index)| index)
    }

    fn read_index(&mut self, context: u64) -> bool {
        self.group.read_index(context).is_ok()
    }

    fn step(&mut self, from: ReplicaId, message: Bytes, has_room: bool) -> Result<(), RolledBack> {
        let wanted = |message: &Message| message.from().0 == from.0 && (has_room || !message.has_entries());
        match Message::decode(message).ok().filter(wanted).map(|message| self.group.step(message)) {
            Some(Err(StepError::CommitBeyondLog { .. })) => return Err(RolledBack),
            Some(Err(error)) => tracing::debug!(node = from.node(), %error, "ignored a Raft message"),
            Some(Ok(())) | None => {}
        }
        Ok(())
    }

    fn tick(&mut self) {
        self.ticks += 1;
        self.commits = [self.commits[1], self.group.standing().commit];
        self.group.tick();
        self.hand_over();
    }

    fn unreachable(&mut self, node: u64) {
        self.report().members().filter(|id| id.node() == node).for_each(|id| self.group.unreachable(NodeId(id.0)));
    }

    fn reconcile(&mut self, cluster: &Surroundings<'_>) {
        let Surroundings { partition, placement, peers, yielding, now, .. } = *cluster;
        let Standing { role, term, .. } = self.group.standing();
        let Some(own) = peers.live(self.id, partition).filter(|_| role == Role::Leader && self.successor.is_none())
        else {
            return;
        };
        // A leader whose disk hangs may never apply its first entry, and must give way all the same.
        let unknown = Placement::default();
        let placement = if self.current_term().is_some() { placement } else { &unknown };
        let retry_ticks = if yielding { YIELD_RETRY_TICKS } else { HANDOVER_RETRY_TICKS };
        let caught_up = |id: ReplicaId| self.group.matched(NodeId(id.0)) >= self.commits[0];
        let change =
            match (Leader { partition, own, placement, peers, caught_up: &caught_up, yielding, now }).next_step() {
                Some(Step::Learner(id)) => MembershipChange::Learner(NodeId(id.0)),
                Some(Step::Promote(id)) => MembershipChange::Voter(NodeId(id.0)),
                Some(Step::Remove(id)) => MembershipChange::Remove(NodeId(id.0)),
                Some(Step::HandOver(id)) if self.handover.0 != term || self.ticks >= self.handover.1 + retry_ticks => {
                    (self.successor, self.handover) = (Some(NodeId(id.0)), (term, self.ticks));
                    return self.hand_over();
                }
                Some(Step::HandOver(_)) | None => return,
            };
        if self.group.propose_membership(change).is_ok() {
            tracing::debug!(event = "membership_change", group = partition, ?change, "proposed a membership change");
        }
    }

    fn has_ready(&self) -> bool {
        self.group.has_ready()
    }

    fn ready(&mut self) -> Ready {
        let mut ready = self.group.ready();
        self.batch_latest = ready.batch.as_ref().map_or(self.batch_latest, |batch| batch.number);
        self.outbox.append(&mut ready.messages);
        self.held.extend(ready.messages_persisted.drain(..).map(|message| (self.batch_latest, message)));
        // While the disk is full nothing leaves. Raft tolerates the loss of the oldest.
        self.held.drain(..self.held.len().saturating_sub(1_024));
        ready
    }

    fn take_messages(&mut self) -> Vec<(ReplicaId, Vec<u8>)> {
        self.outbox.drain(..).filter_map(|message| Some((ReplicaId(message.to().0), message.encode()?))).collect()
    }

    fn persisted(&mut self, batch: u64) {
        self.group.persisted(batch);
        while let Some((_, message)) = self.held.pop_front_if(|(number, _)| *number <= batch) {
            self.outbox.push(message);
        }
    }

    fn apply_membership(&mut self, entry: &Entry) -> Result<(), String> {
        self.group.apply_membership(entry)
    }

    fn applied(&mut self, index: u64) {
        self.group.applied(index);
        self.hand_over();
    }

    fn standing(&self) -> Standing {
        self.group.standing()
    }

    fn current_term(&self) -> Option<u64> {
        self.group.applied_own_term()
    }

    fn durability(&self, index: u64) -> Durability {
        Durability { synced: self.group.voters_persisted(index), of: self.group.voters().len() as u32 }
    }

    fn report(&self) -> ReplicaReport {
        let ids = |list: &[NodeId]| list.iter().map(|id| ReplicaId(id.0)).collect();
        let (members, Standing { role, term, commit, applied, .. }) = (self.group.conf_state(), self.group.standing());
        let (voters, learners, leads) = (ids(&members.voters), ids(&members.learners), role == Role::Leader);
        ReplicaReport { id: self.id, term, leads, commit, applied, voters, learners, ..ReplicaReport::default() }
    }

    fn base(&self) -> Base {
        self.group.base()
    }

    fn unapplied(&self) -> Vec<Entry> {
        self.group.unapplied()
    }

    fn needs_snapshot(&self) -> bool {
        self.group.needs_snapshot()
    }

    fn accepts_snapshot(&self, snapshot: &Base) -> bool {
        self.group.accepts_snapshot(snapshot.index, snapshot.term)
    }
}
