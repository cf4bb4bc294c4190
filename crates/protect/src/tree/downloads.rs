//! Keeps a database from being captured while the program is still copying it into a file of its final size.
//!
//! Such a file has no commit to protect, so it holds no response and gets no restore point. But SQLite can commit to the
//! part that has arrived. So it is held back only on evidence that SQLite has not used it.

use super::classify::{HEADER_BYTES, Uncovered};
use super::files::Files;
use super::walk::Found;
use crate::platform::Watch;
use highwater_sqlite::capture::UnfinishedCopy;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The paths of one examination of the directory.
pub(super) struct Examination<'a> {
    pub walked: &'a BTreeSet<PathBuf>,
    /// Those whose events since their last examination are all known. That excludes the files of a new folder.
    pub followed: &'a BTreeSet<PathBuf>,
    /// Those whose `-journal`, `-wal` or `-shm` has had an event.
    pub journaled: &'a BTreeSet<PathBuf>,
}

struct Download {
    /// A commit without a journal changes it.
    header: Vec<u8>,
    copy: UnfinishedCopy,
}

/// The files that are held back.
#[derive(Default)]
pub(super) struct Downloads(BTreeMap<PathBuf, Download>);

impl Downloads {
    /// Those that can be finished without an event, and so are examined before each response.
    pub fn open_files(&self) -> impl Iterator<Item = &PathBuf> {
        self.0.iter().filter(|(_, download)| download.copy.may_have_writer).map(|(file, _)| file)
    }

    /// Moves the unfinished ones among the databases that were found to the uncovered paths.
    pub fn hold_back(&mut self, files: &mut impl Files, examination: &Examination<'_>, found: &mut Found) {
        let was_walked = |file: &PathBuf, _: &mut Download| file.ancestors().any(|it| examination.walked.contains(it));
        let earlier = BTreeMap::from_iter(self.0.extract_if(.., was_walked));
        for file in std::mem::take(&mut found.databases) {
            let Some(download) = examine(files, &file, earlier.get(&file), examination) else {
                found.databases.insert(file);
                continue;
            };
            if !earlier.contains_key(&file) {
                note!("{} is not a complete database, and is captured once it is", file.display());
            }
            found.uncovered.insert(file.clone(), Uncovered::Incomplete);
            self.0.insert(file, download);
        }
    }
}

/// `None` if the file must be captured.
fn examine(
    files: &mut impl Files,
    file: &Path,
    earlier: Option<&Download>,
    examination: &Examination<'_>,
) -> Option<Download> {
    let header = files.head(file, HEADER_BYTES).ok()?.bytes;
    let same = earlier.filter(|earlier| earlier.header == header);
    let has_journal = examination.journaled.contains(file);
    if has_journal && same.is_some() {
        return None;
    }
    let has_new_header = earlier.is_some() && same.is_none();
    // A renamed file may have had a journal under its old name.
    let has_all_events = examination.followed.contains(file) && !files.was_moved_in(file);
    let is_shown_unused = has_all_events && !has_journal && !has_new_header;
    // Those signs may also be of an earlier file that had this name.
    if !is_shown_unused && !files.has_copier(file) {
        return None;
    }
    // The folder's watch shows no write through a hard link elsewhere.
    files.watch(file, Watch::NextChange).ok()?;
    let copy = files.find_unfinished(file, same.map(|same| same.copy))?;
    Some(Download { header, copy })
}
