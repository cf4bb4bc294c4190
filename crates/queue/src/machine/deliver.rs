//! The primary's volatile work: leases, their tokens, and timers.

use super::{Handled, Machine};
use crate::api::{Delivery, Receive, Response, Settle, TaskKind, TaskState};
use crate::chunk::Detail;
use crate::error::Error;
use crate::limits::{LEASES_MAX, RESPONSE_BYTES};
use crate::queue::{Hold, Lease};
use crate::record::{Operation, Record, Settlement};
use highwater_base::Millis;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Void tokens, and receive IDs, that a spool remembers.
const VOID_MAX: usize = 200_000;
const RECEIVES_MAX: usize = 20_000;

/// Messages that one timer pass, one record or one search of a group covers.
const STEP_MAX: usize = 4_096;

/// Lease tokens are signed, so an acked one needs no memory: a genuine token that is neither current nor void was acked.
#[derive(Debug, Default)]
pub(super) struct Tokens {
    key: [u8; 32],
    last: u64,
    void: BTreeSet<u64>,
    /// Deliveries up to here may have been forgotten from `void`.
    forgotten: u64,
    /// The messages and deliveries of each queue's recent receive IDs.
    receives: BTreeMap<(u64, String), Vec<(u64, u64)>>,
    receives_by_age: VecDeque<(u64, String)>,
}

impl Tokens {
    fn signature(&self, queue: u64, id: u64, delivery: u64) -> u128 {
        let hash = blake3::keyed_hash(&self.key, [queue, id, delivery].map(u64::to_le_bytes).as_flattened());
        u128::from_le_bytes(hash.as_bytes().as_chunks().0[0])
    }

    /// The message and the delivery of a genuine token.
    fn verify(&self, queue: u64, token: &str) -> Option<(u64, u64)> {
        let mut parts = token.trim().splitn(3, '-').map(|part| u128::from_str_radix(part, 16).ok());
        let (id, delivery) = (u64::try_from(parts.next()??).ok()?, u64::try_from(parts.next()??).ok()?);
        (parts.next()?? == self.signature(queue, id, delivery)).then_some((id, delivery))
    }

    fn void(&mut self, lease: Option<Lease>) {
        self.void.extend(lease.map(|lease| lease.delivery));
        if self.void.len() > VOID_MAX {
            self.forgotten = self.forgotten.max(self.void.pop_first().unwrap_or(0));
        }
    }
}

impl Machine {
    /// Becomes the primary: no message is leased, and only tokens signed with `key` are valid.
    pub fn lead(&mut self, key: [u8; 32], monotonic: u64, wall: Millis) {
        (self.tokens, self.monotonic, self.now) =
            (Tokens { key, ..Tokens::default() }, monotonic, wall.0.max(self.meta.time).max(self.now));
        for queue in self.queues.values_mut() {
            queue.schedule = Default::default();
            for id in queue.detailed.clone() {
                self.chunks.detail(id).inspect(|detail| queue.enqueue(id, detail, self.now));
            }
        }
    }

    /// A queue that may have something new to deliver.
    pub fn take_woken(&mut self) -> Option<u64> {
        self.woken.pop_first()
    }

    /// Leases what a queue can deliver now.
    /// # Errors
    /// `QueueNotFound` or `TooManyLeases`.
    pub fn receive(&mut self, number: u64, receive: &Receive) -> Result<Vec<Delivery>, Error> {
        let seconds = receive
            .lease_seconds
            .unwrap_or(self.queues.get(&number).ok_or(Error::QueueNotFound)?.stored.settings.lease_seconds);
        self.run_timers(number);
        let name = receive.receive_id.clone().map(|name| (number, name));
        let earlier = name.iter().filter_map(|name| self.tokens.receives.get(name)).flatten();
        let mut deliveries = Vec::from_iter(earlier.filter_map(|(id, delivery)| self.held(number, *id, *delivery)));
        if !deliveries.is_empty() {
            return Ok(deliveries);
        }
        if self.queues[&number].schedule.leased >= LEASES_MAX {
            return Err(Error::TooManyLeases);
        }
        let (first, hold, mut bytes) = (self.tokens.last + 1, Hold::Until(self.monotonic + seconds * 1_000), 0);
        while deliveries.len() < receive.max
            && bytes < RESPONSE_BYTES
            && let Some((id, detail)) = self.take_next(number, &receive.groups)
        {
            self.tokens.last += 1;
            let (delivery, queue) = (self.tokens.last, self.volatile(number).0);
            let attempts = queue.schedule.leases.get(&id).map_or(0, |lease| lease.attempts).max(detail.attempts) + 1;
            let old = queue.set_lease(id, &detail, Some(Lease { delivery, attempts, hold }));
            self.tokens.void(old);
            deliveries
                .extend(self.held(number, id, delivery).inspect(|one| bytes += one.stored.1.end - one.stored.1.start));
        }
        let Tokens { receives, receives_by_age, .. } = &mut self.tokens;
        if let Some(name) = name.filter(|_| !deliveries.is_empty())
            && receives.insert(name.clone(), deliveries.iter().map(|one| one.id).zip(first..).collect()).is_none()
        {
            receives_by_age.push_back(name);
            receives_by_age.pop_front_if(|_| receives.len() > RECEIVES_MAX).map(|oldest| receives.remove(&oldest));
        }
        Ok(deliveries)
    }

