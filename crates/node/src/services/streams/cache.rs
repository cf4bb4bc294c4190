//! A group's stream metadata cache, and the requests that wait for a cache miss.
//!
//! The state machine and the store keep active streams in memory; the rest are only in the on-disk index. An entry or a
//! query waits here until everything it needs is loaded. An I/O thread does the lookups, one batch per group at a time.
//!
//! Entries are applied in order, so a waiting entry blocks later ones. To hide that latency, their state is prefetched
//! at proposal, while the WAL syncs. Cache contents affect only timing, never results.

use super::Streams;
use super::cache_state::Parked;
use super::machine::{admit, budgeted_bytes, evict, is_stored, lookup, resident_bytes};
use crate::runtime::error::PartitionError;
use crate::runtime::input::{Now, Output};
use highwater_store::{Found, LookupError};

/// Limit on the keys in one lookup. Each costs at least one block read.
const KEYS_MAX: usize = 1_024;

/// Consecutive lookup failures before the group stops, and the backoff step in milliseconds. A transient read error
/// usually clears at once; one that lasts two seconds is treated as permanent.
const FAILURES_MAX: u32 = 5;
const RETRY_MS: u64 = 200;

/// Approximate memory that a dirty record holds until the next checkpoint.
const CHANGED_BYTES: u64 = 256;

impl<T> Streams<T> {
    /// Queues the keys that a query about a path needs. Returns whether the query must wait.
    pub fn must_load(&mut self, path: &str) -> bool {
        let streams = &self.state.machine;
        if streams.is_whole() {
            return false;
        }
        let store = &self.partition.store;
        let missing = streams.missing_at(path, &|key| is_stored(store, key));
        let is_missing = !missing.is_empty();
        self.cache.want(missing);
        is_missing
    }

    /// Queues the keys that a write to a path will need.
    pub fn prefetch(&mut self, path: &str) {
        let store = &self.partition.store;
        self.cache.want(self.state.machine.prefetch_at(path, &|key| is_stored(store, key)));
    }

    /// Queues the keys needed to locate an object's bytes. Returns whether the caller must wait.
    pub fn must_load_object(&mut self, object: u64) -> bool {
        let store = &self.partition.store;
        let stored = |key| is_stored(store, key);
        let is_missing = self.state.machine.misses_object(object, &stored);
        self.cache.want(is_missing.then_some(object));
        is_missing
    }

    /// Starts a lookup of the queued keys, unless one is in flight.
    pub fn begin_load(&mut self, now: Now, out: &mut Vec<Output<T>>) {
        if !self.cache.can_begin_load(now.monotonic) {
            return;
        }
        self.cache.wanted.extend(self.cache.awaited.iter().take(KEYS_MAX));
        let mut keys = Vec::new();
        while keys.len() < KEYS_MAX
            && let Some(key) = self.cache.wanted.pop_first()
        {
            keys.push(key);
        }
        self.cache.loading = true;
        out.push(Output::Load(self.partition.id, lookup(keys, &self.partition.store)));
    }

    /// Takes a lookup's result. An error says why the group must stop.
    pub fn end_load(
        &mut self,
        result: Result<Vec<Found>, LookupError>,
        took_us: u64,
        monotonic: u64,
    ) -> Result<(), PartitionError> {
        self.cache.loading = false;
        self.cache.stats.loads += 1;
        self.cache.stats.loads_us += took_us;
        // Requests that still miss will queue their keys again.
        self.cache.resumed.append(&mut self.cache.parked);
        self.cache.sweep_due |= self.cache.sweep_waits && result.is_ok();
        self.cache.sweep_waits = false;
        match result {
            Ok(found) => {
                self.cache.failures = 0;
                for found in &found {
                    self.cache.wanted.remove(&found.key());
                    self.cache.awaited.remove(&found.key());
                }
                self.cache.has_loaded_for_entry = !self.partition.committed.is_empty();
                admit(&mut self.state.machine, &mut self.partition.store, found)?;
                Ok(())
            }
            Err(LookupError::Io { path, source }) if self.cache.failures < FAILURES_MAX => {
                if self.cache.failures == 0 {
                    let path = path.display();
                    tracing::warn!(event = "index_read_failed", group = %self.partition.owner, %path, error = %source, "cannot read an index; retrying");
                }
                self.cache.not_before = monotonic.saturating_add(RETRY_MS * u64::from(self.cache.failures));
                self.cache.failures += 1;
                Ok(())
            }
            Err(error) => Err(PartitionError::ReadIndex(error)),
        }
    }

