//! Sends recurring (cron) messages. A *tick* is one time at which a schedule fires.
//!
//! One log record stores a tick's message and advances its schedule, so no failover repeats or skips it. After an
//! outage, one message stands for all the ticks that were missed.

use super::{Handled, Machine};
use crate::api::Response;
use crate::error::{Error, conflict, invalid};
use crate::limits::SCHEDULES_MAX;
use crate::record::{Operation, Record, Tick};
use crate::schedule::{Definition, Schedule};

/// A schedule that was planned this far in the future was planned by a wrong clock.
const WRONG_CLOCK_MS: u64 = 600_000;

impl Machine {
    /// Whether any queue has a schedule.
    #[must_use]
    pub fn has_schedules(&self) -> bool {
        self.visits
            .maybe_scheduled()
            .filter_map(|number| self.queues.get(number))
            .any(|queue| !queue.stored.schedules.is_empty())
    }

    /// Whether all schedules are suspended.
    #[must_use]
    pub fn schedules_held(&self) -> bool {
        self.schedules_held
    }

    pub(super) fn plan_schedule(&self, number: u64, name: String, definition: Definition) -> Result<Handled, Error> {
        let next = definition.tick_after(self.wall)?;
        if next.is_none() {
            return Err(invalid("cron", "matches no future time"));
        }
        let schedule = Schedule { definition, next, last: None, planned_at: self.wall };
        let operation = Operation::PutSchedule(name, Box::new(schedule));
        Ok(Handled::Propose(self.record(&self.queues[&number].stored.name, operation)))
    }

    pub(super) fn put_schedule(&mut self, number: u64, name: String, mut new: Schedule) -> Result<Response, Error> {
        let schedules = &mut self.edit(number).stored.schedules;
        let old = schedules.get(&name);
        if let Some(old) = old {
            new.last = old.last;
            // Setting the same times again, as a deploy does, must not skip a tick that is due.
            if old.definition.cron == new.definition.cron && old.definition.time_zone == new.definition.time_zone {
                new.next = old.next;
                new.planned_at = old.planned_at;
            }
        } else if schedules.len() >= SCHEDULES_MAX {
            return Err(conflict(format!("a queue has at most {SCHEDULES_MAX} schedules")));
        }
        let created = old.is_none();
        schedules.insert(name, new.clone());
        Ok(Response::Schedule(Box::new(new), created))
    }

    /// A record for each schedule of a queue that is due. A tick waits while its queue is full.
    pub(super) fn due_ticks(&self, number: u64) -> Vec<Record> {
        let stored = &self.queues[&number].stored;
        let mut records = Vec::new();
        for (name, schedule) in &stored.schedules {
            let due = schedule.next.filter(|next| *next <= self.wall);
            if due.is_none() && schedule.planned_at.0 <= self.wall.0 + WRONG_CLOCK_MS {
                continue;
            }
            let mut payload = Vec::new();
            // A schedule that was changed under an earlier clock can name the same tick again.
            let unsent = due.filter(|due| Some(*due) != schedule.last);
            let message = unsent.map(|tick| schedule.definition.message(name, tick, self.wall).encode(&mut payload));
            if self.check_send(number, message.as_slice()).is_err() {
                continue;
            }
            // If this release does not know the time zone, the tick is left for one that does.
            let Ok(next) = schedule.definition.tick_after(self.wall) else { continue };
            let tick = Tick { schedule: name.clone(), due: schedule.next, next, planned_at: self.wall, message };
            let record = self.record(&stored.name, Operation::Tick(Box::new(tick)));
            records.push(Record { payload: payload.into(), ..record });
        }
        records
    }

    pub(super) fn apply_tick(&mut self, number: u64, tick: Tick) -> Result<(), Error> {
        let current = self.queues[&number].stored.schedules.get(&tick.schedule);
        let Some(mut last) = current.filter(|schedule| schedule.next == tick.due).map(|schedule| schedule.last) else {
            return Ok(());
        };
        if let Some(message) = tick.message {
            let length = message.length;
            self.send(number, vec![message], length)?;
            last = tick.due;
        }
        let schedule = self.edit(number).stored.schedules.get_mut(&tick.schedule).expect("found above");
        schedule.last = last;
        schedule.next = tick.next;
        schedule.planned_at = tick.planned_at;
        Ok(())
    }
}
