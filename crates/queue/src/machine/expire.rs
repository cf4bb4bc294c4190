//! Expires old messages and deduplication keys.
//!
//! The retention period runs only while a message could be delivered. It does not run while the message is leased,
//! waits for a retry or for an earlier message, or is in a paused queue, or during an outage of the spool. When a limit
//! withholds ready messages from a receiver, their retention begins again, as it does after a pause.
//!
//! A *plain* message has no state of its own, and is stored as one bit in its chunk.

use super::{Machine, STEP_MAX};
use crate::dedup::KEYS_PER_PAGE;
use crate::delivery::Hold;
use crate::details::Detail;
use crate::format::Version;
use crate::outages::{GAP_MS_MIN, heartbeat_interval_ms};
use crate::queue::Queue;
use highwater_base::planted::{Bug, active};
use std::collections::BTreeSet;

/// The maximum number of deduplication keys, or in version 1 of messages, that one log record expires.
const EXPIRED_MAX: usize = 10_000;

/// A message has expired if its retention period began at or before the returned time. `None` if no message can have
/// expired.
fn retention_cutoff(queue: &Queue, now: u64) -> Option<u64> {
    let outages = &queue.stored.outages;
    let cutoff = outages.discount(cutoff_without_outages(queue, now)?);
    (now >= outages.grace_end(retention_ms(queue)) && queue.stored.resumed_at <= cutoff).then_some(cutoff)
}

/// As [`retention_cutoff`], for the messages that are not dead.
fn pending_cutoff(queue: &Queue, now: u64, withheld_at: u64) -> Option<u64> {
    retention_cutoff(queue, now).filter(|cutoff| withheld_at <= *cutoff)
}

fn cutoff_without_outages(queue: &Queue, now: u64) -> Option<u64> {
    // Allow one extra second: a plain message's stored send time can be up to a second early.
    let cutoff = now.checked_sub(retention_ms(queue) + 1_000)?;
    (!queue.stored.paused && queue.stored.resumed_at <= cutoff).then_some(cutoff)
}

pub(super) fn retention_ms(queue: &Queue) -> u64 {
    queue.stored.settings.retention_seconds * 1_000
}

impl Machine {
    /// Whether the primary must log a record to show that the spool is serving. See [`crate::outages`].
    pub(super) fn is_heartbeat_due(&self, queue: &Queue) -> bool {
        self.write_version() >= Version::Four
            && queue.stored.messages > 0
            && self.now >= self.meta.time + heartbeat_interval_ms(retention_ms(queue))
    }

    /// Whether the primary must log that a limit withholds messages. It does so once in each heartbeat interval.
    pub(super) fn is_withholding_unlogged(&self, queue: &Queue) -> bool {
        self.write_version() >= Version::Six
            && queue.unlogged_withheld_at >= queue.stored.withheld_at + heartbeat_interval_ms(retention_ms(queue))
    }

    /// Records the gap before a record of this time as an outage of each queue that expected a heartbeat in it.
    pub(super) fn note_outage(&mut self, at: u64) {
        let gap_ms = at.saturating_sub(self.meta.time);
        if gap_ms < GAP_MS_MIN || self.version < Version::Four || active(Bug::DowntimeExpires) {
            return;
        }
        for (number, queue) in &mut self.queues {
            let retention_ms = retention_ms(queue);
            if queue.stored.messages > 0 && gap_ms >= 2 * heartbeat_interval_ms(retention_ms) {
                queue.stored.outages.add(at, gap_ms, retention_ms);
                self.changed.insert(*number, *number);
            }
        }
    }

    /// The number of ready and dead messages that would have expired by now if outages counted.
    pub(super) fn overdue_messages(&self, queue: &Queue) -> u64 {
        let Some(cutoff) = cutoff_without_outages(queue, self.now) else { return 0 };
        if retention_cutoff(queue, self.now) == Some(cutoff) {
            return 0;
        }
        let index = &queue.delivery;
        let mut count = index.dead_by_age.count_before([cutoff, u64::MAX]);
        if queue.last_withheld_at() > cutoff {
            return count as u64;
        }
        for by_age in [&index.ready_by_age, &index.blocked] {
            count += by_age.count_before([cutoff, u64::MAX]);
        }
        // Plain messages below the cursor are leased or in those indexes.
        for key in &queue.plain_chunks {
            count += self.chunks.by_key[key].count_plain(index.cursor.saturating_sub(*key) as usize, cutoff);
        }
        count as u64
    }

    /// The log time before which no retention of the queue's ready and dead messages ends.
    pub(super) fn earliest_expiry(&self, queue: &Queue) -> Option<u64> {
        if queue.stored.paused {
            return None;
        }
        let index = &queue.delivery;
        let indexed = [index.ready_by_age.first(), index.dead_by_age.first()].into_iter().flatten().map(|[at, _]| at);
        let plain = queue.next_plain(&self.chunks, index.cursor).and_then(|id| self.chunks.detail(id));
        let oldest = indexed.chain(plain.map(|detail| detail.since)).min()?;
        Some(oldest.max(queue.stored.resumed_at) + retention_ms(queue) + 1_000)
    }

