//! Reads that change nothing.

use super::{CHUNK, Machine};
use crate::api::{DedupKey, Delivery, Description, Response, State};
use crate::limits::RESPONSE_BYTES;

/// Messages that one page of a browse examines. A page may be empty and still have a cursor.
const SCAN_MAX: usize = 20_000;

impl Machine {
    pub(super) fn describe(&self, number: u64) -> Description {
        let queue = &self.queues[&number];
        let (stored, delayed, leased) =
            (&queue.stored, queue.schedule.delayed.len() as u64, queue.schedule.leased as u64);
        let oldest =
            queue.fronts(&self.chunks).filter_map(|id| self.chunks.detail(id)).map(|detail| detail.since).min();
        Description {
            name: stored.name.clone(),
            settings: stored.settings.clone(),
            ready: stored.messages.saturating_sub(delayed + leased + queue.dead),
            delayed,
            leased,
            dead: queue.dead,
            bytes: stored.bytes,
            oldest_ready_seconds: oldest.map_or(0, |since| self.now.saturating_sub(since) / 1_000),
            sent: stored.sent,
            acked: stored.acked,
            waiting_writes: 0,
        }
    }

    pub(super) fn peek(&self, number: u64, id: u64) -> Option<Delivery> {
        let (queue, detail, (key, chunk, at)) =
            (&self.queues[&number], self.detail_in(number, id)?, self.chunks.find(id)?);
        Some(Delivery {
            id,
            state: queue.state(id, &detail, self.now),
            attempts: queue.schedule.leases.get(&id).map_or(0, |lease| lease.attempts).max(detail.attempts),
            reason: detail.reason.map(String::from),
            lease: None,
            stored: (CHUNK + key, chunk.range(at)),
            content: Default::default(),
        })
    }

    pub(super) fn browse(&self, number: u64, state: Option<State>, from: u64, limit: usize) -> Response {
        let queue = &self.queues[&number];
        let next = |from: u64| match state {
            Some(State::Dead) => queue.failed.range(from..).next().copied(),
            Some(State::Leased) => queue.schedule.leases.range(from..).next().map(|(id, _)| *id),
            Some(State::Delayed) => queue.detailed.range(from..).next().copied(),
            Some(State::Ready) | None => {
                queue.detailed.range(from..).take(1).copied().chain(queue.next_plain(&self.chunks, from)).min()
            }
        };
        let (mut found, mut bytes, mut cursor) = (Vec::new(), 0, next(from));
        for _ in 0..SCAN_MAX {
            let Some(id) = cursor.filter(|_| found.len() < limit && bytes < RESPONSE_BYTES) else { break };
            let message = self.peek(number, id).filter(|message| state.is_none_or(|state| message.state == state));
            found.extend(message.inspect(|message| bytes += message.stored.1.end - message.stored.1.start));
            cursor = next(id + 1);
        }
        Response::Messages(found, cursor)
    }

    pub(super) fn export_keys(&self, number: u64, cursor: u64) -> Response {
        let mut pages = self.queues[&number].key_pages.range(cursor..);
        let keys = pages
            .by_ref()
            .take(16)
            .flat_map(|(_, keys)| keys)
            .map(|key| DedupKey { at: self.now.saturating_sub(key.at), ..*key });
        Response::Keys(keys.collect(), pages.next().map(|(object, _)| *object))
    }
}
