//! Handles receives: picks the next deliverable messages and leases them, which hides them from other receivers for a
//! time. Only the primary has leases; nothing here is logged.

use super::tokens::{DeliveryId, EarlierReceive};
use super::{Machine, STEP_MAX};
use crate::api::{Delivery, Receive, Response, State};
use crate::crashes::{self, Blame, WorkerId};
use crate::delivery::{Hold, Lease};
use crate::details::Detail;
use crate::error::Error;
use crate::limits::{LEASES_MAX, RESPONSE_BYTES};
use crate::queue::Queue;
use crate::retake::{self, Claim};
use std::num::NonZeroU64;

/// How long an SQS receive can be repeated.
const SQS_REPEAT_MS: u64 = 300_000;

fn worker_of(receive: &Receive) -> Option<WorkerId> {
    crashes::worker_of(receive.receive_id.as_deref().filter(|_| !receive.sqs)?)
}

impl Machine {
    /// A queue that may have something new to deliver.
    pub fn take_woken(&mut self) -> Option<u64> {
        self.woken.pop_first()
    }

    /// How long a receive waits for its first message.
    #[must_use]
    pub fn wait_seconds(&self, number: u64, receive: &Receive) -> u64 {
        match self.settings(number) {
            Some(settings) if receive.default_wait => receive.wait_seconds.min(settings.sqs.wait_seconds),
            _ => receive.wait_seconds,
        }
    }

    /// Leases what a queue can deliver now.
    /// # Errors
    /// `QueueNotFound`, `Switching` or `TooManyLeases`.
    pub fn receive(&mut self, number: u64, receive: &Receive) -> Result<Vec<Delivery>, Error> {
        self.check_available(number)?;
        self.run_timers(number);
        let settings = &self.queues[&number].stored.settings;
        let default_seconds = if receive.sqs && settings.sqs.zero_lease { 0 } else { settings.lease_seconds };
        let end = self.monotonic + receive.lease_seconds.unwrap_or(default_seconds) * 1_000;
        let strict = receive.sqs && settings.ordered;
        let worker = worker_of(receive);
        let is_shared = worker.is_some() && receive.receive_id.as_deref().is_some_and(crashes::is_shared);
        let blame = Blame { worker, has_shared_crash: is_shared, ..Blame::NONE };
        if let Some(repeated) = self.repeat(number, receive, end) {
            return Ok(repeated);
        }
        if let Some(((id, token), receive_id)) = receive.retaken().zip(receive.receive_id.as_ref()) {
            let Some(lease) = self.retake(number, id, token, end)? else { return Ok(Vec::new()) };
            let earlier = EarlierReceive { delivered: vec![lease], at: self.monotonic, lease_end: end };
            self.tokens.remember_receive(number, receive_id, earlier);
            return Ok(Vec::from_iter(self.leased(number, lease)));
        }
        let queue = &self.queues[&number];
        let export = queue.stored.moving.and_then(|task| self.exports.get(&task));
        let is_held = export.is_some_and(|session| session.holds_deliveries(self.monotonic));
        if queue.stored.paused || queue.delivery.has_stale_leases || queue.retakes_until.is_some() || is_held {
            return Ok(Vec::new());
        }
        if queue.delivery.leased >= LEASES_MAX {
            self.note_withheld(number, receive);
            return Err(Error::TooManyLeases);
        }

        let mut deliveries = Vec::new();
        let mut delivered = Vec::new();
        let mut response_bytes = 0;
        let mut next_in_group = None;
        while deliveries.len() < receive.max && response_bytes < RESPONSE_BYTES && self.limits_allow_delivery(number) {
            let Some((id, detail)) = next_in_group.take().or_else(|| self.take_next(number, &receive.groups)) else {
                break;
            };
            let lease = self.lease(id, &detail, end, strict, blame);
            let delivery = self.leased(number, lease).expect("it was leased just now");
            response_bytes += delivery.stored_bytes();
            deliveries.push(delivery);
            delivered.push(lease);
            if receive.sqs {
                next_in_group = self.next_in_group(id, &detail);
            }
        }
        if deliveries.len() < receive.max && response_bytes < RESPONSE_BYTES {
            self.note_withheld(number, receive);
        }
        if let Some(receive_id) = receive.receive_id.as_ref().filter(|_| !delivered.is_empty()) {
            self.tokens.remember_receive(
                number,
                receive_id,
                EarlierReceive { delivered, at: self.monotonic, lease_end: end },
            );
        }
        Ok(deliveries)
    }

