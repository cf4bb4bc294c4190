//! Removes the capture folders of databases that have left their names, once the program is done with their surroundings.

use crate::arrival::has_changed_within;
use crate::tree::classify::{CAPTURE_SUFFIX, with_suffix};
use highwater_sqlite::capture::{UnusedFolder, mirror_of};
use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// A program that deletes or moves a folder entry by entry changes something at least this often.
const QUIET: Duration = Duration::from_millis(40);
/// A folder that keeps changing for longer is simply in use.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The folders that wait, by the name of their database.
#[derive(Default)]
pub(crate) struct Leftovers(BTreeMap<PathBuf, Leftover>);

struct Leftover {
    since: Instant,
    folder: UnusedFolder,
    /// The locked folder, for [`has_departed`]. A marker file would disturb the program as much as the removal.
    _lock: Option<File>,
}

/// Whether a database has left this name, and its capture folder is gone or only awaits its removal.
pub(crate) fn has_departed(file: &Path) -> bool {
    let is_locked = |folder: File| matches!(folder.try_lock_shared(), Err(TryLockError::WouldBlock));
    // The lock is tested before the mirror, because it outlasts the removal.
    matches!(file.try_exists(), Ok(false)) && (open_folder(file).is_some_and(is_locked) || mirror_of(file).is_none())
}

fn open_folder(file: &Path) -> Option<File> {
    // The final dot opens nothing but a folder.
    File::open(with_suffix(file, CAPTURE_SUFFIX).join(".")).ok()
}

/// Whether the program may still be working through a listing that has the capture folder of `file`.
pub(crate) fn is_surrounded_by_changes(file: &Path) -> bool {
    // Captures that end write there themselves.
    let is_capture_folder = |path: &Path| path.as_os_str().as_encoded_bytes().ends_with(CAPTURE_SUFFIX.as_bytes());
    file.parent().is_some_and(|folder| has_changed_within(folder, QUIET, is_capture_folder))
}

impl Leftovers {
    pub fn add(&mut self, file: &Path, folder: UnusedFolder) {
        let lock = open_folder(file).filter(|folder| folder.try_lock().is_ok());
        self.0.insert(file.to_owned(), Leftover { since: Instant::now(), folder, _lock: lock });
    }

    /// Makes room for the next capture of that name.
    pub fn remove_now(&mut self, file: &Path) {
        if let Some(leftover) = self.0.remove(file) {
            leftover.folder.remove();
        }
    }

    pub fn remove_due(&mut self) {
        let is_due = |file: &PathBuf, leftover: &mut Leftover| {
            leftover.since.elapsed() >= WAIT_MAX || !is_surrounded_by_changes(file)
        };
        // All are chosen first, because each removal is a change too.
        for (_, leftover) in Vec::from_iter(self.0.extract_if(.., is_due)) {
            leftover.folder.remove();
        }
    }

    pub fn remove_all(&mut self) {
        for leftover in std::mem::take(&mut self.0).into_values() {
            leftover.folder.remove();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inventory::Inventory;

    #[test]
    fn a_missing_database_is_listed_until_its_folder_awaits_removal() {
        let root = tempfile::tempdir().unwrap();
        let (file, folder) = (root.path().join("a.db"), root.path().join("a.db-capture"));
        std::fs::create_dir_all(folder.join("mirror-highwater")).unwrap();
        std::fs::write(folder.join("mirror-highwater/meta"), "").unwrap();
        let seen = || (Inventory::of(root.path()).unwrap().replicated.len(), Inventory::is_gone(&file));
        assert_eq!(seen(), (1, false));
        let lock = open_folder(&file).unwrap();
        lock.lock().unwrap();
        assert_eq!(seen(), (0, true));
        std::fs::remove_dir_all(folder).unwrap();
        assert_eq!(seen(), (0, true));
    }
}
