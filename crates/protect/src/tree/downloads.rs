//! Keeps a database from being captured while the program is still copying it into a file of its final size.
//!
//! Such a file has no commit to protect, so it holds no response and gets no restore point. But SQLite can commit to the
//! part that has arrived. So it is held back only on evidence that SQLite was not the last to write it.

use super::classify::{HEADER_BYTES, SQLITE_SUFFIXES, Uncovered, with_suffix};
use super::files::Files;
use super::walk::Found;
use crate::platform::Watch;
use highwater_sqlite::capture::UnfinishedCopy;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The paths of one examination of the directory.
pub(super) struct Examination<'a> {
    pub walked: &'a BTreeSet<PathBuf>,
    /// Those whose `-journal`, `-wal` or `-shm` has had an event.
    pub journaled: &'a BTreeSet<PathBuf>,
    pub is_member: &'a dyn Fn(&Path) -> bool,
    /// The catalog covers what is no database, and reports mappings itself.
    pub has_catalog: bool,
}

impl Examination<'_> {
    /// A folder is walked if it is new or has no watch, and the root if events were lost.
    fn may_lack_events(&self, file: &Path) -> bool {
        file.ancestors().skip(1).any(|folder| self.walked.contains(folder))
    }
}

struct Download {
    /// A commit without a journal changes it. `None` while it has only zeros.
    header: Option<Vec<u8>>,
    copy: Option<UnfinishedCopy>,
    has_writer: bool,
}

#[derive(Default)]
pub(super) struct Downloads {
    held_back: BTreeMap<PathBuf, Download>,
    /// The names whose last event was a write. A transaction ends with an event of its log instead. Members stay in
    /// here, because the file that takes one's name is first examined after its events.
    written_last: BTreeSet<PathBuf>,
}

impl Downloads {
    /// Those that can be finished through a mapping, which causes no event. Each examination includes them.
    pub fn open_files(&self) -> impl Iterator<Item = &PathBuf> {
        self.held_back.iter().filter(|(_, download)| download.has_writer).map(|(file, _)| file)
    }

    /// Moves the unfinished ones among the databases that were found to the uncovered paths.
    pub fn hold_back(&mut self, files: &mut impl Files, examination: &Examination<'_>, found: &mut Found) {
        self.note_writes(files, examination);
        let was_walked = |file: &PathBuf, _: &mut Download| file.ancestors().any(|it| examination.walked.contains(it));
        let earlier = BTreeMap::from_iter(self.held_back.extract_if(.., was_walked));
        for (file, _) in found.uncovered.iter().filter(|(_, reason)| **reason == Uncovered::Incomplete) {
            if !examination.has_catalog && header(files, file).is_none() && files.has_writer(file) {
                self.held_back.insert(file.clone(), Download { header: None, copy: None, has_writer: true });
            }
        }
        for file in found.databases.clone() {
            let header = header(files, &file);
            let same = earlier.get(&file).filter(|earlier| earlier.header.is_none() || earlier.header == header);
            let has_journal = examination.journaled.contains(&file);
            let is_unused = match same {
                Some(_) if has_journal => false,
                Some(_) => {
                    // A renamed file may have had a journal under its old name.
                    let is_same_file = files.last_change(&file).is_none_or(|change| change.is_write);
                    (is_same_file && !examination.may_lack_events(&file)) || files.has_copier(&file)
                }
                // The write that has changed its header may have been a commit without a journal.
                None if earlier.contains_key(&file) => files.has_copier(&file),
                None => self.written_last.contains(&file) || files.has_copier(&file),
            };
            if is_unused {
                self.hold_if_unfinished(files, &file, header, same.and_then(|same| same.copy), found);
            }
        }
        self.written_last.retain(|file| (examination.is_member)(file));
    }

    /// The same for one file, whatever has happened to it before.
    pub fn hold_back_at_start(&mut self, files: &mut impl Files, file: &Path, found: &mut Found) {
        self.hold_if_unfinished(files, file, header(files, file), None, found);
    }

    fn hold_if_unfinished(
        &mut self,
        files: &mut impl Files,
        file: &Path,
        header: Option<Vec<u8>>,
        earlier: Option<UnfinishedCopy>,
        found: &mut Found,
    ) {
        // The folder's watch shows no write through a hard link elsewhere.
        let is_watched = files.watch(file, Watch::NextChange).is_ok();
        let Some(copy) = is_watched.then(|| files.find_unfinished(file, earlier)).flatten() else { return };
        if earlier.is_none() {
            note!("{} is not a complete database, and is captured once it is", file.display());
        }
        found.databases.remove(file);
        found.uncovered.insert(file.to_owned(), Uncovered::Incomplete);
        let download = Download { header, copy: Some(copy), has_writer: files.has_writer(file) };
        self.held_back.insert(file.to_owned(), download);
    }

    fn note_writes(&mut self, files: &impl Files, examination: &Examination<'_>) {
        for file in examination.walked {
            let of_logs = || SQLITE_SUFFIXES.iter().filter_map(|it| files.last_change(&with_suffix(file, it)));
            let is_written_last = match files.last_change(file) {
                Some(own) => own.is_write && of_logs().all(|of_log| of_log.order < own.order),
                None => self.written_last.contains(file) && !examination.journaled.contains(file),
            };
            if is_written_last {
                self.written_last.insert(file.clone());
            } else {
                self.written_last.remove(file);
            }
        }
        self.written_last.retain(|file| !examination.may_lack_events(file));
    }
}

/// `None` if it has only zeros, or cannot be read.
fn header(files: &impl Files, file: &Path) -> Option<Vec<u8>> {
    let head = files.head(file, HEADER_BYTES).ok()?;
    head.bytes.iter().any(|byte| *byte != 0).then_some(head.bytes)
}
