//! The files' part of a start. It looks before any claim, and changes the directory only after all of them.

use super::barrier::Barrier;
use super::catalog::{Catalog, Change};
use super::cut::Inbox;
use super::entry::Kind;
use super::handover::Handover;
use super::local::disk::{Disk, Scan, stat_of};
use super::local::folder::{Folder, Record};
use super::local::index::Index;
use super::local::plan::{self, Origin};
use super::losses;
use super::name::Name;
use super::reconcile::{Plan, Reconciled};
use super::store::collection::Collection;
use super::store::reader::{Replay, Store, is_damage};
use super::store::writer::Writer;
use super::survey::Survey;
use super::system::{now_ms, random, show_time};
use crate::config::{Config, FilesConfig};
use crate::error::{Error, Result};
use crate::platform::Watcher;
use highwater_base::Lock as _;
use highwater_sqlite::capture::Options;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

/// What the last run on this machine has left.
pub(crate) struct Remembered {
    root: PathBuf,
    index: Index,
}

impl Remembered {
    pub fn load(root: &Path) -> Self {
        Self { root: root.to_owned(), index: Folder::load_index(root) }
    }

    pub fn had_files_at(&self, url: &str) -> bool {
        Record::of(&self.root).is_some_and(|record| record.url == url)
    }

    /// For a start at a URL without files, so that no command takes them for protected.
    pub fn forget(root: &Path, options: &Options) -> Result<()> {
        let Some(Record { url, .. }) = Record::of(root).filter(|record| !record.url.is_empty()) else { return Ok(()) };
        log!(
            "warning: the other files of {} were protected at {url}. Add --files to protect them here",
            root.display()
        );
        let mut folder = Folder::open(root, options.timeout)?;
        folder.record.get_or_insert_default().url.clear();
        folder.save(false)
    }

    /// Whether it was no database then, and has not changed. One of a single byte must be watched, and does not count.
    pub fn is_plain_file(&self, path: &Path) -> bool {
        let stat = || stat_of(&path.symlink_metadata().ok()?).filter(|it| it.kind == Kind::File && it.stamp.bytes > 1);
        let is_unchanged = |name| stat().is_some_and(|stat| self.index.is_unchanged(&name, &stat.stamp));
        !self.index.is_empty() && Name::within(&self.root, path).is_some_and(is_unchanged)
    }
}

