//! Background work, in steps of limited size. Every replica runs the timers. The primary also builds the log records
//! that no client requests (expiry, attempt counts, scheduled messages, sweeps and task steps).

use super::expire::retention_ms;
use super::settle::hold_while_logged;
use super::{Machine, STEP_MAX};
use crate::chunk::Slot;
use crate::cost;
use crate::delivery::Hold;
use crate::format::Version;
use crate::outages::heartbeat_interval_ms;
use crate::queue::Queue;
use crate::record::{Operation, Record, Settlement};
use crate::timers::Timers;
use std::collections::BTreeSet;

/// Idle queues that a tick visits in rotation, for what need not be punctual, such as dropping old dedup keys.
const ROTATED_MAX: usize = 32;

/// How often a queue is visited while an outage or a limit keeps messages beyond their retention.
const OVERDUE_INTERVAL_MS: u64 = 5_000;

/// A set of queues that is emptied round-robin, so that one which keeps coming back does not starve the rest.
#[derive(Debug, Default)]
struct WorkList {
    numbers: BTreeSet<u64>,
    next: u64,
}

impl WorkList {
    fn pop(&mut self) -> Option<u64> {
        let number = *self.numbers.range(self.next..).next().or(self.numbers.first())?;
        self.numbers.remove(&number);
        self.next = number + 1;
        Some(number)
    }
}

/// Decides which queues a tick looks at, so that idle ones cost next to nothing.
#[derive(Debug, Default)]
pub(super) struct Visits {
    /// Queues whose timers are to be run, and queues that may then need a record.
    for_timers: WorkList,
    for_records: WorkList,
    /// The log time of each queue's next timer.
    wake_ups: Timers,
    /// The heartbeat interval of each queue with messages. A heartbeat of the first serves them all.
    heartbeats: Timers,
    /// The queues that had schedules at their last visit.
    scheduled: BTreeSet<u64>,
    /// The queues that had a problem at their last visit, or could get one before their next.
    watched: BTreeSet<u64>,
    next_rotated: u64,
}

impl Visits {
    /// Includes every queue with a schedule, because a change is followed by a visit.
    pub fn maybe_scheduled(&self) -> impl Iterator<Item = &u64> {
        self.scheduled.iter().chain(&self.for_timers.numbers)
    }

    /// Includes every queue with a problem, for the same reason.
    pub fn maybe_troubled(&self) -> impl Iterator<Item = &u64> {
        self.watched.union(&self.for_timers.numbers)
    }

    pub fn touch(&mut self, queue: u64) {
        self.for_timers.numbers.insert(queue);
    }
}

impl Machine {
    /// Runs the timers that are due, on every replica. Returns whether a queue may have something new to deliver.
    pub fn tick(&mut self) -> bool {
        self.end_idle_exports();
        self.garbage.free_some();
        while let Some(number) = self.visits.wake_ups.pop_due(self.now) {
            self.visits.touch(number);
        }
        if let Some((_, number)) = self.visits.heartbeats.first() {
            self.visits.touch(number);
        }
        let start = self.visits.next_rotated;
        let rotation = self.queues.range(start..).chain(self.queues.range(..start));
        for (number, _) in rotation.take(ROTATED_MAX) {
            self.visits.touch(*number);
            self.visits.next_rotated = number + 1;
        }
        let mut steps = 0;
        while steps < STEP_MAX
            && let Some(number) = self.visits.for_timers.pop()
        {
            steps += 1 + self.visit(number);
        }
        !self.woken.is_empty()
    }

