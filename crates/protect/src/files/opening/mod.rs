//! The files' part of a start. It looks before any claim, and replaces files only after all of them. Only what is in the
//! way of a database is moved earlier.

mod commits;
mod excluded;
mod late;
mod notices;
mod remembered;
mod taken_names;

pub(crate) use remembered::Remembered;

use crate::config::{Config, FilesConfig};
use crate::error::{Error, Result};
use crate::files::barrier::Barrier;
use crate::files::catalog::{Catalog, Change};
use crate::files::cut::Inbox;
use crate::files::damage;
use crate::files::entry::Kind;
use crate::files::handover::Handover;
use crate::files::local::added_patterns::{AddedPatterns, Returning};
use crate::files::local::deleted_databases;
use crate::files::local::disk::{Disk, Scan};
use crate::files::local::folder::{Folder, Record};
use crate::files::local::index::Index;
use crate::files::local::journal::{FIRST_PASS, Journal};
use crate::files::local::plan::{self, Action, Claimed, Crash, Finding, LastRun, Origin, decide};
use crate::files::local::position::Position;
use crate::files::losses;
use crate::files::name::Name;
use crate::files::reconcile::{Plan, Reconciled};
use crate::files::store::reader::{Replay, Store, is_damage};
use crate::files::store::writer::Writer;
use crate::files::survey::Survey;
use crate::files::system::{now_ms, random};
use crate::platform::Watcher;
use crate::tree::classify::has_stream;
use crate::tree::files::OsFiles;
use highwater_base::Lock as _;
use highwater_client::code::Code;
use highwater_sqlite::capture::{Condition, Options, Retention, UnusedFolder};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

pub(crate) struct Opening {
    pub barrier: Arc<Barrier>,
    pub(in crate::files) url: String,
    pub(in crate::files) options: Options,
    pub(in crate::files) config: FilesConfig,
    pub(in crate::files) folder: Arc<Mutex<Folder>>,
    index: Index,
    /// `None` if there is no catalog yet, or it cannot be read.
    replay: Option<Replay>,
    pub(in crate::files) origin: Origin,
    /// What this start has restored before its claim.
    downloaded: BTreeSet<Name>,
    sets_commits_aside: bool,
    /// The disk lacks commits that its own last files may have followed.
    has_undone_cuts: bool,
    /// It is known which of the last cuts count.
    has_followed_commits: bool,
    /// The download of a new directory, until it has run.
    ahead: Option<Plan>,
    /// The catalog is only what could be read of it.
    pub(in crate::files) is_damaged: bool,
    /// The catalog has lost changes that this disk has stored before an orderly end.
    outlasts_damage: bool,
    /// Precedes every change of this start.
    began_ms: u64,
    added_patterns: AddedPatterns,
    returning: Returning,
    /// What an outage has left to compare later.
    scan: Option<Scan>,
    pub(in crate::files) reconciled: Reconciled,
}

impl Opening {
    /// It writes nothing. `has_catalog` is `None` in an outage.
    pub fn look(
        config: &Config,
        url: &str,
        disk: Disk,
        remembered: Remembered,
        has_catalog: Option<bool>,
    ) -> Result<Self> {
        if !Watcher::IS_EXACT {
            return Err(Error::Usage(
                "protecting files needs Linux; `highwater db restore` restores them here".to_owned(),
            ));
        }
        let mut opening = Self {
            began_ms: now_ms() - 1,
            folder: Arc::new(Mutex::new(Folder::open(&disk.root, config.options.timeout)?)),
            barrier: Arc::new(Barrier::new(disk)?),
            url: url.to_owned(),
            options: config.options.clone(),
            config: config.files.clone(),
            index: remembered.index,
            replay: None,
            origin: Origin::First,
            downloaded: BTreeSet::new(),
            sets_commits_aside: false,
            has_undone_cuts: false,
            has_followed_commits: false,
            ahead: None,
            is_damaged: false,
            outlasts_damage: false,
            added_patterns: AddedPatterns::default(),
            returning: Returning::default(),
            scan: None,
            reconciled: Reconciled::default(),
        };
        opening.compare_patterns()?;
        match has_catalog {
            Some(true) => opening.load()?,
            Some(false) => {}
            None => opening.require_intact_files()?,
        }
        Ok(opening)
    }

