//! Chooses the partition to checkpoint next, so that none keeps old WAL segments from being released.
//!
//! A partition, also called a group, is one replicated log. All partitions of a node share its WAL. A checkpoint moves
//! a partition's applied entries from the WAL into its data files.

use super::{Now, Output, Partition, ShardCore, Slot, Token};
use highwater_cluster::version::V3;
use highwater_consensus::Batch;
use highwater_store::{CheckpointDone, CheckpointError};

impl<T: Token> ShardCore<T> {
    /// Begins at most one checkpoint. Picks the group that pins the oldest segment if the WAL has advanced far enough
    /// or is half full. Otherwise picks the group with the most WAL bytes, once the total reaches the threshold.
    pub(super) fn begin_checkpoint(&mut self, now: Now, out: &mut Vec<Output<T>>) {
        if self.checkpoint_running.is_some() || self.failed.is_some() {
            return;
        }
        let reclaim = std::mem::take(&mut self.reclaim_due);
        let (segments_max, bytes_max) = self.bulk.checkpoint_limits(&self.options, self.send_budget);
        let ready = || self.running_partitions().filter(|partition| partition.checkpoint.may_begin(now.monotonic));
        let pinning =
            ready().filter_map(|partition| partition.checkpoint.segment_oldest().map(|s| (s, partition.id))).min();
        let pinning = pinning.filter(|(segment, _)| {
            // Set only if the disk cannot hold another segment. `smallest` below handles that case.
            if self.wal_free_bytes.is_some() {
                return false;
            }
            let span = self.segment_newest.saturating_sub(*segment);
            span >= segments_max
                || self.full.is_some()
                || span * self.options.wal_segment_bytes > self.options.wal_bytes_max / 2
        });
        // Count only eligible groups, so that one whose checkpoint just failed does not trigger the others'.
        let logged: u64 = ready().map(|partition| partition.checkpoint.logged_bytes).sum();
        let largest = ready()
            .filter(|partition| partition.checkpoint.logged_bytes > 0)
            .max_by_key(|partition| partition.checkpoint.logged_bytes);
        let due = if logged >= bytes_max { largest.map(|partition| partition.id) } else { None };
        // On a full disk the smallest checkpoint is the most likely to fit, and it reclaims deleted data.
        let smallest = ready()
            .filter(|partition| partition.checkpoint.logged_bytes > 0)
            .min_by_key(|partition| partition.store.unmoved_bytes());
        let due = if self.wal_free_bytes.is_some() { smallest.map(|partition| partition.id) } else { due };
        let needs_memory = || {
            ready()
                .find(|partition| {
                    self.slots[&partition.id.0].service().is_some_and(|service| service.wants_checkpoint())
                })
                .map(|partition| partition.id)
        };
        // An unsaved tail is writes that this replica holds but its group lost. A checkpoint saves them for the
        // operator. It holds only applied entries, so wait until the whole log is applied, or it would repeat forever.
        let may_save_tail = |partition: &Partition<T>| {
            let status = partition.replication.status();
            partition.has_unsaved_tail() && status.applied == status.last
        };
        // `pins` are callers, such as backups, that wait for a new checkpoint to copy.
        let urgent = ready()
            .find(|partition| !partition.pins.is_empty() || may_save_tail(partition))
            .map(|partition| partition.id)
            .or(pinning.map(|(_, id)| id))
            .or(due)
            .or_else(needs_memory)
            .or_else(|| {
                let spools = reclaim
                    .then(ready)?
                    .filter(|partition| self.id_of(partition.id.0).is_spool() && partition.checkpoint.logged_bytes > 0);
                spools.max_by_key(|partition| partition.checkpoint.logged_bytes).map(|partition| partition.id)
            });
        // Compact only when no other checkpoint is due: releasing the WAL is more urgent.
        let compacting = if urgent.is_none() { self.compaction_wanted(now) } else { None };
        let Some(id) = urgent.or(compacting) else { return };
        let bytes_max = if compacting.is_some() { self.compaction.begun() } else { 0 };
        // Other nodes may install this checkpoint, so it includes entry checksums (the history) only if all support V3.
        let with_history = self.is_member() && self.routes().topology.supports(V3);
        if let Some(service) = self.slots.get_mut(&id.0).and_then(Slot::service_mut) {
            let changes = service.machine().checkpoint();
            out.push(service.partition_mut().begin_checkpoint(changes, bytes_max, with_history));
            self.checkpoint_running = Some(id.0);
        }
    }

    /// Stops a group that can never checkpoint again because of corruption, before it makes the WAL fill up.
    fn stop_if_checkpoint_impossible(&mut self, number: u32, out: &mut Vec<Output<T>>) {
        let newest = self.segment_newest;
        let options = &self.options;
        let Some(group) = self.running(number) else { return };
        let pinned = group.checkpoint.segment_oldest().map_or(0, |oldest| newest.saturating_sub(oldest));
        let blocks_wal = pinned.saturating_mul(options.wal_segment_bytes) > options.wal_bytes_max / 2;
        if let Some(reason) = group.checkpoint.stop_reason(blocks_wal) {
            self.stop(number, reason, out);
        }
    }

    pub(super) fn checkpointed(
        &mut self,
        number: u32,
        result: Result<CheckpointDone, CheckpointError>,
        now: Now,
        out: &mut Vec<Output<T>>,
    ) {
        self.checkpoint_running = None;
        self.compaction.ended(&self.options, now, &result);
        // The checkpointed records can now be evicted.
        self.dirty.insert(number);
        if let Some(service) = self.slots.get_mut(&number).and_then(Slot::service_mut) {
            if result.is_ok() {
                service.checkpointed();
            }
            service.partition_mut().end_checkpoint(result, now.monotonic, out);
        }
        self.stop_if_checkpoint_impossible(number, out);
        self.copy_forward(number);
        self.retry(out);
    }

    /// Rewrites uncommitted entries from an old WAL segment to the newest, so that the next checkpoint can release the
    /// old one.
    fn copy_forward(&mut self, number: u32) {
        let full = self.wal_free_bytes.is_some() || self.full.is_some();
        let Some(partition) = self.slots.get_mut(&number).and_then(Slot::running_mut) else { return };
        let journal = &mut partition.journal;
        let segment_bytes = self.options.wal_segment_bytes;
        let bytes: u64 = journal.unapplied().iter().map(|stored| u64::from(stored.location.length)).sum();
        // The segment must be so old that the rewritten entries do not immediately need rewriting again.
        let old = |segment: u64| segment + 2 + 2 * bytes / segment_bytes <= self.segment_newest;
        if !full
            && partition.leaving.is_none()
            && journal.next == journal.durable
            && journal.unapplied().front().is_some_and(|first| old(first.location.segment))
        {
            let batch = Batch { number: 0, hard_state: None, entries: partition.replication.unapplied() };
            let submitted = journal.frames(batch, &mut self.next.frames);
            self.next.submitted.push((number, submitted));
        }
    }
}
