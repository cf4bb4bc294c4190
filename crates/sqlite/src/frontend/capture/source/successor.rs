//! Tells from events where a file that has taken a database's name has come from. It does no I/O.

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