    /// Leases a message to the worker that had it last under an earlier primary.
    fn retake(&mut self, number: u64, public_id: u64, token: &str, end: u64) -> Result<Option<DeliveryId>, Error> {
        let queue = &self.queues[&number];
        let (Some(_), Ok(id)) = (queue.retakes_until, self.find_message(number, public_id)) else { return Ok(None) };
        if queue.delivery.has_stale_leases {
            return Err(Error::Switching);
        }
        let detail = self.chunks.detail(id).expect("found above");
        let Some(claim) = Claim::of(token) else { return Ok(None) };
        let earlier_claim = queue.retaken.get(&id).copied();
        // The log counts an attempt when its lease expires or is nacked. A token of this primary needs no retake.
        let has_ended = claim.attempt <= detail.attempts || self.tokens.verify(number, token).is_some();
        if has_ended || earlier_claim >= Some(claim) {
            return Ok(None);
        }
        // The old primary may have failed before it logged an expiry. Only the next delivery's token shows that.
        if earlier_claim.is_some() && matches!(queue.delivery.hold(id), Hold::Until(_)) {
            self.change_lease(number, id, |lease| Lease { attempts: detail.attempts, hold: Hold::Lapsed, ..lease });
        }
        let queue = &self.queues[&number];
        // The old token cannot be verified, so a retake gets only what a receive could: it breaks no order and no limit.
        let is_free = queue.delivery.hold(id) == Hold::Lapsed && queue.state(id, &detail, self.now) == State::Ready;
        let is_limited =
            queue.is_saturated() || queue.is_group_saturated(&detail) || queue.delivery.leased >= LEASES_MAX;
        if id >= queue.deliveries_known_from || !is_free || is_limited || queue.is_blocked(id, &detail) {
            return Ok(None);
        }
        self.volatile(number).0.retaken.insert(id, claim);
        Ok(Some(self.lease(id, &detail, end, false, Blame::NONE)))
    }

    /// The response to a receive that returns these messages. An empty one says whether ready messages are withheld.
    #[must_use]
    pub fn receive_response(&self, number: u64, receive: &Receive, mut messages: Vec<Delivery>) -> Response {
        let withholds = |queue: &Queue| !queue.stored.paused && queue.has_deliverable(&self.chunks, &receive.groups);
        let is_withheld = messages.is_empty() && self.queues.get(&number).is_some_and(withholds);
        let alone_seconds = self.choose_alone(number, receive, &mut messages);
        Response::Messages(messages, alone_seconds.or(is_withheld.then_some(0)))
    }

    /// For how long a named worker runs the first of [`Delivery::to_run_alone`] alone. A job that was excused on its
    /// last attempt shows nothing of that, so it moves to the front.
    fn choose_alone(&self, number: u64, receive: &Receive, messages: &mut [Delivery]) -> Option<u64> {
        worker_of(receive)?;
        let queue = self.queues.get(&number)?;
        let settings = &queue.stored.settings;
        let blame =
            |message: &Delivery| Some(queue.delivery.leases.get(&self.find_message(number, message.id).ok()?)?.blame);
        let was_excused = |message: &Delivery| {
            crashes::is_last_retry(message.attempts, settings.max_attempts)
                && blame(message).is_some_and(|blame| blame.excuses > 0)
        };
        let chosen = match messages.iter().position(Delivery::should_run_alone) {
            Some(suspect) => suspect,
            None => {
                let excused = messages.iter().position(was_excused)?;
                messages[..=excused].rotate_right(1);
                0
            }
        };
        Some(blame(&messages[chosen])?.alone_seconds(receive.lease_seconds.unwrap_or(settings.lease_seconds)))
    }

