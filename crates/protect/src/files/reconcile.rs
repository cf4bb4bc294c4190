//! Carries out a start's decisions: sets files aside, restores, and leaves the rest to the first cut.

use super::catalog::{Catalog, Change};
use super::cut::Known;
use super::damage;
use super::entry::{Chunk, Content, Kind, Stat};
use super::local::disk::Disk;
use super::local::folder::Folder;
use super::local::install::Install;
use super::local::plan::{Action, Finding, Origin};
use super::name::Name;
use super::store::reader::{Store, is_damage};
use super::store::transfer;
use super::survey::Survey;
use super::system::{now_ms, random};
use crate::error::{Error, Result};
use crate::tree::classify::CAPTURE_SUFFIX;
use crate::tree::names;
use highwater_sqlite::capture::{Event, Options};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::atomic::{AtomicU64, Ordering};

const OWNER_MAY_WRITE: u32 = 0o200;

/// What the first cut begins with.
#[derive(Default)]
pub(crate) struct Reconciled {
    pub known: Known,
    /// The files that the catalog lacks, or has in another version.
    pub unstored: Vec<(Name, Stat)>,
    pub changes: Vec<Change>,
    pub lost: Vec<Name>,
    pub excluded_databases: BTreeSet<Name>,
    pub restored: Amount,
}

/// Some files or databases, and their size.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Amount {
    pub count: usize,
    pub bytes: u64,
}

impl Amount {
    pub fn of(sizes: impl Iterator<Item = u64>) -> Self {
        sizes.fold(Self::default(), |sum, bytes| sum.plus(Self { count: 1, bytes }))
    }

    pub fn plus(self, other: Self) -> Self {
        Self { count: self.count + other.count, bytes: self.bytes + other.bytes }
    }
}

pub(crate) struct Plan {
    pub survey: Survey,
    actions: BTreeMap<Name, Action>,
}

impl Plan {
    /// `own` are the paths that no other machine can have deleted, such as those that a new directory had before its
    /// download.
    pub fn new(survey: Survey, origin: Origin, own: &BTreeSet<String>) -> Self {
        let origin = survey.refine_origin(origin);
        let mut actions = BTreeMap::new();
        for (name, finding) in &survey.findings {
            let is_own = *finding == Finding::Extra && own.contains(&name.to_string());
            let action = survey.action(name, if is_own { Origin::Unknown } else { origin });
            // A file or a link has taken the place of a folder above it, and stays.
            let is_replacement = |it: Name| actions.get(&it) == Some(&Action::Upload) && !survey.is_directory(&it);
            if action != Action::Restore || !name.ancestors().any(is_replacement) {
                actions.insert(name.clone(), action);
            }
        }
        // A new journal or segment belongs to the later version of its neighbor. An upload elsewhere may have a row.
        if matches!(origin, Origin::Torn { .. }) {
            let reverted = actions.iter().filter(|(_, action)| **action == Action::SetAside);
            let folders = BTreeSet::from_iter(reverted.map(|(name, _)| name.parent()));
            let neighbors = survey.unconfirmed_extras.iter().filter(|name| folders.contains(&name.parent()));
            actions.extend(neighbors.map(|name| (name.clone(), Action::SetAside)));
        }
        // SQLite would apply a leftover journal to a database that is stored as a plain file.
        let restored = actions.iter().filter(|(_, action)| matches!(action, Action::Restore | Action::SetAside));
        let journals = restored.flat_map(|(name, _)| name.sidecars());
        let leftovers = Vec::from_iter(journals.filter(|name| survey.findings.get(name) == Some(&Finding::Extra)));
        actions.extend(leftovers.into_iter().map(|name| (name, Action::SetAside)));
        // A folder gets its mode and its time back after its entries have changed.
        let changed = actions.iter().filter(|(_, action)| matches!(action, Action::Restore | Action::SetAside));
        for folder in BTreeSet::from_iter(changed.filter_map(|(name, _)| name.parent())) {
            if let Some(action @ Action::Keep) = actions.get_mut(&folder) {
                *action = Action::RestoreAttributes;
            }
        }
        Self { survey, actions }
    }

    pub fn with(&self, wanted: Action) -> impl DoubleEndedIterator<Item = &Name> {
        self.actions.iter().filter(move |(_, action)| **action == wanted).map(|(name, _)| name)
    }

