//! Implements `Replication` with Raft, for stream groups, the control group and the PDS. A *handover* is a leadership
//! transfer.

use super::order::Order;
use super::staging::PAYLOAD_BYTES_MIN;
use super::{ClusterView, LARGE_ENTRY_BYTES, MembershipError, Outgoing, Replication, RolledBack};
use crate::api::Durability;
use bytes::Bytes;
use highwater_base::{Broken, NodeId};
use highwater_cluster::membership::{Leader, Step};
use highwater_cluster::{Placement, ReplicaId, ReplicaReport};
use highwater_consensus::{Base, Entry, Group, MembershipChange, Message, RaftStatus, Ready, Role, StepError};
use std::collections::VecDeque;

/// Ticks that a handover waits for proposals in flight.
const DRAIN_TICKS: u64 = 10;

/// Ticks before a failed handover is tried again. Writes wait during each attempt.
const HANDOVER_RETRY_TICKS: u64 = 100;

/// The same delay on a node that is impaired or shutting down, where remaining leader costs more than another attempt.
const YIELD_RETRY_TICKS: u64 = 25;

pub(crate) struct Raft {
    id: ReplicaId,
    group: Group,
    outbox: Vec<Message>,
    /// Messages that must not be sent until the batch with this number is durable.
    held: VecDeque<(u64, Message)>,
    order: Order,
    ticks: u64,
    commit_at_tick: u64,
    /// The commit index one tick earlier. A member that holds it counts as caught up.
    caught_up_index: u64,
    /// The next leader. Proposals stop first, so that none has an unknown outcome.
    successor: Option<NodeId>,
    /// When the last handover began.
    handover_term: u64,
    handover_tick: u64,
}

impl Raft {
    pub fn new(id: ReplicaId, mut group: Group) -> Self {
        if group.voters() == [NodeId(id.0)] {
            group.campaign();
        }
        let commit = group.status().commit;
        let order = Order::new(group.status());
        Self {
            id,
            group,
            outbox: Vec::new(),
            held: VecDeque::new(),
            order,
            ticks: 0,
            commit_at_tick: commit,
            caught_up_index: commit,
            successor: None,
            handover_term: 0,
            handover_tick: 0,
        }
    }

