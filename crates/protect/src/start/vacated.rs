//! Finds the streams of a directory that a start must not restore, because the program has taken their databases away.

use crate::error::Result;
use crate::inventory::DirectoryRecord;
use crate::member::{Directory, Launcher};
use crate::renames::still_vacated;
use crate::tree::classify::{has_stream, is_database, is_unfinished};
use crate::tree::files::OsFiles;
use crate::tree::walk::Found;
use crate::tree::{Tree, Uncovered, names};
use highwater_base::Lock as _;
use highwater_sqlite::capture::{
    Departure, Options, StreamEnd, UnusedFolder, delete_outdated, delete_outdated_copy, find_blank_end,
    has_only_outdated_mirror, is_copied_successor, is_unlogged_successor, key_flag, quoted, record_reused_name,
    set_aside_after_rollback,
};
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Removes the old names of renamed databases from `files`. Whatever has taken such a name since is examined as if the
/// program had just put it there.
pub(super) fn leave_out_renamed(
    files: &mut BTreeSet<PathBuf>,
    recorded: &BTreeMap<String, StreamEnd>,
    directory: &Directory,
    tree: &mut Tree<OsFiles>,
    launcher: &Launcher,
) -> Result<()> {
    let is_planned = |name: &str| files.contains(&directory.root.join(name));
    for (name, end) in still_vacated(&directory.ownership.url, recorded, is_planned, &launcher.options)? {
        let file = directory.root.join(name);
        // Behind a symbolic link, the folder is that of the new name.
        let is_vacated = directory.is_alias(&file) || vacate(&file, end, directory, &launcher.options);
        if !is_vacated {
            continue;
        }
        launcher.setup.add_predecessor(&file, end);
        files.remove(&file);
        tree.freed.insert(file.clone());
        tree.renamed.insert(file.clone());
        tree.revisited.insert(file);
    }
    Ok(())
}

/// Removes what a renamed database has left under its old name. Returns `false` if the database is still there, as on an
/// old volume, and cannot be deleted without a loss. Its own start then decides, and reports any error.
fn vacate(file: &Path, end: StreamEnd, directory: &Directory, options: &Options) -> bool {
    let disk = OsFiles::default();
    if !is_database(&disk, file) || !has_stream(&disk, file) {
        UnusedFolder::remove_beside(file);
        return true;
    }
    // A start would send it at once. A running capture waits until the renamed database is replicated.
    if is_unlogged_successor(file) {
        return true;
    }
    // The other databases of a copied directory are brought up to date, so the old name must not stay beside the new.
    let roots = DirectoryRecord::load(file).and_then(|record| record.root_inode).zip(directory.root.metadata().ok());
    let is_in_copy = roots.is_some_and(|(recorded, root)| recorded != root.ino());
    let delete = if is_in_copy { delete_outdated_copy } else { delete_outdated };
    let is_deleted = delete(file, end, options.clone()).unwrap_or(false);
    if is_deleted {
        UnusedFolder::remove_beside(file);
        directory.remove_empty_folders_above(file);
    }
    is_deleted || set_aside_after_rollback(file, end, options.clone()).unwrap_or(false)
}

/// Whether a run has seen this database leave another name, or take that of another database.
pub(super) fn has_changed_name(file: &Path) -> bool {
    is_unlogged_successor(file) || DirectoryRecord::load(file).is_some_and(|record| !record.renamed_from.is_empty())
}

