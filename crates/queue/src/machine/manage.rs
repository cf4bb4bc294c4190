//! Applies management requests, such as creating, configuring, pausing, purging and deleting a queue.

use super::Machine;
use crate::api::{DedupKey, Manage, Response};
use crate::error::{Error, conflict, invalid};
use crate::limits::TAGS_MAX;
use crate::mention::Reason;
use crate::queue::{Queue, Stored};
use crate::settings::{Setting, Settings};
use crate::task::TaskKind;
use std::collections::BTreeMap;

/// Milliseconds after which an empty queue that the cluster does not list counts as left by an interrupted creation.
const ORPHAN_MS: u64 = 10_000;

impl Machine {
    pub(super) fn manage(&mut self, name: String, manage: Manage) -> Result<Response, Error> {
        let queue = self.writable(&name);
        match manage {
            Manage::Put { settings, unlisted } => self.put(name, settings, unlisted),
            Manage::Ownership(request) => self.apply_ownership(name, request),
            Manage::Patch(changes) => self.patch(queue?, changes),
            Manage::Delete => {
                if let Some(source) = self.dead_letter_source(&name) {
                    return Err(conflict(Reason::IsDeadLetterQueueOf.naming(source)));
                }
                let number = queue?;
                self.check_not_moving(number)?;
                self.delete(number);
                Ok(Response::Done)
            }
            Manage::DeleteMessage(id) => {
                let number = queue?;
                let id = self.find_message(number, id)?;
                self.note_dropped(number, &[id]);
                self.replace(id, None);
                Ok(Response::Done)
            }
            Manage::Purge { clear_dedup } => {
                let purged = self.purge(queue?, clear_dedup);
                Ok(Response::Purged(purged, self.meta.last_id))
            }
            Manage::SetPaused(paused) => Ok(self.set_paused(queue?, paused)),
            Manage::Tag(changes) => self.tag(queue?, changes),
            Manage::DeleteSchedule(schedule) => {
                self.edit(queue?).stored.schedules.remove(&schedule).ok_or(Error::ScheduleNotFound)?;
                Ok(Response::Done)
            }
            Manage::ImportKeys(keys) => {
                let number = queue?;
                for key in keys {
                    self.add_key(number, DedupKey { at: self.meta.time.saturating_sub(key.at), ..key });
                }
                Ok(Response::Done)
            }
            Manage::Start(kind, caller) => self.start(queue?, kind, caller),
            Manage::StartMessageMove { to, rate, caller } => self.start_message_move(queue?, to, rate, caller),
            Manage::Cancel(id) => self.cancel(id, None),
            Manage::Fail(id, reason) => self.cancel(id, Some(reason)),
            Manage::AbortMove(id) => self.abort_move(id),
            Manage::FinishMove(id) => self.finish_move(id),
        }
    }

    /// Rejects a change to a queue that a move has frozen. Changes to tasks are allowed, since they end the move.
    pub(super) fn check_not_frozen(&self, name: &str, manage: &Manage) -> Result<(), Error> {
        let is_about_task =
            matches!(manage, Manage::Cancel(_) | Manage::Fail(..) | Manage::AbortMove(_) | Manage::FinishMove(_));
        match self.available(name) {
            Err(Error::Switching) if !is_about_task => Err(Error::Switching),
            _ => Ok(()),
        }
    }

    pub(super) fn check_not_moving(&self, number: u64) -> Result<(), Error> {
        match self.queues[&number].stored.moving {
            Some(_) => Err(conflict(
                "the queue is moving to another spool. Wait for that task or cancel it; `highwater queue tasks` shows it",
            )),
            None => Ok(()),
        }
    }

    /// A queue whose dead letters go to the one with this name.
    pub(super) fn dead_letter_source(&self, name: &str) -> Option<&str> {
        let mut queues = self.queues.values().map(|queue| &queue.stored);
        let source = queues.find(|queue| queue.settings.dead_letter.as_deref() == Some(name))?;
        Some(&source.name)
    }

    /// Resolves the queue name in a request's field. The queue must be in this spool and not moving away.
    pub(super) fn resolve_local_queue(&self, field: &str, name: &str) -> Result<u64, Error> {
        match self.writable(name) {
            Ok(number) if self.check_not_moving(number).is_ok() => Ok(number),
            _ => Err(Error::OtherSpool(field.to_owned())),
        }
    }

