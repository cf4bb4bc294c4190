//! Opens each log as it appears, so that it can be read after the program has deleted it.

use super::interface::{Event, Handle, Logs, Part};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

/// What waits for one database at most. More is dropped, which costs a comparison.
const EVENTS_MAX: usize = 4_096;
const DESCRIPTORS_MAX: usize = 128;

/// The events of one database that its reader has yet to take.
pub(crate) struct Catcher {
    events: Vec<Event>,
    descriptors: usize,
    /// `false` from a loss of events until [`Event::Found`].
    is_complete: bool,
    wanted: BTreeSet<Part>,
    /// A file counts only once the next read of events has shown that its name did not change around the open.
    opened: Logs,
}

impl Default for Catcher {
    fn default() -> Self {
        Self { events: Vec::new(), descriptors: 0, is_complete: false, wanted: Part::LOGS.into(), opened: Logs::new() }
    }
}

impl Catcher {
    pub fn note(&mut self, event: Event) {
        if let Event::Created(part) | Event::Removed(part) = event {
            self.opened.remove(&part);
            self.wanted.remove(&part);
        }
        match (&event, self.events.last()) {
            (Event::Written(part), Some(Event::Written(last))) if part == last => return,
            (Event::Created(part), _) if *part != Part::Database => _ = self.wanted.insert(*part),
            _ => {}
        }
        if self.events.len() >= EVENTS_MAX || self.descriptors >= DESCRIPTORS_MAX {
            self.lose_events();
        } else if self.is_complete {
            self.events.push(event);
        }
    }

    pub fn lose_events(&mut self) {
        *self = Self::default();
    }

    /// Whether [`Self::open_logs`] has work that cannot wait for the reader.
    pub fn is_catching(&self) -> bool {
        self.is_complete && !(self.wanted.is_empty() && self.opened.is_empty())
    }

    /// Must follow a read of the kernel's events. Returns whether another read and another call are needed.
    pub fn open_logs(&mut self, open: &dyn Fn(Part) -> io::Result<Option<Arc<dyn Handle>>>) -> io::Result<bool> {
        if self.is_complete {
            self.descriptors += self.opened.len();
            let confirmed = std::mem::take(&mut self.opened);
            self.events.extend(confirmed.into_iter().map(|(part, file)| Event::Opened(part, file)));
        }
        let wanted = std::mem::take(&mut self.wanted);
        for part in &wanted {
            match open(*part) {
                Ok(file) => self.opened.extend(file.map(|file| (*part, file))),
                Err(error) => {
                    self.lose_events();
                    return Err(error);
                }
            }
        }
        Ok(!wanted.is_empty())
    }

    /// Must follow a call of [`Self::open_logs`] that has returned `false`.
    pub fn take(&mut self) -> Vec<Event> {
        if !self.is_complete {
            self.is_complete = true;
            return vec![Event::Found(std::mem::take(&mut self.opened))];
        }
        self.descriptors = 0;
        std::mem::take(&mut self.events)
    }
}
