//! Changes the state of single messages, and keeps their queues' counts and indexes in step.

use super::{CHUNK, Effect, Machine};
use crate::chunk::{Chunk, Slot};
use crate::details::{Detail, Failure};
use crate::error::Error;
use crate::format::Version;

impl Machine {
    /// The state of a message, if it is in this queue.
    pub(super) fn detail_in(&self, queue: u64, id: u64) -> Option<Detail> {
        self.chunks.detail(id).filter(|detail| detail.queue == queue)
    }

    /// Maps a message ID that callers know to its ID in this spool. The two differ after a move.
    pub(super) fn find_message(&self, number: u64, public_id: u64) -> Result<u64, Error> {
        let mut ids = self.queues[&number].local_ids(public_id);
        ids.find(|id| self.detail_in(number, *id).is_some()).ok_or(Error::MessageNotFound)
    }

    /// Gives a state to a message of this chunk that has none.
    pub(super) fn insert_message(&mut self, key: u64, index: usize, slot: Slot) {
        let id = key + index as u64;
        let now = self.now;
        let chunk = self.edit_chunk(key);
        let range = chunk.range(index);
        let detail = chunk.expand(index, slot.clone());
        self.sweep_before_entry(detail.queue, key);
        let queue = self.edit(detail.queue);
        queue.stored.messages += 1;
        queue.stored.bytes += range.end - range.start;
        match slot {
            Slot::Plain => {
                queue.plain_chunks.insert(key);
            }
            Slot::Delayed(_) => {
                queue.delayed_chunks.insert(key);
                queue.index_delayed(key, id, &detail, now);
            }
            Slot::Detailed(_) => {
                queue.index_detail(id, &detail);
                queue.index(id, &detail, now);
            }
        }
        self.chunks.get_mut(key).set(index, slot);
        // A redriven message can get in front of its group.
        let (queue, chunks) = self.volatile(detail.queue);
        queue.reindex_member(chunks, &detail, id + 1, now);
    }

    /// Removes and returns the state of a message of this chunk, if it has one. Its lease and its chunk stay.
    pub(super) fn remove_message(&mut self, key: u64, index: usize) -> Option<Detail> {
        let id = key + index as u64;
        let chunk = self.edit_chunk(key);
        let slot = chunk.take(index)?;
        let range = chunk.range(index);
        let detail = chunk.expand(index, slot.clone());
        let has_plain = chunk.has_plain();
        let has_delayed = chunk.has_delayed();
        let queue = self.edit(detail.queue);
        queue.stored.messages -= 1;
        queue.stored.bytes -= range.end - range.start;
        queue.delivery.remove(id, &detail);
        match slot {
            Slot::Plain if has_plain => {}
            Slot::Plain => {
                queue.plain_chunks.remove(&key);
            }
            Slot::Delayed(due) => {
                let timers = &mut queue.delivery.delayed_chunks;
                if timers.is_waiting(key, due) {
                    timers.waiting = timers.waiting.saturating_sub(1);
                }
                if !has_delayed {
                    timers.next_due.set(key, None);
                    queue.delayed_chunks.remove(&key);
                }
            }
            Slot::Detailed(_) => queue.unindex_detail(id, &detail),
        }
        Some(detail)
    }

    /// Gives a message another state, or deletes it, and returns the old state. It loses its lease and its
    /// unique key unless it stays deliverable in the same queue.
    pub(super) fn set_state(&mut self, id: u64, new: Option<Detail>) -> Option<Detail> {
        let (key, _, index) = self.chunks.find(id)?;
        let old = self.remove_message(key, index)?;
        let mut follow_up = None;
        if new.as_ref().is_none_or(|new| new.queue != old.queue || new.is_dead()) {
            self.void_lease(id, &old);
            follow_up = self.set_unique_key(key, index, None);
        }
        match new {
            Some(new) => self.insert_message(key, index, Slot::Detailed(new)),
            None => self.collect_chunk(key),
        }
        let now = self.now;
        let (queue, chunks) = self.volatile(old.queue);
        queue.reindex_member(chunks, &old, 0, now);
        if let Some(follow_up) = follow_up {
            self.restart_retention(follow_up);
        }
        Some(old)
    }

    /// As [`Self::set_state`]. If that makes the next message of an ordered group the first, its retention begins again.
    pub(super) fn replace(&mut self, id: u64, new: Option<Detail>) {
        let Some(old) = self.set_state(id, new) else { return };
        if self.version == Version::One || old.is_dead() {
            return;
        }
        let queue = &self.queues[&old.queue];
        let first = queue.ordered_group(&old).and_then(|group| queue.members(group, 0).next());
        if let Some(next) = first.filter(|first| *first > id) {
            self.restart_retention(next);
        }
    }

    pub(super) fn restart_retention(&mut self, id: u64) {
        let detail = self.chunks.detail(id).expect("a pending message exists");
        // Retention is exact to a second, so a shorter wait needs no write.
        if detail.retained_from() + 1_000 < self.meta.time {
            self.set_state(id, Some(Detail { unblocked_at: self.meta.time, ..detail }));
        }
    }

    /// The state of a message once it is dead: in its queue's dead-letter queue, or else where it is.
    pub(super) fn dead_letter(&self, detail: Detail) -> Detail {
        let stored = &self.queues[&detail.queue].stored;
        let failure = Failure { queue: stored.name.clone(), attempts: Some(detail.attempts) };
        let mut dead = Detail {
            failed_in: Some(detail.queue),
            failure: (self.version >= Version::Two).then(|| Box::new(failure)),
            since: self.meta.time,
            not_before: 0,
            unblocked_at: 0,
            expires: None,
            ..detail
        };
        if let Some(target) = stored.settings.dead_letter.as_ref().and_then(|name| self.names.get(name)) {
            dead.queue = *target;
            dead.attempts = 0;
        }
        dead
    }

    /// Whether a chunk takes its queue's next message.
    pub(super) fn is_open(&self, key: u64, chunk: &Chunk) -> bool {
        self.queues.get(&chunk.queue).is_some_and(|queue| queue.stored.open == Some(key))
    }

    /// Deletes a chunk that has no message left and takes no more.
    pub(super) fn collect_chunk(&mut self, key: u64) {
        let Some(chunk) = self.chunks.by_key.get(&key) else { return };
        if self.is_open(key, chunk) {
            return;
        }
        if chunk.has_messages() {
            return self.schedule_compaction(key);
        }
        self.compaction_timers.set(key, None);
        self.chunks.by_key.remove(&key);
        self.mark_chunk_changed(key);
        self.effects.push(Effect::Remove(CHUNK + key));
    }
}