    fn load(&mut self) -> Result<()> {
        let Some(store) = Store::open(&self.url, &self.options)? else { return Ok(()) };
        // The claim would fail too, but only after the databases have been replaced.
        if store.is_closed {
            let text = format!(
                "{} is closed to writes, because it has moved. If that move was interrupted, repeat it",
                self.url
            );
            return Err(Error::Capture(Condition::coded(Code::Rejected, text)));
        }
        let (mut replay, damage) = match store.load() {
            Err(error) if is_damage(&error) => (store.salvage()?, Some(error)),
            loaded => (loaded?, None),
        };
        let last = self.last_run(&store);
        self.origin = plan::origin(&replay.catalog, last.as_ref());
        if let Some(last) = last.as_ref().filter(|last| last.is_ahead_of(&replay.catalog)) {
            log!("warning: {} has lost the files' changes of the last run here, which are uploaded again", self.url);
            self.outlasts_damage = last.closed_ms.is_some();
        }
        if let Some(error) = damage {
            let is_last = last.as_ref().is_some_and(|last| last.is_intact_up_to(replay.changed_until));
            if !is_last && !self.options.adopt {
                damage::hand_over(&store, None, &self.options);
                return Err(self.refuse_damage(&error));
            }
            // What is left of the catalog may be older than any file here, and so replaces none.
            self.origin = Origin::Own;
            self.is_damaged = true;
            self.outlasts_damage = is_last && last.as_ref().is_some_and(|last| last.closed_ms.is_some());
            damage::keep_members(&mut replay.catalog, &self.url, &self.options)?;
            log!("warning: {}", damage::describe_gap(&store).unwrap_or_else(|| error.to_string()));
            // The repaired catalog must not pass for the state of a time whose changes it has lost.
            replay.catalog.time_ms = replay.catalog.time_ms.max(self.began_ms);
            // Lost cuts still count, so that an older copy of the directory keeps its lower number.
            replay.catalog.cuts = replay.catalog.cuts.max(last.map_or(1, |last| last.cuts));
        }
        self.set_replay(replay);
        Ok(())
    }

    /// Whether this database, like the files, must become the stored one.
    pub fn has_outdated(&self, database: &Path) -> bool {
        // This disk's last run has stored it as a plain file, if at all.
        let was_plain =
            || self.origin == Origin::Outdated && self.has_run() && !has_stream(&OsFiles::default(), database);
        self.sets_commits_aside || (!self.options.adopt && was_plain())
    }

    /// Until [`Self::choose_databases`], which may find that it is adopted.
    pub fn wrote_last(&self) -> bool {
        self.origin.wrote_last()
    }

    /// Whether the catalog is damaged, and this disk shows which deletions it has lost.
    pub fn outlasts_damage(&self) -> bool {
        self.outlasts_damage
    }

    /// Whether the directory has ever claimed this catalog.
    fn has_run(&self) -> bool {
        self.replay.as_ref().and_then(|replay| self.last_run(&replay.store)).is_some_and(|it| !it.writers.is_empty())
    }

    /// `None` if the directory has run with another catalog. A restored server continues the one that it has backed up.
    fn last_run(&self, store: &Store) -> Option<LastRun> {
        let (mounts, folder) = (self.mounts(), self.folder.locked());
        [store.incarnation].into_iter().chain(store.restored_from).find_map(|it| folder.last_run(it.get(), &mounts))
    }

    /// The position of a directory that has just been made equal to the catalog.
    fn position(&self) -> Position {
        let replay = self.replay.as_ref().expect("the catalog is claimed");
        Position { cuts: replay.catalog.cuts, end: replay.decoded, synced_ms: None }
    }

    /// Takes over the deletions that the last run could not store. `is_wiped` says that no database is left.
    fn resume_journal(&self, is_wiped: bool) {
        let folder = self.folder.locked();
        // A run that keeps no journal would not have taken its lines back.
        let is_current = folder.record.as_ref().is_some_and(|record| record.is_synced);
        // Invariant 10: deleting the last database too is an accident.
        if is_current && !is_wiped && decide(self.origin, Finding::Deleted) == Action::RecordDeletion {
            self.barrier.journal.locked().resume(folder.load_journal());
        } else {
            folder.remove_journal();
        }
    }

