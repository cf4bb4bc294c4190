//! Read-only queue requests: statistics, peeking, browsing and exporting dedup keys.

use super::{CHUNK, Machine};
use crate::api::{DedupKey, Delivery, Description, Response, State};
use crate::error::Error;
use crate::limits::RESPONSE_BYTES;
use crate::message::Content;
use crate::queue::Queue;

/// Messages that one page of a browse examines. A page may be empty and still have a cursor.
const SCAN_MAX: usize = 20_000;

/// Pages of dedup keys in one response.
const KEY_PAGES_MAX: usize = 16;

const REJECTION_SHOWN_MS: u64 = 300_000;

impl Machine {
    pub(super) fn describe(&self, number: u64) -> Description {
        let queue = &self.queues[&number];
        let stored = &queue.stored;
        let delayed = queue.delivery.delayed.len() as u64 + queue.delivery.delayed_chunks.waiting;
        let leased = queue.delivery.leased as u64;
        Description {
            name: stored.name.clone(),
            settings: stored.settings.clone(),
            ready: stored.messages.saturating_sub(delayed + leased + queue.dead),
            delayed,
            leased,
            dead: queue.dead,
            bytes: stored.bytes,
            oldest_ready_seconds: self.oldest_ready(queue).map_or(0, |since| self.now.saturating_sub(since) / 1_000),
            sent: stored.sent,
            acked: stored.acked,
            waiting_writes: 0,
            blocked: queue.delivery.blocked.len() as u64,
            expired: stored.expired,
            paused: stored.paused,
            dedup_keys: queue.keys.len() as u64,
            schedules: stored.schedules.len() as u64,
            overdue_schedules: stored.schedules.values().filter(|schedule| schedule.is_overdue(self.wall)).count()
                as u64,
            sources: stored.watermarks.len() as u64,
            overdue: self.overdue_messages(queue),
            rejects_for_bytes: self.rejects_for_bytes(queue),
            created_at: stored.created,
            modified_at: stored.modified.max(stored.created),
        }
    }

    /// Whether the last send was rejected a moment ago, and would be again although it fits into the empty queue.
    fn rejects_for_bytes(&self, queue: &Queue) -> bool {
        let (Some((at, bytes)), Some(limit)) = (queue.rejected_send, queue.stored.settings.max_bytes) else {
            return false;
        };
        self.now < at + REJECTION_SHOWN_MS && bytes <= limit && queue.stored.bytes + bytes > limit
    }

    pub(super) fn describe_all(&self) -> Vec<Description> {
        let present = self.names.values().filter(|number| !self.queues[number].is_arriving());
        present.map(|number| self.describe(*number)).collect()
    }

    /// When the oldest ready message, blocked or not, was first due.
    pub(super) fn oldest_ready(&self, queue: &Queue) -> Option<u64> {
        let index = &queue.delivery;
        let oldest = [index.ready_by_age.first(), index.blocked.first()].into_iter().flatten().map(|[_, id]| id);
        let next = index.ready.oldest_retried_or_unblocked().chain(queue.next_plain(&self.chunks, index.cursor));
        oldest.chain(next).filter_map(|id| self.chunks.detail(id)).map(|detail| detail.since).min()
    }

    pub(super) fn peek(&self, number: u64, id: u64) -> Option<Delivery> {
        let queue = &self.queues[&number];
        let (key, chunk, index) = self.chunks.find(id)?;
        let detail = chunk.expand(index, chunk.slot(index)?);
        if detail.queue != number || self.chunks.purges.hide(number, key) {
            return None;
        }
        let state = queue.state(id, &detail, self.now);
        Some(Delivery {
            id: queue.public_id(id),
            state,
            due_in_ms: (state == State::Delayed).then(|| detail.not_before.saturating_sub(self.now)),
            attempts: queue.attempts(id, &detail),
            reason: detail.reason.map(String::from),
            lease: None,
            stored: (CHUNK + key, chunk.range(index)),
            content: Content { priority: detail.priority, ..Content::default() },
            failure: detail.failure,
            first_received_at: queue.delivery.leases.get(&id).and_then(|lease| Some(lease.first_received_at?.get())),
        })
    }

    /// The queue that holds a message of this one now, and the message's ID there.
    pub(super) fn locate(&self, number: u64, public_id: u64) -> Result<Response, Error> {
        let anywhere = || self.queues[&number].local_ids(public_id).find(|id| self.chunks.detail(*id).is_some());
        let id = self.find_message(number, public_id).ok().or_else(anywhere).ok_or(Error::MessageNotFound)?;
        let holder = &self.queues[&self.chunks.detail(id).expect("found above").queue];
        if holder.is_arriving() {
            return Err(Error::MessageNotFound);
        }
        Ok(Response::Location { queue: holder.stored.name.clone(), id: holder.public_id(id) })
    }

    /// The first message from an ID on that may be in this state.
    pub(super) fn next_candidate(&self, queue: &Queue, state: Option<State>, from: u64) -> Option<u64> {
        let detailed = || queue.detailed.ids_from(from).next();
        let delayed = || queue.next_delayed(&self.chunks, from);
        match state {
            Some(State::Dead) => queue.failed.ids_from(from).next(),
            Some(State::Leased) => queue.delivery.leases.range(from..).next().map(|(id, _)| *id),
            Some(State::Delayed) => [detailed(), delayed()].into_iter().flatten().min(),
            Some(State::Ready) | None => {
                [detailed(), delayed(), queue.next_plain(&self.chunks, from)].into_iter().flatten().min()
            }
        }
    }

    pub(super) fn browse(&self, number: u64, state: Option<State>, from: u64, limit: usize) -> Response {
        let queue = &self.queues[&number];
        let mut found = Vec::new();
        let mut response_bytes = 0;
        let mut cursor = self.next_candidate(queue, state, from);
        for _ in 0..SCAN_MAX {
            let Some(id) = cursor else { break };
            if found.len() >= limit || response_bytes >= RESPONSE_BYTES {
                break;
            }
            if let Some(message) = self.peek(number, id)
                && state.is_none_or(|state| message.state == state)
            {
                response_bytes += message.stored_bytes();
                found.push(message);
            }
            cursor = self.next_candidate(queue, state, id + 1);
        }
        Response::Messages(found, cursor)
    }

    pub(super) fn export_keys(&self, number: u64, cursor: u64) -> Response {
        let mut pages = self.queues[&number].keys.pages.range(cursor..);
        let keys = pages.by_ref().take(KEY_PAGES_MAX).flat_map(|(_, keys)| keys);
        let with_ages = keys.map(|key| DedupKey { at: self.now.saturating_sub(key.at), ..*key }).collect();
        Response::Keys(with_ages, pages.next().map(|(object, _)| *object))
    }
}
