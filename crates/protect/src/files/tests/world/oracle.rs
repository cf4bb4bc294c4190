//! The promise of `--files`.
//!
//! While the verdict is "protected", a restore gives a state that the directory had, with every confirmed write.
//! Otherwise the same holds for the last whole state. Only logs may lag, and a deletion that no response has confirmed.

use super::{Violation, World};
use crate::files::catalog::Catalog;
use crate::files::cut::{Host as _, Lag};
use crate::files::entry::Content;
use crate::files::name::Name;
use crate::files::tests::program::Promise;
use std::collections::BTreeMap;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum State {
    Missing,
    Folder,
    File(Vec<u8>),
}

/// Every state of each path, with the step that led to it.
#[derive(Default)]
pub(super) struct History {
    steps: usize,
    paths: BTreeMap<Name, Vec<(usize, State)>>,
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
        let whole = self.stored.last_whole_state().unwrap_or_else(|| self.stored.clone());
        self.require(
            whole.pending.is_empty() && whole.torn.is_empty() && self.has_existed(&whole),
            Violation::NeverExisted,
        );
    }

    fn has_existed(&self, catalog: &Catalog) -> bool {
        let mut is_possible = vec![true; self.history.steps + 1];
        for (path, states) in &self.history.paths {
            let stored = self.restore(catalog, path);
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
            // A deletion must follow the commits before it, and those follow their files.
            (_, _, State::Missing) | (Lag::Everything, State::File(_), _) => true,
            (Lag::AppendedText, State::File(stored), State::File(local))
                if !stored.is_empty() && !local.contains(&0) =>
            {
                local.starts_with(stored)
            }
            _ => stored == local,
        }
    }

    /// Restores the store as it is.
    pub(super) fn check_crash_point(&mut self) {
        self.points += 1;
        if self.is_wiping {
            return;
        }
        self.require(!self.is_protected || self.stored.pending.is_empty(), Violation::FalseVerdict);
        let whole = self.stored.last_whole_state();
        let has_files = self.commits[self.sent]
            .iter()
            .all(|it| self.version(&self.stored, it).is_some() || self.stored.pending.contains(it));
        self.require(has_files, Violation::RowWithoutFile);
        let has_pack = self.stored.entries.keys().any(|it| it.bytes().starts_with(b"pack-"));
        self.require(has_pack || self.stored.cuts == 1, Violation::NoPack);
        for promise in self.confirmed.clone() {
            match promise {
                Promise::Version(file, version) => {
                    self.require(self.version(&self.stored, &file) >= Some(version), Violation::LostWrite)
                }
                Promise::Starts(file, start) => {
                    let stored = self.stored.entries.get(&file).map(|entry| &entry.content);
                    self.require(
                        matches!(stored, Some(Content::Inline(bytes)) if bytes.starts_with(start)),
                        Violation::LostWrite,
                    );
                }
                Promise::Deleted(file) => {
                    self.require(!self.stored.has(&file) || !self.stored.pending.is_empty(), Violation::LostDeletion);
                }
                Promise::DatabaseDeleted(file) => {
                    self.require(self.stored.deleted_databases.contains_key(&file), Violation::LostDeletion);
                }
                Promise::WholeVersion(file, version) => {
                    let stored = self.version(whole.as_ref().unwrap_or(&self.stored), &file);
                    self.require(stored >= Some(version), Violation::LostWrite);
                }
                Promise::Commit => {}
            }
        }
    }
}
