//! Decides whether capture can explain what it finds in the `-wal`. It does no I/O.
//!
//! Capture reads the commits that the wal-index publishes. "Nothing is pending" therefore proves nothing about a
//! writer that does not use that index, such as a driver without POSIX locks. Its commits show only in the `-wal`.

/// What a look at the application's files has shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Evidence {
    /// Every commit so far is queued or logged.
    Explained,
    /// One commit is not published, and no connection is left. Its writer was killed, or cannot be seen.
    AbandonedCommit,
    /// A writer ignores the wal-index.
    UnlockedWriter,
    /// The database file was modified outside a checkpoint.
    DatabaseChanged,
    /// The files could not be read, or were replaced.
    Failed,
}

/// What surrounds valid commits in the `-wal` that the wal-index does not publish.
#[derive(Debug, Clone, Copy, Default)]
pub struct Unpublished {
    /// How many there are. Counting can stop at two.
    pub commits: u32,
    /// A connection has built the wal-index.
    pub is_index_built: bool,
    /// A connection holds the write lock.
    pub is_write_locked: bool,
    /// A connection uses the wal-index.
    pub has_connections: bool,
    /// A process is known to have the `-wal` open, but not the wal-index.
    pub has_unlocked_user: bool,
}

impl Unpublished {
    /// A commit is written before it is published. The other facts need not be known for this.
    #[must_use]
    pub fn is_being_published(self) -> bool {
        self.is_index_built && self.is_write_locked
    }

    /// What the commits mean.
    #[must_use]
    pub fn evidence(self) -> Evidence {
        if self.commits == 0 || self.is_being_published() {
            return Evidence::Explained;
        }
        // A writer that uses the index leaves at most one commit behind, because the next one overwrites it.
        if self.has_unlocked_user || !self.is_index_built || self.commits > 1 {
            return Evidence::UnlockedWriter;
        }
        // While connections remain, SQLite treats that commit as rolled back.
        if self.has_connections { Evidence::Explained } else { Evidence::AbandonedCommit }
    }
}
