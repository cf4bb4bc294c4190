//! What a start does about the stored paths that a pattern leaves out, or has left out until now.

use super::Opening;
use crate::error::Result;
use crate::files::catalog::Catalog;
use crate::files::entry::{Kind, Stat};
use crate::files::local::added_patterns::Returning;
use crate::files::local::folder::Record;
use crate::files::local::plan::Origin;
use crate::files::name::Name;
use crate::files::reconcile::list;
use crate::files::system::show_time;
use highwater_base::Lock as _;
use highwater_sqlite::capture::{key_flag, quoted};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

impl Opening {
    fn last_record(&self) -> Option<Record> {
        self.folder.locked().record.clone().filter(|record| record.url == self.url && !record.writers.is_empty())
    }

    /// Precedes the start of any database, which changes its folder.
    pub(super) fn compare_patterns(&mut self) -> Result<()> {
        let Some(Record { excluded: last, added_patterns, .. }) = self.last_record() else { return Ok(()) };
        let disk = &self.barrier.disk;
        if added_patterns.may_return(&last.plain, &disk.excluded.plain) {
            self.returning = added_patterns.returning(&last.plain, &disk.scan(&BTreeSet::new())?.paths);
        }
        self.added_patterns = added_patterns;
        self.added_patterns.update(&last.plain, &disk.excluded.plain, self.began_ms + 1);
        Ok(())
    }

    /// The origin of one path, which is not that of the disk if a pattern has hidden the path from an earlier start.
    pub(super) fn origin_of(&self, name: &Name) -> Origin {
        if self.outdated_paths().contains(name) { Origin::Outdated } else { self.origin }
    }

    pub(super) fn outdated_paths(&self) -> &BTreeSet<Name> {
        static NONE: BTreeSet<Name> = BTreeSet::new();
        if self.origin.wrote_last() && !self.options.adopt { &self.returning.outdated } else { &NONE }
    }

    /// The paths of an outdated disk that were never part of the stored directory, because a pattern has left them out
    /// until now. This disk has their only copy.
    pub(super) fn never_stored(&self, paths: &BTreeMap<Name, Stat>) -> BTreeSet<String> {
        let disk = &self.barrier.disk;
        let last = self.last_record().filter(|last| last.excluded != disk.excluded && self.origin == Origin::Outdated);
        let Some(Record { excluded: last, mut added_patterns, .. }) = last else { return BTreeSet::new() };
        added_patterns.mark_overtaken();
        let outdated = added_patterns.returning(&last.plain, paths).outdated;
        let was_left_out = |name: &&Name| name.belongs_to(|it| last.matches(&disk.root, it.path()));
        paths.keys().filter(was_left_out).filter(|name| !outdated.contains(name)).map(Name::to_string).collect()
    }

    /// These stored databases are excluded, so no capture sees a file take the place of their folder.
    pub fn note_excluded(&mut self, databases: &BTreeSet<PathBuf>) {
        let stored = databases.iter().filter(|file| !self.is_deleted(file)).cloned().collect();
        self.reconciled.excluded_databases = self.names(&stored);
    }

    /// The stored files and links that a pattern leaves out.
    pub fn excluded_files(&self) -> impl Iterator<Item = PathBuf> {
        let entries = self.replay.iter().flat_map(|replay| &replay.catalog.entries);
        let files = entries.filter(|(_, entry)| entry.content.kind() != Kind::Directory).map(|(name, _)| name);
        let disk = &self.barrier.disk;
        files.filter(|name| disk.excluded.matches(&disk.root, name.path())).map(|name| disk.path(name))
    }

    /// A pattern may have been meant for other files.
    pub(super) fn warn_of_newly_excluded(&self) {
        let disk = &self.barrier.disk;
        // A restored directory has had no run, and no pattern.
        let last = self.last_record().unwrap_or_default();
        if last.excluded == disk.excluded {
            return;
        }
        let mut names = self.names(&self.excluded_files().filter(|file| file.symlink_metadata().is_ok()).collect());
        names.retain(|name| !last.excluded.matches(&disk.root, name.path()));
        if let Some(names) = list(&names) {
            log!(
                "warning: --exclude leaves out these files, which were protected until now: {names}. Their stored \
                 copies stay, and their later changes are not stored"
            );
        }
    }

    /// Names and returns those of the `uploaded` files that no start has compared with the stored ones: they were left
    /// out until now, and replace a stored file or have missed another machine's changes.
    pub(super) fn warn_of_returning<'a>(
        &self,
        uploaded: impl Iterator<Item = &'a Name>,
        catalog: &Catalog,
    ) -> BTreeSet<&'a Name> {
        let disk = &self.barrier.disk;
        let Some(last) = self.last_record().filter(|last| last.excluded != disk.excluded) else {
            return BTreeSet::new();
        };
        let Returning { outdated, continued } = &self.returning;
        let is_replacement = |name: &Name| catalog.has(name) && last.excluded.matches(&disk.root, name.path());
        let returning = BTreeSet::from_iter(
            uploaded.filter(|it| is_replacement(it) || continued.contains(it) || outdated.contains(it)),
        );
        if let Some(names) = list(returning.iter().copied()) {
            log!(
                "warning: these files were left out until now, and replace what is stored, which another machine may \
                 have written: {names}. Within the retention window, `highwater db restore {} earlier/ --at {}{}` gives \
                 the stored ones",
                quoted(&self.url),
                show_time(self.began_ms.max(catalog.time_ms)),
                key_flag(&self.url)
            );
        }
        returning
    }
}