    /// A reverted index or manifest needs the files that it names. The journal goes first, so that a start which is
    /// interrupted after the revert does not apply it later.
    fn cancel_deletions_if_reverting(&self, databases: &BTreeSet<Name>, replay: &Replay) -> Result<()> {
        let Origin::Crashed { until_ms } = self.origin else { return Ok(()) };
        if self.barrier.journal.locked().is_empty() {
            return Ok(());
        }
        let disk = &self.barrier.disk;
        let mut survey = Survey::of(disk, databases, &replay.catalog, &self.index, &self.options)?;
        survey.outdated.clone_from(self.outdated_paths());
        survey.find_tears(self.crash(until_ms), disk, &replay.store, &replay.catalog)?;
        if let Origin::Torn { .. } = survey.refine_origin(self.origin) {
            self.folder.locked().remove_journal();
            *self.barrier.journal.locked() = Journal::default();
        }
        Ok(())
    }

    fn crash(&self, until_ms: u64) -> Crash {
        Crash {
            synced_ms: self.folder.locked().position().synced_ms,
            until_ms,
            wait_bytes: self.config.wait_bytes.unwrap_or(u64::MAX),
        }
    }

    fn own_paths(&self) -> BTreeSet<String> {
        self.folder.locked().record.as_ref().map(|record| record.own.clone()).unwrap_or_default()
    }

    fn mounts(&self) -> BTreeSet<String> {
        self.barrier.mounts.locked().points.clone()
    }

    fn set_replay(&mut self, replay: Replay) {
        *self.barrier.deleted_databases.locked() = replay.catalog.deleted_databases.keys().cloned().collect();
        *self.barrier.retention.locked() = (replay.catalog.cuts > 0).then_some(Retention(replay.catalog.retention_ms));
        self.replay = Some(replay);
    }

    fn names(&self, files: &BTreeSet<PathBuf>) -> BTreeSet<Name> {
        files.iter().filter_map(|file| Name::within(&self.barrier.disk.root, file)).collect()
    }

