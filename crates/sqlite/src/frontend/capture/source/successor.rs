//! Tells from events where a file that has taken the name of a database or its `-wal` has come from. It does no I/O.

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

/// A `-wal` that was created after the end. A restore that copies its backup's closes that before it writes the database
/// file. A connection does not, and it locks and closes that file too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NextWal {
    Missing,
    Idle,
    BeingWritten,
}

impl NextWal {
    pub(super) fn after(self, event: &Event) -> Self {
        match (self, event) {
            (_, Event::Created(Part::Wal)) | (Self::BeingWritten, Event::Closed(Part::Wal)) => Self::Idle,
            (Self::Idle, Event::Written(Part::Wal)) => Self::BeingWritten,
            _ => self,
        }
    }
}