/// Continues the renames that an earlier run has seen and has not recorded at the URL, as during an outage.
/// `recorded` gets their entries. It is `None` while the outage lasts.
pub(super) fn resume_renames(
    databases: &BTreeSet<PathBuf>,
    mut recorded: Option<&mut BTreeMap<String, StreamEnd>>,
    directory: &Directory,
    launcher: &Launcher,
) -> Result<()> {
    let mut latest = BTreeMap::<String, StreamEnd>::new();
    for file in databases {
        let mut old_names = DirectoryRecord::load(file).map(|record| record.renamed_from).unwrap_or_default();
        // A file that is set aside takes its rows with it, so its old name must keep them.
        if old_names.is_empty() || is_copied_successor(file) {
            continue;
        }
        // The order holds even if the old name has been claimed since, or joins the run before this one.
        for old in old_names.keys() {
            launcher.registry.rotations.note_move(old, &directory.name(file)?.relative);
        }
        // Several databases may have left one name, and only the last rename counts.
        old_names.retain(|name, end| !latest.get(name).is_some_and(|later| later.covers(end)));
        latest.extend(old_names.clone());
        if let Some(recorded) = &mut recorded {
            old_names.retain(|name, end| !recorded.get(name).is_some_and(|entry| entry.covers(end)));
            old_names = still_vacated(&directory.ownership.url, &old_names, |_| true, &launcher.options)?;
            recorded.extend(old_names.clone());
        } else {
            directory.ownership.unrecorded_renames.locked().extend(old_names.clone());
        }
        for (name, end) in old_names {
            if let Some(departure) = Departure::to(file, end) {
                launcher.registry.renames.note_departure(&name, departure);
            }
        }
    }
    Ok(())
}

/// Removes the capture directories that a kill has left under the old names of those renames. In an outage, a start
/// would otherwise restore them.
pub(super) fn remove_outdated_mirrors(captured: &mut BTreeSet<PathBuf>, directory: &Directory, options: &Options) {
    for (name, end) in directory.ownership.unrecorded_renames.locked().clone() {
        let file = directory.root.join(name);
        if has_only_outdated_mirror(&file, end, options.clone()) {
            UnusedFolder::remove_beside(&file);
            captured.remove(&file);
        }
    }
}

/// Adds the empty or incomplete files among the `listed` to the `renamed` names, which a start leaves alone, if their
/// streams stand for empty files. A program would resume its download at the end of whatever was restored there.
pub(super) fn find_placeholders(
    listed: &BTreeSet<PathBuf>,
    renamed: &mut BTreeMap<String, StreamEnd>,
    directory: &Directory,
    options: &Options,
) -> Result<()> {
    for file in listed.iter().filter(|file| is_unfinished(&OsFiles::default(), file)) {
        let name = directory.name(file)?;
        // The start of that database meets a failure again, and reports it.
        if let Ok(Some(end)) = find_blank_end(file, &name.url, options.clone()) {
            renamed.insert(name.relative, end);
        }
    }
    Ok(())
}

/// Leaves the program its unfinished downloads under the old names of renamed databases. None could continue the stream
/// of its name yet, so capturing it would hold every response.
pub(super) fn hold_back_downloads(renamed: &BTreeMap<String, StreamEnd>, found: &mut Found, tree: &mut Tree<OsFiles>) {
    for file in &found.databases - &found.captured {
        if renamed.contains_key(&*tree.relative(&file).to_string_lossy()) {
            tree.hold_back_at_start(&file, found);
        }
    }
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
) {
    let is_restored = |name: &str| {
        let file = directory.root.join(name);
        files.contains(&file) && !file.exists()
    };
    // A stream that cannot be read is reported by the start of its database, with the remedy.
    let restored = still_vacated(&directory.ownership.url, deleted, is_restored, options).unwrap_or_default();
    if !restored.is_empty() {
        log!(
            "warning: these databases were deleted during an earlier run, and are restored: {}. With --files, a deletion \
             lasts, and --exclude leaves out temporary and staged files",
            names(&Vec::from_iter(restored.into_keys()))
        );
    }
}

/// The `local` databases of a disk that has never run, if the program has `deleted` or renamed one of that name.
pub(super) fn find_returning(
    local: &BTreeSet<PathBuf>,
    deleted: &BTreeSet<PathBuf>,
    vacated: &BTreeSet<PathBuf>,
    directory: &Directory,
) -> Vec<String> {
    let returning = local.iter().filter(|file| deleted.contains(*file) || vacated.contains(*file));
    returning.filter_map(|file| Some(directory.name(file).ok()?.relative)).collect()
}

/// A restored copy has no record, and nothing tells its outdated databases from new ones.
pub(super) fn warn_of_returning(returning: &[String], directory: &Directory) {
    if !returning.is_empty() {
        log!(
            "warning: these databases were deleted or renamed at {}, and are stored again because {} has them: {}",
            directory.ownership.url,
            directory.root.display(),
            names(returning)
        );
    }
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
            // The displaced database's stream was deleted.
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