    /// The messages that the primary should expire now.
    pub(super) fn expired_messages(&self, queue: &Queue) -> Vec<u64> {
        let index = &queue.delivery;
        let mut timers = vec![(&index.by_ttl, self.now)];
        let mut expired = BTreeSet::new();
        let pending_cutoff = pending_cutoff(queue, self.now, queue.last_withheld_at());
        if let Some(cutoff) = pending_cutoff {
            timers.push((&index.ready_by_age, cutoff));
            let free = self.plain_sent_until(queue, index.cursor, cutoff).filter(|id| index.hold(*id) == Hold::Lapsed);
            expired.extend(free.take(STEP_MAX));
        }
        timers.extend(retention_cutoff(queue, self.now).map(|cutoff| (&index.dead_by_age, cutoff)));
        for (messages, time) in timers {
            let due = messages.iter_from([0, 0]).take_while(|[at, _]| *at <= time).map(|[_, id]| id);
            expired.extend(due.take(STEP_MAX - expired.len()));
        }
        if let Some(cutoff) = pending_cutoff.filter(|_| queue.stored.settings.ordered) {
            for first in expired.clone() {
                let followers = self.followers_retained_until(queue, first, cutoff);
                expired.extend(followers.take(STEP_MAX - expired.len()));
            }
        }
        Vec::from_iter(expired)
    }

    /// If `id` is first in its ordered group, returns the following messages that are also past `cutoff` and would
    /// expire next.
    fn followers_retained_until(&self, queue: &Queue, id: u64, cutoff: u64) -> impl Iterator<Item = u64> {
        let first = self.chunks.detail(id).filter(|detail| !detail.is_dead() && !queue.is_blocked(id, detail));
        let members =
            first.as_ref().and_then(|detail| queue.ordered_group(detail)).map(|group| queue.members(group, id + 1));
        members.into_iter().flatten().take_while(move |id| {
            let is_free = queue.delivery.hold(*id) == Hold::Lapsed && !queue.follow_ups.contains([*id]);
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
        let mut expired = Vec::new();
        for id in ids {
            let Some(detail) = self.detail_in(number, id) else { continue };
            let queue = &self.queues[&number];
            let withheld_at = if detail.is_dead() { 0 } else { queue.stored.withheld_at };
            let reason = if detail.ttl_end().is_some_and(|end| end <= now) {
                "time to live ended"
            } else if pending_cutoff(queue, now, withheld_at).is_some_and(|cutoff| detail.retained_from() <= cutoff) {
                "retention ended"
            } else {
                // An earlier log record changed the message or the queue after the primary selected the message for
                // expiry.
                if queue.delivery.hold(id) == Hold::Expiring {
                    self.set_hold(number, id, Hold::Lapsed);
                }
                continue;
            };
            let is_kept = queue.stored.settings.dead_letter_expired && !detail.is_dead();
            let is_undelivered = self.version >= Version::Six && detail.failed_in.is_none() && !detail.has_returned();
            // One that is kept shows as a dead letter.
            let is_reported = is_undelivered || (self.version >= Version::Eight && !is_kept);
            let new = is_kept.then(|| self.dead_letter(Detail { reason: Some(reason.into()), ..detail }));
            let stored = &mut self.edit(number).stored;
            stored.expired += 1;
            if is_reported {
                stored.undelivered.add(now);
            }
            self.set_state(id, new);
            expired.push(id);
        }
        self.note_dropped(number, &expired);
    }

    pub(super) fn expire(&mut self, number: u64) {
        if self.version == Version::One {
            for id in self.expired_in_version_1(&self.queues[&number]) {
                self.set_state(id, None);
            }
        }
        self.retire_idle_sources(number);
        for _ in 0..EXPIRED_MAX / KEYS_PER_PAGE {
            let Some(object) = self.queues[&number].expired_key_page(self.meta.time) else { break };
            self.changed.insert(object, number);
            self.volatile(number).0.keys.remove_page(object);
            self.revise();
        }
        for _ in 0..EXPIRED_MAX / KEYS_PER_PAGE {
            let Some(object) = self.queues[&number].expired_dropped_page(self.meta.time) else { break };
            self.changed.insert(object, number);
            self.volatile(number).0.dropped.remove_page(object);
        }
    }

    /// The messages that release 0.1.0 deletes for an expiry record: all that are old enough, in the same order.
    fn expired_in_version_1(&self, queue: &Queue) -> Vec<u64> {
        let now = self.meta.time;
        let cutoff = retention_cutoff(queue, now);
        let mut by_retention = Vec::new();
        let mut by_ttl = Vec::new();
        for id in queue.detailed.ids_from(0) {
            let detail = self.chunks.detail(id).expect("an indexed message exists");
            if cutoff.is_some_and(|cutoff| detail.since <= cutoff) {
                by_retention.push((detail.since, id));
            } else if let Some(end) = detail.expires.filter(|end| *end <= now) {
                by_ttl.push((end, id));
            }
        }
        by_retention.sort_unstable();
        by_ttl.sort_unstable();
        let plain = cutoff.into_iter().flat_map(|cutoff| self.plain_sent_until(queue, 0, cutoff));
        let detailed = by_retention.into_iter().chain(by_ttl).map(|(_, id)| id);
        plain.chain(detailed).take(EXPIRED_MAX).collect()
    }
}
