//! A directory's stored files, for the commands that work on its URL.

use super::catalog::{Catalog, Change, Claim, Cut, Loss};
use super::entry::{Chunk, Kind};
use super::local::disk::Disk;
use super::local::folder::{Record, Status};
use super::local::index::Index;
use super::local::install::Install;
use super::local::plan::Finding;
use super::losses;
use super::name::Name;
use super::store::reader::{Past, Store, is_damage};
use super::store::transfer;
use super::store::writer::Writer;
use super::survey::Survey;
use super::system::{now_ms, random, show_time};
use crate::error::Error;
use crate::platform::sync_file_system;
use crate::tree::exclude::is_excluded;
use highwater_sqlite::capture::{CatalogStream, DirectoryStream, Event, Options};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

const SYNC_INTERVAL: Duration = Duration::from_secs(2);

/// Whether the stream at `url` holds a directory's files, and no database.
/// # Errors
/// It cannot be read.
pub fn is_catalog(url: &str, options: &Options) -> Result<bool, Error> {
    match CatalogStream::new(url, options)?.is_catalog()? {
        Some(is_catalog) => Ok(is_catalog),
        None => Ok(DirectoryStream::exists(url, options)?),
    }
}

/// The files at one time. Each method fails if the server or the bucket does.
pub struct Stored {
    store: Store,
    options: Options,
    catalog: Catalog,
    /// Where later cuts begin. `None` for a past time.
    offset: Option<u64>,
}

/// What a catalog holds.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct Contents {
    /// Files, folders and links.
    pub paths: usize,
    /// The size of the files.
    pub bytes: u64,
    /// The paths whose latest contents are not stored.
    pub pending: Vec<String>,
    /// The databases that only a restore to an earlier time brings back.
    pub deleted_databases: Vec<String>,
    /// The time of the last change.
    pub time_ms: u64,
    /// The point-in-time window. `None` keeps all history.
    pub retention_ms: Option<u64>,
    /// The paths that are torn, or whose upload was lost with its machine, and what each lacks.
    pub incomplete: BTreeMap<String, String>,
    /// If a path is pending or incomplete, the time of the last whole state.
    pub whole_time_ms: Option<u64>,
}

/// The paths that one cut has changed.
#[derive(Debug, Clone, Default, Serialize)]
#[non_exhaustive]
pub struct Revision {
    /// A restore to this time includes it.
    pub time_ms: u64,
    /// Files and links.
    pub written: Vec<String>,
    /// Also folders and databases.
    pub deleted: Vec<String>,
}

/// The result of a restore or a comparison.
#[derive(Debug, Clone, Default, Serialize)]
#[non_exhaustive]
pub struct Report {
    /// The paths that it covered.
    pub paths: usize,
    /// Those whose latest contents are not stored.
    pub pending: Vec<String>,
    /// What is wrong with others.
    pub problems: BTreeMap<String, String>,
    /// The paths that are torn, or whose upload was lost with its machine, and what each lacks.
    pub incomplete: BTreeMap<String, String>,
    /// If a path is pending or incomplete, the time of the last whole state.
    pub whole_time_ms: Option<u64>,
    /// After a restore, the commands that bring that state back.
    #[serde(skip)]
    pub way_back: Option<String>,
}

fn parse_all(names: &[&str]) -> BTreeSet<Name> {
    names.iter().filter_map(|name| Name::parse(name.as_bytes())).collect()
}

impl Stored {
    /// The latest state. `None` if the URL has no stream.
    pub fn open(url: &str, options: &Options) -> Result<Option<Self>, Error> {
        Self::through(CatalogStream::new(url, options)?, options)
    }

    /// Like [`Self::open`], with a client of the caller's.
    pub fn through(stream: CatalogStream, options: &Options) -> Result<Option<Self>, Error> {
        let Some(store) = Store::find(stream)? else { return Ok(None) };
        let replay = store.load()?;
        Ok(Some(Self { store, options: options.clone(), catalog: replay.catalog, offset: Some(replay.offset) }))
    }

    /// An earlier state, and the time to which its databases must be restored. `None` if no files were protected then.
    pub fn at(&self, time_ms: u64) -> Result<Option<(Self, u64)>, Error> {
        let whole = Past::whole_state_of(&self.catalog, time_ms);
        let Some(past) = (if whole.is_some() { whole } else { self.store.load_at(time_ms)? }) else { return Ok(None) };
        let stored =
            Self { store: self.store.clone(), options: self.options.clone(), catalog: past.catalog, offset: None };
        Ok(Some((stored, past.time_ms)))
    }

