//! What the leaders of database streams know about their writers.

use std::collections::BTreeSet;

/// The databases that this node leads and that may need attention.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct DatabaseFacts {
    /// The paths of those whose owner keeps changing.
    pub contested: Vec<String>,
    /// Those without a live writer.
    pub unattended: Vec<Unattended>,
    /// Those whose capture has fallen silent without closing.
    pub uncaptured: Vec<Uncaptured>,
}

/// A database whose application may go on committing, although nothing replicates that.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Uncaptured {
    /// Its stream.
    pub path: String,
    /// The machine that wrote it.
    pub host: String,
    /// It ran under `protect`.
    pub was_protected: bool,
}

/// A database that is in use and has no live writer.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Unattended {
    /// Its stream.
    pub path: String,
    /// Whether its last writer had commits or jobs to send.
    pub has_unsent: bool,
    /// Queues that its outbox has sent to.
    pub queues: BTreeSet<String>,
}
