//! Applies committed log records on every replica. No stored result depends on leases, which only the primary has.

use super::{Effect, Machine};
use crate::api::Response;
use crate::error::Error;
use crate::record::{Operation, Record};

impl Machine {
    /// Applies a committed record. [`Self::take_effects`] then returns the changes to make in the store.
    /// # Errors
    /// Why it changed nothing.
    pub fn apply(&mut self, record: Record) -> Result<Response, Error> {
        if record.version > self.version {
            self.upgrade(record.version);
        }
        self.note_outage(record.at);
        self.meta.time = self.meta.time.max(record.at);
        self.now = self.now.max(self.meta.time);
        // That record is also the heartbeat, which changes nothing.
        if !matches!(record.operation, Operation::Expire) {
            self.revise();
        }
        let queue = self.writable(&record.queue);
        let payload_bytes = record.payload.len() as u32;
        match record.operation {
            Operation::Send(items) => return self.send(queue?, items, payload_bytes),
            Operation::Restore(items, failures) => return self.restore(queue?, items, failures, payload_bytes),
            Operation::Manage(manage) => return self.manage(record.queue, manage),
            Operation::Settle(settlements) => return Ok(self.apply_settlements(queue?, settlements)),
            Operation::PutSchedule(name, schedule) => return self.put_schedule(queue?, name, *schedule),
            Operation::Barrier(task) => return self.task_response(task),
            Operation::Switch(attempt) => return self.switch(attempt),
            Operation::Import(attempt, step) => return self.import(attempt, *step, payload_bytes),
            Operation::Attempts(attempts) => self.count_attempts(queue?, attempts),
            Operation::Expire => self.expire(queue?),
            Operation::ExpireMessages(ids) => self.expire_messages(queue?, ids),
            Operation::Step(task, count) => self.step(task, count),
            Operation::Withheld => self.edit(queue?).stored.withheld_at = self.meta.time,
            Operation::Sweep => self.sweep(),
            Operation::Compact(chunks) => self.compact(chunks, payload_bytes),
            Operation::Tick(tick) => self.apply_tick(queue?, *tick)?,
        }
        Ok(Response::Done)
    }

    /// What the store must do for the records applied since the last call.
    pub fn take_effects(&mut self) -> impl Iterator<Item = Effect> {
        self.effects.drain(..)
    }

    /// The number of a queue that records may change. Fails if a move is still copying the queue to this spool, or has
    /// switched it to another.
    pub(super) fn writable(&self, name: &str) -> Result<u64, Error> {
        let number = self.number(name)?;
        let queue = &self.queues[&number];
        if queue.is_arriving() {
            Err(Error::QueueNotFound)
        } else if self.has_switched(queue) {
            Err(Error::Switching)
        } else {
            Ok(number)
        }
    }
}
