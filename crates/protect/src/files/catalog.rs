//! The catalog: what a restore of the directory yields, and the changes that lead from one such state to the next.

use super::entry::{Entry, Kind};
use super::name::Name;
use highwater_client::snapshot::ChunkId;
use std::collections::{BTreeMap, BTreeSet};

/// Identifies one start of `protect`, or one command that writes.
pub(crate) type WriterId = u64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Change {
    /// It also ends a pending mark.
    Put(Name, Entry),
    Remove(Name),
    /// The path has contents that are not stored. Its previous version stays.
    Pending(Name),
    /// The database was deleted at this time, and no restore brings it back.
    DeleteDatabase(Name, u64),
    /// Its stream has a new database, or is gone.
    ForgetDeletion(Name),
    /// The point-in-time window. `None` keeps all history.
    Retention(Option<u64>),
}

/// The changes up to one instant. A reader applies all of them, or none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Cut {
    /// Until then the directory equaled the catalog without this cut.
    pub since_ms: u64,
    /// Its instant, by the clock that also dates the databases' commits.
    pub time_ms: u64,
    /// The later of that clock and the server's. Retention counts from it.
    pub stored_ms: u64,
    pub changes: Vec<Change>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Claim {
    pub epoch: u64,
    pub writer: WriterId,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Catalog {
    pub claim: Claim,
    /// How many cuts it has had, and the instant of the last.
    pub cuts: u64,
    pub time_ms: u64,
    pub retention_ms: Option<u64>,
    pub entries: BTreeMap<Name, Entry>,
    pub pending: BTreeSet<Name>,
    pub deleted_databases: BTreeMap<Name, u64>,
}

impl Cut {
    pub fn chunk_ids(&self) -> impl Iterator<Item = ChunkId> {
        let entries =
            self.changes.iter().filter_map(|it| if let Change::Put(_, entry) = it { Some(entry) } else { None });
        entries.flat_map(|entry| entry.content.chunks()).map(|chunk| chunk.id)
    }
}

impl Catalog {
    pub fn apply(&mut self, cut: &Cut) {
        self.cuts += 1;
        self.time_ms = cut.time_ms;
        for change in &cut.changes {
            self.change(change.clone());
        }
    }

    pub fn change(&mut self, change: Change) {
        match change {
            Change::Put(name, entry) => {
                // The removals of a folder's files come late, and must not be needed for a state that can exist.
                if entry.content.kind() != Kind::Directory {
                    for below in Vec::from_iter(name.below(&self.entries).map(|(name, _)| name.clone())) {
                        self.entries.remove(&below);
                    }
                }
                self.pending.remove(&name);
                self.entries.insert(name, entry);
            }
            Change::Remove(name) => {
                self.pending.remove(&name);
                self.entries.remove(&name);
            }
            Change::Pending(name) => _ = self.pending.insert(name),
            Change::DeleteDatabase(name, time_ms) => _ = self.deleted_databases.insert(name, time_ms),
            Change::ForgetDeletion(name) => _ = self.deleted_databases.remove(&name),
            Change::Retention(window) => self.retention_ms = window,
        }
    }

    pub fn has(&self, name: &Name) -> bool {
        self.entries.contains_key(name) || self.pending.contains(name)
    }

    /// The change that ends a pending mark, and keeps the previous version.
    pub fn without_pending(&self, name: &Name) -> Change {
        self.entries.get(name).map_or(Change::Remove(name.clone()), |entry| Change::Put(name.clone(), entry.clone()))
    }

    pub fn chunk_ids(&self) -> impl Iterator<Item = ChunkId> {
        self.entries.values().flat_map(|entry| entry.content.chunks()).map(|chunk| chunk.id)
    }

    /// The changes that build it from nothing.
    pub fn changes(&self) -> impl Iterator<Item = Change> {
        let entries = self.entries.iter().map(|(name, entry)| Change::Put(name.clone(), entry.clone()));
        let pending = self.pending.iter().cloned().map(Change::Pending);
        let deleted =
            self.deleted_databases.iter().map(|(name, time_ms)| Change::DeleteDatabase(name.clone(), *time_ms));
        entries.chain(pending).chain(deleted).chain([Change::Retention(self.retention_ms)])
    }
}