    /// Whether the database with this relative path was deleted.
    #[must_use]
    pub fn is_deleted(&self, database: &str) -> bool {
        Name::parse(database.as_bytes()).is_some_and(|name| self.catalog.deleted_databases.contains_key(&name))
    }

    /// Whether nothing was ever recorded.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.catalog.cuts == 0
    }

    /// It makes no request.
    #[must_use]
    pub fn contents(&self) -> Contents {
        let Catalog { entries, pending, deleted_databases, time_ms, retention_ms, .. } = &self.catalog;
        Contents {
            paths: entries.len(),
            bytes: entries.values().map(|entry| entry.content.bytes()).sum(),
            pending: pending.iter().map(Name::to_string).collect(),
            deleted_databases: deleted_databases.keys().map(Name::to_string).collect(),
            time_ms: *time_ms,
            retention_ms: *retention_ms,
            incomplete: losses::describe_all(&self.catalog).collect(),
            whole_time_ms: self.catalog.whole_time_ms(now_ms()),
        }
    }

    /// The earliest time that can be restored, and the last `limit` revisions up to `until_ms`.
    pub fn history(&self, limit: usize, until_ms: u64) -> Result<(Option<u64>, Vec<Revision>), Error> {
        let oldest = self.store.manifest()?.oldest;
        let mut oldest_ms = (oldest.cuts > 0).then_some(oldest.time_ms);
        let mut cuts = self.store.cuts_from(oldest.offset);
        let mut revisions = VecDeque::new();
        while let Some(cut) = cuts.next_cut()? {
            oldest_ms.get_or_insert(cut.time_ms);
            if cut.time_ms > until_ms {
                break;
            }
            let mut revision = Revision { time_ms: cut.time_ms, ..Revision::default() };
            for change in cut.changes {
                match change {
                    Change::Put(name, entry) if entry.content.kind() != Kind::Directory => {
                        revision.written.push(name.to_string())
                    }
                    Change::Remove(name) | Change::DeleteDatabase(name, _) => revision.deleted.push(name.to_string()),
                    _ => {}
                }
            }
            if !revision.written.is_empty() || !revision.deleted.is_empty() {
                revisions.push_back(revision);
            }
            revisions.drain(..revisions.len().saturating_sub(limit));
        }
        Ok((oldest_ms, revisions.into()))
    }

    /// Writes the paths at and below `only` into `root`, after these `databases`. It replaces nothing.
    pub fn restore(mut self, root: &Path, only: &Path, databases: &[&str]) -> Result<Report, Error> {
        // Their writer may be running, so they can name later files, and also files that it has deleted since.
        if let Some(mut later) = self.offset.map(|offset| self.store.cuts_from(offset)) {
            while let Some(mut cut) = later.next_cut()? {
                cut.changes.retain(|change| !matches!(change, Change::Remove(_)));
                self.catalog.apply(&cut);
            }
        }
        let (disk, databases) = (Disk { root: root.to_owned(), ..Disk::default() }, parse_all(databases));
        let is_wanted = |name: &Name| {
            name.path().starts_with(only) && !name.ancestors().any(|it| it.belongs_to(|it| databases.contains(it)))
        };
        let mut report = Report {
            paths: self.catalog.entries.keys().filter(|name| is_wanted(name)).count(),
            pending: self.catalog.pending.iter().filter(|name| is_wanted(name)).map(Name::to_string).collect(),
            incomplete: losses::describe_all(&self.catalog).collect(),
            whole_time_ms: self.catalog.whole_time_ms(now_ms()),
            way_back: losses::way_back(self.store.url(), &self.catalog),
            ..Report::default()
        };
        report.incomplete.retain(|name, _| Path::new(name).starts_with(only));
        if report.paths == 0 {
            return Ok(report);
        }
        std::fs::create_dir_all(root).map_err(Error::io(format!("cannot create {}", root.display())))?;
        let mut missing = Vec::new();
        for (name, entry) in
            self.catalog.entries.iter().filter(|(name, _)| is_wanted(name) || only.starts_with(name.path()))
        {
            match disk.stat(name) {
                Ok(Some(stat)) if !disk.holds(name, &stat, &entry.content).unwrap_or(false) => {
                    report.problems.insert(name.to_string(), "it exists with other contents, and stays".to_owned());
                }
                Ok(Some(stat)) if stat.kind != Kind::Directory || !is_wanted(name) => {}
                _ => missing.push((name, entry)),
            }
        }
        let failures =
            while_syncing(root, || Install::new(root, random()).run(&self.store, &self.options, missing, Vec::new()))?;
        report.problems.extend(failures.into_iter().map(|(name, why)| (name.to_string(), why)));
        Ok(report)
    }

    /// Runs `work` for each distinct chunk.
    fn for_each_chunk<R: Send>(
        &self,
        step: &'static str,
        work: impl Fn(Chunk) -> Result<R, Error> + Sync,
    ) -> Result<Vec<R>, Error> {
        let chunks = self.catalog.entries.values().flat_map(|entry| entry.content.chunks());
        let distinct = BTreeMap::from_iter(chunks.map(|chunk| (chunk.id, (u64::from(chunk.bytes), *chunk))));
        let (done, total) = (AtomicU64::new(0), distinct.values().map(|(bytes, _)| bytes).sum());
        transfer::for_each(&self.store, distinct.into_values().collect(), |chunk: Chunk| {
            let bytes = u64::from(chunk.bytes);
            (self.options.report)(Event::Progress(step, done.fetch_add(bytes, Ordering::Relaxed) + bytes, total));
            work(chunk)
        })
    }

    /// Reads every chunk. With a `root`, it also compares that directory, except for these `databases`.
    pub fn verify(&self, root: Option<&Path>, databases: &[&str]) -> Result<Report, Error> {
        let Contents { paths, pending, incomplete, whole_time_ms, .. } = self.contents();
        let mut report = Report { paths, pending, incomplete, whole_time_ms, ..Report::default() };
        if let Some(root) = root {
            let record = Record::of(root).unwrap_or_default();
            let disk = record.disk(&root.canonicalize()?);
            let is_running = Status::of(root).is_some_and(|status| status.running);
            let survey = Survey::of(&disk, &parse_all(databases), &self.catalog, &Index::default(), &self.options)?;
            // The end of a log may lag while `protect` runs, but its stored part must be equal.
            let is_lagging_log = |name: &Name| {
                is_running
                    && is_excluded(&record.logs, name.path())
                    && disk.extends(name, &survey.scan.paths[name], &self.catalog.entries[name].content)
            };
            for (name, finding) in &survey.findings {
                let problem = match finding {
                    Finding::Same | Finding::OtherAttributes => continue,
                    Finding::OtherContents if is_lagging_log(name) => continue,
                    Finding::OtherContents => "it differs from the stored file",
                    Finding::Missing => "it is stored, but missing here",
                    Finding::Extra => "it is not stored",
                };
                report.problems.insert(name.to_string(), problem.to_owned());
            }
            report
                .problems
                .extend(survey.scan.unreadable.iter().map(|it| (it.to_string(), "it cannot be read".to_owned())));
        }
        let lost = self.for_each_chunk("verifying files", |chunk| match self.store.contents(&chunk) {
            Err(error) if is_damage(&error) => Ok(Some(chunk.id)),
            read => read.map(|_| None),
        })?;
        let lost = HashSet::<_>::from_iter(lost.into_iter().flatten());
        for (name, entry) in &self.catalog.entries {
            if entry.content.chunks().iter().any(|chunk| lost.contains(&chunk.id)) {
                report.problems.insert(name.to_string(), "its stored copy is damaged".to_owned());
            }
        }
        Ok(report)
    }

    /// Stores this state at a URL that has no files yet. It appears there at once, or not at all.
    pub fn copy_to(&self, url: &str) -> Result<(), Error> {
        let store = Store::create(url, &self.options)?;
        let require_new = || match store.load() {
            Ok(replay) if replay.catalog.cuts == 0 => Ok(()),
            Err(error) if !is_damage(&error) => Err(error),
            _ => Err(Error::Other(format!("not_empty: {url} already holds files or a database"))),
        };
        require_new()?;
        let writer = Writer::claim(store.clone(), random(), Claim::default(), None)?;
        require_new()?;
        let lease = writer.lease();
        self.for_each_chunk("copying files", |chunk| writer.put(&lease, chunk.id, &self.store.chunk(chunk.id)?))?;
        if let Some(time_ms) = self.catalog.whole_time_ms(now_ms()) {
            log!(
                "warning: some files are incomplete, and the last whole state, of {}, is not copied",
                show_time(time_ms)
            );
        }
        let changes = self.catalog.changes().filter_map(|change| match change {
            Change::DeleteDatabase(..) | Change::WholeAt(_) | Change::WholeEntry(..) => None,
            Change::Lost(name, loss) => Some(Change::Lost(name, Loss { whole_ms: None, ..loss })),
            change => Some(change),
        });
        writer.append(&[Cut::at(now_ms(), changes.collect())])
    }

    /// What takes this state back to `past`. The databases that were `created_later` count as deleted.
    fn changes_back_to(&self, past: &Self, created_later: &[&str]) -> Vec<Change> {
        let (now, past) = (&self.catalog, &past.catalog);
        // A file that was pending then stays, because only a later version has its contents.
        let removed = now.entries.keys().chain(&now.pending).filter(|name| !past.has(name));
        let mut changes = Vec::from_iter(BTreeSet::from_iter(removed).into_iter().cloned().map(Change::Remove));
        for (name, entry) in &past.entries {
            if now.entries.get(name) != Some(entry) || (now.pending.contains(name) && !past.pending.contains(name)) {
                changes.push(Change::Put(name.clone(), entry.clone()));
            }
        }
        let mut deleted = parse_all(created_later);
        deleted.extend(past.deleted_databases.keys().cloned());
        changes.extend(
            now.deleted_databases.keys().filter(|it| !deleted.contains(it)).cloned().map(Change::ForgetDeletion),
        );
        deleted.retain(|name| !now.deleted_databases.contains_key(name));
        changes.extend(deleted.into_iter().map(|name| Change::DeleteDatabase(name, now_ms())));
        changes
    }

    /// How many paths a rollback to `past` would change.
    #[must_use]
    pub fn count_changes(&self, past: &Self, created_later: &[&str]) -> usize {
        self.changes_back_to(past, created_later).len()
    }

    /// Fences the writer.
    pub fn take_over(&self) -> Result<Takeover, Error> {
        let writer = Writer::claim(self.store.clone(), random(), self.catalog.claim, None)?;
        let current = Self {
            store: self.store.clone(),
            options: self.options.clone(),
            catalog: self.store.load()?.catalog,
            offset: None,
        };
        Ok(Takeover { writer, current })
    }
}

