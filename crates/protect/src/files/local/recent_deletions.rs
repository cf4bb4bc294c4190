//! `.highwater/just-deleted`: the deletions that a kill would otherwise undo, because no cut has stored them yet.
//!
//! It has the lines of a [`Journal`]. It is written as each event is read, and never synced. So it counts only in the
//! same boot, and not after a run that has stored its last changes, or has had to stop its program.

use super::disk::Disk;
use super::journal::Journal;
use crate::files::name::Name;
use crate::tree::classify::PRIVATE_FOLDER;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

fn path_in(root: &Path) -> PathBuf {
    root.join(PRIVATE_FOLDER).join("just-deleted")
}

/// The lines that the last run has left.
pub(crate) fn load(root: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path_in(root)).unwrap_or_default()).into_owned()
}

/// In place, because a program's own backup fails if a file that it has listed is gone.
pub(crate) fn clear(root: &Path) {
    // Most runs have none.
    drop(File::options().write(true).truncate(true).custom_flags(libc::O_NOFOLLOW).open(path_in(root)));
}

fn append(root: &Path, lines: &str) -> io::Result<()> {
    super::folder::open_file(root, &path_in(root), File::options().append(true))?.write_all(lines.as_bytes())
}

/// `None` inside once the run has failed.
pub(crate) struct RecentDeletions(Option<Journal>);

impl RecentDeletions {
    pub fn new() -> Self {
        Self(Some(Journal::default()))
    }

    /// Records which of these paths with events have gone or returned. `pass` is the one that takes the events.
    pub fn follow(&mut self, disk: &Disk, names: impl Iterator<Item = Name>, pass: u64) {
        let Some(journal) = &mut self.0 else { return };
        names.for_each(|name| journal.note_event(name, pass));
        let lines = journal.take_lines(|name| matches!(disk.stat(name), Ok(None)));
        // The lines may have taken a deletion back. Without any, a start restores and names every missing file.
        if !lines.is_empty() && append(&disk.root, &lines).is_err() {
            *journal = Journal::default();
            clear(&disk.root);
        }
    }

    /// Records that this database has left its name.
    pub fn follow_database(&mut self, disk: &Disk, name: Name, pass: u64) {
        if let Some(journal) = &mut self.0 {
            journal.note_database(&name, pass);
        }
        self.follow(disk, std::iter::once(name), pass);
    }

    /// Whether a line says that this path is gone.
    pub fn has(&self, name: &Name) -> bool {
        self.0.as_ref().is_some_and(|journal| journal.has(name))
    }

    /// Forgets the deletions once the store has all of them.
    pub fn forget(&mut self, root: &Path, is_stored: impl Fn(u64) -> bool) {
        if self.0.as_mut().is_some_and(|journal| journal.forget(is_stored)) {
            clear(root);
        }
    }

    /// For lost events, one of which may have been the return of a path.
    pub fn discard(&mut self, root: &Path) {
        if self.0.as_mut().is_some_and(|journal| !std::mem::take(journal).is_empty()) {
            clear(root);
        }
    }

    pub fn end(&mut self, root: &Path) {
        self.0 = None;
        clear(root);
    }
}
