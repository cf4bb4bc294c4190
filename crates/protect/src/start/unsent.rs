//! One transaction can change several databases, so a start must not keep the unsent changes of only some of them.

use super::Start;
use crate::member::{Directory, Launch};
use crate::tree::names;
use highwater_parallel::Jobs;
use highwater_sqlite::capture::PendingStart;
use std::collections::BTreeSet;
use std::path::PathBuf;

/// Whether another machine has overtaken the unsent changes of one of these databases. It claims nothing.
pub(super) fn has_conflict(start: &Start<'_>, directory: &Directory, databases: &BTreeSet<PathBuf>) -> bool {
    let sets_changes_aside = |file: &PathBuf| {
        // The real start reports any error.
        let (launch, options, mut setup) = start.launcher.prepare(directory.name(file).ok()?, true);
        setup.skips_missing = true;
        let pending = PendingStart::decide(&launch.name.url, file, options, setup).ok()?;
        let sets_changes_aside = pending.sets_changes_aside();
        drop(pending.claim(&|| false));
        Some(sets_changes_aside)
    };
    Jobs::new(super::WORKING_MAX, databases).map(sets_changes_aside).contains(&Some(true))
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
