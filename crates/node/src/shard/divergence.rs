//! Detects replicas that have diverged: they hold writes which the rest of their group lost.
//!
//! Peers report checksums of their applied entries (their *history*). To *set aside* a replica is to take it out of its
//! group, save its data in `divergent/` for the operator, and rebuild it.

use super::{Output, Partition, ShardCore, Slot, Token};
use crate::api::{Retirement, Unavailable};
use crate::replication::frozen::Frozen;
use crate::runtime::job::{Keep, Task};
use crate::runtime::meta::Meta;
use crate::runtime::partition::Leaving;
use crate::runtime::stores::divergent_name;
use highwater_base::planted::{Bug, active};
use highwater_cluster::divergence::Comparison;
use highwater_cluster::spool::LogEnd;
use highwater_consensus::{Batch, Role};
use std::sync::Arc;

impl<T: Token> ShardCore<T> {
    /// Checks every replica against a node's latest report.
    pub(super) fn compare_histories(&mut self, node: u64) {
        // Skip a PDS replica from before a restore: peers report the restored PDS, so a difference is expected.
        let replaced_pds = self.shared_pds().is_none().then(|| self.pds_number());
        let stores = &self.opener.stores;
        let peers = &self.cluster.peers;
        let mut outvoted = Vec::new();
        for partition in self.slots.values_mut().filter_map(Slot::running_mut) {
            let number = partition.id.0;
            if Some(number) == replaced_pds {
                continue;
            }
            let Some(other) = peers.replica(node, number).filter(|_| partition.leaving.is_none()) else { continue };
            let comparison =
                Comparison { partition: number, spool: stores.id(number).is_spool(), id: partition.replica, peers };
            partition.conflicts.retain(|id| id.node() != node || *id == other.id);
            let own = partition.replication.status();
            let differs = comparison.conflicts_with(&partition.journal.history, other)
                || own.role == Role::Leader && comparison.is_ahead_of_primary(own.term, own.last, other);
            if differs && !partition.conflicts.contains(&other.id) {
                tracing::error!(
                    event = "history_mismatch",
                    group = %partition.owner,
                    node,
                    "this node and another applied different entries, so acknowledged writes may be lost. See docs/operations/divergence.md"
                );
                partition.conflicts.push(other.id);
            }
            if !partition.conflicts.is_empty() && comparison.is_outvoted(&partition.conflicts) {
                outvoted.push(number);
            }
        }
        for number in outvoted {
            self.set_aside(number);
        }
    }

    /// Writes the commit index of idle replicas to the WAL. Otherwise it would be stored only with the next write, and
    /// after a restart the last writes would look unacknowledged: a group that lost them could overwrite them
    /// unnoticed.
    pub(super) fn store_commit_indexes(&mut self) {
        if !self.is_member() || !self.may_write_internal_record() {
            return;
        }
        for partition in self.slots.values_mut().filter_map(Slot::running_mut) {
            let is_due = partition.journal.tick_commit_due(|| partition.replication.base().hard_state.commit);
            if is_due && partition.leaving.is_none() {
                let hard_state = Some(partition.replication.base().hard_state);
                let batch = Batch { number: 0, hard_state, entries: Vec::new() };
                let submitted = partition.journal.frames(batch, &mut self.next.frames);
                self.next.submitted.push((partition.id.0, submitted));
            }
        }
    }

    /// Whether installing this snapshot would drop committed entries that the replica is not about to keep.
    pub(super) fn snapshot_drops_writes(&self, partition: &Partition<T>, snapshot: &Meta) -> bool {
        if partition.replication.holds_lost_writes() || active(Bug::UncheckedHistory) {
            return false;
        }
        // A spool's primary applies the entries that it inherits before they are committed.
        let commit = partition.replication.base().hard_state.commit;
        let mut committed = partition.journal.history.summary();
        committed.retain(|point| point.index <= commit);
        let is_shorter = snapshot.base.index < commit && partition.replication.accepts_snapshot(&snapshot.base);
        is_shorter || snapshot.history().contradicts(&committed)
    }

    /// Whether a replica that is to be removed may hold writes that an election dropped.
    pub(super) fn holds_dropped_writes(&self, number: u32) -> bool {
        let spool = self.spool_of(number);
        spool.zip(self.running(number)).is_some_and(|(spool, partition)| {
            let base = partition.replication.base();
            let lsn = partition.replication.status().last;
            spool.may_lack_writes_of(LogEnd { epoch: base.term, lsn, commit: base.hard_state.commit })
        })
    }

    /// Takes a diverged replica out of its group, and keeps its data for the operator.
    pub(super) fn set_aside(&mut self, number: u32) {
        let Some(partition) = self.running_mut(number) else { return };
        let name =
            divergent_name(partition.owner, partition.journal.history.last().term, partition.replication.status().last);
        tracing::error!(
            event = "replica_diverged",
            group = %partition.owner,
            "this replica has entries that its group lost, and is rebuilt. If it holds data, that is kept in divergent/{name}. See docs/operations/divergence.md"
        );
        self.begin_leaving(number, Retirement::Diverged, Some(name));
    }

    /// Stops a replica's messages. [`Self::continue_leaving`] then stores its whole log and closes it.
    pub(super) fn begin_leaving(&mut self, number: u32, reason: Retirement, keep_as: Option<String>) {
        if let Some(partition) = self.running_mut(number) {
            partition.leaving.get_or_insert(Leaving { reason, keep_as, frozen: false });
        }
        self.cluster.changed();
    }

    pub(super) fn continue_leaving(&mut self, number: u32, out: &mut Vec<Output<T>>) {
        // A frozen replica has applied its whole log by the time it is closed.
        let streams = self.slots.get(&number).and_then(Slot::streams);
        let is_empty = streams.is_some_and(|streams| streams.state.machine.streams() == 0);
        let Some(partition) = self.running_mut(number) else { return };
        let Some(leaving) = &mut partition.leaving else { return };
        if !leaving.frozen {
            // A batch in flight could still replace entries.
            if partition.journal.next == partition.journal.durable {
                leaving.frozen = true;
                partition.replication = Box::new(Frozen::new(partition.replica, &*partition.replication));
                self.abandon(number, &Unavailable::NoLeader { group: number }, out);
                self.dirty.insert(number);
            }
            return;
        }
        let reason = leaving.reason;
        // Groups without streams diverge too, by their elections. Keeping one would report a loss of nothing.
        let keep_as = leaving.keep_as.clone().filter(|_| !is_empty);
        if let Some(pin) = partition.store.pin().filter(|_| !partition.has_unsaved_tail()) {
            let keep = keep_as.map_or(Keep::Nothing, |name| Keep::Checkpoint(Arc::new(pin), name));
            self.close_for(number, Task::Retire { keep }, Some(reason), out);
        }
    }
}
