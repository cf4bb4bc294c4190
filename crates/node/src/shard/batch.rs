//! Group commit: one WAL batch at a time for all partitions, and what happens when the WAL is full or fails.

use super::{Now, Output, Pending, ShardCore, Slot, Token, WalFull};
use crate::api::Unavailable;
use highwater_wal::{AppendError, Location};

/// Ticks that proposed writes wait on a full WAL before they fail with an unknown outcome. Five seconds is half of a
/// client's stall timeout.
const FULL_TICKS_MAX: u64 = 50;

/// A batch of this many frames is applied while the disk syncs the next one. For a smaller one, a second pass over the
/// groups and a thread wake-up cost more than that saves.
const OVERLAP_FRAMES_MIN: usize = 256;
/// A batch that fills this fraction of a segment is overlapped in the same way, because the disk is then the
/// bottleneck.
const OVERLAP_SEGMENT_DIVISOR: u64 = 256;

impl<T: Token> ShardCore<T> {
    pub(super) fn submit(&mut self, out: &mut Vec<Output<T>>) {
        // Packets first, so that followers write while this node syncs.
        if !self.staged.is_empty() {
            self.staged.send(&mut self.cluster.outbox);
        }
        if !self.next.frames.is_empty() {
            self.cluster.note_activity();
        }
        self.cluster.flush(out);
        if self.in_flight.is_none() && self.failed.is_none() && !self.next.frames.is_empty() {
            let batch = std::mem::take(&mut self.next);
            self.next.frames.reserve(batch.frames.len());
            out.push(Output::Append(batch.frames.clone()));
            self.in_flight = Some(batch);
            self.in_flight_since = self.ticks;
        }
    }

    pub(super) fn appended(&mut self, result: Result<Vec<Location>, AppendError>, now: Now, out: &mut Vec<Output<T>>) {
        match result {
            Ok(locations) => {
                let bytes: u64 = locations.iter().map(|location| u64::from(location.length)).sum();
                let overlap = locations.len() >= OVERLAP_FRAMES_MIN
                    || bytes >= self.options.wal_segment_bytes / OVERLAP_SEGMENT_DIVISOR;
                if overlap {
                    self.turn_groups(now, out);
                }
                let Some(batch) = self.in_flight.take() else {
                    assert!(self.failed.is_some(), "the WAL completed a batch that was not in flight");
                    return;
                };
                assert_eq!(
                    locations.len(),
                    batch.frames.len(),
                    "the WAL completed another batch than the one in flight"
                );
                self.full = None;
                if overlap {
                    self.submit(out);
                }
                self.persisted(&batch, &locations);
            }
            Err(AppendError::Full { bytes }) => {
                self.aggregates.invalidate_all();
                if self.full.is_none() {
                    tracing::warn!(
                        event = "log_full",
                        bytes,
                        "the WAL is full; writes are rejected until a checkpoint frees space"
                    );
                }
                let since_tick = self.full.map_or(self.ticks, |full| full.since_tick);
                self.full = Some(WalFull { since_tick, resubmitted: false });
            }
            Err(error @ (AppendError::TooLarge { .. } | AppendError::Poisoned(_))) => self.fail(error.to_string(), out),
        }
    }

    pub(super) fn persisted(&mut self, batch: &Pending, locations: &[Location]) {
        let segment = locations.last().map_or(self.segment_newest, |l| l.segment.max(self.segment_newest));
        let rolled = segment != self.segment_newest;
        self.segment_newest = segment;
        let first = locations.first().map(|location| location.segment);
        let bytes = locations.iter().map(|location| u64::from(location.length)).sum();
        self.aggregates.logged(first, bytes, rolled, self.options.checkpoint_bytes);
        let mut rest = locations;
        for (number, submitted) in &batch.submitted {
            let (own, others) = rest.split_at(submitted.frames);
            rest = others;
            let stream = self.id_of(*number).is_streams();
            for location in own {
                self.bulk.logged(location.length.into(), stream);
            }
            if let Some(partition) = self.running_mut(*number) {
                for location in own {
                    partition.checkpoint.logged(*location);
                }
                partition.journal.persisted(submitted, own);
                partition.replication.persisted(submitted.number);
                self.dirty.insert(*number);
            }
        }
    }

    /// Fails the node after the WAL or a worker thread has failed. Writes in flight may or may not be durable.
    pub(super) fn fail(&mut self, reason: String, out: &mut Vec<Output<T>>) {
        if self.failed.is_some() {
            return;
        }
        tracing::error!(event = "node_failed", reason, "the node failed and is shutting down");
        self.abandon_all(&Unavailable::ApplyStopped, out);
        self.in_flight = None;
        self.next = Pending::default();
        self.uncommitted_bytes = 0;
        self.failed = Some(reason.clone());
        self.aggregates.invalidate_all();
        out.push(Output::Failed(reason));
    }

    /// Resubmits the batch that found no space. Only one retry is in flight, or its result could be mistaken for a
    /// later batch's.
    pub(super) fn retry(&mut self, out: &mut Vec<Output<T>>) {
        if let (Some(full), Some(batch)) = (&mut self.full, &self.in_flight)
            && !full.resubmitted
        {
            full.resubmitted = true;
            out.push(Output::Append(batch.frames.clone()));
        }
    }

    /// Reports an unknown outcome to writers that have waited too long on a full WAL. Their entries stay proposed, and
    /// are applied once there is space.
    pub(super) fn give_up_waiting(&mut self, out: &mut Vec<Output<T>>) {
        if self.full.is_none_or(|full| self.ticks - full.since_tick < FULL_TICKS_MAX) {
            return;
        }
        for partition in self.slots.values_mut().filter_map(Slot::running_mut) {
            for waiting in partition.proposals.values_mut() {
                if let Some(response) = waiting.give_up(false) {
                    out.push(response);
                }
            }
        }
    }
}
