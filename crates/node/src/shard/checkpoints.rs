//! Chooses the partition to checkpoint next, so that none keeps old WAL segments from being released.
//!
//! A partition, also called a group, is one replicated log. All partitions of a node share its WAL. A checkpoint moves
//! a partition's applied entries from the WAL into its data files.

use super::{Now, Output, Partition, ShardCore, Slot, Token};
use highwater_base::GroupId;
use highwater_cluster::version::V3;
use highwater_consensus::Batch;
use highwater_store::{CheckpointDone, CheckpointError};

/// Ticks between two searches for deleted data that no checkpoint has freed.
const FREEING_TICKS: u64 = 150;

/// Less deleted data is not worth a checkpoint of its own.
const FREEING_BYTES_MIN: u64 = 1 << 20;

impl<T: Token> ShardCore<T> {
    /// Finds the partitions that have deleted data. Only a checkpoint frees it, and an idle server would make none.
    pub(super) fn plan_freeing(&mut self) {
        if self.ticks.is_multiple_of(FREEING_TICKS) {
            let due =
                self.running_partitions().filter(|partition| partition.store.released_bytes() >= FREEING_BYTES_MIN);
            self.freeing_due = due.map(|partition| partition.id.0).collect();
        }
    }

    fn next_to_free(&mut self, now: Now) -> Option<GroupId> {
        while let Some(number) = self.freeing_due.pop() {
            if self.running(number).is_some_and(|partition| partition.checkpoint.may_begin(now.monotonic)) {
                return Some(GroupId(number));
            }
        }
        None
    }

    /// Begins at most one checkpoint. Of the partitions that have a reason for one, the first reason below wins.
    pub(super) fn begin_checkpoint(&mut self, now: Now, out: &mut Vec<Output<T>>) {
        if self.checkpoint_running.is_some() || self.failed.is_some() {
            return;
        }
        let is_reclaim_due = std::mem::take(&mut self.reclaim_due);
        let (segments_max, logged_bytes_max) = self.bulk.checkpoint_limits(&self.options, self.send_budget);
        let mut due = self.awaited_checkpoint(now);
        if self.is_disk_short() {
            due = due.or_else(|| self.smallest_checkpoint(now));
        } else {
            due = due.or_else(|| self.oldest_segment_holder(segments_max, now));
            due = due.or_else(|| self.largest_log(logged_bytes_max, now));
        }
        due = due.or_else(|| self.service_short_of_memory(now));
        if is_reclaim_due {
            due = due.or_else(|| self.largest_spool_log(now));
        }
        due = due.or_else(|| self.next_to_free(now));
        // Compact only when no other checkpoint is due: releasing the WAL is more urgent.
        let compacting = if due.is_none() { self.compaction_wanted(now) } else { None };
        let Some(id) = due.or(compacting) else { return };
        let compaction_bytes_max = if compacting.is_some() { self.compaction.begun() } else { 0 };
        // Other nodes may install this checkpoint, so it includes entry checksums (the history) only if all support V3.
        let with_history = !self.is_member() || self.routes().topology.supports(V3);
        if let Some(service) = self.slots.get_mut(&id.0).and_then(Slot::service_mut) {
            service.prepare_checkpoint();
            let changes = service.machine().checkpoint();
            out.push(service.partition_mut().begin_checkpoint(changes, compaction_bytes_max, with_history));
            self.checkpoint_running = Some(id.0);
        }
    }

    /// Whether the disk cannot hold another WAL segment. Free space is reported only then.
    fn is_disk_short(&self) -> bool {
        self.wal_free_bytes.is_some()
    }

    /// The partitions that may begin a checkpoint. One whose checkpoint just failed must not trigger the others'.
    fn eligible(&self, now: Now) -> impl Iterator<Item = &Partition<T>> {
        self.running_partitions().filter(move |partition| partition.checkpoint.may_begin(now.monotonic))
    }

    fn eligible_with_log(&self, now: Now) -> impl Iterator<Item = &Partition<T>> {
        self.eligible(now).filter(|partition| partition.checkpoint.logged_bytes > 0)
    }

    /// A partition whose next checkpoint a backup or a peer waits for, or that holds writes which its group lost.
    fn awaited_checkpoint(&self, now: Now) -> Option<GroupId> {
        // A checkpoint saves only applied entries, so it would repeat until all of the lost writes are applied.
        let may_save_tail = |partition: &Partition<T>| {
            let status = partition.replication.status();
            partition.has_unsaved_tail() && status.applied == status.last
        };
        let awaited = self.eligible(now).find(|partition| !partition.pins.is_empty() || may_save_tail(partition))?;
        Some(awaited.id)
    }

    /// On a full disk the smallest checkpoint is the most likely to fit, and it reclaims deleted data.
    fn smallest_checkpoint(&self, now: Now) -> Option<GroupId> {
        let smallest = self.eligible_with_log(now).min_by_key(|partition| partition.store.unmoved_bytes())?;
        Some(smallest.id)
    }

    /// The partition that retains the oldest segment, once the WAL has advanced far enough or is half full.
    fn oldest_segment_holder(&self, segments_max: u64, now: Now) -> Option<GroupId> {
        let holders =
            self.eligible(now).filter_map(|partition| Some((partition.checkpoint.segment_oldest()?, partition.id)));
        let (segment, id) = holders.min()?;
        let span = self.segment_newest.saturating_sub(segment);
        let is_half_full = span * self.options.wal_segment_bytes > self.options.wal_bytes_max / 2;
        (span >= segments_max || self.full.is_some() || is_half_full).then_some(id)
    }

    /// The partition with the most WAL bytes, once the total reaches the threshold.
    fn largest_log(&self, logged_bytes_max: u64, now: Now) -> Option<GroupId> {
        let logged_bytes: u64 = self.eligible(now).map(|partition| partition.checkpoint.logged_bytes).sum();
        if logged_bytes < logged_bytes_max {
            return None;
        }
        let largest = self.eligible_with_log(now).max_by_key(|partition| partition.checkpoint.logged_bytes)?;
        Some(largest.id)
    }

    /// A partition whose service can free memory only after a checkpoint.
    fn service_short_of_memory(&self, now: Now) -> Option<GroupId> {
        let mut ids = self.eligible(now).map(|partition| partition.id);
        ids.find(|id| self.slots[&id.0].service().is_some_and(|service| service.wants_checkpoint()))
    }

    /// The spool (a store of queues) with the most WAL bytes. Its checkpoint frees the space of settled messages.
    fn largest_spool_log(&self, now: Now) -> Option<GroupId> {
        let spools = self.eligible_with_log(now).filter(|partition| self.id_of(partition.id.0).is_spool());
        let largest = spools.max_by_key(|partition| partition.checkpoint.logged_bytes)?;
        Some(largest.id)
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

    /// Rewrites unapplied entries from an old WAL segment to the newest, so that the next checkpoint can release the
    /// old one.
    fn copy_forward(&mut self, number: u32) {
        let full = self.is_disk_short() || self.full.is_some();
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
