//! Reads a queue from a checkpoint as it is stored. No timer runs, and a move that is switching does not hide it.

use super::Machine;
use crate::api::{Delivery, Description, Response};
use crate::error::Error;
use crate::limits::BATCH_MAX;
use highwater_base::Millis;
use std::collections::BTreeMap;

/// What a checkpoint says of a queue, besides its messages.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Inspected {
    /// Its settings and counts.
    pub description: Description,
    /// Its SQS tags.
    pub tags: BTreeMap<String, String>,
    /// The names of its schedules.
    pub schedules: Vec<String>,
    /// The time from which its messages' `due_in_ms` count.
    pub time: Millis,
}

impl Machine {
    /// A queue of a loaded checkpoint.
    /// # Errors
    /// `QueueNotFound`.
    pub fn inspect(&self, name: &str) -> Result<Inspected, Error> {
        let number = self.number(name)?;
        let stored = &self.queues[&number].stored;
        Ok(Inspected {
            description: self.describe(number),
            tags: stored.tags.clone(),
            schedules: stored.schedules.keys().cloned().collect(),
            time: Millis(self.now),
        })
    }

    /// Its messages without their contents, in stored order. After a move or a redrive, that is not the order of their IDs.
    /// # Errors
    /// `QueueNotFound`.
    pub fn inspect_messages(&self, name: &str) -> Result<impl Iterator<Item = Delivery>, Error> {
        let number = self.number(name)?;
        let mut cursor = Some(0);
        let pages = std::iter::from_fn(move || {
            let from = cursor?;
            let Response::Messages(page, next) = self.browse(number, None, from, BATCH_MAX) else {
                unreachable!("a browse returns messages")
            };
            assert!(next.is_none_or(|next| next > from), "a browse advances");
            cursor = next;
            Some(page)
        });
        Ok(pages.flatten())
    }
}