    fn visit(&mut self, number: u64) -> usize {
        cost::count_unit();
        let Some(queue) = self.queues.get(&number) else {
            self.visits.for_records.numbers.remove(&number);
            self.visits.heartbeats.set(number, None);
            self.visits.scheduled.remove(&number);
            self.visits.watched.remove(&number);
            return 0;
        };
        let mut steps = 0;
        let mut next = self.next_timer(queue);
        if next.is_some_and(|due| due <= self.now) && !self.is_frozen(queue) {
            steps = self.run_timers(number);
            self.visits.for_timers.numbers.remove(&number);
            next = self.next_timer(&self.queues[&number]);
        }
        let queue = &self.queues[&number];
        let expiry = self.earliest_expiry(queue);
        if expiry.is_some_and(|at| at <= self.now) || self.needs_watching(queue) {
            self.visits.watched.insert(number);
        } else {
            self.visits.watched.remove(&number);
        }
        let expiry = expiry.map(|at| if at > self.now { at } else { self.now + OVERDUE_INTERVAL_MS });
        self.visits.wake_ups.set(number, next.into_iter().chain(expiry).min());
        let needs_heartbeat = queue.stored.messages > 0 && !queue.is_arriving() && !self.is_frozen(queue);
        self.visits.heartbeats.set(number, needs_heartbeat.then(|| heartbeat_interval_ms(retention_ms(queue))));
        if queue.stored.schedules.is_empty() {
            self.visits.scheduled.remove(&number);
        } else {
            self.visits.scheduled.insert(number);
        }
        self.visits.for_records.numbers.insert(number);
        steps
    }

    /// The log time at which a queue next needs attention, apart from retention and what the rotation finds.
    fn next_timer(&self, queue: &Queue) -> Option<u64> {
        let index = &queue.delivery;
        let from_monotonic = |time: u64| self.now + time.saturating_sub(self.monotonic);
        let next_tick = queue.stored.schedules.values().filter_map(|schedule| schedule.next).min();
        let timers = [
            (index.has_stale_leases || !index.unlogged_attempts.is_empty()).then_some(0),
            index.deadlines.first().map(|(end, _)| from_monotonic(*end)),
            queue.is_throttled.then(|| from_monotonic(queue.rate_allows_from())),
            queue.retakes_until.map(from_monotonic),
            index.delayed.first().map(|[due, _]| due),
            index.delayed_chunks.next_due.first().map(|(due, _)| due),
            index.by_ttl.first().map(|[end, _]| end),
            next_tick.map(|tick| self.now + tick.0.saturating_sub(self.wall.0)),
        ];
        timers.into_iter().flatten().min()
    }

    /// Ends the leases and delays whose time has come. Returns their number.
    pub(super) fn run_timers(&mut self, number: u64) -> usize {
        let now = self.now;
        let monotonic = self.monotonic;
        let leases_end_by = (!self.leases_held).then_some(monotonic);
        let mut steps = 0;
        while steps < STEP_MAX {
            let (queue, chunks) = self.volatile(number);
            let index = &queue.delivery;
            if index.has_stale_leases {
                self.drop_stale_lease(number);
            } else if let Some(&(_, id)) = index.deadlines.first().filter(|(end, _)| Some(*end) <= leases_end_by) {
                self.expire_lease(number, id);
            } else if let Some([_, id]) = index.delayed.first().filter(|[due, _]| *due <= now) {
                let detail = chunks.detail(id).expect("an indexed message exists");
                queue.reindex(id, &detail, now);
            } else if let Some((due, key)) = index.delayed_chunks.next_due.first().filter(|(due, _)| *due <= now) {
                steps += self.end_delays(number, key, due);
            } else if queue.is_throttled && queue.rate_allows_from() <= monotonic {
                queue.is_throttled = false;
            } else if queue.retakes_until.is_some_and(|until| until <= monotonic) {
                queue.retakes_until = None;
                queue.retaken.clear();
            } else {
                break;
            }
            self.revise();
            self.woken.insert(number);
            steps += 1;
        }
        steps
    }

    /// Drops one lease of an earlier epoch, without counting its attempt.
    fn drop_stale_lease(&mut self, number: u64) {
        let now = self.now;
        let (queue, chunks) = self.volatile(number);
        let Some(&id) = queue.delivery.leases.keys().next() else {
            queue.delivery.has_stale_leases = false;
            queue.delivery.unlogged_attempts.clear();
            return;
        };
        let detail = chunks.detail(id).expect("a lease ends with its message");
        queue.delivery.set_lease(id, &detail, None);
        queue.reindex(id, &detail, now);
        queue.reindex_member(chunks, &detail, 0, now);
    }

