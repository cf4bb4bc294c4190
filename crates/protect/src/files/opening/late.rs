//! A start during an outage. The program runs on what is here, and the files are compared afterwards.

use super::Opening;
use crate::error::{Error, Result};
use crate::files::entry::Kind;
use crate::files::local::deleted_databases;
use crate::files::local::disk::Scan;
use crate::files::local::plan::Origin;
use crate::files::name::Name;
use crate::files::store::reader::Replay;
use crate::files::system::show_time;
use highwater_base::Lock as _;
use highwater_sqlite::capture::UnusedFolder;
use std::collections::BTreeSet;
use std::path::PathBuf;

impl Opening {
    /// A torn file would otherwise be served, and then replace its confirmed version.
    pub(super) fn require_intact_files(&self) -> Result<()> {
        let folder = self.folder.locked();
        let last = folder.record.as_ref().and_then(|record| folder.last_run(record.incarnation, &self.mounts()));
        let why = if folder.record.as_ref().is_some_and(|record| record.is_outdated) {
            "is older than the stored directory"
        } else if last.is_some_and(|last| !last.is_same_folder || (!last.is_same_boot && last.closed_ms.is_none())) {
            "was copied or has lost power"
        } else {
            return Ok(());
        };
        let (root, url) = (self.barrier.disk.root.display(), &self.url);
        Err(Error::Unavailable(format!(
            "unavailable: {root} {why}, so its files must be compared with {url}, which does not respond"
        )))
    }

    /// Removes from `all` the databases that the program has deleted or renamed, and whose capture folders are left.
    /// `local` are those that are here.
    pub fn leave_out_deleted(&self, all: &mut BTreeSet<PathBuf>, local: &BTreeSet<PathBuf>) {
        // Invariant 10: deleting the last database too is an accident.
        if local.is_empty() {
            return;
        }
        let disk = &self.barrier.disk;
        let is_gone = |name: &Name| matches!(disk.stat(name), Ok(None));
        let stored = BTreeSet::from_iter(deleted_databases::load(&disk.root).into_iter().filter(is_gone));
        let unstored = self.unstored_deletions();
        for name in stored.iter().chain(unstored.iter().filter(|name| is_gone(name))) {
            if let Some(file) = all.take(&disk.path(name)) {
                UnusedFolder::remove_beside(&file);
            }
        }
        *self.barrier.deleted_databases.locked() = stored;
    }

    /// The databases that the last run has seen go, and that the catalog may still have.
    fn unstored_deletions(&self) -> BTreeSet<Name> {
        let folder = self.folder.locked();
        // A run that keeps no journal would not have taken its lines back.
        let is_current = folder.record.as_ref().is_some_and(|record| record.is_synced);
        if is_current { folder.load_journal().databases().collect() } else { BTreeSet::new() }
    }

    /// Notes what is here, for the comparison after the outage.
    pub(super) fn begin_late(&mut self, databases: &BTreeSet<Name>) -> Result<()> {
        let disk = &self.barrier.disk;
        let scan = disk.scan(databases)?;
        // Programs replace a missing key silently. Only an orderly end leaves an index that can show one.
        let was_closed = self.folder.locked().record.as_ref().is_some_and(|record| record.closed_ms.is_some());
        if was_closed && scan.paths.len() < self.index.len() {
            let (root, url) = (disk.root.display(), &self.url);
            return Err(Error::Unavailable(format!(
                "unavailable: {root} lacks files that only {url} has, and that does not respond"
            )));
        }
        log!("warning: no file is restored, and none is protected, until {} responds", self.url);
        // No cut runs before the outage ends, and an open gate needs the events of deletions. The first cut reports
        // a folder that cannot be watched.
        let folders = scan.paths.iter().filter(|(_, stat)| stat.kind == Kind::Directory).map(|(name, _)| name);
        folders.chain([&Name::root()]).for_each(|folder| drop(self.barrier.watch(folder)));
        self.barrier.move_warnings.remember(disk, &scan.excluded);
        self.scan = Some(scan);
        let mut deleted = self.unstored_deletions();
        deleted.retain(|name| !databases.contains(name) && !disk.ignores(name));
        self.barrier.deleted_in_outage.get_or_init(|| deleted);
        if was_closed {
            let mut folder = self.folder.locked();
            folder.record.get_or_insert_default().closed_ms = None;
            folder.save(true)?;
        }
        Ok(())
    }

    pub(in crate::files) fn is_late(&self) -> bool {
        self.scan.is_some()
    }

    /// The claim of a start in an outage. The program is running, so it changes no file, and fences no later writer.
    pub(in crate::files) fn claim_late(&mut self) -> Result<()> {
        self.load()?;
        if matches!(self.origin, Origin::Outdated | Origin::Unknown) {
            return Err(Error::TakenOver);
        }
        self.resume_journal(false);
        self.claim_after(Some(self.replay.as_ref().map_or(0, |replay| replay.decoded)))?;
        let Replay { catalog, .. } = self.replay.as_ref().expect("the catalog is claimed");
        let Scan { paths, .. } = self.scan.take().unwrap_or_default();
        let missing =
            catalog.entries.keys().filter(|name| !paths.contains_key(name) && !self.barrier.disk.ignores(name));
        let (deleted, missing): (Vec<_>, Vec<_>) = missing.partition(|name| self.barrier.journal.locked().has(name));
        for name in deleted {
            self.reconciled.add_deleted(name);
        }
        let missing = Vec::from_iter(missing.into_iter().map(Name::to_string));
        if !missing.is_empty() {
            log!(
                "warning: the program was started without these stored files: {}. The next start restores them. If it has \
                 replaced one, `highwater db restore` with --at {} has the earlier version",
                crate::tree::names(&missing),
                show_time(catalog.time_ms)
            );
        }
        for (name, stat) in paths {
            if catalog.entries.get(&name).is_some_and(|entry| self.index.holds(&name, &stat.stamp, entry)) {
                self.reconciled.known.insert(&name, &stat);
            } else {
                self.reconciled.add_unstored(&name, &stat);
            }
        }
        self.warn_of_newly_excluded();
        self.warn_of_returning(self.reconciled.unstored.iter().map(|(name, _)| name), catalog);
        self.record_run(true)
    }
}
