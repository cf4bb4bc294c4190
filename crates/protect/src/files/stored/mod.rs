//! A directory's stored files, for the commands that work on its URL.

mod commits;
mod copying;
mod existing_folders;
mod later_cuts;
mod listing;
mod restoring;
mod retention;
mod rollback;
mod selector;

pub use copying::Copying;
pub use listing::{Listed, PathKind, Version};
pub use retention::set_retention_in;
pub use rollback::Takeover;
pub use selector::Selector;

use crate::error::Error;
use crate::files::catalog::{Catalog, Change};
use crate::files::damage;
use crate::files::entry::{Chunk, Kind};
use crate::files::local::disk::{Disk, stat_of};
use crate::files::local::folder::{Record, Status};
use crate::files::local::index::Index;
use crate::files::local::plan::Finding;
use crate::files::losses;
use crate::files::name::Name;
use crate::files::store::past::Past;
use crate::files::store::reader::{Store, is_damage};
use crate::files::store::transfer;
use crate::files::survey::Survey;
use crate::files::system::now_ms;
use crate::tree::exclude::is_excluded;
use highwater_sqlite::capture::{CatalogStream, DirectoryStream, Event, Options};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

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
    /// The folders of a restore's target that keep their attributes.
    kept_folders: BTreeSet<Name>,
    /// The deleted databases whose streams a copy may have. At first, those that could still return.
    copied_deletions: BTreeSet<Name>,
    is_ambiguous: bool,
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
    /// The paths that the program changed during a comparison, and that were left out of it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub changing: Vec<String>,
    /// What the list of the files has lost.
    pub damage: Option<String>,
    /// After a restore, the commands that bring that state back.
    #[serde(skip)]
    pub way_back: Option<String>,
}

fn parse_all(names: &[&str]) -> BTreeSet<Name> {
    names.iter().filter_map(|name| Name::parse(name.as_bytes())).collect()
}

impl Stored {
    fn new(store: Store, options: &Options, catalog: Catalog, offset: Option<u64>) -> Self {
        let copied_deletions = catalog.provisional_deletions().into_iter().cloned().collect();
        Self {
            store,
            options: options.clone(),
            catalog,
            offset,
            kept_folders: BTreeSet::new(),
            copied_deletions,
            is_ambiguous: false,
        }
    }

    /// The latest state. `None` if the URL has no stream.
    pub fn open(url: &str, options: &Options) -> Result<Option<Self>, Error> {
        Self::through(CatalogStream::new(url, options)?, options)
    }

    /// Like [`Self::open`], with a client of the caller's.
    pub fn through(stream: CatalogStream, options: &Options) -> Result<Option<Self>, Error> {
        let Some(store) = Store::find(stream)? else { return Ok(None) };
        let replay = store.load()?;
        Ok(Some(Self::new(store, options, replay.catalog, Some(replay.offset))))
    }

    /// Like [`Self::open`], but gives what is left of a damaged catalog. Its reports say so.
    pub fn salvage(url: &str, options: &Options) -> Result<Option<Self>, Error> {
        let Some(store) = Store::open(url, options)? else { return Ok(None) };
        let (catalog, offset) = match store.load() {
            Err(error) if is_damage(&error) => {
                let mut replay = store.salvage()?;
                damage::keep_members(&mut replay.catalog, url, options)?;
                (replay.catalog, replay.decoded)
            }
            loaded => loaded.map(|replay| (replay.catalog, replay.offset))?,
        };
        Ok(Some(Self::new(store.skipping_damage(), options, catalog, Some(offset))))
    }

    fn with_catalog(&self, catalog: Catalog) -> Self {
        Self::new(self.store.clone(), &self.options, catalog, None)
    }

    /// An earlier state, and the time to which its databases must be restored. `None` if no files were protected then.
    pub fn at(&self, time_ms: u64) -> Result<Option<(Self, u64)>, Error> {
        let Some((past, used_ms)) = self.with_returned_at(time_ms)? else { return Ok(None) };
        // A rollback has two cuts, and the state before it precedes both.
        let before = (used_ms < past.catalog.time_ms).then(|| self.with_returned_at(used_ms).ok().flatten());
        Ok(before.flatten().or(Some((past, used_ms))))
    }

    /// Like [`Self::at`], but inside a rollback it also has the paths that this had brought back by then.
    pub fn with_returned_at(&self, time_ms: u64) -> Result<Option<(Self, u64)>, Error> {
        if let Some(whole) = self.store.whole_state_at(&self.catalog, time_ms) {
            return Ok(Some(self.with_past(self.store.clone(), whole)));
        }
        // Damage after that time does not touch it.
        let store = Store { skips_damage: false, damage: Default::default(), ..self.store.clone() };
        let past = match store.load_at(time_ms) {
            Err(error) if is_damage(&error) && self.store.skips_damage => {
                Some(store.skipping_damage().load_at(time_ms)?.ok_or(error)?)
            }
            past => past?,
        };
        Ok(past.map(|past| self.with_past(store, past)))
    }

