//! The promise of `--files`.
//!
//! While the verdict is "protected", a restore gives a state that the directory had, with every confirmed write.
//! Otherwise the same holds for the last whole state. Only logs may lag.

use super::{Violation, World};
use crate::files::catalog::Catalog;
use crate::files::cut::{Host as _, Lag};
use crate::files::entry::Content;
use crate::files::last_commits::LastCommits;
use crate::files::name::Name;
use crate::files::tests::program::{CURSOR, DATABASE, Promise, name};
use std::borrow::Cow;
use std::collections::BTreeMap;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum State {
    Missing,
    Folder,
    File(Vec<u8>),
    DeletedDatabase,
}

type States = Vec<(usize, State)>;

/// Every state of each path, with the step that led to it.
#[derive(Default)]
pub(super) struct History {
    steps: usize,
    paths: BTreeMap<Name, States>,
    deleted_databases: BTreeMap<Name, States>,
}

impl History {
    fn all(&self) -> impl Iterator<Item = (&Name, &States)> {
        self.paths.iter().chain(&self.deleted_databases)
    }

    pub fn delete_database(&mut self, database: Name) {
        self.steps += 1;
        self.deleted_databases.insert(database, vec![(self.steps, State::DeletedDatabase)]);
    }
}

impl World {
    pub(super) fn local(&self, path: &Name) -> State {
        let Some(number) = self.paths.get(path) else { return State::Missing };
        self.inodes[*number].bytes.as_ref().map_or(State::Folder, |bytes| State::File(bytes.borrow().clone()))
    }

    pub(super) fn remember(&mut self, changed: &Name) {
        let (state, inode) = (self.local(changed), self.paths.get(changed));
        let links = self.paths.iter().filter(|(path, number)| Some(*number) == inode && *path != changed);
        self.history.steps += 1;
        for path in links.map(|(path, _)| path).chain([changed]) {
            self.history.paths.entry(path.clone()).or_default().push((self.history.steps, state.clone()));
        }
    }

    fn restore(&self, catalog: &Catalog, path: &Name) -> State {
        match catalog.entries.get(path).map(|entry| &entry.content) {
            None => State::Missing,
            Some(Content::Directory) => State::Folder,
            Some(Content::Inline(bytes) | Content::Link(bytes)) => State::File(bytes.to_vec()),
            Some(Content::Chunks(chunks)) => {
                State::File(Vec::from_iter(chunks.iter().map(|it| &self.chunks[&it.id][..])).concat())
            }
        }
    }

    pub(super) fn stored_tree(&self) -> BTreeMap<Name, State> {
        self.stored.entries.keys().map(|path| (path.clone(), self.restore(&self.stored, path))).collect()
    }

    fn version(&self, catalog: &Catalog, file: &Name) -> Option<u64> {
        let State::File(bytes) = self.restore(catalog, file) else { return None };
        Some(u64::from_le_bytes(*bytes.first_chunk()?))
    }

    /// Checks that each stored file existed, and that all those of the last whole state existed together.
    pub(super) fn check_existence(&mut self) {
        if self.is_wiping {
            return;
        }
        let existed = |(path, stored): (&Name, &State)| {
            self.stored.torn.contains(path) || self.history.paths[path].iter().any(|(_, state)| state == stored)
        };
        self.require(self.stored_tree().iter().all(existed), Violation::TornFile);
        let has_whole_state = |catalog: &Catalog| {
            let whole = catalog.last_whole_state().unwrap_or_else(|| catalog.clone());
            whole.pending.is_empty() && whole.torn.is_empty() && self.has_existed(&whole, &self.history.paths)
        };
        let (readable, is_announced) = self.readable();
        let holds = has_whole_state(&self.stored)
            && (is_announced || has_whole_state(&readable))
            && (is_announced || !readable.pending.is_empty() || self.has_existed(&readable, self.history.all()));
        self.require(holds, Violation::NeverExisted);
    }