    /// Retries the requests that waited for a lookup.
    pub fn resume_parked(&mut self, now: Now, waiters_left: &mut usize, out: &mut Vec<Output<T>>) {
        for parked in self.cache.take_resumed() {
            match parked {
                Parked::Read(pending) => self.answer(pending, now, waiters_left, out),
                Parked::Local(token, request) => self.answer_local(token, request, now, out),
                Parked::Locate(token, object, range) => self.locate_object(token, object, range, out),
                Parked::Woken(waiter) => self.wake_one(waiter, now.wall, out),
                Parked::Expired(waiter) => self.expire_one(waiter, now.wall, out),
            }
        }
    }

    /// Whether an entry needs more than one lookup. Eviction waits for it, or it would have to load records again.
    fn is_loading_entry(&self) -> bool {
        self.cache.has_loaded_for_entry && !self.partition.committed.is_empty()
    }

    /// Evicts the unused streams that are pinned outside the budget. Called every tick.
    pub fn evict_idle(&mut self) {
        if self.resident_bytes() > self.cache.bytes_max && !self.is_loading_entry() {
            self.cache.stats.evictions += self.state.machine.evict_idle(&mut |key| self.partition.store.evict(key));
        }
    }

    /// Evicts streams while the cache is over its budget.
    pub fn evict(&mut self) {
        let fits = budgeted_bytes(&self.state.machine, &self.partition.store) <= self.cache.bytes_max;
        if fits || self.cache.stuck || self.is_loading_entry() {
            return;
        }
        let swept = evict(&mut self.state.machine, &mut self.partition.store, self.cache.bytes_max);
        self.cache.stats.evictions += swept.streams;
        self.cache.evicting |= swept.streams > 0;
        self.cache.scanned_since_eviction =
            if swept.records > 0 { 0 } else { self.cache.scanned_since_eviction + swept.looked_at };
        let records = self.state.machine.resident().records;
        // Two full rounds over the objects, which may get only every other step of the scan.
        self.cache.stuck = self.cache.scanned_since_eviction > 4 * (records + 64);
    }

    /// Records a finished checkpoint, whose records can now be evicted.
    pub fn note_stored(&mut self) {
        self.cache.stuck = false;
        self.cache.evicting = false;
        self.cache.scanned_since_eviction = 0;
    }

    /// Whether eviction needs a checkpoint, or soon will.
    pub fn needs_checkpoint(&self) -> bool {
        let machine = &self.state.machine;
        let bytes_max = self.cache.bytes_max;
        let changed = machine.changed_records();
        let mostly_dirty = self.cache.evicting && changed > machine.resident().streams / 4 * 3;
        // A checkpoint rewrites a changed stream's whole list of chunks, so it must free memory in proportion.
        let pinned_bytes = machine.pinned_bytes();
        let is_short = self.cache.stuck || mostly_dirty || (pinned_bytes > 0 && changed * CHANGED_BYTES > bytes_max);
        is_short && changed * CHANGED_BYTES > bytes_max.max(pinned_bytes) / 8
    }

    /// Approximate memory used by streams and their block locations.
    pub fn resident_bytes(&self) -> u64 {
        resident_bytes(&self.state.machine, &self.partition.store)
    }
}
