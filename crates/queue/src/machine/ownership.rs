//! Applies the requests that keep a spool and the control group's directory in agreement about which queue has a name
//! (`docs/internals/queues.md`).
//!
//! The directory lists a queue by its spool and its number there. A number is first *reserved*, then listed, and only
//! then becomes a queue. Numbers are not reused, so a request with an outdated one creates and deletes nothing.

use super::Machine;
use crate::api::{Manage, Ownership, Response, StoredQueue};
use crate::error::Error;
use crate::queue::Stored;
use crate::settings::Settings;

/// Reservations that a spool keeps. One that is dropped only makes its creation start again.
pub(super) const RESERVATIONS_MAX: usize = 1_024;

/// The directory has no number for a queue that was listed before version 4. It matches any queue of that name.
const ANY_NUMBER: u64 = 0;

impl Machine {
    /// The queues that hold messages and take requests.
    pub fn nonempty_queues(&self) -> impl Iterator<Item = StoredQueue> {
        let nonempty = self.queues.iter().filter(|(_, queue)| queue.stored.messages > 0);
        nonempty.filter(|(_, queue)| !queue.is_arriving() && !self.has_switched(queue)).map(|(number, queue)| {
            let moved_from = queue.stored.arrival.map(|arrival| arrival.attempt.spool);
            StoredQueue { name: queue.stored.name.clone(), number: *number, moved_from }
        })
    }

    /// The name of the queue whose messages an object holds, and the first of their IDs.
    #[must_use]
    pub fn holder_of(&self, object: u64) -> Option<(&str, u64)> {
        let key = object.checked_sub(super::CHUNK)?;
        Some((&self.queues.get(&self.chunks.by_key.get(&key)?.queue)?.stored.name, key))
    }

    pub(super) fn apply_ownership(&mut self, name: String, request: Ownership) -> Result<Response, Error> {
        match request {
            Ownership::Reserve(settings) => self.reserve(name, &settings).map(Response::Count),
            Ownership::Create { number, settings } => self.create_reserved(name, number, settings),
            Ownership::Delete { number } => {
                self.take_reservation(&name, number);
                self.owned(&name, number)?;
                self.manage(name, Manage::Delete)
            }
            Ownership::Find => self.writable(&name).map(Response::Count),
            Ownership::SetAside { number, name: new_name } => self.set_aside(&name, number, new_name),
        }
    }

    /// The number of the queue with this name, if it is the one that the caller saw listed.
    fn owned(&self, name: &str, listed: u64) -> Result<u64, Error> {
        let number = self.writable(name)?;
        if listed == number || listed == ANY_NUMBER { Ok(number) } else { Err(Error::QueueNotFound) }
    }

    fn reserve(&mut self, name: String, settings: &Settings) -> Result<u64, Error> {
        match self.writable(&name) {
            Err(Error::QueueNotFound) => {}
            existing => return existing,
        }
        // Checked now too, so that a queue which cannot be created is not listed.
        self.check_dead_letter_chain(&name, settings)?;
        if let Some(number) = self.meta.reservations.get(&name) {
            return Ok(*number);
        }
        if self.meta.reservations.len() >= RESERVATIONS_MAX {
            let oldest = self.meta.reservations.values().min().copied();
            self.meta.reservations.retain(|_, number| Some(*number) != oldest);
        }
        let number = self.next_number();
        self.meta.reservations.insert(name, number);
        Ok(number)
    }

    fn take_reservation(&mut self, name: &str, number: u64) -> bool {
        let is_reserved = self.meta.reservations.get(name) == Some(&number);
        if is_reserved {
            self.meta.reservations.remove(name);
        }
        is_reserved
    }

    fn create_reserved(&mut self, name: String, number: u64, settings: Settings) -> Result<Response, Error> {
        let is_reserved = self.take_reservation(&name, number);
        if !is_reserved || self.writable(&name) != Err(Error::QueueNotFound) {
            self.owned(&name, number)?;
            return self.manage(name, Manage::Put { settings, unlisted: false });
        }
        self.check_dead_letter_chain(&name, &settings)?;
        if let Ok(abandoned_copy) = self.number(&name) {
            self.delete(abandoned_copy);
        }
        self.insert_queue(number, Stored { name, settings, created: self.meta.time, ..Stored::default() });
        Ok(self.description_response(number, true))
    }

    fn set_aside(&mut self, name: &str, number: u64, new_name: String) -> Result<Response, Error> {
        let number = self.owned(name, number)?;
        if self.names.contains_key(&new_name) {
            return Err(Error::QueueExists);
        }
        if let Some(task) = self.queues[&number].stored.moving {
            self.cancel(task, Some("the cluster does not list the queue in this spool".to_owned()))?;
        }
        self.cancel_tasks_of(name);
        let sources =
            self.queues.iter().filter(|(_, queue)| queue.stored.settings.dead_letter.as_deref() == Some(name));
        for source in Vec::from_iter(sources.map(|(source, _)| *source)) {
            self.edit(source).stored.settings.dead_letter = Some(new_name.clone());
        }
        self.names.remove(name);
        self.names.insert(new_name.clone(), number);
        let stored = &mut self.edit(number).stored;
        stored.name = new_name;
        // No consumer knows the new name, and a paused queue keeps its messages beyond their retention.
        stored.paused = true;
        Ok(Response::Done)
    }
}
