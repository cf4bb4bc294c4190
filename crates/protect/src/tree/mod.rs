//! Follows a protected directory: finds the databases that appear in it, and reports whatever is not replicated.

pub(crate) mod classify;
pub(crate) mod exclude;
pub(crate) mod files;
pub(crate) mod walk;

pub use classify::Uncovered;

use crate::error::{Error, Result};
use crate::machine::Changes;
use crate::platform::Watch;
use classify::{CAPTURE_SUFFIX, SQLITE_SUFFIXES, WAL_SUFFIXES, with_suffix, without_suffix};
use files::{Files, Kind};
use highwater_base::planted::{Bug, active};
use std::collections::{BTreeMap, BTreeSet};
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
    excluded: Vec<String>,
    /// The files and folders whose streams belong to other applications.
    pub foreign: BTreeSet<PathBuf>,
    /// The paths that are gaps, or can become one without an event.
    doubtful: BTreeMap<PathBuf, Uncovered>,
    recheck_turn: usize,
    /// The entries of the root that the log has named for their plain files.
    named: BTreeSet<String>,
    plain_warnings: usize,
    gap_warnings: usize,
}

impl<F: Files> Tree<F> {
    /// `root` exists and is canonical.
    pub fn new(files: F, root: PathBuf, excluded: &[String]) -> Self {
        Self {
            identity: files.identity(&root),
            files,
            root,
            excluded: excluded.to_vec(),
            foreign: BTreeSet::new(),
            doubtful: BTreeMap::new(),
            recheck_turn: 0,
            named: BTreeSet::new(),
            plain_warnings: 0,
            gap_warnings: 0,
        }
    }

    pub fn relative<'a>(&self, path: &'a Path) -> &'a Path {
        path.strip_prefix(&self.root).unwrap_or(path)
    }

    pub fn is_excluded(&self, path: &Path) -> bool {
        exclude::is_excluded(&self.excluded, self.relative(path))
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
        Walk { files: &mut self.files, root: &self.root, excluded: &self.excluded, is_member }.run(paths)
    }

    /// Makes [`Self::changes`] report the next change to any of a member's files. Returns whether it can.
    pub fn watch_member(&mut self, file: &Path) -> bool {
        let mut paths = ["", WAL_SUFFIXES[0], WAL_SUFFIXES[1]].into_iter().map(|suffix| with_suffix(file, suffix));
        paths.all(|path| self.files.watch(&path, Watch::NextChange).is_ok())
            && self.files.watch(&with_suffix(file, CAPTURE_SUFFIX), Watch::Entries).is_ok()
    }

    /// Whether [`Self::changes`] is certain to find nothing.
    pub fn is_unchanged(&self) -> bool {
        self.is_in_place() && self.files.is_quiet()
    }

    /// No event shows a directory that has taken the root's place.
    fn is_in_place(&self) -> bool {
        self.files.identity(&self.root) == self.identity
    }

    /// Examines what has changed since the last call. That includes every file that existed when this call began.
    pub fn changes<M>(&mut self, members: &BTreeMap<PathBuf, M>) -> Result<Changes> {
        if !self.is_in_place() {
            return Err(Error::DirectoryReplaced(self.root.clone()));
        }
        let mut changed = self.files.changed()?.unwrap_or_else(|| BTreeSet::from([self.root.clone()]));
        // A journal shows that SQLite is using its database.
        let journaled = changed.iter().flat_map(|path| SQLITE_SUFFIXES.map(|suffix| without_suffix(path, suffix)));
        let is_file =
            |path: &PathBuf| members.contains_key(path) || self.files.kind(path).is_ok_and(|it| it == Kind::File);
        changed.extend(Vec::from_iter(journaled.flatten().filter(is_file)));

        let mut changes = Changes::default();
        for path in &changed {
            let held = Vec::from_iter(at_or_below(members, path).cloned());
            changes.has_removal |= !held.is_empty() && !self.files.kind(path).is_ok_and(|kind| kind == Kind::File);
            changes.touched.extend(held);
            let owners = path.ancestors().filter_map(|folder| without_suffix(folder, CAPTURE_SUFFIX));
            changes.touched.extend(owners.filter(|file| members.contains_key(file)));
        }
        let found = self.walk(changed.iter().cloned().collect(), &|file| members.contains_key(file))?;
        // The gate must not confirm a commit that has no stream to go to.
        let is_used = |file: &PathBuf| changed.contains(file) || !self.doubtful.contains_key(file);
        if let Some(file) = found.databases.iter().find(|file| self.is_foreign(file) && is_used(file)) {
            return Err(Error::OtherOwner(file.clone()));
        }
        changes.created = self.account(&changed, found);
        Ok(changes)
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
        self.doubtful.extend(found.uncovered);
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
        let entries = BTreeSet::from_iter(plain.map(|(path, _)| first_entry(self.relative(path))));
        let new = Vec::from_iter(entries.difference(&self.named).cloned());
        if !new.is_empty() {
            log!("warning: only SQLite databases are replicated. Back up the other files yourself: {}", names(&new));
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