/// The right to change a catalog whose program is fenced.
pub struct Takeover {
    writer: Writer,
    current: Stored,
}

impl Takeover {
    /// The time of the writer's last change.
    #[must_use]
    pub fn last_time_ms(&self) -> u64 {
        self.current.catalog.time_ms
    }

    /// Brings back the paths that were deleted since that time, and returns how many. It precedes the rollback of the
    /// databases, so that an interruption leaves no row without its file.
    pub fn bring_back_deleted(&mut self, time_ms: u64, created_later: &[&str]) -> Result<usize, Error> {
        let Some((past, _)) = self.current.at(time_ms)? else { return Ok(0) };
        let (now, databases) = (&self.current.catalog, parse_all(created_later));
        let is_taken = |name: Name| {
            now.entries.get(&name).is_some_and(|entry| entry.content.kind() != Kind::Directory)
                || name.belongs_to(|it| databases.contains(it))
        };
        let deleted =
            past.catalog.entries.into_iter().filter(|(name, _)| !now.has(name) && !name.ancestors().any(is_taken));
        let cut = Cut::at(now_ms(), deleted.map(|(name, entry)| Change::Put(name, entry)).collect());
        if !cut.changes.is_empty() {
            self.writer.append(std::slice::from_ref(&cut))?;
            self.current.catalog.apply(&cut);
        }
        Ok(cut.changes.len())
    }

