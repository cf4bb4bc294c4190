//! Brings the restored databases of a directory without a catalog to one moment, if its program has written meanwhile.
//!
//! A program may move rows to an archive that the restore has passed, and then empty a database that it reads later. No
//! file would have those rows. Their writer replicates the archive first, so the time of the newest restored commit has them.

use super::members::{Commit, Members};
use crate::db::names::stream_url;
use crate::db::selection::existed;
use crate::db::{captured, files, holder, list, renamed};
use anyhow::{Context as _, Result, bail, ensure};
use highwater_base::Millis;
use highwater_client::Nodes;
use highwater_parallel::Jobs;
use highwater_sqlite::capture::{StreamEnd, is_open};
use highwater_sqlite::restore::RestoreMode;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

const THREADS_MAX: usize = 16;
/// One is enough, unless a wrong clock has dated a commit later than those that are made meanwhile.
const PASSES_MAX: usize = 3;

/// The folder beside a file in which its second download is made.
const SCRATCH: &str = ".highwater-restoring-again";

type Restored = BTreeMap<String, Commit>;

/// Where the directory at `url` has been restored.
pub(super) struct Target<'a> {
    pub url: &'a str,
    pub nodes: Option<&'a Nodes>,
    pub members: &'a Members<'a>,
    pub file_of: &'a dyn Fn(&str) -> PathBuf,
    /// The names that were vacant after a rename when the restore began, and where their streams ended.
    pub left_out: &'a BTreeMap<String, StreamEnd>,
}

pub(super) enum Change {
    Holds(u64),
    /// The file is removed.
    Renamed,
}

