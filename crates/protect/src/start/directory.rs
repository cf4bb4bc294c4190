//! Finds the databases with which a directory starts: those that are here, and those that its URL has.

mod losses;
mod surplus;

use super::outage::outlast;
use super::pattern_warnings::{warn_of_dropped, warn_of_newly_excluded, warn_of_unrestored};
use super::{Planned, Ready, Start, adoption, clashes, empty, moved, unfinished, unsent, vacated};
use crate::config::{DATABASES_MAX, Listing};
use crate::descriptors;
use crate::driver::too_many_databases;
use crate::error::{Error, Result};
use crate::files::{Disk, Opening, Remembered};
use crate::inventory::{DirectoryRecord, last_exclusions};
use crate::member::{Database, Directory, Named};
use crate::names::stream_url;
use crate::ownership::{Nesting, owners_below};
use crate::platform::Watcher;
use crate::record::{FILES, is_without_root, warn_if_damaged};
use crate::roster::Roster;
use crate::tree::classify::has_stream;
use crate::tree::exclude::Exclusions;
use crate::tree::files::OsFiles;
use crate::tree::{Tree, names};
use highwater_base::Lock as _;
use highwater_sqlite::capture::{
    DirectoryStream, StartLine, Started, UnusedFolder, WriterRecord, awaits_first_upload, create_directories,
    holds_database, is_unsent_successor,
};
use std::collections::BTreeSet;
use std::fs::ReadDir;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

/// Whether it is missing, or is as a new volume leaves it: empty, and only root's to write.
pub(super) fn is_new(path: &Path) -> bool {
    let Ok(found) = path.metadata() else { return true };
    let is_empty = |mut entries: ReadDir| entries.all(|entry| entry.is_ok_and(|it| it.file_name() == "lost+found"));
    found.uid() == 0 && found.mode() & 0o7777 == 0o755 && path.read_dir().is_ok_and(is_empty)
}

/// Returns the canonical path.
pub(super) fn create(path: &Path) -> Result<PathBuf> {
    let cannot_open = Error::io(format!("cannot open the directory {}", path.display()));
    create_directories(path).map_err(&cannot_open)?;
    path.canonicalize().map_err(cannot_open)
}

pub(super) fn open(root: PathBuf, excluded: &Exclusions) -> Result<Tree<OsFiles>> {
    let watcher =
        Watcher::new().map_err(Error::io("cannot watch the directory; raise fs.inotify.max_user_instances"))?;
    descriptors::raise_limit();
    Ok(Tree::new(OsFiles(Some(watcher)), root, excluded))
}

/// Whether no run has begun to capture this database.
fn is_unseen(file: &Path) -> bool {
    !has_stream(&OsFiles::default(), file) && DirectoryRecord::load(file).is_none()
}

/// Ends the captures of the databases whose deletion has become certain during this start. It removes those that were
/// `absent` before. The others are set aside like any outdated file.
fn drop_deleted(start: &Start<'_>, is_deleted: impl Fn(&Path) -> bool, absent: &BTreeSet<PathBuf>) -> Result<()> {
    let is_gone = |it: &mut Arc<Database>| it.name.is_in_directory() && is_deleted(&it.name.file);
    let deleted = Vec::from_iter(start.launcher.registry.databases.locked().extract_if(.., is_gone));
    for database in deleted {
        database.capture.finish()?;
        let file = &database.name.file;
        if absent.contains(file) {
            let file = file.clone();
            // That frees capture's directory.
            drop(database);
            std::fs::remove_file(&file)
                .map_err(Error::io(format!("cannot remove the deleted database {}", file.display())))?;
            UnusedFolder::remove_beside(&file);
        }
    }
    Ok(())
}

/// The start of a directory.
pub(super) struct DirectoryStart<'a> {
    pub start: &'a Start<'a>,
    pub directory: &'a Directory,
    pub tree: &'a mut Tree<OsFiles>,
    /// Set if its other files are protected too.
    pub files: &'a mut Option<Opening>,
    /// The members that the last listing has found.
    pub stored: BTreeSet<String>,
}

