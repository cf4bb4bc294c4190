//! Removes a capture directory that no database needs, and keeps the program's files in it.

use super::context::{Context, Options};
use super::entries::is_captures_name;
use super::platform::os::if_found;
use crate::formats::first_page::{HEADER_BYTES, can_begin_database};
use highwater_disk::OpenMode;
use std::fs::{self, DirEntry};
use std::io;
use std::path::Path;

/// What a start needs to know of a file that has replaced a database.
const SUCCESSORS_FILES: [&str; 3] = ["state.json", "lock", "directory.json"];

/// Removes capture's entries, and the directory if it has no others. Files that were set aside stay.
pub(super) fn remove(context: &Context) -> io::Result<()> {
    remove_except(context, &[])
}

/// Removes a mirror that no commit needs, even a damaged one. Files that were set aside keep it in place.
pub(super) fn remove_unused_mirror(context: &Context) {
    if !context.mirror.lost().exists() {
        // What is left is then set aside.
        drop(remove_except(context, &SUCCESSORS_FILES));
    }
}

fn remove_except(context: &Context, kept: &[&str]) -> io::Result<()> {
    // First, because a start after a kill would take a part of the mirror for a damaged one.
    if_found(fs::remove_file(&context.mirror.meta))?;
    // At once, because without that it passes for the damaged copy of a database that no stream has.
    drop(fs::remove_file(&context.mirror.database));
    let lost = context.mirror.lost();
    let has_lost = lost.exists();
    if has_lost {
        remove_entries(&context.mirror.folder, |entry| entry.path() != lost)?;
    }
    remove_entries(&context.folder, |entry| {
        let name = entry.file_name();
        let is_kept = kept.iter().any(|kept| name == *kept) || (has_lost && entry.path() == context.mirror.folder);
        is_captures_name(&name) && !is_kept
    })?;
    match fs::remove_dir(&context.folder) {
        Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(()),
        removed => removed,
    }
}

fn remove_entries(folder: &Path, is_removed: impl Fn(&DirEntry) -> bool) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if !is_removed(&entry) {
            continue;
        }
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?;
        } else {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Whether the name holds a file that is not plainly something other than a database.
fn may_have_successor(context: &Context) -> bool {
    let mut start = [0; HEADER_BYTES];
    let mut read = || context.disk.open(&context.source.database, OpenMode::Read)?.read_at(&mut start, 0);
    context.file_in_place().is_some() && read().ok().is_none_or(|length| can_begin_database(&start[..length]))
}

/// The capture directory of a database that has left its name.
pub struct UnusedFolder(pub(super) Context);

impl UnusedFolder {
    /// Removes it, unless another capture uses it by now. Files that were set aside stay.
    pub fn remove(self) {
        let Self(context) = self;
        // The record tells a start that the program has put the file there. Otherwise it would take a database for a
        // stranger, and any other file for a damaged database. A catalog says the same of its own files.
        let has_other_file = context.file_in_place().is_some() && context.file_guard().is_none();
        let kept = if has_other_file || may_have_successor(&context) { &SUCCESSORS_FILES[..] } else { &[] };
        remove_unless_needed(&context, kept);
    }

    /// Removes the one beside `file` whole, unless it is in use or has such files. Its stream must have all its commits.
    pub fn remove_beside(file: &Path) {
        let context = Context::new(file, Options::default());
        // The mirror may have unsent commits of a file that a start has just set aside.
        if !context.mirror.lost().exists() {
            remove_unless_needed(&context, &[]);
        }
    }
}

fn remove_unless_needed(context: &Context, kept: &[&str]) {
    // A folder that was moved away and linked lets the database's next capture continue its stream.
    let is_linked = context.folder.parent().is_some_and(|it| it.canonicalize().is_ok_and(|real| real != it));
    if !context.is_running() && !is_linked {
        // The application may have removed it already.
        drop(remove_except(context, kept));
    }
}
