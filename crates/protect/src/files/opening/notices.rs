//! What a start says about the files. Its first advice always keeps everything.

use super::Opening;
use crate::error::{Error, Result};
use crate::files::catalog::{Catalog, Change};
use crate::files::entry::Kind;
use crate::files::local::plan::{Action, Finding, Origin};
use crate::files::name::Name;
use crate::files::reconcile::{Amount, Plan, Reconciled, list};
use crate::files::system::show_time;
use crate::words::counted;
use highwater_sqlite::capture::{key_flag, quoted};
use std::collections::BTreeSet;

impl Opening {
    /// Fails if the directory may be another application's. Adopting it would delete that many databases.
    pub(super) fn require_no_conflict(&self, plan: &Plan, deleted_databases: usize) -> Result<()> {
        let Some((first, all)) = plan.with(Action::Refuse).next().zip(list(plan.with(Action::Refuse))) else {
            return Ok(());
        };
        Err(Error::Other(format!(
            "not_empty: {} has files that differ from the stored ones, and nothing shows which are newer: {all}. To keep \
             both versions and restore the rest, exclude each from now on, as with --exclude {}. To get the stored ones, move these \
             away. To make this directory the stored one, start once with --adopt, which DELETES there what is missing \
             here ({})",
            self.barrier.disk.root.display(),
            quoted(format!("/{first}")),
            counted(plan.with(Action::Restore).count() + deleted_databases, "path")
        )))
    }

    /// For a disk that cannot repair the catalog. A start there would fence the one that can.
    pub(super) fn refuse_damage(&self, error: &Error) -> Error {
        Error::Other(format!(
            "{error}. To lose nothing, let the machine that wrote last repair it first, which needs --adopt only if it \
             has crashed or was copied. `highwater db restore {} intact/{}` gives all that is intact, and changes nothing. \
             To go on with only that, start once with --adopt in an empty directory",
            quoted(&self.url),
            key_flag(&self.url)
        ))
    }

    /// Names whatever makes the directory differ from both its disk and its stored state. `databases` were missing, and
    /// the `outdated` ones were replaced.
    pub(super) fn explain(
        &self,
        plan: &Plan,
        catalog: &Catalog,
        databases: &BTreeSet<Name>,
        outdated: &BTreeSet<Name>,
    ) {
        let root = self.barrier.disk.root.display();
        let mut missing = Vec::from_iter(plan.with(Action::Restore).filter(|name| catalog.entries.contains_key(name)));
        missing.sort_by_key(|name| catalog.entries[name].content.kind() == Kind::Directory);
        match list(databases.iter().chain(missing)) {
            Some(names) if self.origin.wrote_last() => log!(
                "warning: these stored paths were missing in {root}, and are restored: {names}. To delete one for good, \
                 delete it while `protect` runs, as with the command `rm` in place of the program"
            ),
            Some(names) if self.sets_commits_aside => {
                log!("{root} is older than the stored directory, and gets {names}")
            }
            _ => {}
        }
        if let Some(names) = list(plan.with(Action::Upload).filter(|name| plan.survey.torn_extras.contains(name))) {
            log!("warning: these new files are kept, but a crash of the machine may have torn them: {names}");
        }
        let mut changed = Vec::from_iter(plan.with(Action::Upload));
        changed.retain(|name| plan.survey.findings.get(name) == Some(&Finding::OtherContents));
        let (url, key) = (quoted(&self.url), key_flag(&self.url));
        let before = show_time(self.began_ms.max(catalog.time_ms));
        if self.origin == Origin::Adopted {
            let databases = self.reconciled.changes.iter().filter(|it| matches!(it, Change::DeleteDatabase(..)));
            let (deleted, replaced) = (plan.with(Action::RecordDeletion).count() + databases.count(), changed.len());
            log!(
                "--adopt deletes {}, and replaces {replaced}. Within the retention window, \
                 `highwater db rollback {url} --at {before}{key}` undoes that",
                counted(deleted, "stored path")
            );
            return;
        }
        let later = plan.with(Action::Upload).filter(|name| plan.survey.findings.get(name) == Some(&Finding::Later));
        if let Some((store, names)) = plan.survey.pending_store.as_ref().zip(list(later)) {
            log!(
                "warning: {store} was pending when the machine stopped, so the program recovers from this disk's files, \
                 which a crash may have torn: {names}. `highwater db restore {url} earlier/ --at {before}{key}` gives the \
                 stored ones"
            );
        }
        if let (Origin::Crashed { .. }, Some(names)) = (self.origin, list(plan.with(Action::RecordDeletion))) {
            log!(
                "these paths were deleted before the machine stopped, and stay deleted: {names}. `highwater db restore \
                 {url} earlier/ --at {before}{key}` gives them"
            );
        }
        if let (Origin::Own, true, Some(names)) =
            (self.origin, self.outlasts_damage, list(plan.with(Action::RecordDeletion)))
        {
            log!("the stored list of files has lost the deletion of these paths, and they stay deleted: {names}");
        }
        let kept = || plan.with(Action::Upload).filter(|name| !plan.survey.is_directory(name));
        if self.origin.wrote_last() {
            let differing = kept().filter(|name| plan.survey.findings[name] != Finding::OtherAttributes);
            let named = self.warn_of_returning(differing, catalog);
            changed.retain(|name| !named.contains(name));
        }
        // A backup that was copied back without its times shows only in its databases.
        if let Some((outdated, names)) = list(outdated).zip(list(kept())) {
            return log!(
                "warning: the start has replaced {outdated} with what is stored, as after unpacking a backup. So these \
                 files may be as old, and are stored beside the newer rows: {names}. `highwater db restore {url} newer/ \
                 --at {before}{key}` gives the stored directory"
            );
        }
        // A restored copy has no record, and nothing tells its deleted files from new ones.
        let own = self.own_paths();
        let is_added = |name: &&Name| self.origin == Origin::Unknown || own.contains(&name.to_string());
        let added = kept().filter(|name| !catalog.has(name)).filter(is_added);
        if let Some(names) = list(added).filter(|_| self.has_stored_files()) {
            log!(
                "warning: these files are not stored, and are added, even if the program has deleted them since {root} \
                 was copied: {names}"
            );
        }
        changed.retain(|name| {
            plan.survey.scan.paths[name].attributes.modified_ns < catalog.entries[name].attributes.modified_ns
        });
        if let Some(names) = list(changed) {
            log!(
                "warning: these files are older than their stored versions, as in an unpacked backup, and replace them \
                 beside newer rows and files: {names}. `highwater db restore {url} newer/ --at {before}{key}` gives the \
                 stored ones"
            );
        }
    }

    /// The files that the start has restored, those that it has found stored, and those that it will upload.
    pub fn amounts(&self) -> [Amount; 3] {
        let Reconciled { known, unstored, restored, .. } = &self.reconciled;
        let stored = known.paths().values().filter(|version| version.kind != Kind::Directory && version.is_trusted);
        let stored = Amount::of(stored.map(|version| version.stamp.bytes));
        let continued = Amount {
            count: stored.count.saturating_sub(restored.count),
            bytes: stored.bytes.saturating_sub(restored.bytes),
        };
        [*restored, continued, Amount::of(unstored.iter().map(|(_, stat)| stat.stamp.bytes))]
    }
}
