//! Tells from events where a file that has taken the name of a database or its log has come from. It does no I/O.

use crate::frontend::capture::platform::{Event, Part};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Successor {
    Empty,
    /// It was moved or copied there, as a backup is.
    Supplied,
    /// SQLite has created it, as it does unasked if a database is missing.
    Initialized,
}

impl Successor {
    pub(super) fn after(self, event: &Event) -> Self {
        match (self, event) {
            (Self::Empty, Event::MovedIn | Event::Written(Part::Database)) => Self::Supplied,
            // Lost events may have shown a log.
            (Self::Empty, Event::Created(Part::Wal | Part::Journal) | Event::Found(_)) => Self::Initialized,
            _ => self,
        }
    }
}

/// A log that was created after the end, in place of a lost one. A restore that copies its backup's closes that before it writes the database
/// file. A connection does not, and it locks and closes that file too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NextLog {
    Missing,
    Idle,
    BeingWritten,
}

impl NextLog {
    pub(super) fn after(self, event: &Event, log: Part) -> Self {
        match (self, event) {
            (_, Event::Created(part)) | (Self::BeingWritten, Event::Closed(part)) if *part == log => Self::Idle,
            (Self::Idle, Event::Written(part)) if *part == log => Self::BeingWritten,
            _ => self,
        }
    }
}