    pub fn missing(&self) -> BTreeSet<Name> {
        self.with(Action::Restore).cloned().collect()
    }

    /// Deletes the outdated files that this very start has downloaded. Setting those aside could fill the disk.
    pub fn discard(&mut self, disk: &Disk, is_download: impl Fn(&Name, &Stat) -> bool) {
        for (name, action) in self.actions.iter_mut().filter(|(_, action)| **action == Action::SetAside) {
            let is_deleted =
                is_download(name, &self.survey.scan.paths[name]) && fs::remove_file(disk.path(name)).is_ok();
            if is_deleted {
                *action = Action::Restore;
            }
        }
    }

    /// Invariant 13: what stands in the way is moved, and never overwritten.
    pub fn set_aside(
        &mut self,
        disk: &Disk,
        folder: &Folder,
        catalog: &Catalog,
        databases: &BTreeSet<Name>,
    ) -> Result<()> {
        for path in &self.survey.scan.temporary {
            drop(fs::remove_file(path));
        }
        for name in self.with(Action::RestoreAttributes).chain(self.with(Action::SetAside)) {
            let Stat { kind, attributes, .. } = self.survey.scan.paths[name];
            if kind == Kind::Directory && attributes.mode & OWNER_MAY_WRITE == 0 {
                // After a failure, the write into it reports that.
                drop(fs::set_permissions(
                    disk.path(name),
                    fs::Permissions::from_mode(attributes.mode | OWNER_MAY_WRITE),
                ));
            }
        }
        // Such a folder may also hold databases, or excluded files.
        let stays = |name: &&Name| {
            self.survey.is_directory(name)
                && (!catalog.entries.contains_key(name) || databases.iter().any(|it| it.is_below(name)))
        };
        let mut moved = BTreeSet::from_iter(self.with(Action::SetAside).filter(|name| !stays(name)));
        let mut mounted = BTreeSet::new();
        if !moved.is_empty() {
            let lost = folder.create_lost(now_ms())?;
            let mut outermost = Vec::from_iter(&moved);
            outermost.retain(|name| !name.ancestors().skip(1).any(|above| moved.contains(&above)));
            // The files that may be torn go last, so that the start after an interruption decides the same.
            outermost.sort_by_cached_key(|name| {
                let finding = self.survey.findings[name];
                (self.survey.torn_extras.contains(name), finding != Finding::Extra, finding != Finding::Later)
            });
            for name in outermost {
                let mirror =
                    Some(name.with_suffix(CAPTURE_SUFFIX)).filter(|it| disk.ignores(it) && disk.path(it).is_dir());
                for name in mirror.iter().chain([*name]) {
                    match folder.set_aside(name, &lost) {
                        Err(error)
                            if matches!(error.kind(), ErrorKind::ResourceBusy | ErrorKind::ReadOnlyFilesystem) =>
                        {
                            mounted.insert(name.clone());
                        }
                        result => result.map_err(Error::io(format!("cannot move {name} to {}", lost.display())))?,
                    }
                }
            }
            moved.retain(|name| !mounted.contains(name));
            if let Some(moved) = list(moved) {
                log!("warning: these files are not the stored ones, and are now in {}: {moved}", lost.display());
            }
        }
        for name in self.with(Action::SetAside).filter(stays).rev() {
            // It fails unless the folder is empty.
            drop(fs::remove_dir(disk.path(name)));
        }
        if let Some(mounted) = list(&mounted) {
            log!("warning: these files are mounted and cannot be moved, so they replace the stored ones: {mounted}");
        }
        self.actions.extend(mounted.into_iter().map(|name| (name, Action::Upload)));
        Ok(())
    }

    /// Reads what [`Self::restore`] will need, so that a start which cannot finish fences no other machine.
    pub fn require_readable(&self, store: &Store, catalog: &Catalog, options: &Options) -> Result<()> {
        let needed = self.with(Action::Restore).chain(self.with(Action::SetAside));
        let mut chunks = BTreeMap::new();
        for (name, entry) in needed.filter_map(|name| catalog.entries.get_key_value(name)) {
            chunks.extend(entry.content.chunks().iter().map(|it| (it.id, (u64::from(it.bytes), (name, *it)))));
        }
        let (done, total) = (AtomicU64::new(0), chunks.values().map(|(bytes, _)| bytes).sum());
        let failures = transfer::for_each(store, chunks.into_values().collect(), |(name, chunk): (&Name, Chunk)| {
            let bytes = u64::from(chunk.bytes);
            (options.report)(Event::Progress(
                "checking files",
                done.fetch_add(bytes, Ordering::Relaxed) + bytes,
                total,
            ));
            match store.chunk(chunk.id) {
                Err(error) if is_damage(&error) => Ok(Some((name.clone(), error.to_string()))),
                read => read.map(|_| None),
            }
        })?;
        require_none(&failures.into_iter().flatten().collect(), store, options)
    }

