//! Notices that the program has renamed a file between the read of the events and the start of its capture.
//!
//! Only the next events show its new name, and a response must not pass before it is captured there.

use super::classify::{SQLITE_SUFFIXES, without_suffix};
use super::files::Files;
use super::walk::Found;
use crate::platform::{Change, Watcher};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// Each examination can seem to miss a path, as that of a busy file in a folder which has left the directory.
const REPEATS_MAX: u32 = 4;

/// The inode alone is not enough, because a new file often gets that of the one which was deleted last.
#[derive(PartialEq, Eq)]
struct Identity {
    inode: Option<(u64, u64)>,
    created_at: Option<SystemTime>,
}

impl Identity {
    fn of(files: &impl Files, file: &Path) -> Self {
        Self { inode: files.identity(file), created_at: files.created_at(file) }
    }
}

#[derive(Default)]
pub(super) struct Races {
    /// The new databases of the last examination, and the files that they were.
    found: BTreeMap<PathBuf, Identity>,
    /// Its walk may have missed a file that was there when the events were read.
    has_missed_path: bool,
    repeats: u32,
}

impl Races {
    pub fn note_walk(&mut self, files: &impl Files, found: &Found, events: &[(PathBuf, Change)]) {
        let last_changes = BTreeMap::from_iter(events.iter().map(|(path, change)| (path, *change)));
        // A busy database's journal is gone at most examinations. The name alone may also be that of a database.
        let is_log = |path: &PathBuf| {
            SQLITE_SUFFIXES.iter().filter_map(|suffix| without_suffix(path, suffix)).any(|file| files.exists(&file))
        };
        let is_unexplained = |path: &PathBuf| last_changes.get(path) != Some(&Change::Removal) && !is_log(path);
        // A file that has left a new folder before its listing shows only in the event of its new name.
        let may_have_left_folder = found.has_listed_folder && Watcher::IS_EXACT && !files.is_quiet();
        self.has_missed_path = may_have_left_folder || found.gone.iter().any(is_unexplained);
    }

    pub fn note_databases(&mut self, files: &impl Files, databases: &BTreeSet<PathBuf>) {
        self.found = databases.iter().map(|file| (file.clone(), Identity::of(files, file))).collect();
    }

    /// Whether the examination must be repeated. It follows the starts of its databases.
    pub fn is_outrun(&mut self, files: &impl Files) -> bool {
        let has_other_file =
            std::mem::take(&mut self.found).iter().any(|(file, found)| Identity::of(files, file) != *found);
        let has_missed_path = std::mem::take(&mut self.has_missed_path) && self.repeats < REPEATS_MAX;
        self.repeats = if has_missed_path { self.repeats + 1 } else { 0 };
        has_missed_path || has_other_file
    }
}
