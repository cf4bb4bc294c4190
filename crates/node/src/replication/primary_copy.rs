//! Implements `Replication` for spools (the replicated logs that store queues), by delegating to the primary-copy
//! protocol in `SpoolCopy`.

use super::order::Order;
use super::{ClusterView, MembershipError, Outgoing, Replication, RolledBack};
use crate::api::Durability;
use bytes::Bytes;
use highwater_base::{Broken, wire};
use highwater_cluster::{ReplicaId, ReplicaReport};
use highwater_consensus::{Base, Entry, RaftStatus, Ready};
use highwater_replica::{Directive, Message, SpoolCopy};

pub(crate) struct PrimaryCopy {
    id: ReplicaId,
    copy: SpoolCopy,
    order: Order,
    /// The election state as of the last report: where the log ends once it is sealed (fenced), and the successor.
    reported: (Option<(u64, u64)>, Option<ReplicaId>),
    has_lost_writes: bool,
}

impl PrimaryCopy {
    pub fn new(id: ReplicaId, copy: SpoolCopy) -> Self {
        Self { id, order: Order::new(copy.status()), copy, reported: (None, None), has_lost_writes: false }
    }
}

impl Replication for PrimaryCopy {
    fn step(&mut self, from: ReplicaId, message: Bytes, has_space: bool) -> Result<(), RolledBack> {
        if let Some(message) =
            wire::decode::<Message>(&message).ok().filter(|message| has_space || !message.has_entries())
        {
            self.copy.step(from, message);
        }
        Ok(())
    }

    fn reconcile(&mut self, cluster: &ClusterView<'_>) {
        let ClusterView { spool: Some(spool), pending_sync, partition, peers, process, lease_end, now, .. } = *cluster
        else {
            return;
        };
        self.has_lost_writes = spool.history.iter().any(|past| past.possible_loss);
        let yielding = cluster.yielding || peers.live(self.id, partition).is_some_and(|own| own.corrupt);
        self.copy.direct(&Directive { spool, pending_sync, partition, peers, process, lease_end, yielding, now });
    }

    fn take_report_due(&mut self) -> bool {
        let ballot = self.copy.ballot();
        let changed = ballot != self.reported;
        self.reported = ballot;
        changed
    }

    fn take_messages(&mut self) -> Vec<Outgoing> {
        let encode = |(to, message): (_, Message)| Outgoing {
            to,
            message: wire::encode_exact(&message),
            tail: Bytes::new(),
            is_append: message.is_append(),
            has_entries: message.has_entries(),
        };
        self.copy.take_messages().into_iter().map(encode).collect()
    }

    fn apply_membership(&mut self, entry: &Entry) -> Result<(), MembershipError> {
        Err(MembershipError::InSpool(entry.index))
    }

    fn durability(&self, index: u64) -> Durability {
        let (synced, of) = self.copy.holders(index);
        Durability { synced: synced as u32, of: of as u32 }
    }

    fn current_term(&self) -> Option<u64> {
        self.copy.serving_epoch()
    }

    fn last_known_term(&self) -> Option<u64> {
        self.copy.last_known_epoch()
    }

    fn accepts_snapshot(&self, snapshot: &Base) -> bool {
        self.copy.accepts_snapshot(snapshot.term, snapshot.index)
    }

    fn propose(&mut self, record: Vec<u8>) -> Option<u64> {
        self.copy.propose(record)
    }

    fn read_index(&mut self, context: u64) -> bool {
        self.copy.read_index(context)
    }

    fn set_time(&mut self, now: u64) {
        self.copy.set_time(now);
    }

    fn tick(&mut self, node_ticks: u64) {
        self.copy.tick_in_phase(node_ticks);
    }

    fn has_ready(&self) -> bool {
        self.copy.has_ready()
    }

    fn ready(&mut self) -> Ready {
        let ready = self.copy.ready();
        self.order.ready(&ready, self.copy.status());
        ready
    }

    fn persisted(&mut self, batch: u64) {
        self.order.persisted(batch);
        self.copy.persisted(batch);
    }

    fn applied(&mut self, index: u64) {
        self.order.applied(index);
        self.copy.applied(index);
    }

    fn status(&self) -> RaftStatus {
        self.copy.status()
    }

    fn exclusive_from(&self) -> u64 {
        self.copy.exclusive_from()
    }

    fn has_lost_writes(&self) -> bool {
        self.has_lost_writes
    }

    fn report(&self) -> ReplicaReport {
        self.copy.report()
    }

    fn base(&self) -> Base {
        self.copy.base()
    }

    fn unapplied(&self) -> Vec<Entry> {
        self.copy.unapplied()
    }

    fn check_invariants(&self) -> Result<(), Broken> {
        self.copy.check_invariants()
    }

    fn needs_snapshot(&self) -> bool {
        self.copy.needs_snapshot()
    }

    fn holds_lost_writes(&self) -> bool {
        self.copy.holds_lost_writes()
    }
}
