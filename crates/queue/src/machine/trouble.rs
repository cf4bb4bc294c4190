//! Finds the queues that the primary reports as problems: those that stall, drop jobs or hold dead letters.

use super::Machine;
use super::expire::retention_ms;
use crate::api::Description;
use crate::cost;
use crate::limits::DEDUP_KEYS_MAX;
use crate::queue::Queue;
use highwater_base::Millis;

/// How long ready messages must have waited behind leases that nobody extends.
const STALLED_MS: u64 = 120_000;

/// A queue that needs attention.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Trouble {
    /// Its name.
    pub queue: String,
    /// Messages that expired, since the last day on which none did. Before format version 8, only those without a delivery.
    pub expired_undelivered: u64,
    /// Why its ready messages are not delivered.
    pub stall: Option<Stall>,
    /// Its dead messages, and those that it holds as a dead-letter queue.
    pub dead_letters: u64,
    /// The earliest time at which one of them can expire. `None` while no retention runs, as in a paused queue.
    pub dead_letters_expire_at: Option<Millis>,
}

/// Leases that nobody extends fill a limit.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stall {
    /// A group that has reached `maxInFlightPerGroup`; `None` if the queue has reached `maxInFlight`.
    pub group: Option<String>,
    /// The time since one of those leases began or was extended.
    pub silent_seconds: u64,
}

impl Machine {
    /// The queues that need attention. Only the primary knows of stalls.
    #[must_use]
    pub fn troubles(&self) -> Vec<Trouble> {
        let trouble = |queue: &Queue| {
            let expired_undelivered = queue.stored.undelivered.count(self.now);
            let stall = self.stall(queue);
            let dead_letters = queue.failed.len() as u64;
            let is_troubled = dead_letters > 0 || expired_undelivered > 0 || stall.is_some();
            is_troubled.then(|| Trouble {
                queue: queue.stored.name.clone(),
                expired_undelivered,
                stall,
                dead_letters,
                dead_letters_expire_at: self.dead_letter_expiry(queue),
            })
        };
        self.watched().filter_map(|(_, queue)| trouble(queue)).collect()
    }

    /// Includes every queue that has overdue messages, or has used half of a limit on sends.
    #[must_use]
    pub fn describe_watched(&self) -> Vec<Description> {
        self.watched().map(|(number, _)| self.describe(number)).collect()
    }

    fn watched(&self) -> impl Iterator<Item = (u64, &Queue)> {
        self.visits.maybe_troubled().filter_map(|number| {
            cost::count_unit();
            Some((*number, self.queues.get(number).filter(|queue| !queue.is_arriving())?))
        })
    }

    /// Whether a queue has a problem, or can get one without a change or a timer. Health checks skip all others.
    pub(super) fn needs_watching(&self, queue: &Queue) -> bool {
        let stored = &queue.stored;
        let is_half_used = |used: u64, limit: Option<u64>| limit.is_some_and(|limit| used >= limit / 2);
        let is_filling = is_half_used(stored.messages, stored.settings.max_messages)
            || is_half_used(stored.bytes, stored.settings.max_bytes)
            || queue.keys.len() >= DEDUP_KEYS_MAX / 2
            || queue.rejected_send.is_some();
        let has_failures = !queue.failed.is_empty() || stored.undelivered.count(self.now) > 0;
        // Leases can stall a queue, and blocked messages can become overdue.
        is_filling || has_failures || queue.delivery.leased > 0 || queue.delivery.blocked.first().is_some()
    }

    fn dead_letter_expiry(&self, queue: &Queue) -> Option<Millis> {
        if queue.stored.paused {
            return None;
        }
        let mut oldest = Vec::from_iter(queue.delivery.dead_by_age.first());
        // The dead letters of other queues are ready messages here.
        if queue.failed.len() as u64 > queue.dead {
            oldest.extend(queue.delivery.ready_by_age.first());
        }
        let [retained_from, _] = oldest.into_iter().min()?;
        let log_time = retained_from.max(queue.stored.resumed_at) + retention_ms(queue);
        Some(Millis(self.wall.0 + log_time.saturating_sub(self.now)))
    }

    fn stall(&self, queue: &Queue) -> Option<Stall> {
        if queue.stored.paused {
            return None;
        }
        let silent_seconds = |renewed_at: u64| {
            let silent_ms = self.monotonic.saturating_sub(renewed_at);
            (silent_ms >= STALLED_MS).then_some(silent_ms / 1_000)
        };
        let has_waited = |since: u64| since + STALLED_MS <= self.now;
        let index = &queue.delivery;
        if queue.is_saturated()
            && self.oldest_ready(queue).is_some_and(has_waited)
            && let Some(silent_seconds) = silent_seconds(index.renewed_at)
        {
            return Some(Stall { group: None, silent_seconds });
        }
        let group_limit = queue.stored.settings.delivery.max_in_flight_per_group?;
        index.ready.shares.saturated(group_limit).find_map(|(tenant, renewed_at)| {
            let silent_seconds = silent_seconds(renewed_at)?;
            let mut first = index.ready.first_messages(tenant).filter_map(|id| self.chunks.detail(id));
            let waiting = first.find(|detail| has_waited(detail.retained_from()))?;
            Some(Stall { group: waiting.group.map(String::from), silent_seconds })
        })
    }
}
