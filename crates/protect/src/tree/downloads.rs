//! Keeps a database from being captured while the program is still copying it into a file of its final size.
//!
//! Such a file has no commit to protect, so it holds no response and gets no restore point. But SQLite can commit to the
//! part that has arrived. So it is held back only on evidence that SQLite has not written it.

use super::classify::{HEADER_BYTES, SQLITE_SUFFIXES, Uncovered, without_suffix};
use super::files::Files;
use super::walk::Found;
use super::writers::Writers;
use crate::platform::{Change, Watch};
use highwater_sqlite::capture::UnfinishedCopy;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The paths of one examination of the directory.
pub(super) struct Examination<'a> {
    /// What the folders have reported, in order.
    pub events: &'a [(PathBuf, Change)],
    pub walked: &'a BTreeSet<PathBuf>,
    /// Those whose `-journal`, `-wal` or `-shm` has had an event.
    pub journaled: &'a BTreeSet<PathBuf>,
    /// The databases under whose names a start would restore another. An unfinished one may be a failed copy over that,
    /// so it must fail the verdict like any damaged replacement.
    pub taken: &'a BTreeSet<PathBuf>,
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
    /// A commit may have come between the last events that were read and the read of the header.
    is_provisional: bool,
}

#[derive(Default)]
pub(super) struct Downloads {
    held_back: BTreeMap<PathBuf, Download>,
    /// As of the events of this examination, and of the last one for a provisional download.
    writers: BTreeMap<PathBuf, Writers>,
}

impl Downloads {
    /// Each examination includes them. An open one can be finished through a mapping, which causes no event.
    pub fn unsettled(&self) -> impl Iterator<Item = &PathBuf> {
        self.held_back.iter().filter(|(_, it)| it.has_writer || it.is_provisional).map(|(file, _)| file)
    }

    /// Whether the next examination should follow at once, before a second chunk looks like a second writer.
    pub fn has_provisional(&self) -> bool {
        self.held_back.values().any(|download| download.is_provisional)
    }

    /// Moves the unfinished ones among the databases that were found to the uncovered paths.
    pub fn hold_back(&mut self, files: &mut impl Files, examination: &Examination<'_>, found: &mut Found) {
        self.note_changes(examination.events);
        // Another file has that name now.
        for (path, _) in examination.events.iter().filter(|(_, change)| change.is_of_name()) {
            self.held_back.remove(path);
        }
        let was_walked = |file: &PathBuf, _: &mut Download| file.ancestors().any(|it| examination.walked.contains(it));
        let earlier = BTreeMap::from_iter(self.held_back.extract_if(.., was_walked));
        for (file, _) in found.uncovered.iter().filter(|(_, reason)| **reason == Uncovered::Incomplete) {
            // Its header may have come since the walk.
            let was_blank = earlier.get(file).is_some_and(|earlier| earlier.header.is_none());
            // SQLite leaves no header of zeros outside a transaction, and cannot open a file that has one.
            if !files.may_have_transaction(file) && (was_blank || header(files, file).is_none()) {
                let has_writer = !examination.has_catalog && files.has_writer(file);
                self.held_back
                    .insert(file.clone(), Download { header: None, copy: None, has_writer, is_provisional: false });
            }
        }
        for file in &found.databases - examination.taken {
            let header = header(files, &file);
            let earlier = earlier.get(&file);
            let known = earlier.filter(|earlier| earlier.header.is_some());
            let has_commit = known.is_some_and(|known| known.header != header || examination.journaled.contains(&file));
            let is_unused = match self.writers.get(&file) {
                _ if has_commit => false,
                _ if examination.may_lack_events(&file) => files.has_copier(&file),
                _ if known.is_some_and(|known| !known.is_provisional) => true,
                Some(Writers::None | Writers::Several) => false,
                // Its one writer has found a file that SQLite cannot open, or has been recognized before.
                _ if earlier.is_some() => true,
                // SQLite's backup of a damaged database has one writer too.
                Some(Writers::OneClosed) => false,
                Some(Writers::OneOpen) | None => files.has_copier(&file),
            };
            if is_unused {
                self.hold_if_unfinished(files, &file, header, known.and_then(|known| known.copy), found);
            }
        }
        let is_provisional = |file: &Path| self.held_back.get(file).is_some_and(|it| it.is_provisional);
        self.writers.retain(|file, _| is_provisional(file));
    }

    /// The same for one file, whatever has happened to it before.
    pub fn hold_back_at_start(&mut self, files: &mut impl Files, file: &Path, found: &mut Found) {
        self.hold_if_unfinished(files, file, header(files, file), None, found);
        self.held_back.values_mut().for_each(|download| download.is_provisional = false);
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
        let download = Download {
            header,
            copy: Some(copy),
            has_writer: files.has_writer(file),
            is_provisional: earlier.is_none(),
        };
        self.held_back.insert(file.to_owned(), download);
    }

    fn note_changes(&mut self, changes: &[(PathBuf, Change)]) {
        for (path, change) in changes {
            // The close of a file that was only read, or whose writes are already examined, shows nothing.
            if *change != Change::Close || self.writers.contains_key(path) {
                let writers = self.writers.entry(path.clone()).or_default();
                *writers = writers.after(*change);
            }
            if let Some(database) = SQLITE_SUFFIXES.iter().find_map(|suffix| without_suffix(path, suffix)) {
                self.writers.insert(database, Writers::Several);
            }
        }
    }
}

/// `None` if it has only zeros, or cannot be read.
fn header(files: &impl Files, file: &Path) -> Option<Vec<u8>> {
    let head = files.head(file, HEADER_BYTES).ok()?;
    head.bytes.iter().any(|byte| *byte != 0).then_some(head.bytes)
}