    pub(super) fn check_dead_letter_chain(&self, name: &str, settings: &Settings) -> Result<(), Error> {
        let mut next = &settings.dead_letter;
        while let Some(target) = next {
            if target == name {
                return Err(invalid("deadLetter", "must not lead back to this queue"));
            }
            let number = self.resolve_local_queue("deadLetter", target)?;
            next = &self.queues[&number].stored.settings.dead_letter;
        }
        Ok(())
    }

    pub(super) fn description_response(&self, number: u64, created: bool) -> Response {
        Response::Queue(Box::new(self.describe(number)), created)
    }

    fn is_in_live_move(&self, queue: &Queue) -> bool {
        self.move_of(queue).is_some_and(|task| matches!(task.kind, TaskKind::LiveMove { .. }))
    }

    fn put(&mut self, name: String, settings: Settings, unlisted: bool) -> Result<Response, Error> {
        let existing = self.number(&name).ok();
        let is_moving = existing.is_some_and(|number| self.is_in_live_move(&self.queues[&number]));
        if !is_moving {
            self.check_dead_letter_chain(&name, &settings)?;
        }
        settings.check()?;
        if let Some(number) = existing {
            let queue = &self.queues[&number];
            if unlisted {
                self.check_not_moving(number)?;
            }
            if !queue.is_arriving() && queue.stored.settings.same_native_settings(&settings) {
                return Ok(self.description_response(number, false));
            }
            let is_orphan = queue.stored.messages == 0 && self.meta.time >= queue.stored.created + ORPHAN_MS;
            if !unlisted || !(is_orphan || queue.is_arriving()) {
                return Err(Error::QueueExists);
            }
            self.delete(number);
        }
        let number = self.create(Stored { name, settings, created: self.meta.time, ..Stored::default() });
        Ok(self.description_response(number, true))
    }

    pub(super) fn create(&mut self, stored: Stored) -> u64 {
        let number = self.next_number();
        self.insert_queue(number, stored);
        number
    }

    pub(super) fn insert_queue(&mut self, number: u64, stored: Stored) {
        self.names.insert(stored.name.clone(), number);
        self.queues.insert(number, Queue::new(stored));
        self.changed.insert(number, number);
    }

    fn patch(&mut self, number: u64, changes: Vec<Setting>) -> Result<Response, Error> {
        let queue = &self.queues[&number];
        let mut settings = queue.stored.settings.clone();
        for change in changes {
            settings.set(change);
        }
        // A live move carries the settings as they are at its end, but its set of queues is fixed.
        if !self.is_in_live_move(queue) || settings.dead_letter != queue.stored.settings.dead_letter {
            self.check_not_moving(number)?;
            self.check_dead_letter_chain(&queue.stored.name, &settings)?;
        }
        settings.check()?;
        let now = self.meta.time;
        let queue = self.edit(number);
        if settings.delivery.max_deliveries_per_second != queue.stored.settings.delivery.max_deliveries_per_second {
            // A higher rate must not wait out the interval of a lower one.
            queue.rate_limiter = Default::default();
        }
        queue.stored.settings = settings;
        queue.stored.modified = now;
        Ok(self.description_response(number, false))
    }

    fn set_paused(&mut self, number: u64, paused: bool) -> Response {
        let now = self.meta.time;
        let stored = &mut self.edit(number).stored;
        if stored.paused && !paused {
            stored.resumed_at = now;
        }
        stored.paused = paused;
        self.description_response(number, false)
    }

    fn tag(&mut self, number: u64, changes: BTreeMap<String, Option<String>>) -> Result<Response, Error> {
        let mut tags = self.queues[&number].stored.tags.clone();
        for (name, value) in changes {
            match value {
                Some(value) => tags.insert(name, value),
                None => tags.remove(&name),
            };
        }
        if tags.len() > TAGS_MAX {
            return Err(invalid("tags", format!("must be at most {TAGS_MAX} for a queue")));
        }
        self.edit(number).stored.tags.clone_from(&tags);
        Ok(Response::Tags(tags))
    }

    pub(super) fn delete(&mut self, number: u64) {
        self.purge(number, true);
        self.tokens.forget_queue(number);
        let Some(Queue { stored, retired, .. }) = self.queues.remove(&number) else { return };
        self.changed.extend(retired.pages.keys().map(|object| (*object, number)));
        retired.discard(&mut self.garbage);
        self.names.remove(&stored.name);
        self.cancel_tasks_of(&stored.name);
    }
}