    pub fn restore(self, disk: &Disk, store: &Store, catalog: &Catalog, options: &Options) -> Result<Reconciled> {
        let stored = |name| catalog.entries.get_key_value(name);
        let replaced = self.with(Action::SetAside).filter(|name| disk.path(name).symlink_metadata().is_err());
        let missing = Vec::from_iter(self.with(Action::Restore).chain(replaced).filter_map(stored));
        let existing = Vec::from_iter(self.with(Action::RestoreAttributes).filter_map(stored));
        let files = missing.iter().map(|(_, entry)| &entry.content).filter(|it| it.kind() != Kind::Directory);
        let mut result = Reconciled { restored: Amount::of(files.map(Content::bytes)), ..Reconciled::default() };
        let written = Vec::from_iter(missing.iter().chain(&existing).map(|(name, _)| *name));
        let failures = Install::new(&disk.root, random()).run(store, options, missing, existing)?;
        require_none(&failures, store, options)?;
        for name in written {
            if let Ok(Some(stat)) = disk.stat(name) {
                result.known.insert(name, &stat);
            }
        }
        for (name, action) in &self.actions {
            match (action, self.survey.scan.paths.get(name)) {
                (Action::Keep, Some(stat)) => result.known.insert(name, stat),
                (Action::Upload, Some(stat)) => result.add_unstored(name, stat),
                (Action::RecordDeletion, _) if self.survey.findings[name] == Finding::Deleted => {
                    result.add_deleted(name)
                }
                (Action::RecordDeletion, _) => result.changes.push(Change::Remove(name.clone())),
                _ => {}
            }
        }
        Ok(result)
    }

    /// The pending files that this machine cannot upload.
    pub fn lost(&self, disk: &Disk, catalog: &Catalog, origin: Origin) -> Vec<Name> {
        let is_lost = |name: &&Name| match self.actions.get(name) {
            Some(Action::Upload | Action::RecordDeletion) => false,
            // Another machine may have had later contents.
            Some(Action::Keep) if matches!(origin, Origin::Own | Origin::Adopted) => false,
            // The other files of a store that the disk has kept.
            Some(Action::Keep | Action::RestoreAttributes) if self.survey.pending_store.is_some() => false,
            _ if disk.ignores(name) => catalog.torn.contains(name),
            _ => !self.survey.scan.unreadable.contains(name),
        };
        catalog.pending.iter().filter(is_lost).cloned().collect()
    }
}

/// `failures` are the files that cannot be restored, each with its cause.
fn require_none(failures: &BTreeMap<Name, String>, store: &Store, options: &Options) -> Result<()> {
    let Some((_, cause)) = failures.first_key_value() else { return Ok(()) };
    damage::hand_over(store, None, options);
    let failed = list(failures.keys()).unwrap_or_default();
    Err(Error::Other(format!(
        "cannot restore {failed}: {cause}. To start without a file, --exclude it. To give it up for good, then start on that \
         disk once with --adopt and without the pattern"
    )))
}

/// Some of the names, for a message. `None` if there are none.
pub(super) fn list<'a>(all: impl IntoIterator<Item = &'a Name>) -> Option<String> {
    let all = Vec::from_iter(all.into_iter().map(Name::to_string));
    (!all.is_empty()).then(|| names(&all))
}

impl Reconciled {
    /// Invariant 6: the first cut finds the path gone, and records that after the commits which the disk has kept.
    pub fn add_deleted(&mut self, name: &Name) {
        self.known.insert(name, &Stat { kind: Kind::File, attributes: Default::default(), stamp: Default::default() });
        self.known.distrust(name);
    }

    pub fn add_unstored(&mut self, name: &Name, stat: &Stat) {
        self.known.insert(name, stat);
        self.known.distrust(name);
        if stat.kind == Kind::File {
            self.unstored.push((name.clone(), *stat));
        }
    }
}
