//! Finds the streams of a directory that a start must not restore, because the program has taken their databases away.

use crate::error::Result;
use crate::member::{Directory, Launcher};
use crate::renames::still_vacated;
use crate::tree::classify::{has_stream, is_database};
use crate::tree::files::OsFiles;
use crate::tree::walk::Found;
use crate::tree::{Tree, Uncovered, names};
use highwater_sqlite::capture::{Options, StreamEnd, UnusedFolder, key_flag, quoted, record_reused_name};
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
    for (name, end) in still_vacated(&directory.ownership.url, recorded, is_vacated, &launcher.options)? {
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

/// Marks each file that has taken the name of a deleted database unseen, as if that had kept its capture directory.
///
/// Such a database is then set aside. It must not continue the stream, because the deletion may have been an accident.
pub(super) fn mark_reused_names(
    deleted: &BTreeMap<String, StreamEnd>,
    found: &mut Found,
    directory: &Directory,
    options: &Options,
) -> Result<()> {
    let is_plain = |file: &PathBuf| found.uncovered.get(file) == Some(&Uncovered::Plain);
    let is_reused = |name: &str| {
        let file = directory.root.join(name);
        (found.databases.contains(&file) || is_plain(&file)) && !has_stream(&OsFiles::default(), &file)
    };
    for (name, end) in still_vacated(&directory.ownership.url, deleted, is_reused, options)? {
        let file = directory.root.join(name);
        record_reused_name(&file, end, options.clone())?;
        if is_plain(&file) {
            found.displacing.insert(file);
        }
    }
    Ok(())
}

/// Names the databases among `files` that this start brings back although they were deleted during a run.
pub(super) fn warn_of_deleted(
    files: &BTreeSet<PathBuf>,
    deleted: &BTreeMap<String, StreamEnd>,
    directory: &Directory,
    options: &Options,
) -> Result<()> {
    let is_restored = |name: &str| {
        let file = directory.root.join(name);
        files.contains(&file) && !file.exists()
    };
    let url = &directory.ownership.url;
    let restored = Vec::from_iter(still_vacated(url, deleted, is_restored, options)?.into_keys());
    if !restored.is_empty() {
        log!(
            "warning: these databases were deleted during an earlier run, and are restored: {}. With --files, a deletion \
             lasts, and --exclude leaves out temporary and staged files",
            names(&restored)
        );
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
