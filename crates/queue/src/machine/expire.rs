//! Ends messages and dedup keys for their age.
//!
//! Retention counts only while a message could be delivered: not while it is leased, waits for a retry or for its
//! ordered group, or its queue is paused.

use super::Machine;
use crate::chunk::Detail;
use crate::dedup::KEYS_PER_PAGE;
use crate::delivery::Hold;
use crate::format::Version;
use crate::queue::Queue;
use std::collections::BTreeSet;

/// Messages, or dedup keys, that one record expires.
const EXPIRED_MAX: usize = 10_000;

/// Retention has ended for a message that is retained from this time or earlier. `None` if it has ended for none.
fn retention_cutoff(queue: &Queue, now: u64) -> Option<u64> {
    // A plain message's time is up to a second early.
    let cutoff = now.checked_sub(queue.stored.settings.retention_seconds * 1_000 + 1_000)?;
    (!queue.stored.paused && queue.stored.resumed_at <= cutoff).then_some(cutoff)
}

impl Machine {
    /// The messages that the primary should expire now.
    pub(super) fn expired_messages(&self, queue: &Queue) -> Vec<u64> {
        let index = &queue.delivery;
        let mut timers = vec![(&index.by_ttl, self.now)];
        let mut expired = BTreeSet::new();
        if let Some(cutoff) = retention_cutoff(queue, self.now) {
            timers.push((&index.ready_by_age, cutoff));
            timers.push((&index.dead_by_age, cutoff));
            let free = self.plain_sent_until(queue, index.cursor, cutoff).filter(|id| index.hold(*id) == Hold::Lapsed);
            expired.extend(free.take(EXPIRED_MAX));
        }
        for (messages, time) in timers {
            let due = messages.range(..=(time, u64::MAX)).map(|(_, id)| *id);
            expired.extend(due.take(EXPIRED_MAX - expired.len()));
        }
        if let Some(cutoff) = retention_cutoff(queue, self.now).filter(|_| queue.stored.settings.ordered) {
            for first in expired.clone() {
                let followers = self.followers_retained_until(queue, first, cutoff);
                expired.extend(followers.take(EXPIRED_MAX - expired.len()));
            }
        }
        Vec::from_iter(expired)
    }

    /// If a message is the first of its ordered group: those after it that are as old, and so would expire next.
    fn followers_retained_until(&self, queue: &Queue, id: u64, cutoff: u64) -> impl Iterator<Item = u64> {
        let first = self.chunks.detail(id).filter(|detail| !detail.is_dead() && !queue.is_blocked(id, detail));
        let members =
            first.as_ref().and_then(|detail| queue.ordered_group(detail)).map(|group| queue.members(group, id + 1));
        members.into_iter().flatten().take_while(move |id| {
            let is_free = queue.delivery.hold(*id) == Hold::Lapsed;
            is_free && self.chunks.detail(*id).is_some_and(|detail| detail.retained_from() <= cutoff)
        })
    }

    /// The plain messages from an ID on, up to the first that was sent after `cutoff`.
    fn plain_sent_until(&self, queue: &Queue, from: u64, cutoff: u64) -> impl Iterator<Item = u64> {
        let ids =
            std::iter::successors(queue.next_plain(&self.chunks, from), |id| queue.next_plain(&self.chunks, id + 1));
        ids.take_while(move |id| self.chunks.detail(*id).is_some_and(|detail| detail.since <= cutoff))
    }

    pub(super) fn expire_messages(&mut self, number: u64, ids: Vec<u64>) {
        let now = self.meta.time;
        for id in ids {
            let Some(detail) = self.detail_in(number, id) else { continue };
            let queue = &self.queues[&number];
            let reason = if detail.ttl_end().is_some_and(|end| end <= now) {
                "time to live ended"
            } else if retention_cutoff(queue, now).is_some_and(|cutoff| detail.retained_from() <= cutoff) {
                "retention ended"
            } else {
                // An earlier record has changed the message or the queue since the primary chose it.
                if queue.delivery.hold(id) == Hold::Expiring {
                    self.set_hold(number, id, Hold::Lapsed);
                }
                continue;
            };
            let is_kept = queue.stored.settings.dead_letter_expired && !detail.is_dead();
            let new = is_kept.then(|| self.dead_letter(Detail { reason: Some(reason.into()), ..detail }));
            self.edit(number).stored.expired += 1;
            self.set_state(id, new);
        }
    }

    pub(super) fn expire(&mut self, number: u64) {
        if self.version == Version::One {
            for id in self.expired_in_version_1(&self.queues[&number]) {
                self.set_state(id, None);
            }
        }
        for _ in 0..EXPIRED_MAX / KEYS_PER_PAGE {
            let Some(object) = self.queues[&number].expired_key_page(self.meta.time) else { break };
            self.changed.insert(object, number);
            self.volatile(number).0.keys.remove_page(object);
        }
    }

    /// What release 0.1.0 deletes for the same record: whatever is old enough, in this order.
    fn expired_in_version_1(&self, queue: &Queue) -> Vec<u64> {
        let now = self.meta.time;
        let cutoff = retention_cutoff(queue, now);
        let mut by_retention = Vec::new();
        let mut by_ttl = Vec::new();
        for id in &queue.detailed {
            let detail = self.chunks.detail(*id).expect("an indexed message exists");
            if cutoff.is_some_and(|cutoff| detail.since <= cutoff) {
                by_retention.push((detail.since, *id));
            } else if let Some(end) = detail.expires.filter(|end| *end <= now) {
                by_ttl.push((end, *id));
            }
        }
        by_retention.sort_unstable();
        by_ttl.sort_unstable();
        let plain = cutoff.into_iter().flat_map(|cutoff| self.plain_sent_until(queue, 0, cutoff));
        let detailed = by_retention.into_iter().chain(by_ttl).map(|(_, id)| id);
        plain.chain(detailed).take(EXPIRED_MAX).collect()
    }
}
