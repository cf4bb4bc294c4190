//! Remembers the messages that left their queue without an ack, for as long as a dedup key can name them.
//!
//! Such a message is *dropped*: it is dead, expired, deleted or purged. It will not do its work, so its dedup key does
//! not suppress a committed job. An ack stores nothing here, and neither does a queue without dedup keys.

use super::{DROPPED_PAGE, Machine};
use crate::dedup::{DroppedIds, Entry as _};
use crate::format::Version;
use crate::queue::Queue;

impl Machine {
    /// The queue, if it exists and must remember the messages that it drops now.
    pub(super) fn remembers_drops(&self, number: u64) -> Option<&Queue> {
        self.queues.get(&number).filter(|queue| self.version >= Version::Seven && queue.keys.len() > 0)
    }

    /// Whether the message with this public ID is dropped.
    pub(super) fn is_dropped(&self, number: u64, public_id: u64) -> bool {
        let queue = &self.queues[&number];
        let (block, bit) = DroppedIds::locate(public_id);
        let is_unswept = |id| {
            self.chunks.find(id).is_some_and(|(key, chunk, index)| {
                self.chunks.purges.hide(number, key)
                    && chunk.slot(index).is_some_and(|slot| chunk.expand(index, slot).queue == number)
            })
        };
        self.version >= Version::Seven
            && (queue.dropped_bits(block) & bit != 0 || queue.local_ids(public_id).any(is_unswept))
    }

    /// Notes that these messages, given by their IDs in this spool, leave a queue without an ack.
    pub(super) fn note_dropped(&mut self, number: u64, ids: &[u64]) {
        let Some(queue) = self.remembers_drops(number) else { return };
        let located = Vec::from_iter(ids.iter().map(|id| DroppedIds::locate(queue.public_id(*id))));
        for run in located.chunk_by(|(one, _), (next, _)| one == next) {
            let (block, _) = run[0];
            let added = run.iter().fold(0, |bits, (_, bit)| bits | bit);
            self.change_dropped(number, block, |bits| bits | added);
        }
    }

    /// Notes that a redrive has made a message deliverable in this queue.
    pub(super) fn note_redriven(&mut self, number: u64, id: u64) {
        let (block, bit) = DroppedIds::locate(self.queues[&number].public_id(id));
        self.change_dropped(number, block, |bits| bits & !bit);
    }

    fn change_dropped(&mut self, number: u64, block: u64, change: impl FnOnce(u64) -> u64) {
        let old_bits = self.queues[&number].dropped_bits(block);
        let new = DroppedIds { block, bits: change(old_bits), at: self.meta.time };
        if new.bits == old_bits {
            return;
        }
        let queue = self.volatile(number).0;
        // A move copies each entry once, so it would miss a change in place.
        if queue.stored.moving.is_none()
            && let Some((object, entry)) = queue.dropped.in_newest_page(&new.key())
        {
            *entry = new;
            self.changed.insert(object, number);
        } else {
            self.add_dropped(number, new);
        }
    }

    pub(super) fn add_dropped(&mut self, number: u64, dropped: DroppedIds) {
        let object = match self.queues[&number].dropped.open_page() {
            Some(object) => object,
            None => DROPPED_PAGE + self.next_number(),
        };
        self.changed.insert(object, number);
        self.volatile(number).0.dropped.push(object, dropped);
    }
}