    /// Transfers the leadership once the proposals in flight are applied, or after `DRAIN_TICKS`.
    fn hand_over(&mut self) {
        let Some(successor) = self.successor else { return };
        let status = self.group.status();
        let drained = status.applied == status.last || status.role != Role::Leader;
        if drained || self.ticks >= self.handover_tick + DRAIN_TICKS {
            self.successor = None;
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

    fn step(&mut self, from: ReplicaId, message: Bytes, has_space: bool) -> Result<(), RolledBack> {
        let Ok(message) = Message::decode(message) else { return Ok(()) };
        if message.from().0 != from.0 || !has_space && message.has_entries() {
            return Ok(());
        }
        match self.group.step(message) {
            Err(StepError::CommitBeyondLog { .. }) => return Err(RolledBack),
            Err(error) => tracing::debug!(node = from.node(), %error, "ignored a Raft message"),
            Ok(()) => {}
        }
        Ok(())
    }

    fn tick(&mut self, node_ticks: u64) {
        self.ticks += 1;
        self.caught_up_index = self.commit_at_tick;
        self.commit_at_tick = self.group.status().commit;
        self.group.tick_in_phase(node_ticks);
        self.hand_over();
    }

    fn delay_timeout(&mut self) {
        self.group.delay_timeout();
    }

    fn is_sending_large(&self, to: ReplicaId) -> bool {
        self.group.is_sending(NodeId(to.0), LARGE_ENTRY_BYTES)
    }

    fn hold_large_catch_up(&mut self, is_held: bool) {
        self.group.limit_catch_up(if is_held { LARGE_ENTRY_BYTES as u64 } else { u64::MAX });
    }

    fn unreachable(&mut self, node: u64) {
        for id in self.report().members().filter(|id| id.node() == node) {
            self.group.unreachable(NodeId(id.0));
        }
    }

    fn reconcile(&mut self, cluster: &ClusterView<'_>) {
        let ClusterView { partition, placement, peers, yielding, now, .. } = *cluster;
        let RaftStatus { role, term, .. } = self.group.status();
        let Some(own) = peers.live(self.id, partition).filter(|_| role == Role::Leader && self.successor.is_none())
        else {
            return;
        };
        // A leader whose disk hangs may never apply its first entry, but must still be able to hand over.
        let unknown = Placement::default();
        let placement = if self.current_term().is_some() { placement } else { &unknown };
        let retry_ticks = if yielding { YIELD_RETRY_TICKS } else { HANDOVER_RETRY_TICKS };
        let caught_up = |id: ReplicaId| self.group.matched(NodeId(id.0)) >= self.caught_up_index;
        let leader = Leader { partition, own, placement, peers, caught_up: &caught_up, yielding, now };
        let may_hand_over = self.handover_term != term || self.ticks >= self.handover_tick + retry_ticks;
        let change = match leader.next_step() {
            Some(Step::Learner(id)) => MembershipChange::Learner(NodeId(id.0)),
            Some(Step::Promote(id)) => MembershipChange::Voter(NodeId(id.0)),
            Some(Step::Remove(id)) => MembershipChange::Remove(NodeId(id.0)),
            Some(Step::HandOver(id)) if may_hand_over => {
                self.successor = Some(NodeId(id.0));
                self.handover_term = term;
                self.handover_tick = self.ticks;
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
        self.order.ready(&ready, self.group.status());
        self.outbox.append(&mut ready.messages);
        self.held.extend(ready.messages_persisted.drain(..).map(|message| (self.order.batch(), message)));
        // Held messages accumulate while the disk is full. Drop the oldest, since Raft tolerates message loss.
        self.held.drain(..self.held.len().saturating_sub(1_024));
        ready
    }

    fn take_messages(&mut self) -> Vec<Outgoing> {
        let encode = |message: Message| {
            let (head, tail) = message.encode_sharing(PAYLOAD_BYTES_MIN)?;
            Some(Outgoing {
                to: ReplicaId(message.to().0),
                message: head,
                tail,
                is_append: message.is_append(),
                has_entries: message.has_entries(),
            })
        };
        self.outbox.drain(..).filter_map(encode).collect()
    }

    fn persisted(&mut self, batch: u64) {
        self.order.persisted(batch);
        self.group.persisted(batch);
        while let Some((_, message)) = self.held.pop_front_if(|(number, _)| *number <= batch) {
            self.outbox.push(message);
        }
    }

    fn apply_membership(&mut self, entry: &Entry) -> Result<(), MembershipError> {
        self.group.apply_membership(entry).map_err(MembershipError::Rejected)
    }

    fn applied(&mut self, index: u64) {
        self.order.applied(index);
        self.group.applied(index);
        self.hand_over();
    }

    fn status(&self) -> RaftStatus {
        self.group.status()
    }

    fn current_term(&self) -> Option<u64> {
        self.group.applied_own_term()
    }

    fn durability(&self, index: u64) -> Durability {
        Durability { synced: self.group.voters_persisted(index), of: self.group.voters().len() as u32 }
    }

    fn report(&self) -> ReplicaReport {
        let ids = |list: &[NodeId]| list.iter().map(|id| ReplicaId(id.0)).collect();
        let members = self.group.conf_state();
        let RaftStatus { role, term, commit, applied, .. } = self.group.status();
        ReplicaReport {
            id: self.id,
            term,
            leads: role == Role::Leader,
            commit,
            applied,
            voters: ids(&members.voters),
            learners: ids(&members.learners),
            ..ReplicaReport::default()
        }
    }

    fn base(&self) -> Base {
        self.group.base()
    }

    fn unapplied(&self) -> Vec<Entry> {
        self.group.unapplied()
    }

    fn check_invariants(&self) -> Result<(), Broken> {
        self.group.check_invariants()
    }

    fn needs_snapshot(&self) -> bool {
        self.group.needs_snapshot()
    }

    fn accepts_snapshot(&self, snapshot: &Base) -> bool {
        let accepts = self.group.accepts_snapshot(snapshot.index, snapshot.term);
        assert!(!accepts || snapshot.index > self.order.commit(), "a snapshot never replaces a later committed entry");
        accepts
    }
}
