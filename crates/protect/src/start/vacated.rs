//! Finds the streams of a directory that a start must not restore, because the program has taken their databases away.

use crate::error::Result;
use crate::member::{Directory, Launcher};
use crate::renames::still_renamed;
use crate::tree::Tree;
use crate::tree::classify::{has_stream, is_database};
use crate::tree::files::OsFiles;
use crate::tree::walk::Found;
use highwater_sqlite::capture::{StreamEnd, UnusedFolder, key_flag, quoted};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// Removes the old names of renamed databases from `files`. Whatever has taken such a name since is examined as if the
/// program had just put it there.
pub(super) fn leave_out_renamed(
    files: &mut BTreeSet<PathBuf>,
    recorded: &BTreeMap<String, StreamEnd>,
    directory: &Directory,
    tree: &mut Tree<OsFiles>,
    launcher: &Launcher,
) -> Result<()> {
    // A database that still has its mirror, as on an old volume, is left to its own start.
    let is_vacated = |name: &str| {
        let (disk, file) = (OsFiles::default(), directory.root.join(name));
        files.contains(&file) && (directory.is_alias(&file) || !is_database(&disk, &file) || !has_stream(&disk, &file))
    };
    for (name, end) in still_renamed(&directory.ownership.url, recorded, is_vacated, &launcher.options)? {
        let file = directory.root.join(name);
        // Behind a symbolic link, the folder is that of the new name.
        if !directory.is_alias(&file) {
            UnusedFolder::remove_beside(&file);
        }
        launcher.setup.add_predecessor(&file, end);
        files.remove(&file);
        tree.freed.insert(file.clone());
        tree.revisited.insert(file);
    }
    Ok(())
}

/// Removes the names from `listed` under which capture has seen the program put another kind of file, and returns them.
///
/// A file that still has its mirror is not among them, because damage may have changed it.
pub(super) fn leave_out_displaced(
    listed: &mut BTreeSet<PathBuf>,
    found: &mut Found,
    directory: &Directory,
    launcher: &Launcher,
) -> Result<BTreeSet<PathBuf>> {
    let mut displaced = BTreeSet::new();
    for file in found.displacing.difference(&found.captured) {
        if !listed.remove(file) {
            // Its stream was deleted.
            UnusedFolder::remove_beside(file);
            found.uncovered.remove(file);
            continue;
        }
        let url = directory.name(file)?.url;
        log!(
            "warning: {} has replaced a database, and is not replicated. Another machine gets that database in its \
             place, until you run `highwater db delete {}{}`",
            file.display(),
            quoted(&url),
            key_flag(&url)
        );
        launcher.setup.add_displaced_predecessor(file);
        displaced.insert(file.clone());
    }
    Ok(displaced)
}
