//! Tells from the order of a name's events whether its file has had only one writer. It does no I/O.
//!
//! That writer has brought the file, so it was not SQLite, whose commits need a database to be there already.

use crate::platform::Change;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Writers {
    #[default]
    None,
    OneOpen,
    OneClosed,
    /// SQLite may be among them.
    Several,
}

/// The writers of a file since its arrival, or since the last transaction of the member that it is.
#[derive(Debug, Clone, Copy)]
pub(super) struct History {
    writers: Writers,
    /// It is the file that a member captures, whose own transactions are not in doubt.
    is_member: bool,
}

impl History {
    pub fn new(is_member: bool) -> Self {
        Self { writers: Writers::None, is_member }
    }

    pub fn note(&mut self, change: Change) {
        self.writers = match (change, self.writers) {
            (Change::Entry, _) => {
                self.is_member = false;
                Writers::None
            }
            (Change::Write, Writers::None) => Writers::OneOpen,
            (Change::Write, Writers::OneClosed) => Writers::Several,
            (Change::Close, Writers::OneOpen) => Writers::OneClosed,
            (_, unchanged) => unchanged,
        };
    }

    /// For an event of its `-journal`, `-wal` or `-shm`.
    pub fn note_log(&mut self) {
        self.writers = if self.is_member { Writers::None } else { Writers::Several };
    }

    /// A file without any may have been renamed here, after commits under its old name.
    pub fn has_one_writer(self) -> bool {
        matches!(self.writers, Writers::OneOpen | Writers::OneClosed)
    }
}
