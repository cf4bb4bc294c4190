//! Restores the databases of a directory, each as a plain file.

use super::database::{is_empty_and_open, read_privacy_and_head};
use crate::db::local::{connect_options, disk};
use crate::db::remote::scratch_directory;
use crate::db::{captured, whole};
use crate::exit;
use crate::output::Progress;
use anyhow::{Context as _, Result};
use highwater_client::Nodes;
use highwater_client::code::Code;
use highwater_sqlite::capture::DirectoryAccess;
use highwater_sqlite::engine::Layout;
use highwater_sqlite::restore::{self, RestoreMode};
use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

pub(super) struct Members<'a> {
    /// The absolute path of the target.
    root: PathBuf,
    nodes: Option<&'a Nodes>,
    /// The folders that this restore creates, once their mode and owner are known.
    new_folders: BTreeMap<PathBuf, Option<DirectoryAccess>>,
}

impl<'a> Members<'a> {
    /// `access` is what was recorded for the target itself.
    pub fn new(root: &Path, access: Option<DirectoryAccess>, nodes: Option<&'a Nodes>) -> Result<Self> {
        let root = std::path::absolute(root)?;
        let new_folders = BTreeMap::from_iter((!root.exists()).then(|| (root.clone(), access)));
        Ok(Self { root, nodes, new_folders })
    }

    /// Returns the commit that the absolute path `file` then holds.
    pub fn restore(&mut self, url: &str, file: &Path, mode: RestoreMode) -> Result<u64> {
        if is_empty_and_open(file) {
            return Err(exit::coded(Code::InUse, format!("{} is open in a program; stop that first", file.display())));
        }
        if let Some(commit) = self.restored_before(url, file, mode) {
            return Ok(commit);
        }
        let folders = Vec::from_iter(file.ancestors().skip(1).take_while(|folder| folder.starts_with(&self.root)));
        for folder in folders.iter().filter(|folder| !folder.exists()) {
            self.new_folders.entry(folder.to_path_buf()).or_default();
        }
        let parent = file.parent().unwrap_or(&self.root);
        std::fs::create_dir_all(parent).with_context(|| format!("cannot create {}", parent.display()))?;
        let privacy = read_privacy_and_head(url, file, self.nodes.cloned())?;
        let commit = self.download(url, file, mode)?;
        privacy.keep_journal_mode(file);
        privacy.keep_owner(file);
        for (folder, access) in folders.into_iter().zip(privacy.folders()) {
            self.new_folders.entry(folder.to_owned()).and_modify(|known| *known = known.or(Some(access)));
        }
        Ok(commit)
    }

    fn download(&self, url: &str, file: &Path, mode: RestoreMode) -> Result<u64> {
        let mut progress = Progress::new("restoring");
        let mut report = |at: restore::RestoreProgress| progress.set(at.bytes, at.bytes_total);
        let restored = restore::restore_recent(&disk(), url, file, mode, connect_options(self.nodes), &mut report);
        // The disk cannot repair an earlier state.
        if let (Err(error), RestoreMode::Detached) = (&restored, mode) {
            whole::hand_over(url, error, self.nodes);
        }
        Ok(restored?.lsn)
    }

    /// The commit, if the file is exactly what this restore would write, as after an interrupted one.
    fn restored_before(&self, url: &str, file: &Path, mode: RestoreMode) -> Option<u64> {
        let has_journal = ["-wal", "-journal"].iter().any(|suffix| Layout::of(file).sidecar(suffix).exists());
        if file.metadata().ok()?.len() == 0 || has_journal || captured::is_captured(file) {
            return None;
        }
        let scratch = scratch_directory().ok()?;
        let copy = scratch.path().join("copy.db");
        let privacy = read_privacy_and_head(url, &copy, self.nodes.cloned()).ok()?;
        let commit = self.download(url, &copy, mode).ok()?;
        privacy.keep_journal_mode(&copy);
        (hash(&copy)? == hash(file)?).then_some(commit)
    }

    /// Comes last and from the leaves up, so that root writes nothing in a folder that it has given away.
    pub fn finish(self) {
        // Any other user can only keep the target private. The files' own restore has set the modes below it.
        let is_wanted = |folder: &Path| rustix::process::geteuid().is_root() || folder == self.root;
        for (folder, access) in self.new_folders.iter().rev().filter(|(folder, _)| is_wanted(folder)) {
            // It sets the mode even if it cannot set the owner.
            drop(access.map(|access| access.apply(folder)));
        }
    }
}

fn hash(file: &Path) -> Option<blake3::Hash> {
    Some(blake3::Hasher::new().update_reader(File::open(file).ok()?).ok()?.finalize())
}
