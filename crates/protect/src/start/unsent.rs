//! One transaction or one rotation can change several databases, so a start must not keep the unsent changes of only some.

use super::Start;
use crate::error::{Error, Result};
use crate::inventory::DirectoryRecord;
use crate::member::{Directory, Launch};
use crate::tree::classify::has_stream;
use crate::tree::files::OsFiles;
use crate::tree::names;
use highwater_parallel::Jobs;
use highwater_sqlite::capture::{
    DirectoryStream, PendingStart, StartLine, abandon_successor, is_copied_successor, is_unsent_successor,
};
use std::collections::BTreeSet;
use std::path::PathBuf;

/// The databases whose start would meet `condition`. It claims nothing.
fn find_starts(
    start: &Start<'_>,
    directory: &Directory,
    databases: &BTreeSet<PathBuf>,
    condition: fn(&PendingStart) -> bool,
) -> BTreeSet<PathBuf> {
    let examine = |file: &PathBuf| {
        // The real start reports any error.
        let (launch, options, mut setup) = start.launcher.prepare(directory.name(file).ok()?, true);
        setup.skips_missing = true;
        let pending = PendingStart::decide(&launch.name.url, file, options, setup).ok()?;
        let is_met = condition(&pending);
        drop(pending.claim(&|| false));
        is_met.then(|| file.clone())
    };
    Jobs::new(super::WORKING_MAX, databases).map(examine).into_iter().flatten().collect()
}

/// Whether another machine has overtaken the unsent changes of one of these databases.
pub(super) fn has_conflict(start: &Start<'_>, directory: &Directory, databases: &BTreeSet<PathBuf>) -> bool {
    !find_starts(start, directory, databases, PendingStart::sets_changes_aside).is_empty()
}

/// Has the unsent replacements set aside whose old rows may be in a file that the start cannot keep.
///
/// They would remove those rows from their streams, and no name would have them then.
pub(super) fn abandon_split_rotation(
    start: &Start<'_>,
    directory: &Directory,
    databases: &BTreeSet<PathBuf>,
    last_start: Option<StartLine>,
) -> Result<()> {
    let is_successor = |file: &&PathBuf| is_unsent_successor(file) || is_copied_successor(file);
    let successors = BTreeSet::from_iter(databases.iter().filter(is_successor).cloned());
    if successors.is_empty() {
        return Ok(());
    }
    let named = |files: &[PathBuf]| names(&Vec::from_iter(files.iter().map(|it| it.display().to_string())));
    let abandon = |files: &[PathBuf], reason: &str| {
        log!(
            "warning: the program's last replacements of databases were not replicated, and {reason}. These are set \
             aside, because they may replace rows that no other database has: {}",
            named(files)
        );
        files.iter().try_for_each(|file| abandon_successor(file, start.launcher.options.clone()))?;
        // Last, so that a start after a crash still finds the rest of the rotation.
        files.iter().for_each(|file| DirectoryRecord::forget_old_names(file));
        Ok(())
    };
    // Nothing shows which database has a copy of the replaced rows, and that machine may have written to any.
    if is_taken_over(start, directory, last_start)? {
        return abandon(&Vec::from_iter(successors), "another machine has started since");
    }
    let renames = find_renames(directory, databases, &successors);
    let renamed = renames.iter().flat_map(|(old, new)| [old.clone(), new.clone()]).collect();
    let unkept = find_starts(start, directory, &renamed, PendingStart::replaces_file);
    let rotation = &connected(&unkept, &renames) & &successors;
    if rotation.is_subset(&unkept) {
        return Ok(());
    }
    abandon(&Vec::from_iter(rotation), &format!("{} cannot be kept", named(&Vec::from_iter(unkept))))
}

/// Whether another machine has started on the directory after this disk's `last_start`.
fn is_taken_over(start: &Start<'_>, directory: &Directory, last_start: Option<StartLine>) -> Result<bool> {
    let Some(line) = last_start else { return Ok(false) };
    let options = &start.config.options;
    let starts = DirectoryStream::new(&directory.ownership.url, options)?;
    starts.continue_after(line);
    match starts.is_taken_over(options.timeout).map_err(Error::from) {
        // The claim reports a refusal, and repairs a damaged stream.
        Err(error) if !error.is_outage() => Ok(false),
        found => found,
    }
}

/// Each of the `successors` with the new name of the database that it replaces, if a start may set that aside.
fn find_renames(
    directory: &Directory,
    databases: &BTreeSet<PathBuf>,
    successors: &BTreeSet<PathBuf>,
) -> Vec<(PathBuf, PathBuf)> {
    // Any other file begins a stream, or its start is refused.
    let has_had_stream = |file: &&PathBuf| successors.contains(*file) || has_stream(&OsFiles::default(), file);
    let old_names = |new: &PathBuf| DirectoryRecord::load(new).unwrap_or_default().renamed_from.into_keys();
    let renames = databases
        .iter()
        .filter(has_had_stream)
        .flat_map(|new| old_names(new).map(|old| (directory.root.join(old), new.clone())));
    renames.filter(|(old, _)| successors.contains(old)).collect()
}

/// The `files`, and all that these `renames` lead to or from.
fn connected(files: &BTreeSet<PathBuf>, renames: &[(PathBuf, PathBuf)]) -> BTreeSet<PathBuf> {
    let mut found = files.clone();
    while let Some((old, new)) = renames.iter().find(|(old, new)| found.contains(old) != found.contains(new)) {
        found.extend([old.clone(), new.clone()]);
    }
    found
}

/// Without `--files`, the databases may be those of independent tenants, and each keeps what it can.
pub(super) fn warn_of_split<'a>(decided: impl Iterator<Item = &'a (Launch, PendingStart)> + Clone) {
    let named = |is_wanted: fn(&PendingStart) -> bool| {
        let wanted = decided.clone().filter(|(_, pending)| is_wanted(pending));
        Vec::from_iter(wanted.map(|(launch, _)| launch.name.file.display().to_string()))
    };
    let (set_aside, kept) = (named(PendingStart::sets_changes_aside), named(PendingStart::keeps_changes));
    if !set_aside.is_empty() && !kept.is_empty() {
        log!(
            "warning: another machine has written to {}, whose unsent changes are set aside. Those of {} are kept, so a \
             transaction that covered both is now half applied. The line for each kept one has the command that undoes it",
            names(&set_aside),
            names(&kept)
        );
    }
}