    /// Removes the deleted databases from `all`, and refuses a directory that may be another application's. `local` are
    /// those that are here, and `unsent` those of them without a stream. Returns those that are new under a deleted name.
    /// `has_conflict` says whether one of the given databases must set its own unsent changes aside.
    pub fn choose_databases(
        &mut self,
        all: &mut BTreeSet<PathBuf>,
        local: &BTreeSet<PathBuf>,
        unsent: &BTreeSet<PathBuf>,
        has_conflict: impl FnOnce(&BTreeSet<PathBuf>) -> bool,
    ) -> Result<BTreeSet<PathBuf>> {
        let Some(replay @ Replay { catalog, .. }) = &self.replay else { return Ok(BTreeSet::new()) };
        let disk = &self.barrier.disk;
        // A lost volume, or a database that was restored alone, must not delete everything else.
        let has_files =
            || disk.scan(&self.names(all)).is_ok_and(|it| it.paths.values().any(|it| it.kind == Kind::File));
        // On a new machine, --adopt accepts the damage and no further loss.
        let accepts_damage = self.is_damaged && !self.has_run();
        // What an unfinished start has downloaded is nothing that the operator has put here.
        let is_download = self.origin == Origin::Outdated
            && !self.has_run()
            && local.iter().all(|file| has_stream(&OsFiles::default(), file));
        let may_delete = self.origin != Origin::First && !accepts_damage && !is_download;
        if self.options.adopt && may_delete && has_files() {
            self.origin = Origin::Adopted;
        }
        let deleted = BTreeSet::from_iter(catalog.deleted_databases.keys().map(|name| disk.path(name)));
        let is_current = |name: &&Name| self.origin_of(name) != Origin::Outdated || self.options.adopt;
        let current = BTreeSet::from_iter(self.names(local).iter().filter(is_current).map(|name| disk.path(name)));
        let successors = &deleted & &current;
        let stays_deleted =
            |file: &PathBuf| deleted.contains(file) && !successors.contains(file) && !self.may_return(file);
        for file in all.extract_if(.., stays_deleted) {
            // A kill can leave its capture folder.
            if self.origin.wrote_last() && !file.exists() {
                UnusedFolder::remove_beside(&file);
            }
        }
        if !self.origin.keeps_unsent_commits() && self.has_run() && !self.options.adopt {
            // If another machine has changed no file and neither has this one, its rows and files still belong together.
            let survey = Survey::of(disk, &self.names(all), catalog, &self.index, &self.options)?;
            self.sets_commits_aside = survey.has_other_contents(&self.config.logs)
                || catalog.claim.is_of_rollback()
                || (local.len() > 1 && has_conflict(all));
            // A rollback has read those files, and has left no machine to fence.
            if !catalog.claim.is_of_rollback() {
                Plan::new(survey, self.origin, &BTreeSet::new()).require_readable(
                    &replay.store,
                    catalog,
                    &self.options,
                )?;
            }
        }
        if self.origin == Origin::Outdated && self.has_run() {
            self.mark_outdated()?;
        }
        if self.sets_commits_aside {
            let before = self.folder.locked().record.clone().unwrap_or_default().disk(&disk.root);
            // A database that the last run has excluded is no part of its state.
            for name in self.names(unsent).iter().filter(|name| !before.ignores(name)) {
                all.remove(&disk.path(name));
            }
        }
        self.resume_journal(local.is_empty() && !all.is_empty());
        self.cancel_deletions_if_reverting(&self.names(all), replay)?;
        for name in self.names(all) {
            let (file, was_deleted) = (disk.path(&name), self.barrier.journal.locked().has(&name));
            let finding = if was_deleted { Finding::Deleted } else { Finding::Missing };
            if !local.is_empty() && !file.exists() && decide(self.origin, finding) == Action::RecordDeletion {
                all.remove(&file);
                self.reconciled.changes.push(Change::DeleteDatabase(name, now_ms()));
                if was_deleted {
                    UnusedFolder::remove_beside(&file);
                }
            }
        }
        // The second case continues a download that was interrupted.
        if self.origin == Origin::Unknown || (self.origin == Origin::Outdated && !self.has_run()) {
            let survey = Survey::of(disk, &self.names(all), catalog, &self.index, &self.options)?;
            let plan = Plan::new(survey, self.origin, &self.own_paths());
            // An adoption without any database restores them all.
            let deleted_databases = if local.is_empty() { 0 } else { all.difference(local).count() };
            self.require_no_conflict(&plan, deleted_databases)?;
            self.ahead = Some(plan).filter(|plan| plan.with(Action::Restore).next().is_some());
        }
        Ok(successors)
    }

    /// Precedes the first change to the disk. If the start ends early, no start in an outage may run on what it has left.
    fn mark_outdated(&self) -> Result<()> {
        let mut folder = self.folder.locked();
        folder.record.get_or_insert_default().is_outdated = true;
        folder.save(false)
    }

    /// Whether another machine may still be storing files beside its databases.
    pub fn may_have_other_writer(&self) -> bool {
        matches!(self.origin, Origin::Unknown | Origin::Outdated) && self.has_stored_files()
    }

    /// `None` unless another machine may still be running.
    pub fn await_uploads(&self) -> Result<Option<Handover>> {
        match (self.origin, &self.replay) {
            (Origin::Unknown | Origin::Outdated, Some(replay)) => Handover::await_uploads(replay),
            // This directory has the pending files itself.
            _ => Ok(None),
        }
    }

    /// A new machine downloads while the old one still serves, and fences nothing if it cannot.
    pub fn restore_ahead(&mut self) -> Result<()> {
        let Some(plan) = self.ahead.take() else { return Ok(()) };
        let Replay { catalog, store, .. } = self.replay.as_ref().expect("the catalog was read");
        // From here on, the directory is an earlier state of the stored one.
        let mut folder = self.folder.locked();
        let own = plan.with(Action::Upload).map(Name::to_string).collect();
        folder.record = Some(Record { writers: Vec::new(), is_synced: false, own, ..self.record(catalog, store) });
        folder.save(false)?;
        self.origin = Origin::Outdated;
        self.downloaded = plan.missing();
        let Reconciled { known, restored, .. } = plan.restore(&self.barrier.disk, store, catalog, &self.options)?;
        self.reconciled.restored = restored;
        let files = known.paths().iter().filter_map(|(name, it)| Some((name, it.stamp, catalog.entries.get(name)?)));
        self.index = Index::of(files);
        Ok(())
    }

