//! Writes a selection of the stored files into a directory. It replaces nothing.

use super::{Report, Selector, Stored, parse_all};
use crate::error::Error;
use crate::files::entry::Kind;
use crate::files::local::disk::Disk;
use crate::files::local::install::{Install, UNFINISHED_FOLDER_MODE};
use crate::files::name::Name;
use crate::files::system::{now_ms, random};
use crate::files::{damage, losses};
use crate::platform::sync_file_system;
use crate::tree::classify::is_live_journal;
use crate::tree::files::OsFiles;
use highwater_sqlite::capture::create_directories;
use std::collections::BTreeSet;
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

const SYNC_INTERVAL: Duration = Duration::from_secs(2);

impl Stored {
    /// Writes the paths at and below `only` into `root`, after these `databases`. It replaces nothing.
    pub fn restore(mut self, root: &Path, only: &Path, databases: &[&str]) -> Result<Report, Error> {
        let only = Selector::Path(only.to_owned());
        self.keep_existing_folders(root, &only, databases);
        self.restore_selected(root, &only, databases)
    }

    /// Like [`Self::restore`], for any selection.
    pub fn restore_selected(mut self, root: &Path, only: &Selector, databases: &[&str]) -> Result<Report, Error> {
        self.add_later_files()?;
        let (disk, databases) = (Disk { root: root.to_owned(), ..Disk::default() }, parse_all(databases));
        let is_wanted = |name: &Name| {
            only.matches(name.path()) && !name.ancestors().any(|it| it.belongs_to(|it| databases.contains(it)))
        };
        let mut report = Report {
            paths: self.catalog.entries.keys().filter(|name| is_wanted(name)).count(),
            pending: self.catalog.pending.iter().filter(|name| is_wanted(name)).map(Name::to_string).collect(),
            incomplete: losses::describe_all(&self.catalog).collect(),
            whole_time_ms: self.catalog.whole_time_ms(now_ms()),
            damage: damage::describe_gap(&self.store),
            way_back: losses::way_back(self.store.url(), &self.catalog),
            ..Report::default()
        };
        report.incomplete.retain(|name, _| only.matches(name));
        if report.paths == 0 {
            self.hand_over_damage(None);
            return Ok(report);
        }
        let is_stored_folder = |name: &Name| only.destination(name.path()).is_some_and(|it| it.as_os_str().is_empty());
        create_target(root, self.catalog.entries.keys().any(is_stored_folder))
            .map_err(Error::io(format!("cannot create {}", root.display())))?;
        let mut missing = Vec::new();
        let with_folders =
            BTreeSet::from_iter(self.catalog.entries.keys().filter(|it| is_wanted(it)).flat_map(Name::ancestors));
        for (stored, entry) in with_folders.iter().filter_map(|name| self.catalog.entries.get_key_value(name)) {
            let Some(path) = only.destination(stored.path()) else { continue };
            if path.as_os_str().is_empty() {
                if entry.content.kind() == Kind::Directory && !self.kept_folders.contains(&Name::root()) {
                    missing.push((Name::root(), entry));
                }
                continue;
            }
            let reserved = || Error::Usage(format!("{} is a name of Highwater's own; choose another", path.display()));
            let name = &Name::parse(path.as_os_str().as_encoded_bytes()).ok_or_else(reserved)?;
            match disk.stat(name) {
                Ok(Some(stat)) if !disk.holds(name, &stat, &entry.content).unwrap_or(false) => {
                    report.problems.insert(name.to_string(), "it exists with other contents, and stays".to_owned());
                }
                Ok(Some(stat)) if stat.kind != Kind::Directory || self.kept_folders.contains(name) => {}
                _ => match self.foreign_journal(&disk, stored, name) {
                    Some(journal) => {
                        let why = format!("SQLite would apply the leftover {journal} to it; move that away first");
                        report.problems.insert(name.to_string(), why);
                    }
                    None => missing.push((name.clone(), entry)),
                },
            }
        }
        remove_unfinished_downloads(&disk, missing.iter().map(|(name, _)| name));
        let missing = Vec::from_iter(missing.iter().map(|(name, entry)| (name, *entry)));
        let failures =
            while_syncing(root, || Install::new(root, random()).run(&self.store, &self.options, missing, Vec::new()))?;
        report.problems.extend(failures.into_iter().map(|(name, why)| (name.to_string(), why)));
        self.hand_over_damage(None);
        Ok(report)
    }

    /// A `-wal` or a `-journal` beside `target` that is not stored with the file. That file may be a database.
    fn foreign_journal(&self, disk: &Disk, stored: &Name, target: &Name) -> Option<Name> {
        let beside = stored.sidecars().into_iter().zip(target.sidecars());
        let mut foreign = beside.filter(|(stored, _)| !self.catalog.entries.contains_key(stored));
        foreign.find(|(_, here)| is_live_journal(&OsFiles::default(), &disk.path(here))).map(|(_, here)| here)
    }
}

/// A target that stands for a stored folder gets its attributes last, like the folders in it.
fn create_target(root: &Path, is_stored_folder: bool) -> io::Result<()> {
    let is_new = !root.exists();
    create_directories(root)?;
    if is_new && is_stored_folder {
        std::fs::set_permissions(root, Permissions::from_mode(UNFINISHED_FOLDER_MODE))?;
    }
    Ok(())
}

/// Removes what an interrupted restore has left of the paths that are still `missing`.
fn remove_unfinished_downloads<'a>(disk: &Disk, missing: impl Iterator<Item = &'a Name>) {
    let mut temporary = Vec::new();
    for folder in BTreeSet::from_iter(missing.map(|name| name.parent().unwrap_or_default())) {
        // Most of those folders are missing too.
        drop(disk.list(&folder, &mut temporary));
    }
    for path in temporary {
        drop(std::fs::remove_file(path));
    }
}

/// Has the disk write beside the download, so that little is left for the last sync.
fn while_syncing<T>(root: &Path, download: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
    let (running, ended) = channel::<()>();
    let sync = move || {
        while ended.recv_timeout(SYNC_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            sync_file_system(root)?;
        }
        sync_file_system(root)
    };
    std::thread::scope(|scope| {
        let syncing = std::thread::Builder::new().spawn_scoped(scope, sync);
        let result = download();
        drop(running);
        let synced = syncing.map_or_else(|_| sync_file_system(root), |it| it.join().expect("a sync does not panic"));
        synced.map_err(Error::io(format!("cannot sync {}", root.display())))?;
        result
    })
}
