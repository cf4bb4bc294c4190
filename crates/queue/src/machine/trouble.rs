//! Finds the queues that the primary reports as problems: those that stall, and those that drop jobs.

use super::Machine;
use crate::queue::Queue;

/// How long ready messages must have waited behind leases that nobody extends.
const STALLED_MS: u64 = 120_000;

/// A queue that needs attention.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Trouble {
    /// Its name.
    pub queue: String,
    /// Messages that expired without a delivery, since the last day on which none did.
    pub expired_undelivered: u64,
    /// Why its ready messages are not delivered.
    pub stall: Option<Stall>,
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
            let is_troubled = expired_undelivered > 0 || stall.is_some();
            is_troubled.then(|| Trouble { queue: queue.stored.name.clone(), expired_undelivered, stall })
        };
        self.queues.values().filter(|queue| !queue.is_arriving()).filter_map(trouble).collect()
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