    /// Notes the time if a receiver that would take more messages leaves some behind, which only a limit causes.
    fn note_withheld(&mut self, number: u64, receive: &Receive) {
        let now = self.now;
        let (queue, chunks) = self.volatile(number);
        if queue.has_deliverable(chunks, &receive.groups) {
            queue.unlogged_withheld_at = now;
        }
    }

    fn limits_allow_delivery(&mut self, number: u64) -> bool {
        let monotonic = self.monotonic;
        let queue = self.volatile(number).0;
        queue.is_throttled = monotonic < queue.rate_allows_from();
        !queue.is_throttled && !queue.is_saturated()
    }

    /// The response to an earlier receive with the same ID, as far as its leases still run.
    ///
    /// SQS repeats a response only while none of its messages has changed, and starts their leases again.
    fn repeat(&mut self, number: u64, receive: &Receive, lease_end: u64) -> Option<Vec<Delivery>> {
        let receive_id = receive.receive_id.as_ref()?;
        let earlier = self.tokens.earlier_receive(number, receive_id)?;
        if receive.sqs {
            let leases = &self.queues[&number].delivery.leases;
            let is_unchanged = |(id, delivery): &DeliveryId| {
                leases
                    .get(id)
                    .is_some_and(|lease| lease.delivery == *delivery && lease.hold == Hold::Until(earlier.lease_end))
            };
            if self.monotonic >= earlier.at + SQS_REPEAT_MS || !earlier.delivered.iter().all(is_unchanged) {
                return None;
            }
            for (id, _) in &earlier.delivered {
                self.set_hold(number, *id, Hold::Until(lease_end));
            }
            self.tokens.remember_receive(number, receive_id, EarlierReceive { lease_end, ..earlier.clone() });
        }
        let leased = Vec::from_iter(earlier.delivered.iter().filter_map(|delivered| self.leased(number, *delivered)));
        (!leased.is_empty()).then_some(leased)
    }

    /// Finds the next deliverable message, and takes it off the ready list.
    fn take_next(&mut self, number: u64, groups: &[String]) -> Option<(u64, Detail)> {
        let now = self.now;
        let monotonic = self.monotonic;
        let (queue, chunks) = self.volatile(number);
        // What this passes over is about to expire, which wakes the receivers again.
        for _ in 0..STEP_MAX {
            let plain = queue.next_plain(chunks, queue.delivery.cursor);
            let id = queue.choose(plain, groups, monotonic)?;
            let detail = chunks.detail(id).expect("an indexed message exists");
            if Some(id) == plain {
                queue.delivery.cursor = id + 1;
            }
            queue.delivery.remove_ready(id, &detail);
            // The cursor also reaches messages that are withheld, by a pending expiry or by a lease from before a move.
            let is_free = queue.delivery.hold(id) == Hold::Lapsed;
            if is_free && detail.ttl_end().is_none_or(|end| now < end) {
                debug_assert!(!queue.is_blocked(id, &detail), "a blocked message is not on the ready list");
                return Some((id, detail));
            }
        }
        None
    }

    /// The next message of an ordered group, if only the earlier messages of that group keep it from being delivered.
    fn next_in_group(&self, id: u64, detail: &Detail) -> Option<(u64, Detail)> {
        let queue = &self.queues[&detail.queue];
        let next = queue.members(queue.ordered_group(detail)?, id + 1).next()?;
        let detail = self.chunks.detail(next)?;
        let is_free = queue.delivery.blocked.contains([detail.since, next])
            && !queue.follow_ups.contains([next])
            && !queue.is_group_saturated(&detail);
        (is_free && detail.ttl_end().is_none_or(|end| self.now < end)).then_some((next, detail))
    }

