//! Brings the restored databases of a directory without a catalog to one moment, if its program has written meanwhile.
//!
//! A program may move rows to an archive that the restore has passed, and then empty a database that it reads later. No
//! file would have those rows. Their writer replicates the archive first, so the time of the newest restored commit has them.

use super::members::{Commit, Members};
use crate::db::names::stream_url;
use crate::db::selection::existed;
use crate::db::{files, holder, list, renamed};
use anyhow::Result;
use highwater_base::Millis;
use highwater_client::Nodes;
use highwater_parallel::Jobs;
use highwater_sqlite::restore::RestoreMode;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

const THREADS_MAX: usize = 16;

/// Where the directory at `url` has been restored.
pub(super) struct Target<'a> {
    pub url: &'a str,
    pub nodes: Option<&'a Nodes>,
    pub members: &'a Members<'a>,
    pub file_of: &'a dyn Fn(&str) -> PathBuf,
    /// The names that were vacant after a rename when the restore began.
    pub left_out: &'a BTreeSet<String>,
}

pub(super) enum Change {
    Holds(u64),
    /// The file is removed.
    Renamed,
    /// The file may be missing.
    Failed(anyhow::Error),
}

impl Target<'_> {
    /// Returns the files that have changed.
    pub fn catch_up(
        &self,
        restored: &BTreeMap<String, Commit>,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Vec<(String, Change)> {
        self.try_catch_up(restored, is_wanted).unwrap_or_else(|error| {
            eprintln!(
                "highwater: warning: if {} was written during this restore, its databases can be of different moments, and \
                 can lack rows that the program has moved between them: {error:#}",
                self.url
            );
            Vec::new()
        })
    }

    /// After an error, no file has changed.
    fn try_catch_up(
        &self,
        restored: &BTreeMap<String, Commit>,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Vec<(String, Change)>> {
        let Some(time) = restored.values().filter_map(|commit| commit.time).max() else { return Ok(Vec::new()) };
        let mut behind = self.find_behind(restored, time)?;
        // A name that is a restored database's folder, or inside one, has been left out for that.
        let clashes =
            |name: &Path| restored.keys().any(|other| name.starts_with(other) || Path::new(other).starts_with(name));
        let mut new = list::below(self.url, self.nodes.cloned())?.databases;
        new.retain(|(name, _)| !restored.contains_key(name) && is_wanted(name) && !clashes(Path::new(name)));
        // Their renames may have been recorded after that time.
        if new.iter().any(|(name, _)| self.left_out.contains(name)) {
            let vacant = renamed::old_names(self.url, None, self.nodes)?;
            new.retain(|(name, _)| !(self.left_out.contains(name) && vacant.contains(name)));
        }
        if behind.is_empty() && new.is_empty() {
            return Ok(Vec::new());
        }
        let old_names = renamed::old_names(self.url, Some(time), self.nodes)?;
        new.retain(|(name, _)| !old_names.contains(name));
        holder::of(self.url, self.nodes).describe(&mut new);
        behind.extend(new.into_iter().filter(|(_, database)| existed(database, Some(time))).map(|(name, _)| name));
        let mut changes = Vec::new();
        for name in behind.into_iter().filter(|name| !old_names.contains(name)) {
            let before = restored.get(&name).map(|commit| commit.number);
            match self.restore_at(&name, time, before) {
                Ok(commit) if before == Some(commit) => {}
                Ok(commit) => changes.push((name, Change::Holds(commit))),
                Err(error) => changes.push((name, Change::Failed(error))),
            }
        }
        // An old name may have the only copy until its new one is here.
        if changes.iter().all(|(_, change)| matches!(change, Change::Holds(_))) {
            let is_removed =
                |name: &String| restored.contains_key(name) && fs::remove_file((self.file_of)(name)).is_ok();
            changes.extend(old_names.into_iter().filter(is_removed).map(|name| (name, Change::Renamed)));
        }
        Ok(changes)
    }

    /// The restored databases that may have had further commits by `time`.
    fn find_behind(&self, restored: &BTreeMap<String, Commit>, time: Millis) -> Result<Vec<String>> {
        let options = files::options(self.nodes);
        let earlier = Vec::from_iter(restored.iter().filter(|(_, commit)| commit.time != Some(time)));
        let check = |(name, commit): (&String, &Commit)| {
            let was_last =
                commit.end.map_or(Ok(false), |end| end.was_last_at(&stream_url(self.url, name), time, &options));
            was_last.map(|was_last| (!was_last).then(|| name.clone()))
        };
        Ok(Jobs::new(THREADS_MAX, earlier).try_map(check)?.into_iter().flatten().collect())
    }

    /// Returns the commit that `file` then holds, which is no earlier than the `restored` one.
    fn restore_at(&self, name: &str, time: Millis, restored: Option<u64>) -> Result<u64> {
        let file = &(self.file_of)(name);
        let replace = |mode| {
            if restored.is_some() && file.exists() {
                fs::remove_file(file)?;
            }
            Ok(self.members.restore(&stream_url(self.url, name), file, mode)?.number)
        };
        match replace(RestoreMode::At(time)) {
            Ok(commit) if restored <= Some(commit) => Ok(commit),
            // A clock that has gone back can make that time end at an earlier commit, or at none.
            _ => replace(RestoreMode::Detached),
        }
    }
}