    pub fn is_deleted(&self, file: &Path) -> bool {
        let Some(name) = Name::within(&self.barrier.disk.root, file) else { return false };
        (self.barrier.deleted_databases.locked().contains(&name) && !self.may_return(file))
            || self.reconciled.changes.iter().any(|it| matches!(it, Change::DeleteDatabase(other, _) if *other == name))
    }

    pub fn has_entry(&self, file: &Path) -> bool {
        let name = Name::within(&self.barrier.disk.root, file);
        self.replay.as_ref().zip(name).is_some_and(|(replay, name)| replay.catalog.has(&name))
    }

    pub fn has_stored_files(&self) -> bool {
        self.replay.as_ref().is_some_and(|replay| !replay.catalog.entries.is_empty())
    }

    /// Fences the last writer. Invariant 13: what that has confirmed until now is read afterwards.
    pub fn claim(&mut self) -> Result<()> {
        self.claim_after(None)
    }

    fn claim_after(&mut self, end: Option<u64>) -> Result<()> {
        let store =
            self.replay.as_ref().map_or_else(|| Store::create(&self.url, &self.options), |it| Ok(it.store.clone()))?;
        let (last, cuts) = self.replay.as_ref().map(|it| (it.catalog.claim, it.catalog.cuts)).unwrap_or_default();
        let id = random();
        // If this start is interrupted, the next one must not take its claim for another machine's.
        if self.origin.wrote_last() {
            let mut folder = self.folder.locked();
            folder.record.get_or_insert_default().writers = vec![last.writer, id];
            folder.save(false)?;
        }
        let writer = Writer::claim(store.clone(), id, last, end)?;
        let mut replay = self.replay.take().map_or_else(|| store.load(), Ok)?;
        match replay.catch_up() {
            Err(error) if is_damage(&error) => replay = store.load()?,
            result => result?,
        }
        if replay.catalog.claim != writer.current_claim() {
            return Err(Error::TakenOver);
        }
        if replay.catalog.cuts != cuts && !matches!(self.origin, Origin::Adopted | Origin::Unknown) {
            self.origin = Origin::Outdated;
        }
        writer.rely_on(&replay.catalog);
        let writer = writer.persisting(&self.options, self.barrier.activity.clone())?;
        self.barrier.writer.get_or_init(|| Arc::new(writer));
        self.set_replay(replay);
        Ok(())
    }

