//! The last commit of each database, as a reader of a directory has found it.

use std::collections::BTreeMap;

const UNKNOWN_MS: u64 = u64::MAX;

/// Where the databases of a directory end. One that was never added has no commit.
#[derive(Debug, Clone, Default)]
pub struct LastCommits {
    /// By their relative paths. `None` if the commit is unknown.
    databases: BTreeMap<Vec<u8>, Option<Commit>>,
}

#[derive(Debug, Clone, Copy)]
struct Commit {
    number: u64,
    time_ms: u64,
}

impl LastCommits {
    /// `database` is a relative path. Without a time, its commit counts as later than every file.
    pub fn add(&mut self, database: &str, number: u64, time_ms: Option<u64>) {
        let time_ms = if number == 0 { 0 } else { time_ms.unwrap_or(UNKNOWN_MS) };
        self.databases.insert(database.into(), Some(Commit { number, time_ms }));
    }

    /// Has no cut undone for this database, which is unreadable or unwanted.
    pub fn leave_out(&mut self, database: &str) {
        self.databases.insert(database.into(), None);
    }

    /// No commit is later.
    #[must_use]
    pub fn latest_ms(&self) -> u64 {
        self.databases.values().flatten().map(|last| last.time_ms).max().unwrap_or(0)
    }

    /// Whether this database is known to have had no commit since that time.
    pub(crate) fn ends_before(&self, database: &str, time_ms: u64) -> bool {
        self.databases.get(database.as_bytes()).copied().flatten().is_some_and(|last| last.time_ms < time_ms)
    }

    /// The databases that may lack a commit from before the latest of these, because their `streams` have gone on.
    pub(super) fn behind_the_latest<'a>(&'a self, streams: &'a Self) -> impl Iterator<Item = &'a [u8]> {
        let dated = self.databases.iter().filter_map(|(name, last)| Some((last.as_ref()?.time_ms, name)));
        let latest = dated.max().filter(|(time_ms, _)| *time_ms != UNKNOWN_MS).map(|(_, name)| name);
        let others = streams.databases.keys().filter(move |name| Some(*name) != latest).map(Vec::as_slice);
        others.filter(|name| self.number(name).is_some_and(|number| streams.number(name) != Some(number)))
    }

    /// The databases that have a commit after this time.
    pub(super) fn later_than(&self, since_ms: u64) -> impl Iterator<Item = &[u8]> {
        let later = self.databases.iter().filter(move |(_, last)| last.is_some_and(|last| last.time_ms > since_ms));
        later.map(|(database, _)| &database[..])
    }

    pub(super) fn number(&self, database: &[u8]) -> Option<u64> {
        self.databases.get(database).map_or(Some(0), |last| last.map(|last| last.number))
    }
}