    /// Takes the next deliverable message off the schedule.
    fn take_next(&mut self, number: u64, groups: &[String]) -> Option<(u64, Detail)> {
        let (now, (queue, chunks)) = (self.now, self.volatile(number));
        loop {
            let (ready, plain) = (&queue.schedule.ready, queue.next_plain(chunks, queue.schedule.cursor));
            let (_, id) = if groups.is_empty() {
                ready.first().copied().into_iter().chain(plain.map(|id| (Reverse(0), id))).min()?
            } else {
                let depth = if queue.stored.settings.ordered { 1 } else { STEP_MAX };
                let scheduled = |id| ready.get(&(Reverse(chunks.detail(id)?.priority), id)).copied();
                groups.iter().filter_map(|group| queue.members(group).take(depth).find_map(scheduled)).min()?
            };
            let detail = chunks.detail(id)?;
            queue.dequeue(id, &detail);
            if Some(id) == plain {
                queue.schedule.cursor = id + 1;
            }
            if !queue.is_blocked(id, &detail) && detail.expires.is_none_or(|at| now < at) {
                return Some((id, detail));
            }
        }
    }

    fn held(&self, queue: u64, id: u64, delivery: u64) -> Option<Delivery> {
        let lease = self.queues[&queue].schedule.leases.get(&id).filter(|lease| lease.delivery == delivery)?;
        let Hold::Until(end) = lease.hold else { return None };
        let token = format!("{id:x}-{delivery:x}-{:032x}", self.tokens.signature(queue, id, delivery));
        Some(Delivery { lease: Some((token, end.saturating_sub(self.monotonic))), ..self.peek(queue, id)? })
    }

    pub(super) fn void_lease(&mut self, id: u64, detail: &Detail) {
        let queue = self.volatile(detail.queue).0;
        queue.schedule.unlogged.remove(&id);
        let old = queue.set_lease(id, detail, None);
        self.tokens.void(old);
    }

    /// Changes a lease, and hides or schedules its message accordingly.
    fn change_lease(&mut self, id: u64, change: impl FnOnce(Lease) -> Lease) {
        let Some(detail) = self.chunks.detail(id) else { return };
        self.woken.insert(detail.queue);
        let (now, (queue, chunks)) = (self.now, self.volatile(detail.queue));
        queue.set_lease(id, &detail, queue.schedule.leases.get(&id).copied().map(change));
        queue.enqueue(id, &detail, now);
        queue.advance_group(chunks, &detail, now);
    }

    pub(super) fn settle(&mut self, queue: u64, operations: Vec<(String, Settle)>) -> Handled {
        let mut settlements = Vec::with_capacity(operations.len());
        for (token, how) in operations {
            settlements.push(self.settle_one(queue, &token, how, &settlements).unwrap_or(Settlement::Decided(false)));
        }
        let decided =
            settlements.iter().map(|one| if let Settlement::Decided(result) = one { Some(*result) } else { None });
        match decided.collect() {
            Some(results) => Handled::Respond(Response::Settled(results)),
            None => Handled::Propose(self.record(&self.queues[&queue].stored.name, Operation::Settle(settlements))),
        }
    }

