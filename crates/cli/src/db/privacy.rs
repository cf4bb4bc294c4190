//! Keeps a restored database as private as its original, with its owner, and in its journal mode.

use crate::exit;
use anyhow::Result;
use highwater_client::Nodes;
use highwater_sqlite::capture::{Options, Original};
use rustix::fs::{Mode, RawMode};
use rustix::process::umask;
use std::path::Path;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(20);

/// Narrows this process's umask until it is dropped, so that unfinished files are private too.
pub(super) struct Privacy {
    before: Mode,
    original: Original,
    /// An empty file passes its own owner and mode on.
    has_placeholder: bool,
}

impl Privacy {
    /// For a copy at `file` of the database at `url`.
    pub fn of_original(url: &str, file: &Path, nodes: Option<Nodes>) -> Result<Self> {
        // Nothing is created then.
        if file.metadata().is_ok_and(|file| file.len() > 0) {
            return Ok(Self::like(Original::default(), file));
        }
        let options = Options { nodes, timeout: TIMEOUT, ..Options::default() };
        let original = Original::fetch(url, &options).map_err(exit::of)?;
        Ok(Self::like(original, file))
    }

    fn like(original: Original, file: &Path) -> Self {
        let bits = original.umask(file.parent().unwrap_or(file));
        let before = umask(Mode::RWXG | Mode::RWXO);
        umask(before | Mode::from_raw_mode(bits as RawMode));
        Self { before, original, has_placeholder: file.exists() }
    }

    /// The program could not write to a copy that is root's, or whose mode the umask has narrowed.
    pub fn keep_access(&self, file: &Path) {
        if !self.has_placeholder
            && let Err(error) = self.original.restore_access(file)
        {
            eprintln!("highwater: warning: {} does not get its owner and mode back: {error}", file.display());
        }
    }

    /// Runs `create_folders` under the user's own umask. The folder of `file` may then give it another group.
    pub fn after(mut self, create_folders: impl FnOnce(&Original) -> Result<()>, file: &Path) -> Result<Self> {
        let original = std::mem::take(&mut self.original);
        drop(self);
        create_folders(&original)?;
        Ok(Self::like(original, file))
    }

    /// Gives a plain copy the journal mode of the captured file. The copy is whole without that.
    pub fn keep_journal_mode(&self, file: &Path) {
        if let Err(error) = self.original.restore_journal_mode(file) {
            eprintln!("highwater: warning: {} is in WAL mode, whatever its original had: {error}", file.display());
        }
    }
}

impl Drop for Privacy {
    fn drop(&mut self) {
        umask(self.before);
    }
}
