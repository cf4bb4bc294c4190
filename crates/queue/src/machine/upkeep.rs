//! The primary's background work: it runs the lease and delay timers, and builds the log records that no client
//! requests (expiry, attempt counts, scheduled messages and task steps).

use super::settle::hold_while_logged;
use super::{Machine, STEP_MAX};
use crate::chunk::Slot;
use crate::delivery::Hold;
use crate::format::Version;
use crate::queue::Queue;
use crate::record::{Operation, Record, Settlement};

impl Machine {
    /// Runs the timers of all queues. Returns whether one may have something new to deliver.
    pub fn tick(&mut self) -> bool {
        self.end_idle_exports();
        let has_timers = |queue: &Queue| {
            let index = &queue.delivery;
            !index.deadlines.is_empty() || !index.delayed.is_empty() || index.delayed_chunks.first().is_some()
        };
        let timed = self.queues.iter().filter(|(_, queue)| has_timers(queue) && !self.is_frozen(queue));
        for number in Vec::from_iter(timed.map(|(number, _)| *number)) {
            self.run_timers(number);
        }
        !self.woken.is_empty()
    }

    /// Ends the leases and delays whose time has come.
    pub(super) fn run_timers(&mut self, number: u64) {
        let now = self.now;
        let leases_end_by = (!self.leases_held).then_some(self.monotonic);
        let mut steps = 0;
        while steps < STEP_MAX {
            let (queue, chunks) = self.volatile(number);
            let index = &queue.delivery;
            if let Some(&(_, id)) = index.deadlines.first().filter(|(end, _)| Some(*end) <= leases_end_by) {
                self.lapse(number, id);
            } else if let Some(&(_, id)) = index.delayed.first().filter(|(due, _)| *due <= now) {
                let detail = chunks.detail(id).expect("an indexed message exists");
                queue.reindex(id, &detail, now);
            } else if let Some((due, key)) = index.delayed_chunks.first().filter(|(due, _)| *due <= now) {
                steps += self.end_delays(number, key, due);
            } else {
                break;
            }
            self.woken.insert(number);
            steps += 1;
        }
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
        timers.set_timer(key, next_due);
        ended
    }

    /// The records that the primary should propose by itself. Call it again once they are applied.
    #[must_use]
    pub fn upkeep(&self) -> Vec<Record> {
        let mut records = Vec::new();
        let mut any_frozen = false;
        for (number, queue) in &self.queues {
            if self.is_frozen(queue) {
                any_frozen = true;
            } else if !queue.is_staged() {
                self.queue_upkeep(queue, &mut records);
                if !self.schedules_held {
                    records.extend(self.due_ticks(*number));
                }
            }
        }
        // A redrive could change a queue that is being switched.
        if !any_frozen {
            records.extend(self.due_steps());
        }
        records
    }

    fn queue_upkeep(&self, queue: &Queue, records: &mut Vec<Record>) {
        let name = &queue.stored.name;
        let unlogged = queue.delivery.unlogged_attempts.iter().map(|(id, attempts)| (*id, *attempts));
        let attempts = Vec::from_iter(unlogged.take(STEP_MAX));
        if !attempts.is_empty() {
            records.push(self.record(name, Operation::Attempts(attempts)));
        }
        // The heartbeat may reveal an outage, so expiry waits for it. Any record serves as one.
        let is_heartbeat_due = self.is_heartbeat_due(queue);
        let expired = if is_heartbeat_due { Vec::new() } else { self.expired_messages(queue) };
        let mut needs_expire = queue.expired_key_page(self.now).is_some()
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
    }

    /// Notes that a record is in the log: the messages that it settles or expires stay hidden until it is applied.
    pub fn proposed(&mut self, record: &Record) {
        if let Operation::Switch(attempt) = &record.operation {
            self.switch_proposed(*attempt);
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
