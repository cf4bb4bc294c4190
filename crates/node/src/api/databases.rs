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
