//! Decides whether a database is followed or only watched. It does no I/O.
//!
//! To *follow* a file, capture switches it to WAL mode and keeps SQLite's locks. A *watched* file is only read, and is
//! compared with its mirror after each change.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Handling {
    #[default]
    Followed,
    /// Followed, in a directory, although its program chose a rollback journal and may rely on the file alone.
    Switched,
    /// Until SQLite uses it.
    Watched,
    /// Its program could not use it if it were followed.
    AlwaysWatched,
}

impl Handling {
    pub fn is_followed(&self) -> bool {
        matches!(self, Self::Followed | Self::Switched)
    }

    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// A file that SQLite has put beside a database, perhaps only for a moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Sidecar {
    /// `-journal`.
    Journal,
    /// `-shm`.
    WalIndex,
    /// `.lock`, of a driver without POSIX locks.
    DotLock,
}

/// What a watched file has shown of its use.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Signs {
    pub had_journal: bool,
    pub had_wal_index: bool,
    pub had_dot_lock: bool,
    /// A connection kept the exclusive lock and a `-wal`, without a `-shm`.
    pub had_private_wal: bool,
    pub is_rollback: bool,
    /// Its header has changed since it was first read.
    pub has_new_header: bool,
    /// The modes `TRUNCATE` and `PERSIST` keep it, and setting them fails on a followed file.
    pub has_journal: bool,
}

impl Signs {
    pub fn note(&mut self, sidecar: Sidecar) {
        match sidecar {
            Sidecar::Journal => self.had_journal = true,
            Sidecar::WalIndex => self.had_wal_index = true,
            Sidecar::DotLock => self.had_dot_lock = true,
        }
    }

    /// What a file that is [`Handling::Watched`] becomes.
    pub fn handling(self) -> Handling {
        if self.had_dot_lock || (self.had_private_wal && !self.had_wal_index) {
            return Handling::AlwaysWatched;
        }
        // A backup has one journal too, and an upload can replace another. Only both together show a further commit.
        let has_committed = self.had_journal && self.has_new_header && !self.has_journal;
        let is_used = if self.is_rollback { has_committed } else { self.had_wal_index };
        if is_used { Handling::Followed } else { Handling::Watched }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ordinary_use_makes_a_file_followed() {
        let stored = Signs { is_rollback: true, ..Signs::default() };
        let committed = Signs { had_journal: true, has_new_header: true, ..stored };
        for (signs, handling) in [
            (stored, Handling::Watched),
            (Signs { had_journal: true, had_wal_index: true, ..stored }, Handling::Watched),
            (Signs { has_new_header: true, ..stored }, Handling::Watched),
            (committed, Handling::Followed),
            (Signs { has_journal: true, ..committed }, Handling::Watched),
            (Signs { had_dot_lock: true, ..committed }, Handling::AlwaysWatched),
            (Signs { is_rollback: false, ..committed }, Handling::Watched),
            (Signs { had_wal_index: true, ..Signs::default() }, Handling::Followed),
            (Signs { had_private_wal: true, ..Signs::default() }, Handling::AlwaysWatched),
        ] {
            assert_eq!(signs.handling(), handling, "{signs:?}");
        }
    }
}
