//! Takes a directory's files back to an earlier time.

use super::{Stored, parse_all};
use crate::error::Error;
use crate::files::catalog::{Change, Cut, ROLLBACK_ID_MAX};
use crate::files::entry::Kind;
use crate::files::last_commits::LastCommits;
use crate::files::name::Name;
use crate::files::store::writer::Writer;
use crate::files::system::{now_ms, random};
use crate::tree::names;
use highwater_sqlite::capture::Retention;
use std::collections::BTreeSet;

impl Stored {
    /// Whether no start has claimed the files since a rollback did.
    #[must_use]
    pub fn is_held_by_rollback(&self) -> bool {
        self.catalog.claim.is_of_rollback()
    }

    /// What takes this state back to `past`. The databases that were `created_later` count as deleted.
    fn changes_back_to(&self, past: &Self, created_later: &[&str]) -> Vec<Change> {
        let (now, past) = (&self.catalog, &past.catalog);
        // A file that was pending then stays, because only a later version has its contents.
        let removed = now.entries.keys().chain(&now.pending).filter(|name| !past.has(name));
        let mut changes = Vec::from_iter(BTreeSet::from_iter(removed).into_iter().cloned().map(Change::Remove));
        for (name, entry) in &past.entries {
            if now.entries.get(name) != Some(entry) || (now.pending.contains(name) && !past.pending.contains(name)) {
                changes.push(Change::Put(name.clone(), entry.clone()));
            }
        }
        let mut deleted = parse_all(created_later);
        deleted.extend(past.deleted_databases.keys().cloned());
        changes.extend(
            now.deleted_databases.keys().filter(|it| !deleted.contains(it)).cloned().map(Change::ForgetDeletion),
        );
        deleted.retain(|name| !now.deleted_databases.contains_key(name));
        changes.extend(deleted.into_iter().map(|name| Change::DeleteDatabase(name, now_ms())));
        changes
    }

    /// How many paths a rollback to `past` would change.
    #[must_use]
    pub fn count_changes(&self, past: &Self, created_later: &[&str]) -> usize {
        self.changes_back_to(past, created_later).len()
    }

    /// Reads the chunks that a rollback to `past` would bring back, because its next start needs every one of them.
    pub fn check_way_back(&self, past: &Self) -> Result<(), Error> {
        let mut returning = past.with_catalog(past.catalog.clone());
        returning
            .catalog
            .entries
            .retain(|name, entry| self.catalog.entries.get(name).map(|it| &it.content) != Some(&entry.content));
        let damaged = returning.find_damaged("reading files", |chunk| past.store.contents(&chunk).map(drop))?;
        if damaged.is_empty() {
            return Ok(());
        }
        past.hand_over_damage(None);
        Err(past.store.damaged(format!(
            "the earlier versions of {} are damaged. Choose another time, or restore what is intact into a new directory",
            names(&damaged)
        )))
    }

    /// Fences the writer.
    pub fn take_over(&self) -> Result<Takeover, Error> {
        let writer = Writer::claim(self.store.clone(), random() & ROLLBACK_ID_MAX, self.catalog.claim, None)?;
        let current = self.with_catalog(self.store.load()?.catalog);
        Ok(Takeover { writer, current, undo_ms: None })
    }
}

/// The right to change a catalog whose program is fenced.
pub struct Takeover {
    writer: Writer,
    current: Stored,
    undo_ms: Option<u64>,
}

impl Takeover {
    /// The time of the writer's last change.
    #[must_use]
    pub fn last_time_ms(&self) -> u64 {
        self.current.catalog.time_ms
    }

    /// Whether the last files may follow commits that were never stored.
    #[must_use]
    pub fn awaits_commits(&self) -> bool {
        !self.current.catalog.provisional.is_empty()
    }

    /// Records which files fit the fenced databases, so that undoing the rollback gives those.
    pub fn follow_commits(&mut self, last: &LastCommits) -> Result<(), Error> {
        if let Some(resolution) = self.current.catalog.resolve(last, now_ms()) {
            self.writer.append(std::slice::from_ref(&resolution.cut))?;
            self.current.catalog.apply(&resolution.cut);
        }
        Ok(())
    }

    /// Notes the last time before the rollback has changed a database. A restore to any time inside it gives that state.
    pub fn set_undo_time(&mut self, time_ms: u64) {
        self.undo_ms = Some(time_ms);
    }

    /// Sets the window of the files.
    pub fn set_retention(self, window: Retention) -> Result<(), Error> {
        self.writer.append(&[self.current.retention_cut(window)])?;
        Ok(())
    }

    /// Brings back the paths that were deleted since that time, and returns how many. It precedes the rollback of the
    /// databases, so that an interruption leaves no row without its file.
    pub fn bring_back_deleted(&mut self, time_ms: u64, created_later: &[&str]) -> Result<usize, Error> {
        let Some((past, _)) = self.current.at(time_ms)? else { return Ok(0) };
        let (now, databases) = (&self.current.catalog, parse_all(created_later));
        let is_taken = |name: Name| {
            now.entries.get(&name).is_some_and(|entry| entry.content.kind() != Kind::Directory)
                || name.belongs_to(|it| databases.contains(it))
        };
        let deleted =
            past.catalog.entries.into_iter().filter(|(name, _)| !now.has(name) && !name.ancestors().any(is_taken));
        let cut = Cut::at(now_ms(), deleted.map(|(name, entry)| Change::Put(name, entry)).collect());
        if !cut.changes.is_empty() {
            self.writer.append(std::slice::from_ref(&cut))?;
            self.current.catalog.apply(&cut);
        }
        Ok(cut.changes.len())
    }

    /// Records the files of that time as the next cut, so that it can be undone. Returns how many paths have changed.
    pub fn roll_back(self, time_ms: u64, created_later: &[&str]) -> Result<usize, Error> {
        // Read again, because the writer may have collected that state before it was fenced.
        let Some((past, _)) = self.current.at(time_ms)? else { return Ok(0) };
        let mut changes = self.current.changes_back_to(&past, created_later);
        let count = changes.len();
        // A version that was torn or outdated then must not pass for a good one now.
        let has_later_version = |name| !past.catalog.entries.contains_key(name) && self.current.catalog.has(name);
        let marks = Vec::from_iter(past.catalog.marks());
        changes.extend([Change::Confirm(0), Change::DismissLosses]);
        changes
            .extend(marks.iter().filter(|it| !matches!(it, Change::Pending(name) if has_later_version(name))).cloned());
        let cut = Cut::at(now_ms(), changes);
        self.writer.append(&[Cut { since_ms: self.undo_ms.unwrap_or(cut.since_ms), ..cut }])?;
        Ok(count)
    }
}
