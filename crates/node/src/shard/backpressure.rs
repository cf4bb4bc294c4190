//! Admission control for writes: memory, the WAL's size limit and disk space.

use super::{ShardCore, Token};
use crate::api::Unavailable;
use crate::api::config::frame_bytes_max;
use crate::api::pds::Space;
use highwater_queue::Request;

/// An upper bound on the file space for a batch with `bytes` of records, including headers and page padding.
const fn file_bytes_for(bytes: u64) -> u64 {
    bytes + bytes / 64 + 2 * 4_096
}

impl<T: Token> ShardCore<T> {
    /// The error that a write of `bytes` would get now, if any. A write that frees space may use the WAL's reserve,
    /// except the part for locking PDS accounts.
    #[must_use]
    pub fn pressure(&self, bytes: u64, frees_space: bool) -> Option<Unavailable> {
        let left_bytes = if frees_space { self.lock_reserve_bytes() } else { 0 };
        self.pressure_with_reserve(bytes, left_bytes, frees_space)
    }

    /// As [`Self::pressure`], for a write that must leave `left_bytes` more in the WAL.
    fn pressure_with_reserve(&self, bytes: u64, left_bytes: u64, frees_space: bool) -> Option<Unavailable> {
        if self.failed.is_some() {
            return Some(Unavailable::ApplyStopped);
        }
        let is_too_large = bytes > frame_bytes_max(self.options.wal_segment_bytes);
        if is_too_large || self.wal_lacks_space(bytes + left_bytes, frees_space) {
            return Some(Unavailable::WalDiskPressure);
        }
        (self.uncommitted_bytes + bytes > self.options.uncommitted_bytes_max && self.uncommitted_bytes > 0)
            .then_some(Unavailable::RaftUncommittedBackpressure)
    }

    /// Sets the budget for queue sends from the free disk space, so that sends stop while checkpoints and two more WAL
    /// segments still fit. Only a checkpoint frees acked messages, and the WAL's reserve alone is too small to ack a
    /// backlog.
    pub(crate) fn set_disk_free(&mut self, free: u64) {
        let unmoved: u64 = self.running_partitions().map(|partition| partition.store.unmoved_bytes()).sum();
        // A message is in the WAL and in a data file for a while.
        self.send_budget = free.saturating_sub(unmoved + 2 * self.options.wal_segment_bytes) / 2;
        self.reclaim_due = self.send_budget < self.options.wal_segment_bytes;
        // Two thresholds, so that leaderships do not come and go with each WAL segment.
        self.health_state.disk_low =
            self.reclaim_due && (self.health_state.disk_low || self.send_budget < self.options.wal_segment_bytes / 8);
    }

    /// As [`Self::pressure`], for a request to a queue. All but a send may use the WAL's reserve, since they can free space.
    pub(super) fn queue_pressure(&mut self, request: &Request) -> Option<Unavailable> {
        if let Some(bytes) = request.stored_bytes() {
            if bytes > self.send_budget {
                return Some(Unavailable::WalDiskPressure);
            }
            self.send_budget -= bytes;
            return self.pressure(bytes + 256, false);
        }
        match request {
            _ if !request.is_write() => None,
            // Acks must leave enough WAL space for a purge.
            Request::Settle(_) if self.wal_lacks_space(self.reserve_bytes(true) + self.lock_reserve_bytes(), true) => {
                Some(Unavailable::WalDiskPressure)
            }
            _ => self.pressure(1_024, true),
        }
    }

    /// As [`Self::pressure`], for entries of the PDS.
    pub(super) fn pds_pressure(&self, entries: &[Vec<u8>], space: Space) -> Option<Unavailable> {
        let bytes: u64 = entries.iter().map(|entry| entry.len() as u64 + 64).sum();
        let Space::Leaving(reserve) = space else { return self.pressure_with_reserve(bytes, 0, true) };
        if self.wal_lacks_space(bytes + reserve, true) {
            return Some(Unavailable::WalDiskPressure);
        }
        self.pressure(bytes, false)
    }

    /// Whether a follower accepts more entries. It reserves the last of the WAL's space for votes and membership
    /// changes.
    pub(super) fn follower_has_space(&self, bytes: u64) -> bool {
        !self.wal_lacks_space(bytes, bytes < 4_096)
    }

    /// Whether the WAL has no space for another write, however small.
    #[must_use]
    pub fn log_full(&self) -> bool {
        self.wal_lacks_space(0, false)
    }

    /// The largest write that fits into the WAL after those in flight, if disk space is the limit.
    #[must_use]
    pub fn wal_free_bytes(&self) -> Option<u64> {
        let taken = file_bytes_for(self.uncommitted_bytes) + self.reserve_bytes(false);
        self.wal_free_bytes.map(|free_bytes| free_bytes.saturating_sub(taken) / 65 * 64)
    }

    /// Whether the WAL may lack space for the writes in flight plus `bytes`. Such a write is rejected before it is
    /// proposed, so the client gets an error instead of a stall.
    fn wal_lacks_space(&self, bytes: u64, frees_space: bool) -> bool {
        // Keep two segments free for writes already proposed and for internal records. A delete is small, and may use
        // one of them.
        let segments = if frees_space { 1 } else { 2 };
        let over_limit = self.log_bytes() + segments * self.options.wal_segment_bytes > self.options.wal_bytes_max;
        let needed = file_bytes_for(self.uncommitted_bytes + bytes) + self.reserve_bytes(frees_space);
        self.full.is_some() || over_limit || self.wal_free_bytes.is_some_and(|free_bytes| needed > free_bytes)
    }

    /// The part of the last segment that a write must leave free on a full disk. An eighth is reserved for deletes, and
    /// an eighth of that for internal records.
    fn reserve_bytes(&self, frees_space: bool) -> u64 {
        self.options.wal_segment_bytes / if frees_space { 64 } else { 8 }
    }

    /// The part of the reserve that only the PDS may use, so that deletes and acks cannot make an account lock fail.
    fn lock_reserve_bytes(&self) -> u64 {
        if self.slots.contains_key(&self.pds_number()) { self.options.wal_segment_bytes / 32 } else { 0 }
    }

    /// Bytes of the segments that hold what is still needed, as far as is known here.
    fn log_bytes(&self) -> u64 {
        let span = self.segment_oldest().map_or(0, |oldest| self.segment_newest.saturating_sub(oldest) + 1);
        span.saturating_mul(self.options.wal_segment_bytes)
    }

    /// Bytes proposed and not yet applied.
    #[must_use]
    pub fn uncommitted_bytes(&self) -> u64 {
        self.uncommitted_bytes
    }
}
