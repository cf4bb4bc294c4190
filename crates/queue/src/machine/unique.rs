//! Keeps the unique keys of pending messages, and merges sends into them. `merging` has the rules.

use super::Machine;
use crate::delivery::Hold;
use crate::details::Detail;
use crate::format::Version;
use crate::hashing::Hash;
use crate::message::Item;
use crate::queue::Queue;

/// The pending messages of a key that one send examines. A key has more than two only with several sources.
const EXAMINED_MAX: usize = 256;

impl Machine {
    /// From now on, any message that is stored so far counts as possibly delivered.
    pub(super) fn forget_deliveries(&mut self, number: u64) {
        let next_id = self.next_id(&self.queues[&number]);
        self.volatile(number).0.deliveries_known_from = next_id;
    }

    pub(super) fn forget_all_deliveries(&mut self) {
        for number in Vec::from_iter(self.queues.keys().copied()) {
            self.forget_deliveries(number);
        }
    }

    /// No later message of the queue has a lower ID.
    pub(super) fn next_id(&self, queue: &Queue) -> u64 {
        let in_open_chunk = queue.stored.open.map(|key| key + self.chunks.by_key[&key].len() as u64);
        in_open_chunk.unwrap_or(self.meta.last_id + 1)
    }

    /// Tells the replicas which holders may have been delivered. A message that is delivered between now and the
    /// record's turn starts after the job's commit, so it covers the job.
    pub(super) fn note_delivered_holders(&self, number: u64, items: &mut [Item]) {
        if self.write_version() < Version::Six {
            return;
        }
        let queue = &self.queues[&number];
        for item in items.iter_mut().filter(|item| item.origin.is_some() || item.merging.is_some()) {
            let Some(key) = item.unique_key else { continue };
            let merging = item.merging.get_or_insert_default();
            let holder = queue.unique.ids_from(&key, 0).next().filter(|id| self.may_be_delivered(queue, *id));
            // Lost acks bring back the follow-ups that ran after them too.
            let brought_back = if self.has_lost_writes { queue.deliveries_known_from.saturating_sub(1) } else { 0 };
            merging.delivered_up_to = holder.unwrap_or(0).max(brought_back);
        }
    }

    fn may_be_delivered(&self, queue: &Queue, id: u64) -> bool {
        let lease = queue.delivery.leases.get(&id);
        // Before version 6 a holder's commit is not stored, so it may be undone.
        self.version < Version::Six
            || id < queue.deliveries_known_from
            || lease.is_some_and(|lease| lease.deliveries > 0 || lease.hold != Hold::Lapsed)
            || self.chunks.detail(id).is_none_or(|detail| detail.has_returned())
    }

    /// The pending message that a send is merged into.
    pub(super) fn merge_target(&self, queue: &Queue, item: &Item) -> Option<u64> {
        let mut pending = queue.unique.ids_from(item.unique_key.as_ref()?, 0);
        let Some(merging) = &item.merging else { return pending.next() };
        let own = item.commit();
        pending.take(EXAMINED_MAX).find(|id| {
            let (_, chunk, index) = self.chunks.find(*id).expect("a chunk outlives its messages");
            merging.allows(own, (*id, chunk.commit(index)))
        })
    }

    /// Keeps a message from expiring before a job that is merged into it would have. `expires` is that job's.
    pub(super) fn extend_life(&mut self, id: u64, expires: Option<u64>) {
        let old = self.chunks.detail(id).expect("a pending message exists");
        let expires = old.expires.zip(expires).map(|(one, other)| one.max(other));
        if expires != old.expires {
            self.set_state(id, Some(Detail { expires, ..old }));
        }
        self.restart_retention(id);
    }

    /// Keeps a committed job from running later than it asked to. `id` is the message that does its work. That message, and
    /// those with its unique key that it waits for, take the earlier due time and the higher priority.
    pub(super) fn expedite(&mut self, number: u64, id: u64, due: u64, priority: u8) {
        if self.version < Version::Eight {
            return;
        }
        let mut ids = vec![id];
        let (_, chunk, index) = self.chunks.find(id).expect("a chunk outlives its messages");
        if let Some(key) = chunk.unique_keys.get(index) {
            ids.extend(
                self.queues[&number].unique.ids_from(&key, 0).take_while(|other| *other < id).take(EXAMINED_MAX),
            );
        }
        for id in ids {
            let old = self.chunks.detail(id).expect("a pending message exists");
            let mut new = Detail { priority: old.priority.max(priority), ..old.clone() };
            // A backoff or a snooze is the handler's decision. Cutting it short would use up the attempts.
            if due < old.not_before && !old.has_returned() {
                new.since = due;
                new.not_before = due;
            }
            if new != old {
                self.set_state(id, Some(new));
            }
        }
    }

    /// Returns the follow-up that no longer waits, if there is one.
    pub(super) fn set_unique_key(&mut self, key: u64, index: usize, new: Option<Hash>) -> Option<u64> {
        let id = key + index as u64;
        let chunk = &self.chunks.by_key[&key];
        let number = chunk.queue;
        let old = chunk.unique_keys.get(index);
        if old == new {
            return None;
        }
        let mut released = None;
        if let Some(old) = old {
            self.edit_chunk(key).unique_keys.set(index, None);
            released = self.volatile(number).0.remove_unique(&old, id);
            self.reindex_unique(number, released);
        }
        if let Some(new) = new {
            self.edit_chunk(key).unique_keys.set(index, Some(new));
            let follow_up = self.volatile(number).0.add_unique(&new, id);
            self.reindex_unique(number, follow_up);
        }
        released
    }

    /// Indexes a message that has begun or ceased to wait.
    fn reindex_unique(&mut self, number: u64, id: Option<u64>) {
        let Some((id, detail)) = id.and_then(|id| Some((id, self.chunks.detail(id)?))) else { return };
        let now = self.now;
        let queue = self.volatile(number).0;
        // A follow-up is stored with details. Any other message waits only while a move has copied part of its queue.
        if queue.detailed.contains([id]) || queue.delivery.blocked.contains([detail.since, id]) {
            queue.reindex(id, &detail, now);
        }
    }
}
