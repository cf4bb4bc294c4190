//! Which entries of a capture directory are capture's own (`docs/formats/capture.md`).
//!
//! A program's folder can have that directory's name, as `screen-capture` has beside a database named `screen`.

use super::context::{Context, Options};
use crate::formats::first_page::{HEADER_BYTES, can_begin_database};
use crate::formats::layout::MIRROR;
use highwater_disk::OpenMode;
use std::ffi::OsStr;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::{fs, io};

/// What capture keeps there, besides its mirror and unfinished files.
const FILES: [&str; 8] =
    ["state.json", "versions", "versions.old", "history", "lock", "flush", "gate-open", "directory.json"];
/// What a start needs to know of a file that has replaced a database.
const SUCCESSORS_FILES: [&str; 3] = ["state.json", "lock", "directory.json"];
const MIRROR_SUFFIXES: [&str; 4] = ["-wal", "-shm", "-journal", "-highwater"];

/// Whether capture uses this name in its directory. Anything else there is the application's.
#[must_use]
pub fn is_captures_name(name: &OsStr) -> bool {
    let name = name.to_str().unwrap_or_default();
    let stem = MIRROR_SUFFIXES.iter().find_map(|suffix| name.strip_suffix(suffix)).unwrap_or(name);
    stem == MIRROR || stem.ends_with(".new") || FILES.contains(&name)
}

/// Repeats a write that fails because the program has made capture's entries read-only, together with its own files.
pub(super) fn with_write_access<T>(context: &Context, write: impl Fn() -> io::Result<T>) -> io::Result<T> {
    match write() {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => make_writable(context).and_then(|()| write()),
        written => written,
    }
}

fn make_writable(context: &Context) -> io::Result<()> {
    let mut unread = vec![context.folder.clone()];
    while let Some(path) = unread.pop() {
        let found = path.symlink_metadata()?;
        let needed = if found.is_dir() { 0o700 } else { 0o600 };
        if !found.is_symlink() && found.mode() & needed != needed {
            fs::set_permissions(&path, fs::Permissions::from_mode(found.mode() | needed))?;
        }
        if found.is_dir() {
            for entry in fs::read_dir(&path)? {
                let entry = entry?;
                if path != context.folder || is_captures_name(&entry.file_name()) {
                    unread.push(entry.path());
                }
            }
        }
    }
    Ok(())
}

/// Removes capture's entries, and the directory if it has no others.
pub(super) fn remove(context: &Context) -> io::Result<()> {
    remove_except(context, &[])
}

fn remove_except(context: &Context, kept: &[&str]) -> io::Result<()> {
    for entry in fs::read_dir(&context.folder)? {
        let entry = entry?;
        let name = entry.file_name();
        if !is_captures_name(&name) || kept.iter().any(|kept| name == *kept) {
            continue;
        }
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?;
        } else {
            fs::remove_file(entry.path())?;
        }
    }
    match fs::remove_dir(&context.folder) {
        Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(()),
        removed => removed,
    }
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
    /// Removes it, unless another capture uses it by now, or it has files that were set aside.
    pub fn remove(self) {
        let Self(context) = self;
        // The record tells a start that the program has put the file there. Otherwise it would take a database for a
        // stranger, and any other file for a damaged database. A catalog says the same of its own files.
        let has_other_file = context.file_in_place().is_some() && context.file_guard().is_none();
        let kept = if has_other_file || may_have_successor(&context) { &SUCCESSORS_FILES[..] } else { &[] };
        remove_unless_needed(&context, kept);
    }

    /// Removes the one beside `file` whole, with the same exceptions. Its stream must have all its commits.
    pub fn remove_beside(file: &Path) {
        remove_unless_needed(&Context::new(file, Options::default()), &[]);
    }
}

fn remove_unless_needed(context: &Context, kept: &[&str]) {
    if !context.mirror.lost().exists() && !context.is_running() {
        // The application may have removed it already.
        drop(remove_except(context, kept));
    }
}
