//! A `Replication` stub for a replica that has left its group. It sends nothing and only applies the rest of its log,
//! committed or not, so that one checkpoint holds all its data.

use super::{ClusterView, MembershipError, Outgoing, Replication, RolledBack};
use crate::api::Durability;
use bytes::Bytes;
use highwater_cluster::{ReplicaId, ReplicaReport};
use highwater_consensus::{Base, Entry, RaftStatus, Ready, Role};

pub(crate) struct Frozen {
    id: ReplicaId,
    base: Base,
    unapplied: Vec<Entry>,
    /// Whether `unapplied` was handed out to be applied.
    delivered: bool,
}

impl Frozen {
    /// Takes over from a replica whose entries are all durable.
    pub fn new(id: ReplicaId, replica: &dyn Replication) -> Self {
        let base = replica.base();
        let unapplied = replica.unapplied();
        let is_gapless = (base.index + 1..).zip(&unapplied).all(|(index, entry)| entry.index == index);
        assert!(is_gapless, "the checkpoint that replaces the log must get every entry");
        Self { id, base, unapplied, delivered: false }
    }
}

impl Replication for Frozen {
    fn propose(&mut self, _: Vec<u8>) -> Option<u64> {
        None
    }

    fn read_index(&mut self, _: u64) -> bool {
        false
    }

    fn step(&mut self, _: ReplicaId, _: Bytes, _: bool) -> Result<(), RolledBack> {
        Ok(())
    }

    fn tick(&mut self, _: u64) {}

    fn reconcile(&mut self, _: &ClusterView<'_>) {}

    fn has_ready(&self) -> bool {
        !self.delivered
    }

    fn ready(&mut self) -> Ready {
        let committed = if self.delivered { Vec::new() } else { self.unapplied.clone() };
        self.delivered = true;
        Ready { committed, ..Ready::default() }
    }

    fn take_messages(&mut self) -> Vec<Outgoing> {
        Vec::new()
    }

    fn persisted(&mut self, _: u64) {}

    fn apply_membership(&mut self, _: &Entry) -> Result<(), MembershipError> {
        Ok(())
    }

    fn applied(&mut self, index: u64) {
        assert!(index > self.base.index, "the applied position must increase");
        if let Some(entry) = self.unapplied.iter().find(|entry| entry.index == index) {
            self.base.index = entry.index;
            self.base.term = entry.term;
        }
        self.unapplied.retain(|entry| entry.index > index);
    }

    fn status(&self) -> RaftStatus {
        let last = self.base.index + self.unapplied.len() as u64;
        let term = self.base.hard_state.term;
        RaftStatus { role: Role::Follower, leader: None, term, commit: last, applied: self.base.index, last }
    }

    fn current_term(&self) -> Option<u64> {
        None
    }

    fn durability(&self, _: u64) -> Durability {
        Durability { synced: 1, of: 1 }
    }

    fn report(&self) -> ReplicaReport {
        ReplicaReport { id: self.id, ..ReplicaReport::default() }
    }

    fn base(&self) -> Base {
        self.base.clone()
    }

    fn unapplied(&self) -> Vec<Entry> {
        self.unapplied.clone()
    }

    fn needs_snapshot(&self) -> bool {
        false
    }

    fn holds_lost_writes(&self) -> bool {
        true
    }

    fn accepts_snapshot(&self, _: &Base) -> bool {
        false
    }
}
