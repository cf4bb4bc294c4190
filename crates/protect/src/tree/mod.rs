//! Follows a protected directory: finds the databases that appear in it, and reports whatever is not replicated.

pub(crate) mod classify;
pub(crate) mod coverage;
mod downloads;
pub(crate) mod exclude;
pub(crate) mod files;
pub(crate) mod glob;
mod races;
pub(crate) mod readings;
mod stored;
pub(crate) mod walk;
mod writers;

pub use classify::Uncovered;

use crate::error::{Error, Result};
use crate::machine::Changes;
use crate::platform::{Change, Watch};
use classify::{CAPTURE_SUFFIX, SQLITE_SUFFIXES, WAL_SUFFIXES, with_suffix, without_suffix};
use downloads::{Downloads, Examination};
use exclude::Exclusions;
use files::{Files, Kind};
use highwater_base::planted::{Bug, active};
use races::Races;
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use walk::{Found, Walk};

/// Names in one warning, and warnings of one kind in a run.
const NAMES_MAX: usize = 8;
/// Paths that one call of [`Tree::recheck`] examines.
const RECHECKS_MAX: usize = 8;

pub(crate) struct Tree<F> {
    files: F,
    pub root: PathBuf,
    identity: Option<(u64, u64)>,
    excluded: Exclusions,
    /// The files and folders whose streams belong to other applications.
    pub foreign: BTreeSet<PathBuf>,
    /// The new databases that the extension replicates. Each is a gap for as long as it has its binding.
    pub bound: BTreeSet<PathBuf>,
    /// The paths that are gaps, or can become one without an event.
    doubtful: BTreeMap<PathBuf, Uncovered>,
    /// The paths that the next examination includes without an event.
    pub revisited: BTreeSet<PathBuf>,
    /// The names that databases have left, under which an empty file is a database too.
    pub freed: BTreeSet<PathBuf>,
    /// Those of them that no start restores, because their databases are under other names.
    pub renamed: BTreeSet<PathBuf>,
    /// The symbolic links to outside folders through which a database is captured.
    followed: BTreeSet<PathBuf>,
    /// The header with which each [unsupported](Uncovered::Unsupported) database was found.
    headers: BTreeMap<PathBuf, Vec<u8>>,
    /// The catalog covers what is no database.
    pub has_catalog: bool,
    pub stored: stored::StoredFiles,
    downloads: Downloads,
    races: Races,
    has_just_removed: bool,
    recheck_turn: usize,
    /// The entries of the root that the log has named for their plain files.
    named: BTreeSet<String>,
    plain_warnings: usize,
    gap_warnings: usize,
    has_warned_of_watches: bool,
}

impl<F: Files> Tree<F> {
    /// `root` exists and is canonical.
    pub fn new(files: F, root: PathBuf, excluded: &Exclusions) -> Self {
        Self {
            identity: files.identity(&root),
            files,
            root,
            excluded: excluded.clone(),
            foreign: BTreeSet::new(),
            bound: BTreeSet::new(),
            doubtful: BTreeMap::new(),
            revisited: BTreeSet::new(),
            freed: BTreeSet::new(),
            renamed: BTreeSet::new(),
            followed: BTreeSet::new(),
            headers: BTreeMap::new(),
            has_catalog: false,
            stored: stored::StoredFiles::default(),
            downloads: Downloads::default(),
            races: Races::default(),
            has_just_removed: false,
            recheck_turn: 0,
            named: BTreeSet::new(),
            plain_warnings: 0,
            gap_warnings: 0,
            has_warned_of_watches: false,
        }
    }

