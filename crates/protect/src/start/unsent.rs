//! One transaction or one rotation can change several databases, so a start must not keep the unsent changes of only some.

use super::{Start, vacated};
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
use std::path::{Path, PathBuf};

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

/// Has every unsent replacement set aside if the start may not keep all that the program did with it.
///
/// A file that is set aside may have the rows which a replacement removes from their stream. No name would have them then.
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
    let named = |files: &BTreeSet<PathBuf>| names(&Vec::from_iter(files.iter().map(|it| it.display().to_string())));
    // Nothing shows which database has a copy of the replaced rows, and that machine may have written to any.
    let (reason, unkept) = if is_taken_over(start, directory, last_start)? {
        ("another machine has started since".to_owned(), BTreeSet::new())
    } else {
        let unkept = find_unkept(start, directory, databases, &successors);
        if unkept.is_empty() || successors.is_subset(&unkept) {
            return Ok(());
        }
        (format!("{} cannot be kept", named(&unkept)), unkept)
    };
    let others = &successors - &unkept;
    // The unkept ones come last, so that a start after a crash still finds the reason.
    for file in others.iter().chain(successors.intersection(&unkept)) {
        DirectoryRecord::forget_old_names(file);
        abandon_successor(file, start.launcher.options.clone())?;
    }
    log!(
        "warning: the program's last replacements of databases were not replicated, and {reason}. These are set aside, \
         because they may replace rows that no other database has: {}",
        named(&others)
    );
    Ok(())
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

/// The `successors` and the renamed databases that a start would replace with those of their streams.
fn find_unkept(
    start: &Start<'_>,
    directory: &Directory,
    databases: &BTreeSet<PathBuf>,
    successors: &BTreeSet<PathBuf>,
) -> BTreeSet<PathBuf> {
    // A renamed file without a mirror begins a stream, or its start is refused.
    let is_renamed = |file: &Path| vacated::has_changed_name(file) && has_stream(&OsFiles::default(), file);
    let rotated = successors | &databases.iter().filter(|file| is_renamed(file)).cloned().collect();
    if rotated.len() == 1 {
        BTreeSet::new()
    } else {
        find_starts(start, directory, &rotated, PendingStart::replaces_file)
    }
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