    fn with_past(&self, store: Store, Past { catalog, time_ms, is_ambiguous }: Past) -> (Self, u64) {
        (Self { store, is_ambiguous, ..self.with_catalog(catalog) }, time_ms)
    }

    /// Whether the writer's clock was wrong around the time of this earlier state, so that its databases may not fit it.
    #[must_use]
    pub fn is_ambiguous(&self) -> bool {
        self.is_ambiguous
    }

    /// Whether the database with this relative path was deleted, whatever commits the others have.
    #[must_use]
    pub fn is_deleted(&self, database: &str) -> bool {
        Name::parse(database.as_bytes()).is_some_and(|name| self.catalog.deleted_databases.contains_key(&name))
            && !self.may_return(database)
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

    fn hand_over_damage(&self, root: Option<&Path>) {
        if self.offset.is_some() {
            damage::hand_over(&self.store, root, &self.options);
        } else {
            damage::hand_over_history(&self.store, &self.options);
        }
    }

    /// Runs `work` for each distinct chunk. Returns the paths for which that has met damage.
    fn find_damaged(
        &self,
        step: &'static str,
        work: impl Fn(Chunk) -> Result<(), Error> + Sync,
    ) -> Result<Vec<String>, Error> {
        let chunks = self.catalog.entries.values().flat_map(|entry| entry.content.chunks());
        let distinct = BTreeMap::from_iter(chunks.map(|chunk| (chunk.id, (u64::from(chunk.bytes), *chunk))));
        let (done, total) = (AtomicU64::new(0), distinct.values().map(|(bytes, _)| bytes).sum());
        let lost = transfer::for_each(&self.store, distinct.into_values().collect(), |chunk: Chunk| {
            let bytes = u64::from(chunk.bytes);
            (self.options.report)(Event::Progress(step, done.fetch_add(bytes, Ordering::Relaxed) + bytes, total));
            match work(chunk) {
                Err(error) if is_damage(&error) => Ok(Some(chunk.id)),
                done => done.map(|()| None),
            }
        })?;
        let lost = HashSet::<_>::from_iter(lost.into_iter().flatten());
        let entries = self.catalog.entries.iter();
        let damaged = entries.filter(|(_, entry)| entry.content.chunks().iter().any(|chunk| lost.contains(&chunk.id)));
        Ok(damaged.map(|(name, _)| name.to_string()).collect())
    }

    /// Reads every chunk. With a `root`, it also compares that directory, except for these `databases`.
    pub fn verify(&self, root: Option<&Path>, databases: &[&str]) -> Result<Report, Error> {
        self.verify_until(root, databases, u64::MAX)
    }

    /// Like [`Self::verify`], but a path that has changed here since `until_ms` may differ.
    pub fn verify_until(&self, root: Option<&Path>, databases: &[&str], until_ms: u64) -> Result<Report, Error> {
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
                    Finding::OtherContents | Finding::Later | Finding::Continued => "it differs from the stored file",
                    Finding::Missing | Finding::Deleted => "it is stored, but missing here",
                    Finding::Extra => "it is not stored",
                };
                if has_changed_since(&disk, name, *finding, until_ms) {
                    report.changing.push(name.to_string());
                } else {
                    report.problems.insert(name.to_string(), problem.to_owned());
                }
            }
            for name in survey.scan.unreadable.iter().filter(|name| !matches!(disk.stat(name), Ok(None))) {
                report.problems.insert(name.to_string(), "it cannot be read".to_owned());
            }
        }
        for name in self.find_damaged("verifying files", |chunk| self.store.contents(&chunk).map(drop))? {
            report.problems.insert(name, "its stored copy is damaged".to_owned());
        }
        report.damage = damage::describe_gap(&self.store);
        self.hand_over_damage(root);
        Ok(report)
    }
}

/// Of a path that is gone or new, only the folders above it may show when it was deleted or moved.
fn has_changed_since(disk: &Disk, name: &Name, finding: Finding, time_ms: u64) -> bool {
    let levels = if matches!(finding, Finding::Missing | Finding::Extra) { usize::MAX } else { 1 };
    let paths =
        name.ancestors().chain([Name::root()]).filter_map(|it| stat_of(&disk.path(&it).symlink_metadata().ok()?));
    // The root changes with each journal of a database, and says nothing about a path that is here.
    let depth = name.ancestors().count();
    paths.take(levels.min(depth)).any(|stat| stat.stamp.changed_ms() >= time_ms)
}