    /// `None` if the token is stale.
    fn settle_one(&mut self, number: u64, token: &str, how: Settle, earlier: &[Settlement]) -> Option<Settlement> {
        let ((id, delivery), queue) = (self.tokens.verify(number, token)?, &self.queues[&number]);
        let Some(lease) = queue.schedule.leases.get(&id).copied().filter(|lease| lease.delivery == delivery) else {
            let acked = delivery > self.tokens.forgotten && !self.tokens.void.contains(&delivery);
            return Some(Settlement::Decided(acked && how == Settle::Ack));
        };
        let in_batch = earlier.iter().find_map(|one| match one {
            Settlement::Logged { id: other, how, .. } if *other == id => Some(Hold::Settling(*how == Settle::Ack)),
            _ => None,
        });
        match (in_batch.unwrap_or(lease.hold), how) {
            // A repeated ack is logged again, so that its response waits for the same confirmation.
            (Hold::Settling(true), how @ Settle::Ack) => {
                return Some(Settlement::Logged { id, attempts: lease.attempts, how });
            }
            (Hold::Settling(_) | Hold::Exhausted, _) => return None,
            (Hold::Lapsed, _) if queue.is_blocked(id, &self.chunks.detail(id)?) => return None,
            (hold, Settle::Release) => {
                self.tokens.void(Some(lease));
                let attempts = lease.attempts - u64::from(hold != Hold::Lapsed);
                self.change_lease(id, |_| Lease { delivery: 0, attempts, hold: Hold::Lapsed });
            }
            (_, Settle::Extend(seconds)) => {
                let hold = Hold::Until(self.monotonic + seconds * 1_000);
                self.change_lease(id, |lease| Lease { hold, ..lease });
            }
            (_, how) => return Some(Settlement::Logged { id, attempts: lease.attempts, how }),
        }
        Some(Settlement::Decided(true))
    }

    /// Notes that a record is in the log: the messages that it settles stay hidden until it is applied.
    pub fn proposed(&mut self, record: &Record) {
        match &record.operation {
            Operation::Settle(settlements) => {
                for one in settlements {
                    if let Settlement::Logged { id, how, .. } = one {
                        self.change_lease(*id, |lease| Lease { hold: Hold::Settling(*how == Settle::Ack), ..lease });
                    }
                }
            }
            Operation::Attempts(attempts) => {
                let Ok(queue) = self.number(&record.queue) else { return };
                attempts.iter().for_each(|(id, _)| _ = self.volatile(queue).0.schedule.unlogged.remove(id));
            }
            _ => {}
        }
    }

    /// Ends the leases and delays whose time has come.
    fn run_timers(&mut self, number: u64) {
        let (now, monotonic) = (self.now, self.monotonic);
        for _ in 0..STEP_MAX {
            let (queue, chunks) = self.volatile(number);
            if let Some(&(_, id)) = queue.schedule.deadlines.first().filter(|(end, _)| *end <= monotonic) {
                let attempts = queue.schedule.leases[&id].attempts;
                let hold = if attempts >= queue.stored.settings.max_attempts { Hold::Exhausted } else { Hold::Lapsed };
                queue.schedule.unlogged.insert(id, attempts);
                self.change_lease(id, |lease| Lease { hold, ..lease });
            } else if let Some(&(_, id)) = queue.schedule.delayed.first().filter(|(due, _)| *due <= now) {
                chunks.detail(id).inspect(|detail| queue.enqueue(id, detail, now));
                self.woken.insert(number);
            } else {
                break;
            }
        }
    }

    /// Runs the timers of all queues. Returns whether one may have something new to deliver.
    pub fn tick(&mut self) -> bool {
        let timed = self
            .queues
            .iter()
            .filter(|(_, queue)| !(queue.schedule.deadlines.is_empty() && queue.schedule.delayed.is_empty()));
        Vec::from_iter(timed.map(|(number, _)| *number)).into_iter().for_each(|number| self.run_timers(number));
        !self.woken.is_empty()
    }

    /// The records that the primary should propose by itself. Ask again once they are applied.
    #[must_use]
    pub fn upkeep(&self) -> Vec<Record> {
        let mut records = Vec::new();
        for queue in self.queues.values() {
            let attempts =
                Vec::from_iter(queue.schedule.unlogged.iter().take(STEP_MAX).map(|(id, attempts)| (*id, *attempts)));
            let expired = queue.next_expired(&self.chunks, self.now).or(queue.expired_page(self.now));
            let operations = (!attempts.is_empty())
                .then_some(Operation::Attempts(attempts))
                .into_iter()
                .chain(expired.and(Some(Operation::Expire)));
            records.extend(operations.map(|operation| self.record(&queue.stored.name, operation)));
        }
        for task in self.tasks().filter(|task| task.state == TaskState::Running) {
            let count = match task.kind {
                TaskKind::Redrive { rate, .. } => {
                    rate.map_or(u64::MAX, |rate| rate * self.now.saturating_sub(task.stepped_at).min(1_000) / 1_000)
                }
                TaskKind::Move(_) => {
                    self.number(&task.queue).is_ok_and(|queue| self.queues[&queue].stored.messages == 0).into()
                }
            };
            records.extend((count > 0).then(|| self.record("", Operation::Step(task.id, count.min(STEP_MAX as u64)))));
        }
        records
    }
}
