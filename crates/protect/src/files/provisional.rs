//! A cut is stored before the commits that precede it, and is *provisional* until their streams have them.
//!
//! Invariant 14: the program may have emptied a file because of such a commit, so no reader pairs that cut with a database
//! that lacks it. It undoes the cut instead, which no response has confirmed.

use super::catalog::{Catalog, Change, Cut};
use super::entry::{Entry, Kind};
use super::last_commits::LastCommits;
use super::name::Name;
use super::system::show_time;
use crate::tree::names;
use highwater_base::planted::{Bug, active};
use highwater_sqlite::capture::{key_flag, quoted};
use std::collections::BTreeSet;

/// The commits of one database that a cut has preceded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Unsent {
    pub database: Name,
    /// The stream's last commit at that time. A stream that ends earlier is damaged, or is another one.
    pub stored: u64,
    pub needed: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Provisional {
    /// A later commit may depend on this cut.
    pub since_ms: u64,
    pub commits: Vec<Unsent>,
    /// What leads back to the state before it.
    pub undo: Vec<Change>,
}

/// What a reader does about the cuts whose commits are missing.
pub(crate) struct Resolution {
    /// It leaves no cut provisional.
    pub cut: Cut,
    /// Otherwise the cuts stay, because a commit that may depend on them is stored.
    pub is_undone: bool,
    databases: BTreeSet<Name>,
    /// The files that those cuts have changed.
    files: BTreeSet<Name>,
    /// The time of the state that the reader does not get.
    other_ms: u64,
}

/// Whether the streams have these commits. A database without a `last_commit` has left, and may never get them.
pub(crate) fn are_stored(commits: &[Unsent], last_commit: impl Fn(&Name) -> Option<u64>) -> bool {
    commits.iter().all(|it| last_commit(&it.database) >= Some(it.needed))
}

impl Unsent {
    /// No stream has these commits, so the cut counts only with a later one.
    pub fn unknown(database: Name) -> Self {
        Self { database, stored: 0, needed: u64::MAX }
    }
}

impl Provisional {
    /// The changes that build it in an image.
    pub fn changes(&self) -> impl Iterator<Item = Change> {
        let commits = self.commits.iter().cloned().map(Change::Awaits);
        let undo = self.undo.iter().map(|change| Change::Undo(Box::new(change.clone())));
        std::iter::once(Change::Provisional(self.since_ms)).chain(commits).chain(undo)
    }
}

impl Catalog {
    /// What would undo these changes, which have yet to be applied.
    pub(super) fn undo_of(&self, changes: &[Change]) -> Vec<Change> {
        let (mut names, mut undo) = (BTreeSet::new(), Vec::new());
        for change in changes {
            match change {
                Change::Put(name, entry) if entry.content.kind() != Kind::Directory => {
                    names.extend(name.below(&self.entries).map(|(below, _)| below).chain([name]));
                }
                Change::Put(name, _)
                | Change::Remove(name)
                | Change::Pending(name)
                | Change::Waits(name, _)
                | Change::Torn(name)
                | Change::Lost(name, _) => _ = names.insert(name),
                Change::DeleteDatabase(name, _) => undo.push(Change::ForgetDeletion(name.clone())),
                _ => {}
            }
        }
        for name in names {
            undo.push(self.without_pending(name));
            undo.extend(self.pending.contains(name).then(|| Change::Pending(name.clone())));
            undo.extend(self.obstacles.get(name).map(|obstacle| Change::Waits(name.clone(), *obstacle)));
            undo.extend(self.torn.contains(name).then(|| Change::Torn(name.clone())));
            undo.extend(self.lost.get(name).map(|loss| Change::Lost(name.clone(), *loss)));
        }
        undo
    }

    /// The databases that the provisional cuts wait for.
    pub fn awaited_databases(&self) -> BTreeSet<&Name> {
        self.provisional.iter().flat_map(|cut| &cut.commits).map(|it| &it.database).collect()
    }

    /// `None` if these databases fit the last cut.
    pub fn resolve<'a>(&'a self, last: &'a LastCommits, now_ms: u64) -> Option<Resolution> {
        // A new database under a deleted name is in no restore yet, whatever its stream has.
        let is_deleted = |name: &Name| self.deleted_databases.contains_key(name);
        let is_missing = |it: &&'a Unsent| {
            let range = it.stored..it.needed;
            last.number(it.database.bytes()).is_some_and(|number| range.contains(&number) || is_deleted(&it.database))
        };
        // A cut names every commit that was unsent, so it also speaks for those before it.
        let cuts = Vec::from_iter(
            self.provisional.iter().rev().take_while(|cut| cut.commits.iter().any(|it| is_missing(&it))),
        );
        let first = cuts.last().filter(|_| !active(Bug::FilesKeepProvisional))?;
        let undo = cuts.iter().flat_map(|cut| &cut.undo);
        // A reader has chosen its databases by now, so none that a file has displaced can return.
        let is_undone = last.later_than(first.since_ms).filter_map(Name::parse).all(|name| is_deleted(&name))
            && !undo.clone().any(|change| matches!(change, Change::ForgetDeletion(_)));
        let file = |entry: Option<&'a Entry>| entry.map(|it| &it.content).filter(|it| it.kind() != Kind::Directory);
        let files = undo.clone().filter_map(|change| match change {
            Change::Put(name, then) => (file(Some(then)) != file(self.entries.get(name))).then_some(name),
            Change::Remove(name) => file(self.entries.get(name)).map(|_| name),
            Change::ForgetDeletion(name) => Some(name),
            _ => None,
        });
        let databases = cuts.iter().flat_map(|cut| &cut.commits).map(|it| &it.database);
        let hidden = databases
            .filter(|name| self.entries.contains_key(name) && last.number(name.bytes()) > Some(0) && !is_undone);
        let changes = std::iter::once(Change::Confirm(0)).chain(undo.filter(|_| is_undone).cloned()).collect();
        // The later files keep a time of their own, at which a restore can ask for them by name.
        let cut = Cut::at(now_ms.max(self.time_ms + 1), changes);
        Some(Resolution {
            cut: if is_undone { Cut { since_ms: first.since_ms, ..cut } } else { cut },
            is_undone,
            databases: first.commits.iter().filter(is_missing).map(|it| it.database.clone()).collect(),
            files: files.chain(hidden).cloned().collect(),
            other_ms: if is_undone { self.time_ms } else { first.since_ms },
        })
    }
}

impl Resolution {
    /// Names the files that it concerns, and the way to their other versions.
    pub fn report(&self, url: &str) {
        if self.files.is_empty() {
            return;
        }
        let [databases, files] =
            [&self.databases, &self.files].map(|all| names(&Vec::from_iter(all.iter().map(Name::to_string))));
        let (flags, url) = (format!("--at {}{}", show_time(self.other_ms), key_flag(url)), quoted(url));
        if self.is_undone {
            let example = quoted(self.files.first().map(Name::to_string).unwrap_or_default());
            log!(
                "the last commits of {databases} were not stored in time, so the changes that followed them are left out too: \
                 {files}. `highwater db restore {url} later/ --only {example} {flags}` gives such a file"
            );
        } else {
            log!(
                "warning: the last commits of {databases} were not stored in time, but other changes of that moment were. So \
                 these paths may be ahead of it, and data that was on its way into it may be in neither: {files}. \
                 `highwater db restore {url} earlier/ {flags}` gives the state before"
            );
        }
    }
}
