//! Ties a cut to the commits that precede it, and that are sent after it (invariant 14).

use super::host::Host;
use super::state::Cutter;
use crate::files::catalog::Change;
use crate::files::name::Name;
use crate::files::provisional::{Unsent, are_stored};
use highwater_base::planted::{Bug, active};
use std::collections::BTreeSet;

/// The changes of a cut.
#[derive(Default)]
pub(super) struct Changes {
    /// These belong to an earlier state, as what a start has found does. No reader undoes them.
    pub settled: Vec<Change>,
    pub latest: Vec<Change>,
}

impl<H: Host> Cutter<H> {
    /// Has the first cut cover the time from this unsent commit on. A killed run leaves such commits, which keep their
    /// times and may depend on the files that only this cut stores.
    pub fn begin_before(&mut self, commit_ms: u64) {
        let since_ms = commit_ms.saturating_sub(1).max(self.catalog.time_ms);
        self.host.inbox(|inbox| inbox.equal_ms = inbox.equal_ms.min(since_ms));
    }

    /// How many of the catalog's last cuts a reader could still undo.
    fn count_provisional(&self) -> usize {
        let undecided = self.catalog.provisional_deletions();
        self.count_provisional_without(|it| self.catalog.deleted_databases.contains_key(it) && !undecided.contains(it))
    }

    /// The same, if no cut waited for these databases once they have left.
    fn count_provisional_without(&self, is_dropped: impl Fn(&Name) -> bool) -> usize {
        let last = self.host.last_commits(self.catalog.awaited_databases());
        let last_commit = |name: &Name| last.get(name).copied().or(is_dropped(name).then_some(u64::MAX));
        self.catalog.provisional.iter().rev().take_while(|cut| !are_stored(&cut.commits, last_commit)).count()
    }

    /// Spares the responses a look at commits that are stored by now.
    pub fn note_stored_commits(&mut self) {
        if self.has_unsent {
            let lists = self.host.inbox(|inbox| inbox.unsent.clone());
            let last =
                self.host.last_commits(lists.iter().flat_map(|cut| &*cut.commits).map(|it| &it.database).collect());
            let sent = lists.iter().rfind(|cut| are_stored(&cut.commits, |name| last.get(name).copied()));
            self.has_unsent = self.host.inbox(|inbox| {
                if let Some(sent) = sent {
                    inbox.note_sent(sent.first_ticket);
                }
                !inbox.unsent.is_empty()
            });
        }
        // A reader could not tell a stream that was deleted later from one that has never had its first commit. It also
        // reads every deleted database that may return.
        let mut last_commits = self.catalog.provisional.back().into_iter().flat_map(|cut| &cut.commits);
        if !self.has_unsent
            && (last_commits.any(|it| it.stored == 0) || !self.catalog.provisional_deletions().is_empty())
        {
            self.confirm_all();
        }
    }

    /// Has the next cut record that no cut is provisional, if that is so. A later loss of commits then costs no file.
    pub fn confirm_all(&mut self) {
        let is_news = !self.catalog.provisional.is_empty() && !self.draft.other.contains(&Change::Confirm(0));
        if is_news && self.count_provisional() == 0 {
            self.add_change(Change::Confirm(0));
        }
    }

    /// The number of the last cut that no reader can undo.
    fn last_confirmed(&self) -> u64 {
        self.provisional_total.saturating_sub(self.count_provisional() as u64)
    }

    /// Whether a mark has waited for commits that are stored by now.
    pub(super) fn has_confirmed_uploads(&self) -> bool {
        self.pending.first_awaited_cut().is_some_and(|number| number <= self.last_confirmed())
    }

    /// An upload counts once no reader can undo its cut. Returns the paths whose marks end for that reason.
    pub(super) fn confirm_uploads(&mut self, is_provisional: bool) -> BTreeSet<Name> {
        let confirmed = if is_provisional { self.last_confirmed() } else { u64::MAX };
        // A stop holds a mark of its own until its last commits are sent.
        let due = self.pending.unconfirmed.extract_if(.., |_, number| *number <= confirmed || self.is_closing);
        let mut due = BTreeSet::from_iter(due.map(|(name, _)| name));
        self.draft.marked.extend(due.iter().cloned());
        due.retain(|name| self.is_stored(name));
        due
    }

    /// Invariant 8: while a reader may undo the end of an upload, the verdict stays "not protected", and a new machine waits.
    pub(super) fn hold_mark(&mut self, name: &Name, may_be_undone: bool) {
        if !self.is_stored(name) {
            self.pending.unconfirmed.remove(name);
        } else if may_be_undone && !self.is_closing && !active(Bug::FilesEndMarkEarly) {
            self.pending.unconfirmed.entry(name.clone()).or_insert(self.provisional_total + 1);
        }
    }

    /// Whether the catalog has the path as it is, with the next cut at the latest.
    fn is_stored(&self, name: &Name) -> bool {
        !self.pending.has_own_cause(name)
            && !self.deletions.files.contains_key(name)
            && !self.draft.flaws.contains_key(name)
    }

    /// Whether the last cut waits for a commit that will not come, as of a database that has left.
    fn awaits_in_vain(&self, unsent: &[Unsent]) -> bool {
        let is_coming = |old: &Unsent| unsent.iter().any(|it| it.database == old.database && it.needed >= old.needed);
        let Some(cut) = self.catalog.provisional.back() else { return false };
        let others = Vec::from_iter(cut.commits.iter().filter(|it| !is_coming(it)).cloned());
        let last = self.host.last_commits(others.iter().map(|it| &it.database).collect());
        !are_stored(&others, |name| last.get(name).copied())
    }

    /// Puts the changes in order, and adds what the cut waits for. Without a change, there is no cut.
    pub(super) fn tie(&mut self, Changes { mut settled, latest }: Changes, unsent: &[Unsent]) -> Vec<Change> {
        let is_awaited = self.pending.unconfirmed.values().any(|number| *number > self.provisional_total);
        // The first commit of such a database hides a stored file, as an overwrite would.
        let hides_file = unsent.iter().any(|it| self.catalog.entries.contains_key(&it.database));
        let has_news = !latest.is_empty() || is_awaited || hides_file || self.awaits_in_vain(unsent);
        if settled.is_empty() && !has_news {
            return Vec::new();
        }
        // A deletion that no reader undoes must not outlast the cuts before it, which may wait for a database that has left.
        let has_deletion = settled.iter().any(|it| matches!(it, Change::Remove(_) | Change::DeleteDatabase(..)));
        let count = match unsent {
            [] => 0,
            _ if has_deletion => self.count_provisional_without(|_| true),
            _ => self.count_provisional(),
        };
        settled.retain(|change| !matches!(change, Change::Confirm(_)));
        let confirmation = (count < self.catalog.provisional.len()).then_some(Change::Confirm(count as u32));
        let mut changes = Vec::from_iter(confirmation.into_iter().chain(settled));
        if !unsent.is_empty() && has_news {
            // Commits were sent without a cut up to this time, which can be later than the start of this one.
            changes.push(Change::Provisional(self.host.inbox(|inbox| inbox.equal_ms)));
            changes.extend(unsent.iter().cloned().map(Change::Awaits));
        }
        changes.extend(latest);
        changes
    }
}