    /// Makes ready the messages of a chunk that became due from `earliest` until now. Returns their number.
    fn end_delays(&mut self, number: u64, key: u64, earliest: u64) -> usize {
        let now = self.now;
        let (queue, chunks) = self.volatile(number);
        let chunk = &chunks.by_key[&key];
        let mut ended = 0;
        let mut next_due = None;
        for (index, due) in chunk.delayed(0).filter(|(_, due)| *due >= earliest) {
            if due <= now {
                queue.reindex(key + index as u64, &chunk.expand(index, Slot::Delayed(due)), now);
                ended += 1;
            } else if next_due.is_none_or(|next| due < next) {
                next_due = Some(due);
            }
        }
        let timers = &mut queue.delivery.delayed_chunks;
        timers.waiting = timers.waiting.saturating_sub(ended as u64);
        timers.next_due.set(key, next_due);
        ended
    }

    /// The records that the primary should propose by itself. Call it again once they are applied.
    #[must_use]
    pub fn upkeep(&mut self) -> Vec<Record> {
        let mut records = Vec::new();
        let mut steps = 0;
        while steps < STEP_MAX
            && let Some(number) = self.visits.for_records.pop()
        {
            let Some(queue) = self.queues.get(&number) else { continue };
            if self.is_frozen(queue) || queue.is_arriving() || queue.delivery.has_stale_leases {
                continue;
            }
            steps += 1 + self.queue_upkeep(queue, &mut records);
            // Its expiry waits for the heartbeat, but not for another rotation.
            if self.is_heartbeat_due(queue) {
                self.visits.touch(number);
            }
            if !self.schedules_held && !queue.stored.schedules.is_empty() {
                records.extend(self.due_ticks(number));
            }
        }
        if !self.chunks.purges.0.is_empty() {
            records.push(self.record("", Operation::Sweep));
        }
        // A redrive could change a queue that is being switched.
        if !self.is_any_frozen() {
            records.extend(self.due_steps());
        }
        records
    }

    /// Returns the number of messages that the new records cover.
    fn queue_upkeep(&self, queue: &Queue, records: &mut Vec<Record>) -> usize {
        let name = &queue.stored.name;
        let unlogged = queue.delivery.unlogged_attempts.iter().map(|(id, attempts)| (*id, *attempts));
        let attempts = Vec::from_iter(unlogged.take(STEP_MAX));
        let attempted = attempts.len();
        if !attempts.is_empty() {
            records.push(self.record(name, Operation::Attempts(attempts)));
        }
        if self.is_withholding_unlogged(queue) {
            records.push(self.record(name, Operation::Withheld));
        }
        // The heartbeat may reveal an outage, so expiry waits for it. Any record serves as one.
        let is_heartbeat_due = self.is_heartbeat_due(queue);
        let expired =
            if is_heartbeat_due || queue.retakes_until.is_some() { Vec::new() } else { self.expired_messages(queue) };
        let messages = attempted + expired.len();
        let mut needs_expire = queue.expired_key_page(self.now).is_some()
            || queue.expired_dropped_page(self.now).is_some()
            || self.is_retirement_due(queue)
            || (is_heartbeat_due && records.is_empty());
        if self.write_version() == Version::One {
            needs_expire |= !expired.is_empty();
        } else if !expired.is_empty() {
            records.push(self.record(name, Operation::ExpireMessages(expired)));
        }
        if needs_expire {
            records.push(self.record(name, Operation::Expire));
        }
        messages
    }

    /// Notes that a record is in the log: the messages that it settles or expires stay hidden until it is applied.
    pub fn proposed(&mut self, record: &Record) {
        match &record.operation {
            Operation::Send(_) => return,
            Operation::Switch(attempt) => self.switch_proposed(*attempt),
            _ => {}
        }
        let Ok(number) = self.number(&record.queue) else { return };
        match &record.operation {
            Operation::Settle(settlements) => {
                for settlement in settlements {
                    if let Settlement::Logged { id, how, .. } = settlement {
                        self.set_hold(number, *id, hold_while_logged(how));
                    }
                }
            }
            Operation::Attempts(attempts) => {
                let unlogged = &mut self.volatile(number).0.delivery.unlogged_attempts;
                for (id, _) in attempts {
                    unlogged.remove(id);
                }
            }
            Operation::ExpireMessages(ids) => {
                for id in ids {
                    self.set_hold(number, *id, Hold::Expiring);
                }
            }
            _ => {}
        }
    }
}