    /// Makes the directory hold every stored file. In an outage it only notes what is here. The start has restored
    /// those of the `databases` that were `absent`, and has `replaced` others with their stored versions.
    pub fn reconcile(
        &mut self,
        databases: &BTreeSet<PathBuf>,
        absent: &BTreeSet<PathBuf>,
        replaced: &BTreeSet<PathBuf>,
    ) -> Result<()> {
        let (disk, databases) = (&self.barrier.disk, self.names(databases));
        let Some(Replay { catalog, store, .. }) = &self.replay else {
            return self.begin_late(&databases);
        };
        let (index, downloaded) = (std::mem::take(&mut self.index), std::mem::take(&mut self.downloaded));
        let mut survey = Survey::of(disk, &databases, catalog, &index, &self.options)?;
        survey.outdated.clone_from(self.outdated_paths());
        survey.lacks_commits = self.has_undone_cuts;
        self.barrier.move_warnings.remember(disk, &survey.scan.excluded);
        survey.find_deleted(&self.barrier.journal.locked());
        if self.outlasts_damage {
            survey.find_lost_deletions(&index, catalog);
        }
        if let Origin::Crashed { until_ms } = self.origin {
            survey.find_tears(self.crash(until_ms), disk, store, catalog)?;
        }
        // The other machine may have changed a file since the check before the claim, and it is too late to refuse.
        let origin = if self.origin == Origin::Unknown { Origin::Copied } else { self.origin };
        let is_empty = survey.findings.is_empty();
        let own = &self.own_paths() | &self.never_stored(&survey.scan.paths);
        let mut plan = Plan::new(survey, origin, &own);
        plan.discard(disk, move |name, stat| downloaded.contains(name) && index.is_unchanged(name, &stat.stamp));
        self.warn_of_newly_excluded();
        let mut folder = self.folder.locked();
        // A power loss may tear the files that are restored next, and the next start must then restore them again.
        if self.origin == Origin::Unknown {
            folder.record = Some(self.record(catalog, store));
            folder.set_position(self.position());
        }
        if !is_empty && (self.origin == Origin::Unknown || (self.origin == Origin::Outdated && !folder.exists())) {
            folder.save(false)?;
        }
        plan.set_aside(disk, &folder, catalog, &databases)?;
        drop(folder);
        self.explain(&plan, catalog, &(&self.names(absent) & &databases), &self.names(replaced));
        let mut lost = plan.lost(disk, catalog, origin);
        // A pending file that the program has deleted or renamed is no loss.
        let was_deleted = |name: &mut Name| {
            decide(origin, Finding::Deleted) == Action::RecordDeletion
                && !catalog.entries.contains_key(name)
                && self.barrier.journal.locked().has(name)
        };
        let deleted = Vec::from_iter(lost.extract_if(.., was_deleted));
        losses::warn(disk, &self.url, catalog, &lost);
        let missing = Vec::from_iter(plan.with(Action::RecordDeletion).cloned());
        let mut reconciled = Reconciled { lost, ..plan.restore(disk, store, catalog, &self.options)? };
        deleted.iter().for_each(|name| reconciled.add_deleted(name));
        reconciled.restored = reconciled.restored.plus(self.reconciled.restored);
        // A crash has come between the first commit of a database and the removal of what had its name.
        let shadowed =
            catalog.entries.keys().filter(|name| name.ancestors().any(|it| it.belongs_to(|it| databases.contains(it))));
        reconciled.changes.extend(shadowed.cloned().map(Change::Remove));
        reconciled.changes.append(&mut self.reconciled.changes);
        reconciled.excluded_databases = std::mem::take(&mut self.reconciled.excluded_databases);
        self.reconciled = reconciled;
        // The time of a download or a handover is no lag.
        if matches!(self.origin, Origin::Unknown | Origin::Outdated) {
            self.barrier.inbox(|inbox| *inbox = Inbox::new(now_ms()));
        }
        self.record_run(!is_empty || !databases.is_empty())?;
        if origin == Origin::Adopted {
            self.journal_deletions(missing);
        }
        Ok(())
    }

    /// The disk now counts as the last writer's. After a kill, its start would restore what an adoption has yet to delete.
    fn journal_deletions(&self, missing: Vec<Name>) {
        let mut journal = self.barrier.journal.locked();
        let databases = self.reconciled.changes.iter().filter_map(|change| match change {
            Change::DeleteDatabase(name, _) => Some(name.clone()),
            _ => None,
        });
        missing.into_iter().chain(databases).for_each(|name| journal.note_event(name, FIRST_PASS));
        let lines = journal.take_lines(|name| matches!(self.barrier.disk.stat(name), Ok(None)));
        drop(journal);
        self.folder.locked().append_to_journal(&lines);
    }

    fn record(&self, catalog: &Catalog, store: &Store) -> Record {
        let mut added_patterns = self.added_patterns.clone();
        match self.origin {
            Origin::Outdated => added_patterns.mark_overtaken(),
            // This catalog has never had the disk's files.
            Origin::First | Origin::Unknown => added_patterns = AddedPatterns::default(),
            _ => {}
        }
        Record {
            url: self.url.clone(),
            incarnation: store.incarnation.get(),
            writers: vec![catalog.claim.writer],
            is_synced: true,
            excluded: self.barrier.disk.excluded.clone(),
            added_patterns,
            logs: self.config.logs.clone(),
            mounts: self.mounts(),
            ..Record::default()
        }
    }

    fn record_run(&self, has_contents: bool) -> Result<()> {
        let Replay { catalog, store, .. } = self.replay.as_ref().expect("the catalog is claimed");
        let mut folder = self.folder.locked();
        let claimed = Some(Claimed { epoch: catalog.claim.epoch, time_ms: now_ms().max(catalog.time_ms) });
        folder.record = Some(Record { claimed, ..self.record(catalog, store) });
        folder.set_position(self.position());
        if has_contents || folder.exists() {
            folder.save(true)?;
            deleted_databases::save(&self.barrier.disk.root, &self.barrier.deleted_databases.locked());
        }
        Ok(())
    }

    pub(in crate::files) fn take_catalog(&mut self) -> Catalog {
        self.replay.take().expect("the catalog is claimed").catalog
    }
}
