//! Leaves deleted databases out of a start that would have too many with them.
//!
//! Without a catalog, a start restores every database that the program has ever deleted. A program that prunes its
//! backups or its tenants would reach the limit with a handful of databases, and could not start again.

use super::DirectoryStart;
use crate::config::DATABASES_MAX;
use crate::error::Result;
use crate::tree::classify::has_stream;
use crate::tree::files::OsFiles;
use crate::tree::names;
use highwater_sqlite::capture::{WriterRecord, key_flag};
use std::collections::BTreeSet;
use std::path::PathBuf;

/// The record gets a new member within this time, in which the run may record a later deletion.
const MEMBER_LAG_MS: u64 = 60_000;

impl DirectoryStart<'_> {
    /// Removes the databases from `files` that are known to be deleted, and returns them. `named` others start too.
    pub(super) fn leave_out_surplus(
        &mut self,
        files: &mut BTreeSet<PathBuf>,
        named: usize,
        record: &WriterRecord,
    ) -> Result<BTreeSet<PathBuf>> {
        let url = &self.directory.ownership.url;
        let is_needed = files.len() + named > DATABASES_MAX && !record.members.is_empty();
        let last_deletion_ms = record.deleted.values().map(|end| end.recorded_ms).max().filter(|_| is_needed);
        let Some(last_deletion_ms) = last_deletion_ms else { return Ok(BTreeSet::new()) };
        let commits = self.start.catalog.last_commits(url)?.unwrap_or_default();
        let name_of = |file: &PathBuf| self.tree.relative(file).to_string_lossy().into_owned();
        let is_deleted = |file: &PathBuf| {
            let name = name_of(file);
            let is_here = file.exists() || has_stream(&OsFiles::default(), file);
            // A younger one may be confirmed, and not yet be among the members.
            let is_old = commits.ends_before(&name, last_deletion_ms.saturating_sub(MEMBER_LAG_MS));
            is_old && !is_here && !record.members.contains(&name) && !record.transfers.contains(&name)
        };
        let deleted = BTreeSet::from_iter(files.extract_if(.., is_deleted));
        if deleted.is_empty() {
            return Ok(deleted);
        }
        log!(
            "warning: these deleted databases are not restored, because a directory holds at most {DATABASES_MAX}: {}. \
             Their streams stay until you run `highwater db delete {url}/NAME{}`",
            names(&Vec::from_iter(deleted.iter().map(name_of))),
            key_flag(url)
        );
        match self.files {
            Some(opening) => opening.record_deletions(&deleted),
            // The program may use such a name again.
            None => deleted.iter().for_each(|file| self.start.launcher.setup.add_unconfirmed_predecessor(file)),
        }
        Ok(deleted)
    }
}
