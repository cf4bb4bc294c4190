//! What the last run on this machine has left, before anything is locked or requested.

use crate::error::Result;
use crate::files::entry::Kind;
use crate::files::local::disk::stat_of;
use crate::files::local::folder::{Folder, Record, boot};
use crate::files::local::index::Index;
use crate::files::name::Name;
use crate::tree::exclude::Exclusions;
use highwater_sqlite::capture::Options;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

pub(crate) struct Remembered {
    root: PathBuf,
    pub(super) index: Index,
}

impl Remembered {
    pub fn load(root: &Path) -> Self {
        Self { root: root.to_owned(), index: Folder::load_index(root) }
    }

    pub fn exclusions(root: &Path) -> Option<Exclusions> {
        Record::of(root).filter(|record| !record.url.is_empty()).map(|record| record.excluded)
    }

    /// `false` for a copy of a directory whose files were protected.
    pub fn is_original(root: &Path) -> bool {
        Record::of(root).is_some_and(|record| record.is_of_folder_in(root))
    }

    pub fn had_files_at(&self, url: &str) -> bool {
        Record::of(&self.root).is_some_and(|record| record.url == url)
    }

    /// Whether a copy, an unfinished start, a power loss or a missing file may keep the program from starting in an outage.
    pub fn needs_store(&self, databases: &BTreeSet<PathBuf>) -> bool {
        let Some(record) = Record::of(&self.root) else { return false };
        if record.is_outdated || !record.is_of_folder_in(&self.root) {
            return true;
        }
        if record.closed_ms.is_none() {
            return record.boot != boot();
        }
        let databases = databases.iter().filter_map(|file| Name::within(&self.root, file)).collect();
        !record.disk(&self.root).scan(&databases).is_ok_and(|scan| scan.paths.len() >= self.index.len())
    }

    /// For a start at a URL without files, so that no command takes them for protected.
    pub fn forget(root: &Path, options: &Options) -> Result<()> {
        let Some(Record { url, .. }) = Record::of(root).filter(|record| !record.url.is_empty()) else { return Ok(()) };
        log!(
            "warning: the other files of {} were protected at {url}. Add --files to protect them here",
            root.display()
        );
        let mut folder = Folder::open(root, options.timeout)?;
        folder.record.get_or_insert_default().url.clear();
        folder.save(false)
    }

    /// Whether it was no database then, and has not changed. One of a single byte must be watched, and does not count.
    pub fn is_plain_file(&self, path: &Path) -> bool {
        let stat = || stat_of(&path.symlink_metadata().ok()?).filter(|it| it.kind == Kind::File && it.stamp.bytes > 1);
        let is_unchanged = |name| stat().is_some_and(|stat| self.index.is_unchanged(&name, &stat.stamp));
        !self.index.is_empty() && Name::within(&self.root, path).is_some_and(is_unchanged)
    }
}
