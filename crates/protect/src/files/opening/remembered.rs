//! What the last run on this machine has left, before anything is locked or requested.

use crate::error::Result;
use crate::files::PathKind;
use crate::files::entry::Kind;
use crate::files::local::disk::stat_of;
use crate::files::local::folder::{Folder, Record, boot};
use crate::files::local::index::Index;
use crate::files::name::Name;
use crate::tree::exclude::Exclusions;
use highwater_sqlite::capture::Options;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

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

    pub fn had_files_at(&self, url: &str) -> bool {
        Record::of(&self.root).is_some_and(|record| record.url == url)
    }

    /// The paths here, besides these databases, that the last run may have stored at `url`. `None` if one cannot be read.
    pub fn stored_paths(root: &Path, url: &str, databases: &BTreeSet<PathBuf>) -> Option<Vec<(PathBuf, PathKind)>> {
        let Some(record) = Record::of(root).filter(|record| record.url == url.trim_end_matches('/')) else {
            return Some(Vec::new());
        };
        let databases = databases.iter().filter_map(|file| Name::within(root, file)).collect();
        let scan = record.disk(root).scan(&databases).ok().filter(|scan| scan.unreadable.is_empty())?;
        // Every file of a copy is younger than the run.
        let closed_at = record.closed_ms.filter(|_| record.is_of_folder_in(root));
        let is_later = |path: &Path| {
            let created = root.join(path).symlink_metadata().and_then(|found| found.created()).ok();
            created.zip(closed_at).is_some_and(|(created, at_ms)| created > UNIX_EPOCH + Duration::from_millis(at_ms))
        };
        let paths = scan.paths.iter().map(|(name, stat)| (name.path().to_owned(), PathKind::of(stat.kind)));
        Some(paths.filter(|(path, _)| !is_later(path)).collect())
    }

    /// Whether a copy, a power loss or a missing file may keep the program from starting in an outage.
    pub fn needs_store(&self, databases: &BTreeSet<PathBuf>) -> bool {
        let Some(record) = Record::of(&self.root) else { return false };
        if !record.is_of_folder_in(&self.root) {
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
