//! Notices that the program has renamed a file between the read of the events and the start of its capture.
//!
//! Only the next events show its new name, and a response must not pass before it is captured there.

use super::classify::{SQLITE_SUFFIXES, without_suffix};
use super::files::Files;
use crate::platform::Change;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// A folder that has left the directory keeps its watch, and a busy file in it would seem to vanish at each examination.
const REPEATS_MAX: u32 = 4;

#[derive(Default)]
pub(super) struct Races {
    /// The new databases of the last examination, and the files that they were.
    found: BTreeMap<PathBuf, Option<(u64, u64)>>,
    /// That has missed a path which no event had shown to be gone.
    has_missed_path: bool,
    repeats: u32,
}

impl Races {
    /// `gone` are the paths that a walk has not found.
    pub fn note_walk(&mut self, gone: &BTreeSet<PathBuf>, events: &[(PathBuf, Change)]) {
        let last_changes = BTreeMap::from_iter(events.iter().map(|(path, change)| (path, *change)));
        let is_log = |path| SQLITE_SUFFIXES.iter().any(|suffix| without_suffix(path, suffix).is_some());
        self.has_missed_path =
            gone.iter().any(|path| last_changes.get(path) != Some(&Change::Removal) && !is_log(path));
    }

    pub fn note_databases(&mut self, files: &impl Files, databases: &BTreeSet<PathBuf>) {
        self.found = databases.iter().map(|file| (file.clone(), files.identity(file))).collect();
    }

    /// Whether the examination must be repeated. It follows the starts of its databases.
    pub fn is_outrun(&mut self, files: &impl Files) -> bool {
        let has_other_file = std::mem::take(&mut self.found).iter().any(|(file, found)| files.identity(file) != *found);
        let is_outrun = (std::mem::take(&mut self.has_missed_path) || has_other_file) && self.repeats < REPEATS_MAX;
        self.repeats = if is_outrun { self.repeats + 1 } else { 0 };
        is_outrun
    }
}