    pub fn relative<'a>(&self, path: &'a Path) -> &'a Path {
        path.strip_prefix(&self.root).unwrap_or(path)
    }

    pub fn is_excluded(&self, path: &Path) -> bool {
        self.excluded.matches(&self.root, self.relative(path))
    }

    fn is_alias(&self, file: &Path) -> bool {
        let is_covered = |real: &Path| real.starts_with(&self.root) && !self.is_excluded(real);
        self.files.resolve(file).is_ok_and(|real| real != file && is_covered(&real))
    }

    pub fn is_foreign(&self, path: &Path) -> bool {
        path.ancestors().any(|path| self.foreign.contains(path)) && !active(Bug::ProtectClaimsNested)
    }

    /// The paths that keep the directory from being protected.
    pub fn gaps(&self) -> impl Iterator<Item = (&PathBuf, Uncovered)> {
        self.doubtful.iter().map(|(path, reason)| (path, *reason)).filter(|(_, reason)| reason.is_gap())
    }

    /// Examines and watches everything. The caller passes the result to [`Self::account`].
    pub fn scan(&mut self, is_member: &dyn Fn(&Path) -> bool) -> Result<Found> {
        self.walk(vec![self.root.clone()], is_member)
    }

    fn walk(&mut self, paths: Vec<PathBuf>, is_member: &dyn Fn(&Path) -> bool) -> Result<Found> {
        let Self { files, root, excluded, has_catalog, followed, .. } = self;
        let mut found = Walk { files, root, excluded, has_catalog: *has_catalog, followed, is_member }.run(paths)?;
        if let Some(path) = found.unwatched.first().filter(|_| !self.has_warned_of_watches) {
            log!(
                "warning: no inotify watch is left for {}, so every response waits for a search there. Raise \
                 fs.inotify.max_user_watches, or --exclude folders without databases",
                path.display()
            );
            self.has_warned_of_watches = true;
        }
        // No event would show a new database there. Each examination tries the watch again.
        self.revisited.append(&mut found.unwatched);
        Ok(found)
    }

    /// Watches the folder of a member that is behind a symbolic link. The program creates its next database there too.
    pub fn follow_links_to(&mut self, member: &Path) {
        // A catalog stores the link, and so could not restore a folder of that name.
        if self.has_catalog {
            return;
        }
        for folder in member.ancestors().skip(1).take_while(|it| it.starts_with(&self.root) && *it != self.root) {
            if self.files.kind(folder).is_ok_and(|kind| kind == Kind::Link) && self.followed.insert(folder.to_owned()) {
                self.revisited.insert(folder.to_owned());
            }
        }
    }

    /// Makes [`Self::changes`] report the next change to any of a member's files. Returns whether it can.
    pub fn watch_member(&mut self, file: &Path) -> bool {
        // The folder's watch shows the creation of a `-wal`.
        let has_logs = WAL_SUFFIXES.into_iter().all(|suffix| {
            let watched = self.files.watch(&with_suffix(file, suffix), Watch::NextChange);
            watched.err().is_none_or(|error| error.kind() == ErrorKind::NotFound)
        });
        // A connection that keeps its `-wal` elsewhere commits without a change to these files.
        has_logs
            && self.files.watch(file, Watch::NextUse).is_ok()
            && self.files.watch(&with_suffix(file, CAPTURE_SUFFIX), Watch::Entries).is_ok()
    }

    /// Whether [`Self::changes`] is certain to find nothing.
    pub fn is_unchanged(&self) -> bool {
        self.revisited.is_empty()
            && self.downloads.unsettled().next().is_none()
            && self.is_in_place()
            && self.files.is_quiet()
    }

    /// No event shows a directory that has taken the root's place.
    fn is_in_place(&self) -> bool {
        self.files.identity(&self.root) == self.identity
    }

    /// Examines what has changed since the last call. That includes every file that existed when this call began, unless
    /// it [is outrun](Self::is_outrun).
    pub fn changes<M>(&mut self, members: &BTreeMap<PathBuf, M>) -> Result<Changes> {
        if !self.is_in_place() {
            return Err(Error::DirectoryReplaced(self.root.clone()));
        }
        let mut changed = self.files.changed()?.unwrap_or_else(|| BTreeSet::from([self.root.clone()]));
        changed.extend(self.downloads.unsettled().cloned());
        changed.append(&mut self.revisited);
        // A journal shows that SQLite is using its database.
        let journaled = changed.iter().flat_map(|path| SQLITE_SUFFIXES.map(|suffix| without_suffix(path, suffix)));
        let is_file =
            |path: &PathBuf| members.contains_key(path) || self.files.kind(path).is_ok_and(|it| it == Kind::File);
        let journaled = BTreeSet::from_iter(journaled.flatten().filter(is_file));
        changed.extend(journaled.iter().cloned());

        let mut changes = Changes { opened: self.files.take_opened(), ..Changes::default() };
        for path in &changed {
            let held = Vec::from_iter(at_or_below(members, path).cloned());
            changes.has_removal |= !held.is_empty() && !self.files.kind(path).is_ok_and(|kind| kind == Kind::File);
            changes.touched.extend(held);
            let owners = path.ancestors().filter_map(|folder| without_suffix(folder, CAPTURE_SUFFIX));
            changes.touched.extend(owners.filter(|file| members.contains_key(file)));
        }
        let mut found = self.walk(changed.iter().cloned().collect(), &|file| members.contains_key(file))?;
        let blank = found.uncovered.iter().filter(|(file, it)| **it == Uncovered::Empty && self.freed.contains(*file));
        found.databases.extend(blank.map(|(file, _)| file.clone()));
        // A link may have taken the name of a folder since its event. The database is then found under its real path.
        found.databases.retain(|file| !self.is_alias(file));
        found.databases.extend(self.find_moved_out(&changed).filter(|file| !members.contains_key(file)));
        // The gate must not confirm a commit that has no stream to go to.
        let is_used = |file: &PathBuf| changed.contains(file) || !self.doubtful.contains_key(file);
        if let Some(file) = found.databases.iter().find(|file| self.is_foreign(file) && is_used(file)) {
            return Err(Error::OtherOwner(file.clone()));
        }
        self.refuse_unsupported_commits(&found, &journaled)?;
        for file in Vec::from_iter(changed.iter().flat_map(|path| at_or_below(&self.stored.headers, path)).cloned()) {
            if !self.files.exists(&file) {
                self.stored.headers.remove(&file);
            }
        }
        // A database that has just left its name may have been renamed to any of them.
        let may_be_renamed = changes.has_removal || self.has_just_removed;
        self.has_just_removed = changes.has_removal;
        let events = self.files.take_changes();
        // A capture that waits for its server would notice only afterwards that another file has its name.
        changes.has_removal |= events.iter().any(|(path, it)| it.is_of_name() && members.contains_key(path));
        let writes = events.iter().filter(|(_, change)| matches!(change, Change::Write | Change::Entry));
        let is_database = |path: &&PathBuf| members.contains_key(*path) || self.freed.contains(*path);
        changes.sequence = writes.map(|(path, _)| path).filter(is_database).cloned().collect();
        self.races.note_walk(&self.files, &found, &events);
        self.leave_to_catalog(&mut found, &|file| !journaled.contains(file) && !may_be_renamed);
        let is_taken = |file: &&PathBuf| {
            let has_had_database = self.freed.contains(*file) || self.files.exists(&with_suffix(file, CAPTURE_SUFFIX));
            has_had_database && !self.renamed.contains(*file)
        };
        let taken = BTreeSet::from_iter(found.databases.iter().filter(is_taken).cloned());
        let examination = Examination {
            events: &events,
            walked: &changed,
            journaled: &journaled,
            taken: &taken,
            has_catalog: self.has_catalog,
        };
        self.downloads.hold_back(&mut self.files, &examination, &mut found);
        changes.is_provisional = self.downloads.has_provisional();
        changes.created = self.account(&changed, found);
        self.races.note_databases(&self.files, &changes.created);
        Ok(changes)
    }

    /// Whether a file that the last examination has met may have a name which only the next one finds.
    pub fn is_outrun(&mut self) -> bool {
        self.races.is_outrun(&self.files)
    }

    /// The databases whose folders were moved out of the directory, and have left symbolic links at `changed` paths. As at
    /// a start, they continue their streams.
    fn find_moved_out(&self, changed: &BTreeSet<PathBuf>) -> impl Iterator<Item = PathBuf> {
        let links =
            changed.iter().filter(|path| !self.freed.is_empty() && self.files.kind(path).ok() == Some(Kind::Link));
        let names =
            links.flat_map(|link| self.freed.iter().filter(move |name| name.starts_with(link) && *name != link));
        let is_moved = |file: &&PathBuf| {
            !self.is_alias(file) && classify::has_stream(&self.files, file) && classify::is_database(&self.files, file)
        };
        names.filter(is_moved).cloned()
    }

    /// Removes `file` from the databases if it is an unfinished download, and follows it like one of this run.
    pub fn hold_back_at_start(&mut self, file: &Path, found: &mut Found) {
        self.downloads.hold_back_at_start(&mut self.files, file, found);
    }

    /// Removes the files from the databases that are only stored.
    pub fn leave_to_catalog(&mut self, found: &mut Found, may_be_upload: &dyn Fn(&Path) -> bool) {
        if !self.has_catalog {
            return;
        }
        for file in std::mem::take(&mut found.databases) {
            let is_stored = !self.is_foreign(&file) && self.stored.admit(&self.files, &file, may_be_upload(&file));
            if !is_stored {
                found.databases.insert(file);
            }
        }
    }

    /// A database that cannot be captured is harmless while it is only stored. The gate must confirm no commit to it.
    fn refuse_unsupported_commits(&self, found: &Found, journaled: &BTreeSet<PathBuf>) -> Result<()> {
        for (file, reason) in found.uncovered.iter().filter(|(_, reason)| **reason == Uncovered::Unsupported) {
            let has_new_header = self.headers.get(file).zip(self.header(file)).is_some_and(|(old, new)| *old != new);
            if has_new_header || journaled.contains(file) {
                let advice = "but the program writes to it; rename or exclude it";
                return Err(Error::Other(format!("{} {}, {advice}", file.display(), reason.describe())));
            }
        }
        Ok(())
    }

    fn header(&self, file: &Path) -> Option<Vec<u8>> {
        self.files.head(file, classify::HEADER_BYTES).ok().map(|head| head.bytes)
    }

    /// Examines a few of the paths whose changes cause no event. They take turns. Returns the new databases.
    pub fn recheck<M>(&mut self, members: &BTreeMap<PathBuf, M>) -> Result<BTreeSet<PathBuf>> {
        let next = self.recheck_turn + RECHECKS_MAX;
        self.recheck_turn = if next < self.doubtful.len() { next } else { 0 };
        let paths = BTreeSet::from_iter(self.doubtful.keys().skip(self.recheck_turn).take(RECHECKS_MAX).cloned());
        let found = self.walk(paths.iter().cloned().collect(), &|file| members.contains_key(file))?;
        Ok(self.account(&paths, found))
    }

    /// Reports what a walk of `walked` found uncovered, and returns the databases to capture.
    pub fn account(&mut self, walked: &BTreeSet<PathBuf>, mut found: Found) -> BTreeSet<PathBuf> {
        self.bound.retain(|file| classify::is_bound(&self.files, file));
        let bound = found.databases.extract_if(.., |file| self.bound.contains(file));
        found.uncovered.extend(bound.map(|file| (file, Uncovered::NoStream)));
        let (foreign, own): (BTreeSet<_>, _) = found.databases.into_iter().partition(|file| self.is_foreign(file));
        found.uncovered.extend(foreign.into_iter().map(|file| (file, Uncovered::OtherOwner)));
        self.warn_of_plain_files(&found.uncovered);

        found.uncovered.retain(|_, it| it.is_gap() || matches!(it, Uncovered::LinkOutside | Uncovered::Unreadable));
        for (path, reason) in &found.uncovered {
            if reason.is_gap() && self.doubtful.get(path) != Some(reason) && self.gap_warnings < NAMES_MAX {
                self.gap_warnings += 1;
                log!("warning: {} {}, so no database there is replicated", path.display(), reason.describe());
            }
        }
        for path in Vec::from_iter(walked.iter().flat_map(|path| at_or_below(&self.doubtful, path)).cloned()) {
            self.doubtful.remove(&path);
        }
        for (file, _) in found.uncovered.iter().filter(|(_, reason)| **reason == Uncovered::Unsupported) {
            let header = self.header(file).unwrap_or_default();
            self.headers.entry(file.clone()).or_insert(header);
        }
        self.doubtful.extend(found.uncovered);
        self.headers.retain(|file, _| self.doubtful.contains_key(file));
        own
    }

    /// Names each entry of the root once, until the limit. `db status` has the whole list.
    fn warn_of_plain_files(&mut self, uncovered: &BTreeMap<PathBuf, Uncovered>) {
        if self.plain_warnings >= NAMES_MAX {
            return;
        }
        // Most of those are about to become databases.
        let plain =
            uncovered.iter().filter(|(_, it)| !matches!(it, Uncovered::Empty | Uncovered::Incomplete) && !it.is_gap());
        let plain = plain.filter(|(_, it)| !self.has_catalog || **it == Uncovered::LinkOutside);
        let entries = BTreeSet::from_iter(plain.map(|(path, _)| first_entry(self.relative(path))));
        let new = Vec::from_iter(entries.difference(&self.named).cloned());
        if !new.is_empty() {
            let text = if self.has_catalog {
                "a symbolic link is stored, but not its target, which is missing or outside the directory"
            } else {
                "only SQLite databases are replicated. Add --files, or back up the other files yourself"
            };
            log!("warning: {text}: {}", names(&new));
            self.plain_warnings += 1;
            self.named.extend(new);
        }
    }
}

fn at_or_below<'a, T>(map: &'a BTreeMap<PathBuf, T>, path: &'a PathBuf) -> impl Iterator<Item = &'a PathBuf> {
    map.range::<PathBuf, _>(path..).map(|(key, _)| key).take_while(move |key| key.starts_with(path))
}

fn first_entry(relative: &Path) -> String {
    let mut names = relative.iter();
    let first = names.next().unwrap_or_default().to_string_lossy();
    if names.next().is_some() { format!("{first}/") } else { first.into_owned() }
}

/// A list for a warning.
pub(crate) fn names(all: &[String]) -> String {
    let named = all[..all.len().min(NAMES_MAX)].join(", ");
    if all.len() > NAMES_MAX { format!("{named} and {} more", all.len() - NAMES_MAX) } else { named }
}
