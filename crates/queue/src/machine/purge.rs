//! Deletes all messages of a queue. Those of a large one are hidden at once, and later records *sweep* them out of
//! their chunks.

use super::{Machine, STEP_MAX};
use crate::chunk::Unswept;
use crate::format::Version;
use crate::queue::{Queue, Stored};
use std::collections::BTreeSet;
use std::mem::take;

// These three decide what a record does, so they are part of the format.
/// A purge of no more messages needs no sweep.
const IMMEDIATE_MESSAGES_MAX: u64 = 4_096;
/// A sweep ends after this many chunks, or after chunks that once held this many messages.
const SWEPT_CHUNKS_MAX: usize = 2_048;
const SWEPT_MESSAGES_MAX: usize = 131_072;

impl Machine {
    /// Returns the number of deleted messages.
    pub(super) fn purge(&mut self, number: u64, clear_dedup: bool) -> u64 {
        let queue = self.edit(number);
        let emptied = Queue::new(Stored { messages: 0, bytes: 0, open: None, ..queue.stored.clone() });
        let mut old = std::mem::replace(queue, emptied);
        queue.retired = take(&mut old.retired);
        queue.rate_limiter = take(&mut old.rate_limiter);
        if !clear_dedup {
            queue.keys = take(&mut old.keys);
            queue.dropped = take(&mut old.dropped);
        }
        self.changed.extend(old.keys.pages.keys().chain(old.dropped.pages.keys()).map(|object| (*object, number)));
        if old.delivery.leases.len() > STEP_MAX {
            self.tokens.forget_acks();
        } else {
            for lease in old.delivery.leases.values() {
                self.tokens.void(lease.delivery);
            }
        }
        let purged = old.stored.messages;
        let is_deferred = self.version >= Version::Five && purged > IMMEDIATE_MESSAGES_MAX;
        if is_deferred {
            let end = self.chunks.by_key.last_key_value().map_or(0, |(key, _)| key + 1);
            self.chunks.purges.0.insert(number, Unswept { keys: 0..end, except: BTreeSet::new() });
        } else {
            let mut keys = old.chunk_keys(&self.chunks);
            keys.extend(old.stored.open);
            for key in keys {
                self.purge_chunk(number, key);
            }
        }
        if let Some(task) = old.stored.moving.filter(|_| clear_dedup || is_deferred) {
            // A move notices only changed chunks, so it starts again.
            self.exports.remove(&task);
        }
        old.discard(&mut self.garbage);
        purged
    }

    fn purge_chunk(&mut self, number: u64, key: u64) {
        self.remove_purged(number, key);
        self.collect_chunk(key);
    }

    fn remove_purged(&mut self, number: u64, key: u64) {
        let remembers_drops = self.remembers_drops(number).is_some();
        let chunk = self.edit_chunk(key);
        let mut purged =
            if remembers_drops { Vec::from_iter(chunk.live().map(|index| key + u64::from(index))) } else { Vec::new() };
        chunk.retain_queues(|queue| queue != number);
        purged.retain(|id| !chunk.is_live((id - key) as usize));
        self.note_dropped(number, &purged);
    }

    pub(super) fn sweep(&mut self) {
        let Some((number, mut unswept)) = self.chunks.purges.0.pop_first() else { return };
        let mut messages = 0;
        for _ in 0..SWEPT_CHUNKS_MAX {
            let Some((&key, chunk)) = self.chunks.by_key.range(unswept.keys.clone()).next() else { return };
            unswept.keys.start = key + 1;
            messages += chunk.len();
            if !unswept.except.remove(&key) && chunk.queues().any(|queue| queue == number) {
                self.purge_chunk(number, key);
            }
            if messages >= SWEPT_MESSAGES_MAX {
                break;
            }
        }
        self.chunks.purges.0.insert(number, unswept);
    }

    /// Sweeps a chunk out of turn if one of its messages is about to enter a purged queue, which would hide it.
    pub(super) fn sweep_before_entry(&mut self, number: u64, key: u64) {
        if self.chunks.purges.hide(number, key) {
            self.remove_purged(number, key);
            self.chunks.purges.0.get_mut(&number).expect("it hides the chunk").except.insert(key);
            self.schedule_compaction(key);
        }
    }
}