    /// Records the files of that time as the next cut, so that it can be undone. Returns how many paths have changed.
    pub fn roll_back(self, time_ms: u64, created_later: &[&str]) -> Result<usize, Error> {
        // Read again, because the writer may have collected that state before it was fenced.
        let Some((past, _)) = self.current.at(time_ms)? else { return Ok(0) };
        let mut changes = self.current.changes_back_to(&past, created_later);
        let count = changes.len();
        // A version that was torn or outdated then must not pass for a good one now.
        let has_later_version = |name| !past.catalog.entries.contains_key(name) && self.current.catalog.has(name);
        let marks = Vec::from_iter(past.catalog.marks());
        changes.push(Change::DismissLosses);
        changes
            .extend(marks.iter().filter(|it| !matches!(it, Change::Pending(name) if has_later_version(name))).cloned());
        self.writer.append(&[Cut::at(now_ms(), changes)])?;
        Ok(count)
    }
}

/// Has the disk write beside the download, so that little is left for the last sync.
fn while_syncing<T>(root: &Path, download: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
    let (running, ended) = channel::<()>();
    let sync = move || {
        while ended.recv_timeout(SYNC_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            sync_file_system(root)?;
        }
        sync_file_system(root)
    };
    std::thread::scope(|scope| {
        let syncing = std::thread::Builder::new().spawn_scoped(scope, sync);
        let result = download();
        drop(running);
        let synced = syncing.map_or_else(|_| sync_file_system(root), |it| it.join().expect("a sync does not panic"));
        synced.map_err(Error::io(format!("cannot sync {}", root.display())))?;
        result
    })
}