pub(crate) struct Opening {
    pub barrier: Arc<Barrier>,
    pub(super) url: String,
    pub(super) options: Options,
    pub(super) config: FilesConfig,
    pub(super) folder: Arc<Mutex<Folder>>,
    index: Index,
    /// `None` if there is no catalog yet, or it cannot be read.
    replay: Option<Replay>,
    pub(super) origin: Origin,
    /// What this start has restored before its claim.
    downloaded: BTreeSet<Name>,
    is_damaged: bool,
    /// What an outage has left to compare later.
    scan: Option<Scan>,
    pub(super) reconciled: Reconciled,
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
            folder: Arc::new(Mutex::new(Folder::open(&disk.root, config.options.timeout)?)),
            barrier: Arc::new(Barrier::new(disk)?),
            url: url.to_owned(),
            options: config.options.clone(),
            config: config.files.clone(),
            index: remembered.index,
            replay: None,
            origin: Origin::First,
            downloaded: BTreeSet::new(),
            is_damaged: false,
            scan: None,
            reconciled: Reconciled::default(),
        };
        match has_catalog {
            Some(true) => opening.load()?,
            Some(false) => {}
            None => opening.require_intact_files()?,
        }
        Ok(opening)
    }

    fn load(&mut self) -> Result<()> {
        let Some(store) = Store::open(&self.url, &self.options)? else { return Ok(()) };
        match store.load() {
            Err(error) if is_damage(&error) && self.options.adopt => self.is_damaged = true,
            Err(error) if is_damage(&error) => {
                let advice = "On a machine that has the files, a start with --adopt stores them again";
                return Err(Error::Other(format!("{error}. {advice}")));
            }
            loaded => {
                let replay = loaded?;
                let last = self.folder.locked().last_run(store.incarnation.get(), &self.mounts());
                self.origin = plan::origin(&replay.catalog, last.as_ref());
                self.set_replay(replay);
            }
        }
        Ok(())
    }

    fn mounts(&self) -> BTreeSet<String> {
        self.barrier.mounts.locked().points.clone()
    }

    fn set_replay(&mut self, replay: Replay) {
        *self.barrier.deleted_databases.locked() = replay.catalog.deleted_databases.keys().cloned().collect();
        self.replay = Some(replay);
    }

    /// A torn file would otherwise be served, and then replace its confirmed version.
    fn require_intact_files(&self) -> Result<()> {
        let folder = self.folder.locked();
        let last = folder.record.as_ref().and_then(|record| folder.last_run(record.incarnation, &self.mounts()));
        if last.is_none_or(|last| last.is_same_folder && (last.is_same_boot || last.closed_ms.is_some())) {
            return Ok(());
        }
        let (root, url) = (self.barrier.disk.root.display(), &self.url);
        Err(Error::Unavailable(format!(
            "unavailable: {root} was copied or has lost power, so its files must be compared with {url}, which does not respond"
        )))
    }

    fn names(&self, files: &BTreeSet<PathBuf>) -> BTreeSet<Name> {
        files.iter().filter_map(|file| Name::within(&self.barrier.disk.root, file)).collect()
    }

    /// Removes the deleted databases from `all`, and refuses a directory that may be another application's. `local` are
    /// those that are here. Returns those of them that are new under a deleted name.
    pub fn choose_databases(
        &mut self,
        all: &mut BTreeSet<PathBuf>,
        local: &BTreeSet<PathBuf>,
    ) -> Result<BTreeSet<PathBuf>> {
        let Some(Replay { catalog, .. }) = &self.replay else { return Ok(BTreeSet::new()) };
        let disk = &self.barrier.disk;
        // A lost volume, or a database that was restored alone, must not delete everything else.
        let has_files =
            || disk.scan(&self.names(all)).is_ok_and(|it| it.paths.values().any(|it| it.kind == Kind::File));
        if self.options.adopt && self.origin != Origin::First && has_files() {
            self.origin = Origin::Adopted;
        }
        let deleted = BTreeSet::from_iter(catalog.deleted_databases.keys().map(|name| disk.path(name)));
        let is_current = self.origin != Origin::Outdated || self.options.adopt;
        let successors = if is_current { &deleted & local } else { BTreeSet::new() };
        all.retain(|file| !deleted.contains(file) || successors.contains(file));
        if self.origin == Origin::Adopted && !local.is_empty() {
            for name in self.names(&all.extract_if(.., |file| !file.exists()).collect()) {
                self.reconciled.changes.push(Change::DeleteDatabase(name, now_ms()));
            }
        }
        if self.origin == Origin::Unknown {
            let survey = Survey::of(disk, &self.names(all), catalog, &self.index, &self.options)?;
            let plan = Plan::new(survey, self.origin, disk)?;
            if plan.only_restores() {
                self.restore_ahead(plan)?;
            }
        }
        Ok(successors)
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
    fn restore_ahead(&mut self, plan: Plan) -> Result<()> {
        let Replay { catalog, store, .. } = self.replay.as_ref().expect("the catalog was read");
        // From here on, the directory is an earlier state of the stored one.
        let mut folder = self.folder.locked();
        folder.record = Some(Record { writers: Vec::new(), ..self.record(catalog, store) });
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
        self.barrier.deleted_databases.locked().contains(&name)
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
        if matches!(self.origin, Origin::Own | Origin::Torn { .. }) {
            let mut folder = self.folder.locked();
            folder.record.get_or_insert_default().writers = vec![last.writer, id];
            folder.save(false)?;
        }
        let writer = Writer::claim(store.clone(), id, last, end)?;
        if self.is_damaged {
            Collection::rebuild(&writer, &Catalog::default(), now_ms())?.publish(&writer)?;
        }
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

    /// Makes the directory hold every stored file. In an outage it only notes what is here.
    pub fn reconcile(&mut self, databases: &BTreeSet<PathBuf>) -> Result<()> {
        let (disk, databases) = (&self.barrier.disk, self.names(databases));
        let Some(Replay { catalog, store, .. }) = &self.replay else {
            let scan = disk.scan(&databases)?;
            // Programs replace a missing key silently. Only an orderly end leaves an index that can show one.
            let was_closed = self.folder.locked().record.as_ref().is_some_and(|record| record.closed_ms.is_some());
            if was_closed && scan.paths.len() < self.index.len() {
                let (root, url) = (disk.root.display(), &self.url);
                return Err(Error::Unavailable(format!(
                    "unavailable: {root} lacks files that only {url} has, and that does not respond"
                )));
            }
            log!("warning: no file is restored, and none is protected, until {} responds", self.url);
            self.scan = Some(scan);
            let mut folder = self.folder.locked();
            if was_closed {
                folder.record.get_or_insert_default().closed_ms = None;
                folder.save(true)?;
            }
            return Ok(());
        };
        let (index, downloaded) = (std::mem::take(&mut self.index), std::mem::take(&mut self.downloaded));
        let survey = Survey::of(disk, &databases, catalog, &index, &self.options)?;
        // The other machine may have changed a file since the check before the claim, and it is too late to refuse.
        let origin = if self.origin == Origin::Unknown { Origin::Torn { until_ms: u64::MAX } } else { self.origin };
        let is_empty = survey.findings.is_empty();
        let mut plan = Plan::new(survey, origin, disk)?;
        plan.discard(disk, move |name, stat| downloaded.contains(name) && index.is_unchanged(name, &stat.stamp));
        let mut folder = self.folder.locked();
        // A power loss may tear the files that are restored next, and the next start must then restore them again.
        if self.origin == Origin::Unknown {
            folder.record = Some(self.record(catalog, store));
            folder.set_cuts(catalog.cuts);
        }
        if !is_empty && (self.origin == Origin::Unknown || (self.origin == Origin::Outdated && !folder.exists())) {
            folder.save(false)?;
        }
        plan.set_aside(disk, &folder, catalog, &databases)?;
        drop(folder);
        let lost = plan.lost(disk, catalog, origin);
        losses::warn(disk, &self.url, catalog, &lost);
        let mut reconciled = Reconciled { lost, ..plan.restore(disk, store, catalog, &self.options)? };
        reconciled.restored += self.reconciled.restored;
        // A crash has come between the first commit of a database and the removal of what had its name.
        let shadowed =
            catalog.entries.keys().filter(|name| name.ancestors().any(|it| it.belongs_to(|it| databases.contains(it))));
        reconciled.changes.extend(shadowed.cloned().map(Change::Remove));
        reconciled.changes.append(&mut self.reconciled.changes);
        self.reconciled = reconciled;
        // The time of a download or a handover is no lag.
        if matches!(self.origin, Origin::Unknown | Origin::Outdated) {
            self.barrier.inbox(|inbox| *inbox = Inbox::new(now_ms()));
        }
        self.record_run(!is_empty || !databases.is_empty())
    }

    fn record(&self, catalog: &Catalog, store: &Store) -> Record {
        Record {
            url: self.url.clone(),
            incarnation: store.incarnation.get(),
            writers: vec![catalog.claim.writer],
            excluded: self.barrier.disk.excluded.clone(),
            logs: self.config.logs.clone(),
            mounts: self.mounts(),
            ..Record::default()
        }
    }

    fn record_run(&self, has_contents: bool) -> Result<()> {
        let Replay { catalog, store, .. } = self.replay.as_ref().expect("the catalog is claimed");
        let mut folder = self.folder.locked();
        folder.record = Some(self.record(catalog, store));
        folder.set_cuts(catalog.cuts);
        if has_contents || folder.exists() { folder.save(true) } else { Ok(()) }
    }

    pub(super) fn is_late(&self) -> bool {
        self.scan.is_some()
    }

    /// The claim of a start in an outage. The program is running, so it changes no file, and fences no later writer.
    pub(super) fn claim_late(&mut self) -> Result<()> {
        self.load()?;
        if matches!(self.origin, Origin::Outdated | Origin::Unknown) {
            return Err(Error::TakenOver);
        }
        self.claim_after(Some(self.replay.as_ref().map_or(0, |replay| replay.decoded)))?;
        let Replay { catalog, .. } = self.replay.as_ref().expect("the catalog is claimed");
        let Scan { paths, .. } = self.scan.take().unwrap_or_default();
        let missing =
            catalog.entries.keys().filter(|name| !paths.contains_key(name) && !self.barrier.disk.ignores(name));
        let missing = Vec::from_iter(missing.map(Name::to_string));
        if !missing.is_empty() {
            log!(
                "warning: the program was started without these stored files: {}. The next start restores them. If it has \
                 replaced one, `highwater db restore` with --at {} has the earlier version",
                crate::tree::names(&missing),
                show_time(catalog.time_ms)
            );
        }
        for (name, stat) in paths {
            if catalog.entries.get(&name).is_some_and(|entry| self.index.holds(&name, &stat.stamp, entry)) {
                self.reconciled.known.insert(&name, &stat);
            } else {
                self.reconciled.add_unstored(&name, &stat);
            }
        }
        self.record_run(true)
    }

    pub(super) fn take_catalog(&mut self) -> Catalog {
        self.replay.take().expect("the catalog is claimed").catalog
    }

    /// Says what the start did, and what the gate does not cover.
    pub fn announce(&self) {
        let Reconciled { known, unstored, restored, .. } = &self.reconciled;
        let (root, count) = (self.barrier.disk.root.display(), known.paths().len());
        if !self.is_late() {
            log!("{root}: protecting {count} other path(s): restored {restored}, uploading {}", unstored.len());
        }
        let logs = Vec::from_iter(self.config.logs.iter().filter(|it| !it.is_empty()).map(String::as_str)).join(", ");
        let mut exceptions = Vec::new();
        if !logs.is_empty() {
            let writes = if self.config.has_default_logs() { "text appended" } else { "writes" };
            exceptions.push(format!("{writes} to {logs} (--files-log)"));
        }
        if let Some(bytes) = self.config.wait_bytes {
            let size =
                if bytes.is_multiple_of(1 << 20) { format!("{} MiB", bytes >> 20) } else { format!("{bytes} bytes") };
            exceptions.push(format!("files above {size} (--files-wait)"));
        }
        if !exceptions.is_empty() {
            log!("no response or commit waits for {}; those upload in the background", exceptions.join(" or "));
        }
    }
}
