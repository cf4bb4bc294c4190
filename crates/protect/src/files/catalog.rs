//! The catalog: what a restore of the directory yields, and the changes that lead from one such state to the next.

use super::entry::{Chunk, Entry, Kind};
use super::name::Name;
use super::provisional::{Provisional, Unsent};
use highwater_client::snapshot::ChunkId;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Identifies one start of `protect`, or one command that writes.
pub(crate) type WriterId = u64;
/// A rollback claims with an ID up to this one. A start's has 64 random bits.
pub(crate) const ROLLBACK_ID_MAX: WriterId = u32::MAX as u64;
pub(crate) type HandoverId = (WriterId, u64);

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
    /// The stored version changed while it was read. Only a file without a clean version is stored like that.
    Torn(Name),
    /// The path was pending when its machine was lost.
    Lost(Name, Loss),
    /// What a pending path waits for, which tells a new machine whether to wait too.
    Waits(Name, Obstacle),
    /// The operator has accepted every loss so far.
    DismissLosses,
    /// Only in an image: the time of the last whole state.
    WholeAt(u64),
    /// Only in an image: what the path was in that state.
    WholeEntry(Name, Option<Entry>),
    /// All but this many of the provisional cuts have their commits.
    Confirm(u32),
    /// The rest of the cut is provisional, and no commit up to this time depends on it.
    Provisional(u64),
    /// What the last provisional cut lacks.
    Awaits(Unsent),
    /// Only in an image: a part of what undoes that cut.
    Undo(Box<Change>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Loss {
    /// When a start found it.
    pub found_ms: u64,
    /// The time of the last whole state before.
    pub whole_ms: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Obstacle {
    Upload = 0,
    /// The file is busy or mapped, and can be stored once the program has ended.
    Program = 1,
    /// The path cannot be read.
    Operator = 2,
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
    pub torn: BTreeSet<Name>,
    pub lost: BTreeMap<Name, Loss>,
    /// For the pending paths that wait for more than their upload.
    pub obstacles: BTreeMap<Name, Obstacle>,
    /// `None` if nothing is pending, or something always has been.
    pub whole: Option<Whole>,
    /// The last cuts, unless their commits are known to be stored. The oldest comes first.
    pub provisional: VecDeque<Provisional>,
}

/// The last state without a pending path. Each later state carries it, so it outlives the retention window.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Whole {
    /// The directory equaled it until this time.
    pub time_ms: u64,
    /// The paths that have changed since, as they were then.
    entries: BTreeMap<Name, Option<Entry>>,
}

impl Change {
    fn entry(&self) -> Option<&Entry> {
        if let Self::Put(_, entry) = self { Some(entry) } else { None }
    }
}

impl Claim {
    pub fn is_of_rollback(self) -> bool {
        self.writer <= ROLLBACK_ID_MAX
    }
}

impl Cut {
    /// For changes that no running program has made.
    pub fn at(time_ms: u64, changes: Vec<Change>) -> Self {
        Self { since_ms: time_ms, time_ms, stored_ms: time_ms, changes }
    }

    pub fn is_provisional(&self) -> bool {
        self.changes.iter().any(|change| matches!(change, Change::Provisional(_)))
    }

    pub fn chunk_ids(&self) -> impl Iterator<Item = ChunkId> {
        self.changes.iter().filter_map(Change::entry).flat_map(|entry| entry.content.chunks()).map(|chunk| chunk.id)
    }
}

impl Catalog {
    pub fn apply(&mut self, cut: &Cut) {
        let adds_pending = cut.changes.iter().any(|change| matches!(change, Change::Pending(_)));
        if adds_pending && self.pending.is_empty() && self.cuts > 0 {
            self.change(Change::WholeAt(cut.since_ms.max(self.time_ms)));
        }
        self.cuts += 1;
        self.time_ms = cut.time_ms;
        let start = cut.changes.iter().position(|change| matches!(change, Change::Provisional(_)));
        for (index, change) in cut.changes.iter().enumerate() {
            self.change(change.clone());
            if Some(index) == start {
                let undo = self.undo_of(&cut.changes[index..]);
                self.provisional.back_mut().expect("it was just added").undo = undo;
            }
        }
        if self.pending.is_empty() {
            self.whole = None;
        }
    }

    pub fn change(&mut self, change: Change) {
        match change {
            Change::Put(name, entry) => {
                // The removals of a folder's files may come later, and must not be needed for a state that can exist.
                if entry.content.kind() != Kind::Directory {
                    for below in Vec::from_iter(name.below(&self.entries).map(|(name, _)| name.clone())) {
                        self.set(below, None);
                    }
                }
                self.pending.remove(&name);
                self.set(name, Some(entry));
            }
            Change::Remove(name) => {
                self.pending.remove(&name);
                for below in Vec::from_iter(name.below(&self.lost).map(|(name, _)| name.clone())) {
                    self.lost.remove(&below);
                }
                self.set(name, None);
            }
            Change::Pending(name) => _ = self.pending.insert(name),
            Change::DeleteDatabase(name, time_ms) => _ = self.deleted_databases.insert(name, time_ms),
            Change::ForgetDeletion(name) => _ = self.deleted_databases.remove(&name),
            Change::Retention(window) => self.retention_ms = window,
            Change::Torn(name) => _ = self.torn.insert(name),
            Change::Lost(name, loss) => _ = self.lost.insert(name, loss),
            Change::Waits(name, Obstacle::Upload) => _ = self.obstacles.remove(&name),
            Change::Waits(name, obstacle) => _ = self.obstacles.insert(name, obstacle),
            Change::DismissLosses => {
                self.torn.retain(|name| self.pending.contains(name));
                self.lost.clear();
            }
            Change::WholeAt(time_ms) => self.whole = Some(Whole { time_ms, ..Whole::default() }),
            Change::WholeEntry(name, entry) => _ = self.whole.get_or_insert_default().entries.insert(name, entry),
            Change::Confirm(left) => _ = self.provisional.drain(..self.provisional.len().saturating_sub(left as usize)),
            Change::Provisional(since_ms) => self.provisional.push_back(Provisional { since_ms, ..Default::default() }),
            Change::Awaits(commits) => {
                if let Some(last) = self.provisional.back_mut() {
                    last.commits.push(commits);
                }
            }
            Change::Undo(change) => {
                if let Some(last) = self.provisional.back_mut() {
                    last.undo.push(*change);
                }
            }
        }
    }

    fn set(&mut self, name: Name, entry: Option<Entry>) {
        self.obstacles.remove(&name);
        let before = match &entry {
            Some(entry) => self.entries.insert(name.clone(), entry.clone()),
            None => self.entries.remove(&name),
        };
        // A new owner or time does not bring back what was lost.
        let keeps_content = before.as_ref().zip(entry.as_ref()).is_some_and(|(old, new)| old.content == new.content);
        if !(keeps_content && self.lost.contains_key(&name)) {
            self.lost.remove(&name);
            self.torn.remove(&name);
        }
        if let Some(whole) = &mut self.whole {
            let then = whole.entries.remove(&name).unwrap_or(before);
            if then != entry {
                whole.entries.insert(name, then);
            }
        }
    }

    /// `None` unless a path is pending.
    pub fn last_whole_state(&self) -> Option<Self> {
        let Whole { time_ms, entries } = self.whole.clone()?;
        let mut past = Self { time_ms, pending: BTreeSet::new(), whole: None, ..self.clone() };
        past.provisional.retain(|cut| cut.since_ms < time_ms);
        for (name, entry) in entries {
            past.set(name, entry);
        }
        past.lost.retain(|_, loss| loss.whole_ms != Some(time_ms));
        past.obstacles.clear();
        past.deleted_databases.retain(|_, deleted_ms| *deleted_ms <= time_ms);
        Some(past)
    }

    /// The time of the last state before the lost and the pending paths. After a loss, that state is kept for one more window.
    pub fn whole_time_ms(&self, now_ms: u64) -> Option<u64> {
        let losses = self.lost.values().filter(|loss| self.is_in_window(loss.found_ms, now_ms));
        // Every state since the oldest loss lacks that path.
        losses.filter_map(|loss| loss.whole_ms).min().or(self.whole.as_ref().map(|whole| whole.time_ms))
    }

    /// Identifies the run and its current spell of pending files, so that a stale request stops no program.
    pub fn handover_id(&self) -> HandoverId {
        (self.claim.writer, self.whole.as_ref().map_or(0, |whole| whole.time_ms))
    }

    pub fn is_in_window(&self, time_ms: u64, now_ms: u64) -> bool {
        self.retention_ms.is_none_or(|window| now_ms.saturating_sub(time_ms) <= window)
    }

    pub fn obstacle(&self, name: &Name) -> Obstacle {
        self.obstacles.get(name).copied().unwrap_or(Obstacle::Upload)
    }

    pub fn has(&self, name: &Name) -> bool {
        self.entries.contains_key(name) || self.pending.contains(name)
    }

    /// The change that ends a pending mark, and keeps the previous version.
    pub fn without_pending(&self, name: &Name) -> Change {
        self.entries.get(name).map_or(Change::Remove(name.clone()), |entry| Change::Put(name.clone(), entry.clone()))
    }

    /// With those of the last whole state, and of the states before the provisional cuts.
    pub fn chunks(&self) -> impl Iterator<Item = &Chunk> {
        let earlier = self.whole.iter().flat_map(|whole| whole.entries.values().flatten());
        let undo = self.provisional.iter().flat_map(|cut| &cut.undo).filter_map(Change::entry);
        self.entries.values().chain(earlier).chain(undo).flat_map(|entry| entry.content.chunks())
    }

    pub fn chunk_ids(&self) -> impl Iterator<Item = ChunkId> {
        self.chunks().map(|chunk| chunk.id)
    }

    /// The changes that say what the entries lack. They must follow the entries.
    pub fn marks(&self) -> impl Iterator<Item = Change> {
        let pending = self.pending.iter().cloned().map(Change::Pending);
        let lost = self.lost.iter().map(|(name, loss)| Change::Lost(name.clone(), *loss));
        let obstacles = self.obstacles.iter().map(|(name, obstacle)| Change::Waits(name.clone(), *obstacle));
        pending.chain(obstacles).chain(self.torn.iter().cloned().map(Change::Torn)).chain(lost)
    }

    /// The changes that build it from nothing.
    pub fn changes(&self) -> impl Iterator<Item = Change> {
        let entries = self.entries.iter().map(|(name, entry)| Change::Put(name.clone(), entry.clone()));
        let deleted =
            self.deleted_databases.iter().map(|(name, time_ms)| Change::DeleteDatabase(name.clone(), *time_ms));
        let whole = self.whole.iter().flat_map(|whole| {
            let entries = whole.entries.iter().map(|(name, entry)| Change::WholeEntry(name.clone(), entry.clone()));
            std::iter::once(Change::WholeAt(whole.time_ms)).chain(entries)
        });
        let state = entries.chain(self.marks()).chain(deleted).chain([Change::Retention(self.retention_ms)]);
        state.chain(whole).chain(self.provisional.iter().flat_map(Provisional::changes))
    }
}
