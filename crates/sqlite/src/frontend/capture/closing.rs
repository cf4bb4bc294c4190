//! Decides what capture can trust after it has *yielded*: dropped the locks that make it count as a connection. It
//! does no I/O.
//!
//! The application's last close then checkpoints and deletes the `-wal`, whatever reader locks capture holds. Source:
//! `sqlite3WalClose` in SQLite's `wal.c`.

/// What the system reports, in the order in which it happened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "only Linux reports them"))]
pub(super) enum FileEvent {
    DatabaseWritten,
    /// A descriptor that could write was closed. A copy ends with this; SQLite's last close deletes the `-shm` first.
    DatabaseClosed,
    /// The `-shm` was deleted, or got another owner or mode. The last such event of a deleted one is its deletion.
    IndexChanged,
}

/// Counts the writes to the database file since capture yielded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Writes {
    count: u64,
    before_close: u64,
    /// Those two, when the `-shm` last changed.
    at_deletion: Option<(u64, u64)>,
}

impl Writes {
    #[cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "only Linux reports them"))]
    pub fn note(&mut self, event: FileEvent) {
        match event {
            FileEvent::DatabaseWritten => self.count += 1,
            FileEvent::DatabaseClosed => self.before_close = self.count,
            FileEvent::IndexChanged => self.at_deletion = Some((self.count, self.before_close)),
        }
    }
}

/// What a `-wal` and a `-shm` show after one of them has lost its name.
#[derive(Debug, Clone, Copy)]
pub(super) struct Remains {
    /// The wal-index says that the database file has every frame.
    pub is_checkpointed: bool,
    /// It says so of this `-wal`, and not of a later one.
    pub is_own_wal: bool,
    /// A connection uses them, and is not closing.
    pub is_in_use: bool,
}

impl Remains {
    /// Whether a last close explains them. Otherwise the file may lack confirmed commits, so capture must stop.
    pub fn is_close(self) -> bool {
        self.is_checkpointed && self.is_own_wal && !self.is_in_use
    }
}

/// The wal-index at a poll.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    /// `None` if the `-wal` has no frames.
    pub salt: Option<[u8; 8]>,
    /// Each commit raises it.
    pub commits: u32,
    /// It has the mark that capture left when it yielded, so no first connection has rebuilt it.
    pub is_marked: bool,
}

/// Checks from poll to poll what the locks no longer guarantee.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Continuity {
    position: Position,
    /// The writes that preceded the last poll.
    polled_writes: u64,
    /// The writes that are known to be checkpoints.
    explained_writes: u64,
    /// The writes that preceded the last reset of the `-wal`.
    reset_writes: u64,
}

impl Continuity {
    pub fn at(writes: Writes, position: Position) -> Self {
        Self { position, polled_writes: writes.count, explained_writes: 0, reset_writes: 0 }
    }

    /// `None` if frames may have been missed. The position was read between the two counts. `wal_has` reads whether its
    /// `-wal` has at least so many commits.
    pub fn step(
        self,
        before: Writes,
        position: Position,
        after: Writes,
        wal_has: impl Fn(u32) -> bool,
    ) -> Option<Self> {
        let is_same_wal = position.salt.is_some() && position.salt == self.position.salt;
        let commits = position.commits.wrapping_sub(self.position.commits);
        // A reset drops only checkpointed frames. A connection with the exclusive lock does both without waiting.
        let has_no_checkpoint = after.count == self.polled_writes;
        let is_whole = position.is_marked && (is_same_wal || commits == 0 || has_no_checkpoint || wal_has(commits));
        let reset_writes = if position.salt == self.position.salt { self.reset_writes } else { after.count };
        is_whole.then_some(Self { position, polled_writes: before.count, reset_writes, ..self })
    }

    /// Records that the last poll found the database file as a checkpoint had left it.
    pub fn explain_writes(&mut self) {
        self.explained_writes = self.polled_writes;
    }

    /// Whether a reset may have removed the last checkpoint from the wal-index before a poll saw it.
    pub fn may_hide_checkpoint(self) -> bool {
        self.reset_writes > self.explained_writes
    }

    /// After a last close has deleted both files, whether the database file holds exactly the polled commits.
    pub fn is_file_known(self, writes: Writes) -> bool {
        writes.at_deletion.is_some_and(|(count, before_close)| {
            let may_be_copy = before_close > self.explained_writes;
            count == writes.count && !may_be_copy
        })
    }
}

#[cfg(test)]
mod tests;