impl DirectoryStart<'_> {
    /// Starts the named files together with the directory's.
    pub fn run(mut self, mut planned: Vec<Planned>) -> Result<Ready> {
        let Self { start, directory, .. } = self;
        let url = &directory.ownership.url;
        let named = BTreeSet::from_iter(planned.iter().map(|it| it.name.file.clone()));
        let remembered = Remembered::load(&directory.root);
        let mut found = self.tree.scan(&|file| named.contains(file) || remembered.is_plain_file(file))?;
        found.captured.retain(|file| !named.contains(file));
        let last_excluded = last_exclusions(&directory.root, || found.captured.clone());
        warn_of_dropped(&directory.excluded.plain, &last_excluded.plain, &start.config.path);
        let left_out = BTreeSet::from_iter(found.captured.extract_if(.., |file| self.tree.is_excluded(file)));
        moved::discard_foreign_downloads(&mut found, directory);
        let is_first_run = found.captured.is_empty();
        let on_disk = found.databases.clone();
        if !start.config.options.adopt {
            adoption::refuse_if_interrupted(&on_disk, directory)?;
        }
        if remembered.had_files_at(url) {
            start.rebuild_root(url);
        }
        // A database that no run has seen may be an old copy. Only `--gate-max-wait` runs the program on that at once.
        let waits_for_unseen = start.config.gate.max_wait.is_none() && found.databases.iter().any(|it| is_unseen(it));
        // A database that was renamed or replaced in this outage has no mirror yet.
        let has_unsent_member = !remembered.had_files_at(url)
            && found.databases.iter().any(|it| !found.captured.contains(it) && vacated::has_changed_name(it));
        let has_run_here = !found.captured.is_empty() || has_unsent_member;
        let must_wait = !has_run_here || waits_for_unseen;
        let timeout = if must_wait { start.config.options.timeout } else { Duration::ZERO };
        let has_hung = &directory.ownership.has_hung;
        let listed = if has_hung.load(SeqCst) && !found.captured.is_empty() && !remembered.needs_store(&found.captured)
        {
            Err(Error::Unavailable(format!("{url} does not respond")))
        } else {
            self.list(&found.databases | &found.captured, &named, timeout)
        };
        has_hung.fetch_and(listed.is_err(), SeqCst);
        let listed = match listed {
            Ok(listed) => Some(listed),
            // Without an earlier start here, the program would begin without its databases.
            Err(error) if error.is_outage() && has_run_here => {
                log!("warning: databases that only the server or bucket has are not restored: {error}");
                None
            }
            Err(error) => return Err(error),
        };
        let is_listed = listed.is_some();
        if !is_listed && !remembered.had_files_at(url) {
            moved::add_linked(&mut found, directory);
        }
        let mut files = listed.unwrap_or_default();
        let record = self.check_ownership(is_listed, !files.is_empty())?;
        if !self.stored.is_empty() {
            warn_if_damaged(url, &record, &start.config.options);
        }
        unfinished::refuse_during_move(url, &record, start.config)?;
        let mut record = unfinished::finish_rollback(start.catalog, &directory.ownership, record)?;
        let transfers = self.transfers(&record);
        let losses = self.find_losses(&record, &found.captured, &remembered);
        let has_lost_catalog = self.abandon_lost_catalog(&remembered);
        self.look_at_files(remembered, is_listed)?;
        let files_facts = self.files.as_ref().map(adoption::Facts::of_files);
        let lacks_deletions = |opening: &&mut Opening| has_lost_catalog || opening.outlasts_damage();
        if let Some(opening) = self.files.as_mut().filter(lacks_deletions).filter(|_| !record.members.is_empty()) {
            // Only the record still shows which streams are those of deleted databases.
            let is_member = |file: &Path| record.members.contains(&*self.tree.relative(file).to_string_lossy());
            opening.record_deletions(&files.extract_if(.., |file| !is_member(file) && !file.exists()).collect());
        }
        let is_deleted = |file: &Path| self.files.as_ref().is_some_and(|opening| opening.is_deleted(file));
        let live = files.iter().filter(|file| !is_deleted(file));
        moved::mark_replaced_with_folder(live, &record, &found, directory, &start.config.options)?;
        moved::discard_mirrors(&mut found, directory, &start.config.options)?;
        // A catalog has its own record of the last writer.
        let last_start = DirectoryRecord::last_start(&on_disk).filter(|_| self.files.is_none());
        if is_listed && self.files.is_none() && !start.config.options.adopt {
            unsent::abandon_split_rotation(start, directory, &found.databases, last_start)?;
        }
        vacated::resume_renames(&found.databases, is_listed.then_some(&mut record.renamed), directory, start.launcher)?;
        let mut displaced = BTreeSet::new();
        if is_listed && self.files.is_none() {
            vacated::find_placeholders(&files, &mut record.renamed, directory, &start.config.options)?;
            vacated::hold_back_downloads(&record.renamed, &mut found, self.tree);
            vacated::mark_reused_names(&record.deleted, &mut found, directory, &start.config.options)?;
            displaced = vacated::leave_out_displaced(&mut files, &mut found, directory, start.launcher)?;
        }
        if let Some(opening) = self.files {
            // Without the listing, any name may have a stream, which a restore would prefer to a plain file.
            self.tree.stored.bytes_max = if is_listed { start.config.files.wait_bytes.unwrap_or(u64::MAX) } else { 0 };
            self.tree.stored.databases.extend(files.iter().filter(|file| !opening.is_deleted(file)).cloned());
            self.tree.leave_to_catalog(&mut found, &|file| opening.has_entry(file));
        }
        let local = found.databases.clone();
        vacated::remove_outdated_mirrors(&mut found.captured, directory, &start.config.options);
        // If the server is new, capture's copy may be the last one.
        files.extend(found.captured.iter().chain(&transfers).filter(|file| !self.tree.is_foreign(file)).cloned());
        // A damaged database is restored, and so is covered.
        found.uncovered.retain(|path, _| !files.contains(path));
        files.extend(self.tree.account(&BTreeSet::new(), found));
        files.retain(|file| !named.contains(file));
        if is_listed {
            start.launcher.registry.renames.note_recorded(record.renamed.keys().cloned());
        }
        vacated::leave_out_renamed(&mut files, &record.renamed, directory, self.tree, start.launcher)?;
        let unsent = self.never_sent(&local, &record);
        let has_conflict =
            |chosen: &BTreeSet<PathBuf>| unsent::has_conflict(start, directory, &(&(chosen & &local) - &unsent));
        let chosen =
            self.files.as_mut().map(|opening| opening.choose_databases(&mut files, &local, &unsent, has_conflict));
        let successors = chosen.transpose()?.unwrap_or_default();
        let returning = if is_first_run {
            vacated::find_returning(&local, &successors, &self.tree.freed, directory)
        } else {
            Vec::new()
        };
        // A local database may show that this is another application's directory, which must get no file.
        if local.is_empty() {
            self.prepare_takeover()?;
        }
        if !is_listed {
            if let Some(opening) = self.files {
                opening.leave_out_deleted(&mut files, &local);
            }
            self.join_later(files.extract_if(.., |file| !has_stream(&OsFiles::default(), file)).collect());
        }
        displaced.extend(self.resolve_clashes(&mut files)?);
        displaced.extend(self.leave_out_surplus(&mut files, named.len(), &record)?);
        vacated::warn_of_deleted(&files, &record.deleted, directory, &start.config.options);
        planned.extend(self.plan(&files, &transfers, is_listed, named.len())?);
        for it in &mut planned {
            it.wrote_last = it.name.is_in_directory() && self.files.as_ref().is_some_and(Opening::wrote_last);
            it.is_successor = successors.contains(&it.name.file);
            let is_outdated = |opening: &Opening| opening.has_outdated(&it.name.file);
            it.is_outdated = it.name.is_in_directory() && self.files.as_ref().is_some_and(is_outdated);
        }
        let absent = BTreeSet::from_iter(files.into_iter().filter(|file| !file.exists()));
        // One database is adopted in one step.
        let may_split = start.config.options.adopt && (on_disk.len() > 1 || self.files.is_some());
        let mut stores_adoption = false;
        start.start_all(planned, |pending| {
            let facts = files_facts.unwrap_or_else(|| adoption::Facts::of_databases(pending));
            let is_adopting = start.config.options.adopt && !on_disk.is_empty();
            stores_adoption = adoption::record(&record, facts, is_adopting, &directory.ownership);
            if !local.is_empty() {
                self.prepare_takeover()?;
            }
            if may_split {
                adoption::begin(&on_disk)?;
            }
            // With its databases fenced first, the old machine could still empty a file without the commit before that.
            if let Some(opening) = self.files.as_mut().filter(|opening| is_listed && opening.may_have_other_writer()) {
                start.enter()?;
                opening.claim()?;
            }
            Ok(())
        })?;

        let joins_later = has_unsent_member && !is_listed;
        if !start.databases().iter().any(|database| database.name.is_in_directory())
            && !joins_later
            && !self.files.as_ref().is_some_and(Opening::has_stored_files)
            && let Some(objection) = empty::objection(start.catalog, start.config, (url, &directory.root), false)?
        {
            return Err(objection);
        }
        start.enter()?;
        vacated::warn_of_returning(&returning, directory);
        if is_listed {
            self.warn_of_litestream();
        }
        let stream = DirectoryStream::new(url, &start.config.options)?;
        if is_listed {
            // After a kill in between, this start's own line must not pass for another machine's.
            self.record_last_start(&on_disk, None);
            self.claim(&stream, &record, &displaced)?;
            self.record_last_start(&on_disk, stream.own_line());
            self.record_losses(&losses, &mut record);
            start.launcher.registry.listed.get_or_init(|| self.stored.clone());
        } else if let Some(line) = last_start
            && (has_unsent_member || on_disk.iter().any(|file| is_unsent_successor(file)))
        {
            // Unlike a database with a mirror of its own, these cannot tell that another machine has claimed their streams.
            stream.continue_after(line);
        }
        if let Some(opening) = self.files {
            opening.follow_commits(&start.databases(), || start.catalog.last_commits(url))?;
            if !start.config.options.adopt {
                drop_deleted(start, |file| opening.is_deleted(file) && !successors.contains(file), &absent)?;
            }
            let mut databases = start.databases();
            databases.retain(|it| it.capture.logged_commit() > 0 || !it.name.is_in_directory());
            let restored = databases.iter().filter(|it| matches!(it.capture.started(), Started::Restored(_)));
            let replaced = restored.map(|it| it.name.file.clone()).filter(|file| local.contains(file)).collect();
            opening.reconcile(&databases.iter().map(|it| it.name.file.clone()).collect(), &absent, &replaced)?;
            // A restored database may have done this already.
            let is_new = start.launcher.setup.new_directories.locked().remove(&directory.root);
            if is_new && let Some(Err(error)) = record.access.map(|access| access.apply(&directory.root)) {
                log!("warning: {} does not get its owner and mode back: {error}", directory.root.display());
            }
        } else if is_listed {
            Remembered::forget(&directory.root, &start.config.options)?;
        }
        if start.config.options.adopt {
            adoption::end(&on_disk)?;
        }
        self.record_exclusions(left_out, &last_excluded);
        if directory.excluded.plain.iter().any(|pattern| !last_excluded.plain.contains(pattern)) {
            warn_of_unrestored(start.launcher.registry.unrestored.get_or_init(|| self.find_unrestored()));
        }
        let recorded = &record.members & &self.stored;
        let mut roster = Roster::new(directory.ownership.clone(), start.launcher.registry.clone(), recorded);
        if stores_adoption {
            roster.await_adoption();
        }
        // A catalog does its own comparison after the outage.
        if !is_listed && self.files.is_none() {
            roster.look_for_missing_members(directory);
        }
        Ok(Ready {
            stream: Some(stream),
            roster: Some(roster),
            record: is_listed.then_some(record),
            ..Ready::default()
        })
    }

    fn record_last_start(&self, on_disk: &BTreeSet<PathBuf>, line: Option<StartLine>) {
        let started = self.start.databases().into_iter().map(|database| database.name.file.clone()).collect();
        for file in on_disk.union(&started) {
            DirectoryRecord::set_last_start(file, line);
        }
    }

    /// Leaves only the databases that can have their names, and returns those whose folder has become a file.
    fn resolve_clashes(&mut self, files: &mut BTreeSet<PathBuf>) -> Result<BTreeSet<PathBuf>> {
        if let Some(opening) = self.files {
            opening.make_way_for(files)?;
        }
        clashes::resolve(files, self.directory, &self.start.config.options)?;
        let will_be_file = |path: &Path| self.files.as_ref().is_some_and(|opening| opening.has_file(path));
        let blocked = clashes::leave_out_below_files(files, self.directory, will_be_file)?;
        let excluded = self.stored_and_excluded();
        if let Some(opening) = self.files {
            opening.record_deletions(&blocked);
            opening.note_excluded(&excluded);
        }
        Ok(blocked)
    }

    /// No walk finds these databases, because none enters an excluded folder.
    fn stored_and_excluded(&self) -> BTreeSet<PathBuf> {
        let stored = self.stored.iter().filter(|name| *name != FILES).map(|name| self.directory.root.join(name));
        stored.filter(|file| self.tree.is_excluded(file)).collect()
    }

    /// The stored databases and files that are excluded and missing here, as relative paths.
    fn find_unrestored(&self) -> Vec<PathBuf> {
        let mut paths = self.stored_and_excluded();
        if let Some(opening) = &self.files {
            paths.retain(|file| !opening.is_deleted(file));
            paths.extend(opening.excluded_files());
        }
        paths.retain(|path| path.symlink_metadata().is_err());
        paths.iter().map(|path| self.tree.relative(path).to_owned()).collect()
    }

    /// `left_out` are the captured databases that the walk has found, and that are excluded.
    fn record_exclusions(&self, mut left_out: BTreeSet<PathBuf>, last: &Exclusions) {
        let Directory { root, excluded, .. } = self.directory;
        left_out.extend(self.stored_and_excluded());
        warn_of_newly_excluded(&left_out, last, root);
        for file in &left_out {
            DirectoryRecord::set_excluded(file, excluded);
        }
    }

    /// A first upload needs the server, so in an outage these databases join as if the program had just created them.
    fn join_later(&mut self, databases: BTreeSet<PathBuf>) {
        let unseen = databases.iter().filter(|file| is_unseen(file));
        let unseen = Vec::from_iter(unseen.map(|file| self.tree.relative(file).display().to_string()));
        if !unseen.is_empty() {
            let url = &self.directory.ownership.url;
            log!("warning: these databases are compared with {url} only once that responds: {}", names(&unseen));
        }
        for file in &databases {
            // The program may replace the file again before it has joined.
            self.start.launcher.setup.resume_replacement(file);
        }
        self.tree.revisited.extend(databases);
    }

    /// The work that must not wait until the old machine is fenced.
    fn prepare_takeover(&mut self) -> Result<()> {
        if let Some(opening) = self.files {
            opening.restore_ahead()?;
            *self.start.handover.locked() = opening.await_uploads()?;
        }
        Ok(())
    }

    /// The databases of which the URL has nothing.
    fn never_sent(&self, local: &BTreeSet<PathBuf>, record: &WriterRecord) -> BTreeSet<PathBuf> {
        let is_unsent = |file: &&PathBuf| {
            let name = self.tree.relative(file).to_string_lossy();
            let is_recorded = record.members.contains(&*name) || record.transfers.contains(&*name);
            let is_new = !is_recorded && (!has_stream(&OsFiles::default(), file) || awaits_first_upload(file));
            is_new && (!self.stored.contains(&*name) || self.has_empty_stream(file))
        };
        local.iter().filter(is_unsent).cloned().collect()
    }

    /// A fenced run can still create the stream of a new database, but cannot claim it.
    fn has_empty_stream(&self, file: &Path) -> bool {
        let holds = |name: Named| holds_database(&name.url, &self.start.config.options);
        self.directory.name(file).is_ok_and(|name| holds(name).is_ok_and(|holds| !holds))
    }

    /// Precedes the start of any database, whose commits must then wait for their files.
    fn look_at_files(&mut self, remembered: Remembered, is_listed: bool) -> Result<()> {
        let Directory { root, excluded, ownership, .. } = self.directory;
        let config = self.start.config;
        if !config.files.is_wanted && !self.tree.has_catalog && !remembered.had_files_at(&ownership.url) {
            return Ok(());
        }
        let mut disk = Disk { root: root.clone(), excluded: excluded.clone(), foreign: self.tree.foreign.clone() };
        for ownership in self.start.ownerships {
            disk.leave_out_bucket(&ownership.url);
        }
        let opening =
            Opening::look(config, &ownership.url, disk, remembered, is_listed.then_some(self.tree.has_catalog))?;
        self.start.launcher.registry.files.get_or_init(|| opening.barrier.clone());
        self.tree.has_catalog = true;
        *self.files = Some(opening);
        Ok(())
    }

    /// Litestream names its replicas freely, so nothing shows whether each has been restored to a file here.
    fn warn_of_litestream(&self) {
        let url = &self.directory.ownership.url;
        let is_uploading = self.start.databases().iter().any(|it| it.capture.started() == Started::Uploading);
        if is_uploading && self.start.catalog.has_litestream_replica(url).unwrap_or(false) {
            log!(
                "warning: {url} holds Litestream replicas, which are not restored. Check that each of their databases is here"
            );
        }
    }

    /// Follows the databases' claims, whose starts may be refused.
    fn claim(&mut self, stream: &DirectoryStream, record: &WriterRecord, displaced: &BTreeSet<PathBuf>) -> Result<()> {
        let ownership = &self.directory.ownership;
        // The stream of the directory's starts holds no data, so one that has lost its root begins again.
        let claim_again = |error| {
            let is_abandoned =
                self.start.catalog.abandon_remains(&format!("{}{}", ownership.url, DirectoryStream::SUFFIX));
            if is_abandoned { stream.claim() } else { Err(error) }
        };
        let claimed = ownership.enter().and_then(|()| Ok(stream.claim().or_else(claim_again)?));
        let is_claimed = claimed.is_ok();
        match claimed {
            Ok(()) => ownership.refuse_if_overtaken()?,
            Err(error @ (Error::WrongDeployment(_) | Error::Usage(_) | Error::EmptyStart(_))) => return Err(error),
            Err(error) => log!("warning: another machine with this directory may not notice this start: {error}"),
        }
        if let Some(opening) = self.files.as_mut().filter(|opening| opening.barrier.writer.get().is_none()) {
            opening.claim()?;
        }
        // Another machine may have created databases while this one was starting, or confirmed the first commit of a
        // stream that had none to claim. It confirms no later one, because it is fenced.
        let started = BTreeSet::from_iter(self.start.databases().iter().map(|database| database.name.file.clone()));
        let mut later = self.list(BTreeSet::new(), &started, self.start.config.options.timeout)?;
        if self.tree.has_catalog && self.files.is_none() {
            return Err(Error::Unavailable(
                "unavailable: another start has just added --files to this URL; start again".to_owned(),
            ));
        }
        later.retain(|file| !self.files.as_ref().is_some_and(|opening| opening.is_deleted(file)));
        later.retain(|file| !self.directory.is_alias(file) && !displaced.contains(file));
        // An outdated disk's new database is about to be set aside.
        later.retain(|file| !(file.exists() && self.has_empty_stream(file)));
        vacated::leave_out_renamed(&mut later, &record.renamed, self.directory, self.tree, self.start.launcher)?;
        // A name that is a database now is no folder, and the reverse.
        later.retain(|file| !started.iter().any(|other| other.starts_with(file) || file.starts_with(other)));
        self.start.start_all(self.plan(&later, &BTreeSet::new(), true, started.len())?, |_| Ok(()))?;
        // Without members, the other machine may be starting too, with an existing database that it has yet to record.
        if is_claimed && !record.members.is_empty() {
            // A client may repeat here the request for which the old machine was creating one of these.
            let is_transfer = |file: &Path| record.transfers.contains(&*self.tree.relative(file).to_string_lossy());
            for file in later.iter().filter(|file| !file.exists() && !is_transfer(file)) {
                self.start.launcher.setup.add_unconfirmed_predecessor(file);
            }
        }
        Ok(())
    }

    fn check_ownership(&self, is_listed: bool, has_streams: bool) -> Result<WriterRecord> {
        let ownership = &self.directory.ownership;
        if !is_listed {
            return Ok(WriterRecord::default());
        }
        // Streams at a URL where no directory has started may be those of a directory above it.
        let is_new = || DirectoryStream::exists(&ownership.url, &self.start.config.options).is_ok_and(|exists| !exists);
        let may_be_new = has_streams && !self.tree.has_catalog && !ownership.ahead.shows_earlier_start();
        let nesting = if may_be_new && is_new() { Nesting::NewDirectory } else { Nesting::Settled };
        ownership.check(self.start.catalog, nesting, true)
    }

    /// The files whose transfer has not finished.
    fn transfers(&self, record: &WriterRecord) -> BTreeSet<PathBuf> {
        // The name becomes a file's, and must stay inside its directory.
        let names = record.transfers.iter().filter(|name| name.split('/').all(|part| !["", ".", ".."].contains(&part)));
        names.map(|name| self.tree.root.join(name)).filter(|file| !self.tree.is_excluded(file)).collect()
    }

    /// The files of this directory's own streams, except the `known`. It also finds the owners of the `local` files.
    fn list(
        &mut self,
        local: BTreeSet<PathBuf>,
        known: &BTreeSet<PathBuf>,
        timeout: Duration,
    ) -> Result<BTreeSet<PathBuf>> {
        let Directory { root, ownership, .. } = self.directory;
        let (url, config) = (&ownership.url, self.start.config);
        let ahead = ownership.ahead.listing.locked().take();
        let mut listing = ahead.map_or_else(|| outlast(url, timeout, || self.start.catalog.list(url)), Ok)?;
        // A bucket that was emptied under its writer has only the last upload, which shows no type.
        if listing.is_database && is_without_root(url, &config.options) {
            listing.catalogs.insert(FILES.to_owned());
        } else if listing.is_database {
            let text = format!("{url} is one database, so PATH must be its file. A directory needs another URL");
            return Err(Error::Usage(text));
        }
        self.stored = &listing.databases | &listing.catalogs;
        self.tree.has_catalog |= listing.catalogs.contains("");
        let mut files = BTreeSet::from_iter(listing.databases.iter().map(|name| root.join(name)));
        files.retain(|file| !known.contains(file) && !self.tree.is_excluded(file) && !self.tree.is_foreign(file));
        let names = files.union(&local).filter_map(|file| self.tree.relative(file).to_str());
        let listing = Listing { databases: names.map(str::to_owned).collect(), ..listing };
        for owner in owners_below(url, &listing, &config.options)? {
            owner.admit(url, config.deployment.as_deref())?;
            if owner.is_directory {
                log!("warning: {} belongs to another application, and is left out", stream_url(url, &owner.name));
                self.tree.foreign.insert(root.join(owner.name));
            }
        }
        files.retain(|file| !self.tree.is_foreign(file));
        Ok(files)
    }

    fn plan(
        &self,
        files: &BTreeSet<PathBuf>,
        transfers: &BTreeSet<PathBuf>,
        is_listed: bool,
        others: usize,
    ) -> Result<Vec<Planned>> {
        if files.len() + others > DATABASES_MAX {
            return Err(too_many_databases(&self.directory.root));
        }
        descriptors::warn_if_scarce(files.len() + others);
        let mut planned = Vec::new();
        for file in files {
            let name = self.directory.name(file)?;
            let mut objection = None;
            if transfers.contains(file) {
                objection = empty::objection(self.start.catalog, self.start.config, (&name.url, file), true)?;
            }
            planned.push(Planned {
                name,
                objection,
                is_listed,
                is_successor: false,
                is_outdated: false,
                wrote_last: false,
            });
        }
        Ok(planned)
    }
}
