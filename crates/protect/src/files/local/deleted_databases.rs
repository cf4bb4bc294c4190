//! `.highwater/deleted-databases`: the catalog's list of deleted databases, for a start that cannot read the catalog.
//!
//! A capture folder outlasts its database while the program changes the folder around it. After a kill, such a start
//! would rebuild the database from there. The file has the lines of a [`Journal`], and is never synced.

use super::folder::open_file;
use super::journal::{Journal, line};
use crate::files::name::Name;
use crate::tree::classify::PRIVATE_FOLDER;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};

fn path_in(root: &Path) -> PathBuf {
    root.join(PRIVATE_FOLDER).join("deleted-databases")
}

pub(crate) fn load(root: &Path) -> BTreeSet<Name> {
    Journal::decode(&String::from_utf8_lossy(&fs::read(path_in(root)).unwrap_or_default())).into_names()
}

/// In place, because a program's own backup fails if a file that it has listed is gone.
pub(crate) fn save(root: &Path, names: &BTreeSet<Name>) {
    let path = path_in(root);
    if names.is_empty() && !path.exists() {
        return;
    }
    let lines = String::from_iter(names.iter().map(|name| line(true, name)));
    let write = || {
        let mut file = open_file(root, &path, File::options().write(true))?;
        file.set_len(0)?;
        file.write_all(lines.as_bytes())
    };
    // A list that is cut short only lets a deleted database return.
    drop(write());
}
