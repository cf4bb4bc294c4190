//! What a start does about the stored paths that a pattern leaves out, or has left out until now.

use super::Opening;
use crate::error::Result;
use crate::files::catalog::Catalog;
use crate::files::entry::Kind;
use crate::files::local::folder::Record;
use crate::files::local::plan::Origin;
use crate::files::name::Name;
use crate::files::reconcile::list;
use crate::files::system::show_time;
use highwater_base::Lock as _;
use highwater_sqlite::capture::{key_flag, quoted};
use std::collections::BTreeSet;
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

    /// These stored databases are excluded, so no capture sees a file take the place of their folder.
    pub fn note_excluded(&mut self, databases: &BTreeSet<PathBuf>) {
        let stored = databases.iter().filter(|file| !self.is_deleted(file)).cloned().collect();
        self.reconciled.excluded_databases = self.names(&stored);
    }

    /// A pattern may have been meant for other files.
    pub(super) fn warn_of_newly_excluded(&self, catalog: &Catalog) {
        let disk = &self.barrier.disk;
        let Some(last) = self.last_record().filter(|last| last.excluded != disk.excluded) else { return };
        let before = last.disk(&disk.root);
        let files = catalog.entries.iter().filter(|(_, entry)| entry.content.kind() != Kind::Directory);
        let names = files.map(|(name, _)| name).filter(|name| disk.ignores(name) && !before.ignores(name));
        if let Some(names) = list(names) {
            log!(
                "warning: --exclude leaves out these files, which were protected until now: {names}. Their stored \
                 copies stay, and their later changes are not stored"
            );
        }
    }

    /// Names those of the `uploaded` files that have missed another machine's changes.
    pub(super) fn warn_of_returning<'a>(&self, uploaded: impl Iterator<Item = &'a Name>, catalog: &Catalog) {
        let has_missed =
            |name: &&Name| self.returning.continued.contains(name) || self.returning.outdated.contains(name);
        if let Some(names) = list(uploaded.filter(has_missed)) {
            log!(
                "warning: these files were left out while another machine or a rollback changed the directory. The \
                 program has run on them since, so they are stored as they are here: {names}. `highwater db restore {} \
                 newer/ --at {}{}` gives the stored ones",
                quoted(&self.url),
                show_time(self.began_ms.max(catalog.time_ms)),
                key_flag(&self.url)
            );
        }
    }
}