impl Target<'_> {
    /// Returns the changes of the files, in their order.
    pub fn catch_up(&self, restored: Restored, is_wanted: impl Fn(&str) -> bool) -> Vec<(String, Change)> {
        let mut changes = Vec::new();
        // A killed restore may have left one, whose copy `protect` would take for a database.
        for scratch in BTreeSet::from_iter(restored.keys().map(|name| (self.file_of)(name).with_file_name(SCRATCH))) {
            drop(fs::remove_dir_all(scratch));
        }
        if let Err(error) = self.repeat_passes(restored, &is_wanted, &mut changes) {
            eprintln!(
                "highwater: warning: the restored databases of {} can be of different moments, and can lack rows that the \
                 program has moved between them: {error:#}. For the state of one moment, restore into an empty directory \
                 with --at '1s ago'",
                self.url
            );
        }
        changes
    }

    fn repeat_passes(
        &self,
        mut restored: Restored,
        is_wanted: &dyn Fn(&str) -> bool,
        changes: &mut Vec<(String, Change)>,
    ) -> Result<()> {
        let Some(time) = restored.values().filter_map(|commit| commit.time).max() else { return Ok(()) };
        for _ in 0..PASSES_MAX {
            let behind = self.find_behind(&restored, time)?;
            let new = self.find_new(&restored, time, is_wanted)?;
            if behind.is_empty() && new.is_empty() {
                return Ok(());
            }
            let old_names = renamed::old_names(self.url, Some(time), self.nodes)?;
            let changed_before = changes.len();
            for name in behind.into_iter().filter(|name| !old_names.contains(name)).chain(new) {
                ensure!(
                    self.may_replace(&name, &restored),
                    "{name} has changed meanwhile, and the target's file is kept"
                );
                let before = restored.get(&name).map(|commit| commit.number);
                let commit = self.restore_at(&name, time, before).with_context(|| format!("cannot catch {name} up"))?;
                if before != Some(commit.number) {
                    changes.push((name.clone(), Change::Holds(commit.number)));
                }
                restored.insert(name, commit);
            }
            // Last, because an old name may have the only copy until its new one is here.
            for name in old_names.into_iter().filter(|name| !self.left_out.contains_key(name)) {
                if restored.contains_key(&name) && self.may_replace(&name, &restored) {
                    fs::remove_file((self.file_of)(&name))?;
                    restored.remove(&name);
                    changes.push((name, Change::Renamed));
                }
            }
            if changes.len() == changed_before {
                return Ok(());
            }
        }
        bail!("they keep getting commits that are dated before the newest one")
    }

    /// A restore replaces only what it has written itself, and no file that a program may be using.
    fn may_replace(&self, name: &str, restored: &Restored) -> bool {
        let file = (self.file_of)(name);
        let is_own = restored.get(name).is_some_and(|commit| !commit.was_there);
        !captured::is_captured(&file) && (!file.exists() || (is_own && !is_open(&file)))
    }

    fn was_last_at(&self, name: &str, end: StreamEnd, time: Millis) -> Result<bool> {
        Ok(end.was_last_at(&stream_url(self.url, name), time, &files::options(self.nodes))?)
    }

    /// The restored databases that may have had further commits by `time`.
    fn find_behind(&self, restored: &Restored, time: Millis) -> Result<Vec<String>> {
        let (url, options) = (self.url, files::options(self.nodes));
        let earlier = Vec::from_iter(restored.iter().filter(|(_, commit)| commit.time != Some(time)));
        let check = |(name, commit): (&String, &Commit)| {
            let was_last = commit.end.map_or(Ok(false), |end| end.was_last_at(&stream_url(url, name), time, &options));
            was_last.map(|was_last| (!was_last).then(|| name.clone()))
        };
        Ok(Jobs::new(THREADS_MAX, earlier).try_map(check)?.into_iter().flatten().collect())
    }

    /// The other names that had a database at `time`.
    fn find_new(&self, restored: &Restored, time: Millis, is_wanted: &dyn Fn(&str) -> bool) -> Result<Vec<String>> {
        // A name that is a restored database's folder, or inside one, has been left out for that.
        let clashes =
            |name: &Path| restored.keys().any(|other| name.starts_with(other) || Path::new(other).starts_with(name));
        let mut new = list::below(self.url, self.nodes.cloned())?.databases;
        new.retain(|(name, _)| is_wanted(name) && !clashes(Path::new(name)));
        if new.is_empty() {
            return Ok(Vec::new());
        }
        let vacant_now = renamed::vacant_now(self.url, self.nodes)?;
        // Their renames may have been recorded after that time.
        new.retain(|(name, _)| self.left_out.get(name).is_none_or(|end| vacant_now.get(name) != Some(end)));
        if new.is_empty() {
            return Ok(Vec::new());
        }
        let mut vacant_then = BTreeSet::new();
        for name in renamed::old_names(self.url, Some(time), self.nodes)? {
            // A file that returns unchanged adds no commit, so nothing shows since when it has been back.
            let end = self.left_out.get(&name).filter(|_| !vacant_now.contains_key(&name));
            if !end.map_or(Ok(false), |end| self.was_last_at(&name, *end, Millis(u64::MAX)))? {
                vacant_then.insert(name);
            }
        }
        new.retain(|(name, _)| !vacant_then.contains(name));
        holder::of(self.url, self.nodes).describe(&mut new);
        Ok(new.into_iter().filter(|(_, database)| existed(database, Some(time))).map(|(name, _)| name).collect())
    }

    /// Returns the commit that its file then holds. After an error, the file still has the `restored` one.
    fn restore_at(&self, name: &str, time: Millis, restored: Option<u64>) -> Result<Commit> {
        let file = (self.file_of)(name);
        let restore = |file: &Path| self.members.restore(&stream_url(self.url, name), file, RestoreMode::At(time));
        let Some(restored) = restored else { return restore(&file) };
        let folder = file.parent().context("it has no folder")?;
        let scratch = tempfile::Builder::new().prefix(SCRATCH).rand_bytes(0).tempdir_in(folder)?;
        let copy = scratch.path().join("copy.db");
        let commit = restore(&copy)?;
        ensure!(commit.number >= restored, "its writer's clock has gone back");
        fs::rename(copy, &file)?;
        fs::File::open(folder)?.sync_all()?;
        Ok(commit)
    }
}