    fn has_existed<'a>(&self, catalog: &Catalog, paths: impl IntoIterator<Item = (&'a Name, &'a States)>) -> bool {
        let mut is_possible = vec![true; self.history.steps + 1];
        for (path, states) in paths {
            let stored = self.restore(catalog, path);
            // A database that was never deleted has no mark, whether it exists already or not.
            let stored = if catalog.deleted_databases.contains_key(path) { State::DeletedDatabase } else { stored };
            if stored != State::Missing {
                is_possible[..states[0].0].fill(false);
            }
            let ends = states[1..].iter().map(|(step, _)| *step).chain([is_possible.len()]);
            for ((start, state), end) in states.iter().zip(ends) {
                if !self.may_stand_for(path, &stored, state) {
                    is_possible[*start..end].fill(false);
                }
            }
        }
        is_possible.contains(&true)
    }

    fn may_stand_for(&self, path: &Name, stored: &State, local: &State) -> bool {
        match (self.lag(path), stored, local) {
            (Lag::Everything, State::File(_), State::File(_)) => true,
            (Lag::AppendedText, State::File(stored), State::File(local))
                if !stored.is_empty() && !local.contains(&0) =>
            {
                local.starts_with(stored)
            }
            _ => stored == local,
        }
    }

    /// The files that a reader pairs with the stream's last commit, and whether it says that they may not fit.
    fn readable(&self) -> (Cow<'_, Catalog>, bool) {
        let mut last = LastCommits::default();
        last.add(DATABASE, self.sent as u64, Some(self.commits[self.sent].time_ms));
        let Some(resolution) = self.stored.resolve(&last, self.now_ms) else {
            return (Cow::Borrowed(&self.stored), false);
        };
        let mut catalog = self.stored.clone();
        catalog.apply(&resolution.cut);
        (Cow::Owned(catalog), !resolution.is_undone)
    }

    /// Restores the store as it is.
    pub(super) fn check_crash_point(&mut self) {
        self.points += 1;
        if self.is_wiping {
            return;
        }
        let (stored, commit) = (self.readable().0, &self.commits[self.sent]);
        let (whole, is_whole) = (stored.last_whole_state(), stored.pending.is_empty());
        let is_database = |name: &Name| name.bytes().ends_with(b".db") && !stored.deleted_databases.contains_key(name);
        let has_file = |name| self.version(&stored, name).is_some() || stored.pending.contains(name);
        let has_files = commit.files.iter().all(|name| has_file(name) || is_database(name));
        let has_pack = stored.entries.keys().any(|it| it.bytes().starts_with(b"pack-"));
        let cursor = self.version(&stored, &name(CURSOR)).unwrap_or(0);
        let mut checks = vec![
            (!self.is_protected || is_whole, Violation::FalseVerdict),
            (has_files && (cursor >= commit.count || !is_whole), Violation::RowWithoutFile),
            (cursor <= commit.count + 1 || !is_whole, Violation::FileWithoutCommit),
            (has_pack || self.stored.cuts == 1, Violation::NoPack),
        ];
        checks.extend(self.confirmed.iter().filter_map(|promise| {
            Some(match promise {
                Promise::Version(file, version) => {
                    (self.version(&stored, file) >= Some(*version), Violation::LostWrite)
                }
                Promise::Starts(file, start) => {
                    let content = stored.entries.get(file).map(|entry| &entry.content);
                    (matches!(content, Some(Content::Inline(bytes)) if bytes.starts_with(start)), Violation::LostWrite)
                }
                Promise::Spooled(file) => {
                    let is_imported = self.imports.get(file).is_some_and(|commit| *commit <= self.sent);
                    (is_imported || self.version(&stored, file).is_some(), Violation::LostWrite)
                }
                Promise::Deleted(file) => (!stored.has(file) || !is_whole, Violation::LostDeletion),
                Promise::DatabaseDeleted(file) => {
                    (stored.deleted_databases.contains_key(file), Violation::LostDeletion)
                }
                Promise::WholeVersion(file, version) => {
                    (self.version(whole.as_ref().unwrap_or(&stored), file) >= Some(*version), Violation::LostWrite)
                }
                Promise::Commit => return None,
            })
        }));
        for (holds, violation) in checks {
            self.require(holds, violation);
        }
    }
}
