//! Removes the capture folders of databases that have left their names, once the program is done with their surroundings.

use crate::arrival::has_changed_within;
use crate::tree::classify::CAPTURE_SUFFIX;
use highwater_sqlite::capture::UnusedFolder;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// A program that deletes or moves a folder entry by entry changes something at least this often.
const QUIET: Duration = Duration::from_millis(40);
/// A folder that keeps changing for longer is simply in use.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The folders that wait, by the name of their database.
#[derive(Default)]
pub(crate) struct Leftovers(BTreeMap<PathBuf, (Instant, UnusedFolder)>);

/// Whether the program may still be working through a listing that has the capture folder of `file`.
pub(crate) fn is_surrounded_by_changes(file: &Path) -> bool {
    // Captures that end write there themselves.
    let is_capture_folder = |path: &Path| path.as_os_str().as_encoded_bytes().ends_with(CAPTURE_SUFFIX.as_bytes());
    file.parent().is_some_and(|folder| has_changed_within(folder, QUIET, is_capture_folder))
}

impl Leftovers {
    pub fn add(&mut self, file: &Path, folder: UnusedFolder) {
        self.0.insert(file.to_owned(), (Instant::now(), folder));
    }

    /// Makes room for the next capture of that name.
    pub fn remove_now(&mut self, file: &Path) {
        if let Some((_, folder)) = self.0.remove(file) {
            folder.remove();
        }
    }

    pub fn remove_due(&mut self) {
        let is_due = |file: &PathBuf, (since, _): &mut (Instant, UnusedFolder)| {
            since.elapsed() >= WAIT_MAX || !is_surrounded_by_changes(file)
        };
        // All are chosen first, because each removal is a change too.
        for (_, (_, folder)) in Vec::from_iter(self.0.extract_if(.., is_due)) {
            folder.remove();
        }
    }

    pub fn remove_all(&mut self) {
        for (_, folder) in std::mem::take(&mut self.0).into_values() {
            folder.remove();
        }
    }
}
