//! Counts the writers of a file from the order of its name's events. It does no I/O.

use crate::platform::Change;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Writers {
    /// The file may have been renamed here, after commits under its old name.
    #[default]
    None,
    OneOpen,
    OneClosed,
    /// Or one, and the file has had a log.
    Several,
}

impl Writers {
    pub fn after(self, change: Change) -> Self {
        match (change, self) {
            (Change::Entry | Change::Removal, _) => Self::None,
            (Change::Write, Self::None) => Self::OneOpen,
            (Change::Write, Self::OneClosed) => Self::Several,
            (Change::Close, Self::OneOpen) => Self::OneClosed,
            (_, unchanged) => unchanged,
        }
    }
}
