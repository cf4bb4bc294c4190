//! Which entries of a capture directory are capture's own (`docs/formats/capture.md`).
//!
//! A program's folder can have that directory's name, as `screen-capture` has beside a database named `screen`.

use crate::formats::layout::MIRROR;
use std::ffi::OsStr;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::{fs, io};

/// What capture keeps there, besides its mirror and unfinished files.
const FILES: [&str; 9] =
    ["adopting", "state.json", "versions", "versions.old", "history", "lock", "flush", "gate-open", "directory.json"];
const MIRROR_SUFFIXES: [&str; 4] = ["-wal", "-shm", "-journal", "-highwater"];

/// Whether capture uses this name in its directory. Anything else there is the application's.
#[must_use]
pub fn is_captures_name(name: &OsStr) -> bool {
    let name = name.to_str().unwrap_or_default();
    let stem = MIRROR_SUFFIXES.iter().find_map(|suffix| name.strip_suffix(suffix)).unwrap_or(name);
    stem == MIRROR || stem.ends_with(".new") || FILES.contains(&name)
}

/// Repeats a write that fails because the program has made capture's entries read-only, together with its own files.
pub(super) fn with_write_access<T>(folder: &Path, write: impl Fn() -> io::Result<T>) -> io::Result<T> {
    match write() {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => make_writable(folder).and_then(|()| write()),
        written => written,
    }
}

fn make_writable(folder: &Path) -> io::Result<()> {
    let mut unread = vec![folder.to_owned()];
    while let Some(path) = unread.pop() {
        let found = path.symlink_metadata()?;
        let needed = if found.is_dir() { 0o700 } else { 0o600 };
        if !found.is_symlink() && found.mode() & needed != needed {
            fs::set_permissions(&path, fs::Permissions::from_mode(found.mode() | needed))?;
        }
        if found.is_dir() {
            for entry in fs::read_dir(&path)? {
                let entry = entry?;
                if path != folder || is_captures_name(&entry.file_name()) {
                    unread.push(entry.path());
                }
            }
        }
    }
    Ok(())
}
