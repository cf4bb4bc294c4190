//! A cut is stored before the commits that precede it, and is *provisional* until their streams have them.
//!
//! Invariant 14: the program may have emptied or deleted a file because of such a commit, so no reader pairs that cut with a database
//! that lacks it. It undoes the cut instead, which no response has confirmed.

use super::catalog::{Catalog, Change, Cut};
use super::entry::{Content, Entry, Kind};
use super::last_commits::LastCommits;
use super::name::Name;
use super::system::show_time;
use crate::tree::names;
use highwater_base::planted::{Bug, active};
use highwater_sqlite::capture::{key_flag, quoted};
use std::collections::{BTreeMap, BTreeSet};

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

    fn deleted_databases(&self) -> impl Iterator<Item = &Name> {
        self.undo.iter().filter_map(|change| if let Change::ForgetDeletion(name) = change { Some(name) } else { None })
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
                Change::DeleteDatabase(name, _) if !self.deleted_databases.contains_key(name) => {
                    undo.push(Change::ForgetDeletion(name.clone()));
                }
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

    /// The databases that the provisional cuts have deleted.
    pub fn provisional_deletions(&self) -> BTreeSet<&Name> {
        self.provisional.iter().flat_map(Provisional::deleted_databases).collect()
    }

    /// Whether a reader may have to take the deletion of this database back. Until it knows, it treats that as existing.
    pub fn may_return(&self, database: &Name) -> bool {
        self.deleted_databases.contains_key(database)
            && self.provisional_deletions().contains(database)
            && !is_taken(database, |name| self.entries.get(name))
    }

    /// `None` if these databases fit the last cut.
    pub fn resolve<'a>(&'a self, last: &'a LastCommits, now_ms: u64) -> Option<Resolution> {
        // The databases that the `cuts` have deleted had their streams before those.
        let (mut cuts, mut deleted_by_cuts, mut missing) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
        // A cut names every commit that was unsent, so it also speaks for those before it.
        for cut in self.provisional.iter().rev() {
            let is_missing = |Unsent { database, stored, needed }: &&Unsent| {
                // A new database under a deleted name is in no restore yet, whatever its stream has.
                let is_deleted = self.deleted_databases.contains_key(database) && !deleted_by_cuts.contains(database);
                last.number(database.bytes()).is_some_and(|number| (*stored..*needed).contains(&number) || is_deleted)
            };
            let lacking = BTreeSet::from_iter(cut.commits.iter().filter(is_missing).map(|it| it.database.clone()));
            if lacking.is_empty() {
                break;
            }
            missing = lacking;
            deleted_by_cuts.extend(cut.deleted_databases());
            cuts.push(cut);
        }
        let first = cuts.last().filter(|_| !active(Bug::FilesKeepProvisional))?;
        let undo = cuts.iter().flat_map(|cut| &cut.undo);
        let stays_deleted = |name: &Name| self.deleted_databases.contains_key(name) && !deleted_by_cuts.contains(name);
        // A reader has chosen its databases by now, so none that a file has displaced can return.
        let is_undone = last.later_than(first.since_ms).filter_map(Name::parse).all(|name| stays_deleted(&name))
            && deleted_by_cuts.iter().all(|database| !is_taken(database, |name| self.entries.get(name)));
        // A state that may never have existed is reported even if only folders differ.
        let is_named = |content: &&Content| content.kind() != Kind::Directory || !is_undone;
        let file = |entry: Option<&'a Entry>| entry.map(|it| &it.content).filter(is_named);
        let files = undo.clone().filter_map(|change| match change {
            Change::Put(name, then) => (file(Some(then)) != file(self.entries.get(name))).then_some(name),
            Change::Remove(name) => file(self.entries.get(name)).map(|_| name),
            Change::ForgetDeletion(name) => Some(name),
            _ => None,
        });
        let databases = cuts.iter().flat_map(|cut| &cut.commits).map(|it| &it.database);
        let hidden = databases
            .filter(|name| self.entries.contains_key(name) && last.number(name.bytes()) > Some(0) && !is_undone);
        let mut changes = vec![Change::Confirm(0)];
        changes.extend(if is_undone { undo.cloned().collect() } else { self.undo_only_deletions(undo) });
        let cut = Cut::at(now_ms.max(self.time_ms + 1), changes);
        // Undone files keep a time of their own, at which a restore can ask for them by name. Deleted files that return
        // must be in every state since the last cut.
        let (since_ms, time_ms) = if is_undone { (first.since_ms, cut.time_ms) } else { (self.time_ms, self.time_ms) };
        Some(Resolution {
            cut: Cut { since_ms, time_ms, ..cut },
            is_undone,
            databases: missing,
            files: files.chain(hidden).cloned().collect(),
            other_ms: if is_undone { self.time_ms } else { first.since_ms },
        })
    }

    /// Cuts that stay must leave no row without its file, so each path that they have deleted returns in its last version.
    fn undo_only_deletions<'a>(&self, undo: impl Iterator<Item = &'a Change>) -> Vec<Change> {
        let (mut returned, mut changes) = (BTreeMap::new(), Vec::new());
        // The marks of a path follow its entry.
        let mut last_returned = None;
        for change in undo {
            let is_free = |name| !is_taken(name, |it| self.entries.get(it).or(returned.get(it).copied()));
            match change {
                Change::Put(name, entry) if is_free(name) => {
                    returned.insert(name, entry);
                    last_returned = Some(name);
                    changes.push(change.clone());
                    changes.extend(self.pending.contains(name).then(|| Change::Pending(name.clone())));
                }
                Change::Put(..) | Change::Remove(_) => last_returned = None,
                Change::Torn(name) | Change::Lost(name, _) if last_returned == Some(name) => {
                    changes.push(change.clone())
                }
                Change::ForgetDeletion(name) if is_free(name) => changes.push(change.clone()),
                _ => {}
            }
        }
        changes
    }
}

/// Whether something has this name, or a file has that of a folder above it.
fn is_taken<'a>(name: &Name, entry: impl Fn(&Name) -> Option<&'a Entry>) -> bool {
    entry(name).is_some()
        || name.ancestors().any(|it| entry(&it).is_some_and(|it| it.content.kind() != Kind::Directory))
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
                 these paths may be ahead of it or may have been deleted, and data that was on its way into it may be in neither: \
                 {files}. `highwater db restore {url} earlier/ {flags}` gives the state before"
            );
        }
    }
}
