//! Turns what a cut has gathered into changes of the catalog.

use super::commits::Changes;
use super::deletions::Due;
use super::host::Host;
use super::state::Cutter;
use crate::files::catalog::{Change, Obstacle};
use crate::files::entry::{Content, Entry, Kind};
use crate::files::name::Name;
use crate::files::provisional::Unsent;
use highwater_base::planted::{Bug, active};
use std::collections::BTreeSet;

impl<H: Host> Cutter<H> {
    /// The `unsent` commits may precede them. A deletion is recorded only if they are all that do, because a reader
    /// must bring back a file that a stored row still names.
    pub(super) fn take_changes(&mut self, unsent: &[Unsent], are_all: bool) -> Vec<Change> {
        self.draft.entries.retain(|name, entry| self.catalog.entries.get(name) != Some(entry));
        let changes = self.gather_changes(!unsent.is_empty(), are_all);
        let changes = self.postpone_times(changes);
        self.tie(changes, unsent)
    }

    /// A restore prefers a database, so the deletion of one whose place a file has taken cannot wait.
    fn take_displaced_databases(&mut self) -> Vec<Name> {
        let entries = &self.draft.entries;
        let is_file = |name: Name| entries.get(&name).is_some_and(|entry| entry.content.kind() != Kind::Directory);
        let is_wiped = self.deletions.is_wiped;
        let is_displaced = |name: &Name| !is_wiped && (entries.contains_key(name) || name.ancestors().any(is_file));
        let displaced = self.deletions.databases.extract_if(.., |name, _| is_displaced(name)).map(|(name, _)| name);
        // No capture reports the end of an excluded one.
        let is_stored_file = |name: Name| {
            let entry = entries.get(&name).or_else(|| self.catalog.entries.get(&name));
            entry.is_some_and(|entry| entry.content.kind() != Kind::Directory)
        };
        let excluded = self.excluded_databases.extract_if(.., |name| name.ancestors().skip(1).any(is_stored_file));
        displaced.chain(excluded).collect()
    }

    fn postpone_times(&mut self, Changes { settled, latest }: Changes) -> Changes {
        let touched = Vec::from_iter(latest.iter().filter_map(|change| match change {
            Change::Put(name, entry) if self.is_only_touched(name, entry) => Some((name.clone(), entry.clone())),
            _ => None,
        }));
        for (name, entry) in touched.iter().filter(|(_, it)| it.content.kind() == Kind::File && it.content.bytes() == 0)
        {
            self.host.inbox(|inbox| inbox.empty_files.insert(name.clone(), entry.attributes));
        }
        // Invariant 9: a program that touches a file for each request would otherwise pay an upload for every read.
        if touched.len() == settled.len() + latest.len() && !self.draft.sends_lagging && !self.is_closing {
            self.unsent_times.extend(touched);
            return Changes::default();
        }
        let earlier = std::mem::take(&mut self.unsent_times).into_iter();
        Changes { settled: earlier.map(|(name, entry)| Change::Put(name, entry)).chain(settled).collect(), latest }
    }

    fn is_only_touched(&self, name: &Name, Entry { attributes, content }: &Entry) -> bool {
        let is_same = |stored: &Entry| stored.content == *content && stored.attributes.equal_but_for_time(attributes);
        self.catalog.entries.get(name).is_some_and(is_same) && !self.catalog.pending.contains(name)
    }

