//! Restores the databases of a directory, each as a plain file.

use super::database::{ROOT, is_empty_and_open, read_privacy_and_head};
use crate::db::local::{connect_options, disk};
use crate::db::remote::scratch_directory;
use crate::db::{captured, files, whole};
use crate::exit;
use crate::output::Progress;
use anyhow::{Context as _, Result};
use highwater_base::Millis;
use highwater_client::Nodes;
use highwater_client::code::Code;
use highwater_sqlite::capture::{DirectoryAccess, Options, StreamEnd, create_directories};
use highwater_sqlite::engine::Layout;
use highwater_sqlite::restore::{self, RestoreMode};
use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub(super) struct Members<'a> {
    /// The absolute path of the target.
    root: PathBuf,
    /// What was recorded for the target itself.
    access: Option<DirectoryAccess>,
    nodes: Option<&'a Nodes>,
}

/// The last commit that a restored database has.
pub(super) struct Commit {
    pub number: u64,
    pub time: Option<Millis>,
    /// Where its stream ended before the download.
    pub end: Option<StreamEnd>,
    /// The target had that file already.
    pub was_there: bool,
}

impl<'a> Members<'a> {
    pub fn new(root: &Path, access: Option<DirectoryAccess>, nodes: Option<&'a Nodes>) -> Result<Self> {
        Ok(Self { root: std::path::absolute(root)?, access, nodes })
    }

    /// Creates the target if it is missing.
    pub fn create_root(&self) -> Result<()> {
        self.create_folders(&self.root, std::iter::empty())
    }

    /// Creates `folder` and those above it, of which `recorded` has the modes and the owners, the nearest first. Each gets
    /// them at once, because a repeated restore could not tell it from a folder of the user's.
    fn create_folders(&self, folder: &Path, mut recorded: impl Iterator<Item = DirectoryAccess>) -> Result<()> {
        let missing = folder.ancestors().take_while(|it| it.starts_with(&self.root) && !it.exists());
        let missing =
            Vec::from_iter(missing.map(|it| (it, recorded.next().or(self.access.filter(|_| it == self.root)))));
        create_directories(folder).with_context(|| format!("cannot create {}", folder.display()))?;
        for (folder, access) in missing {
            // It sets the mode even if this user cannot set the owner.
            drop(access.map(|access| access.apply(folder)));
        }
        Ok(())
    }

    /// Returns the commit that the absolute path `file` then holds.
    pub fn restore(&self, url: &str, file: &Path, mode: RestoreMode) -> Result<Commit> {
        if is_empty_and_open(file) {
            return Err(exit::coded(Code::InUse, format!("{} is open in a program; stop that first", file.display())));
        }
        if let Some(commit) = self.restored_before(url, file, mode) {
            return Ok(Commit { was_there: true, ..commit });
        }
        let privacy = read_privacy_and_head(url, file, self.nodes.cloned())?;
        let parent = file.parent().unwrap_or(&self.root);
        let privacy = privacy.after(|original| self.create_folders(parent, original.directories()), file)?;
        let commit = self.download(url, file, mode)?;
        privacy.keep_journal_mode(file);
        privacy.keep_access(file);
        Ok(commit)
    }

    fn download(&self, url: &str, file: &Path, mode: RestoreMode) -> Result<Commit> {
        let mut progress = Progress::new("restoring");
        let mut report = |at: restore::RestoreProgress| progress.set(at.bytes, at.bytes_total);
        let client = connect_options(self.nodes);
        // The download reports a failure.
        let end = StreamEnd::read_recent(url, &Options { timeout: Duration::ZERO, ..files::options(self.nodes) });
        let restored = restore::restore_recent_with_time(&disk(), url, file, mode, client, &mut report);
        // The disk cannot repair an earlier state.
        if let (Err(error), RestoreMode::Detached) = (&restored, mode) {
            whole::hand_over(url, error, self.nodes);
        }
        let (restored, time) = restored?;
        Ok(Commit { number: restored.lsn, time, end: end.ok().flatten(), was_there: false })
    }

    /// The commit, if an earlier restore has written exactly what this one would. It finishes that one.
    fn restored_before(&self, url: &str, file: &Path, mode: RestoreMode) -> Option<Commit> {
        let has_journal = ["-wal", "-journal"].iter().any(|suffix| Layout::of(file).sidecar(suffix).exists());
        if file.metadata().ok()?.len() == 0 || has_journal || captured::is_captured(file) {
            return None;
        }
        let scratch = scratch_directory().ok()?;
        let copy = scratch.path().join("copy.db");
        let privacy = read_privacy_and_head(url, &copy, self.nodes.cloned()).ok()?;
        let commit = self.download(url, &copy, mode).ok()?;
        // The interruption may have come before the last two steps.
        if hash(&copy)? == hash(file)? {
            privacy.keep_journal_mode(file);
        }
        privacy.keep_journal_mode(&copy);
        let is_equal = hash(&copy)? == hash(file)?;
        if is_equal && file.metadata().ok()?.uid() == ROOT {
            privacy.keep_access(file);
        }
        is_equal.then_some(commit)
    }
}

fn hash(file: &Path) -> Option<blake3::Hash> {
    Some(blake3::Hasher::new().update_reader(File::open(file).ok()?).ok()?.finalize())
}