    fn lease(&mut self, id: u64, detail: &Detail, end: u64, strict: bool, blame: Blame) -> DeliveryId {
        self.revise();
        let delivery = self.tokens.next_delivery();
        let now = self.now;
        let monotonic = self.monotonic;
        let queue = self.volatile(detail.queue).0;
        if let Some(rate) = queue.stored.settings.delivery.max_deliveries_per_second {
            queue.rate_limiter.count_delivery(rate, monotonic);
        }
        let previous = queue.delivery.leases.get(&id).unwrap_or(&Lease::NONE);
        let attempts = previous.attempts.max(detail.attempts) + 1;
        let lease = Lease {
            delivery,
            attempts,
            hold: Hold::Until(end),
            first_received_at: previous.first_received_at.or(NonZeroU64::new(now.max(1))),
            delivered_at: monotonic,
            deliveries: previous.deliveries.saturating_add(1).max(attempts as u32),
            strict,
            blame: blame.after(&previous.blame),
        };
        queue.delivery.remove(id, detail);
        let old = queue.delivery.set_lease(id, detail, Some(lease));
        queue.delivery.renewed_at = monotonic;
        queue.delivery.ready.shares.note_delivery(queue.delivery.tenant(detail), monotonic);
        if let Some(old) = old {
            self.tokens.void(old.delivery);
        }
        (id, delivery)
    }

    /// A message with its token, if this delivery's lease still runs.
    fn leased(&self, number: u64, (id, delivery): DeliveryId) -> Option<Delivery> {
        let queue = &self.queues[&number];
        let lease = queue.delivery.leases.get(&id).filter(|lease| lease.delivery == delivery)?;
        let Hold::Until(end) = lease.hold else { return None };
        let mut token = self.tokens.sign(number, (id, delivery));
        if retake::seconds(&queue.stored.tags) > 0 {
            token = retake::with_claim(&token, self.epoch, lease.attempts);
        }
        Some(Delivery { lease: Some((token, end.saturating_sub(self.monotonic))), ..self.peek(number, id)? })
    }

    /// Ends a message's lease without an ack. The caller indexes the message again.
    pub(super) fn void_lease(&mut self, id: u64, detail: &Detail) {
        let queue = self.volatile(detail.queue).0;
        queue.delivery.unlogged_attempts.remove(&id);
        if let Some(old) = queue.delivery.set_lease(id, detail, None) {
            self.tokens.void(old.delivery);
        }
    }

    /// Changes the lease of a message of this queue, and indexes the message and its group accordingly.
    pub(super) fn change_lease(&mut self, number: u64, id: u64, change: impl FnOnce(Lease) -> Lease) {
        let Some(detail) = self.detail_in(number, id) else { return };
        self.revise();
        self.woken.insert(number);
        let now = self.now;
        let monotonic = self.monotonic;
        let (queue, chunks) = self.volatile(number);
        let index = &mut queue.delivery;
        let old = index.leases.get(&id).copied().unwrap_or(Lease::NONE);
        let new = change(old);
        let age_ms = monotonic.saturating_sub(new.delivered_at);
        let tenant = index.tenant(&detail);
        index.set_lease(id, &detail, Some(new));
        match (old.hold, new.hold) {
            (_, Hold::Until(_)) => {
                index.renewed_at = monotonic;
                index.ready.shares.note_extension(tenant, id, age_ms, monotonic);
            }
            (Hold::Until(end), _) => index.ready.shares.note_end(tenant, id, (monotonic < end).then_some(age_ms)),
            _ => {}
        }
        queue.reindex(id, &detail, now);
        queue.reindex_member(chunks, &detail, 0, now);
    }

    pub(super) fn set_hold(&mut self, number: u64, id: u64, hold: Hold) {
        self.change_lease(number, id, |lease| Lease { hold, ..lease });
    }
}