    fn gather_changes(&mut self, is_provisional: bool, may_delete: bool) -> Changes {
        let (mut settled, mut changes) = (std::mem::take(&mut self.draft.other), Vec::new());
        let displaced = self.take_displaced_databases();
        let ended = self.confirm_uploads(is_provisional);
        settled.extend(ended.iter().map(|name| self.catalog.without_pending(name)));
        settled.extend(self.deletions.take_stored_successors().into_iter().map(Change::ForgetDeletion));
        let oldest_pending = self.oldest_pending();
        let due =
            if may_delete { self.deletions.take_due(oldest_pending, &self.pending.unsettled) } else { Due::default() };
        self.draft.marked.extend(due.files.iter().cloned());
        self.stage_folder_times(&due.files);
        let entries = std::mem::take(&mut self.draft.entries);

        let mut marks = Vec::new();
        for name in std::mem::take(&mut self.draft.marked).into_iter().filter(|name| !name.is_root()) {
            let was_marked = self.catalog.pending.contains(&name) && !ended.contains(&name);
            self.hold_mark(&name, was_marked && is_provisional);
            let is_marked = was_marked && !entries.contains_key(&name) && !due.files.contains(&name);
            let obstacle = self.pending.obstacle(&name);
            let recorded = if is_marked { self.catalog.obstacle(&name) } else { Obstacle::Upload };
            if self.pending.needs_mark(&name) && obstacle != recorded {
                marks.push(Change::Waits(name.clone(), obstacle));
            }
            match (self.pending.needs_mark(&name), is_marked) {
                (true, false) if !active(Bug::FilesHidePending) => marks.push(Change::Pending(name)),
                // The mark of a deleted file goes with its entry, because a row may name it until then.
                (false, true) if !self.deletions.files.contains_key(&name) => {
                    changes.push(self.catalog.without_pending(&name));
                }
                _ => {}
            }
        }
        let deletions = if active(Bug::FilesRemoveEarly) { &mut settled } else { &mut changes };
        for name in due.files {
            if let Some(entry) = self.catalog.entries.get(&name) {
                let large_since = self.deletions.remember(name.clone(), Some(entry.clone()));
                self.undo_time_ms = self.undo_time_ms.or(large_since);
            }
            deletions.push(Change::Remove(name));
        }
        for name in due.databases.into_iter().chain(displaced).filter(|_| !active(Bug::FilesKeepDatabases)) {
            self.deletions.remember(name.clone(), None);
            deletions.push(Change::DeleteDatabase(name, self.host.latest_ms()));
        }
        changes.extend(entries.into_iter().map(|(name, entry)| Change::Put(name, entry)));
        changes.extend(marks);
        changes.extend(std::mem::take(&mut self.draft.flaws).into_values().flatten());
        Changes { settled, latest: changes }
    }

    /// It is looked up only for deletions, because a first upload has many pending files.
    pub(super) fn oldest_pending(&self) -> Option<u64> {
        if self.deletions.files.is_empty() { None } else { self.pending.oldest_pass() }
    }

    /// A folder's time changes with its entries, and no event says so.
    fn stage_folder_times(&mut self, removed: &BTreeSet<Name>) {
        for folder in BTreeSet::from_iter(self.draft.entries.keys().chain(removed).filter_map(Name::parent)) {
            let stat = self.host.stat(&folder).ok().flatten().filter(|stat| stat.kind == Kind::Directory);
            let Some(stat) = stat.filter(|_| self.known.is_directory(&folder)) else { continue };
            let entry = Entry { attributes: stat.attributes, content: Content::Directory };
            if self.catalog.entries.get(&folder) != Some(&entry) {
                self.draft.marked.insert(folder.clone());
                self.draft.entries.insert(folder, entry);
            }
        }
    }

    /// Invariant 10: `rm -r` reaches the last database late, and what it has deleted until then comes back.
    pub(super) fn undo_deletions(&mut self) {
        self.deletions.extend_run(self.draft.since_ms);
        for (name, entry) in self.deletions.note_wipe() {
            match entry {
                _ if self.known.paths().contains_key(&name) || self.databases.contains(&name) => {}
                Some(entry) => {
                    let is_stored = self.host.keep(&entry.content);
                    if is_stored {
                        self.deletions.files.insert(name.clone(), self.draft.at);
                        self.draft.other.push(Change::Put(name, entry));
                    }
                }
                None => {
                    self.deletions.databases.insert(name.clone(), self.draft.at);
                    self.draft.other.push(Change::ForgetDeletion(name));
                }
            }
        }
    }
}
