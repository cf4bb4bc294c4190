//! Sets the window of a directory's files from outside its run.

use super::Stored;
use crate::error::Error;
use crate::files::catalog::{Change, Cut};
use crate::files::local::folder::{Folder, Request, Status, request_retention};
use crate::files::local::plan::{LastRun, origin};
use crate::files::local::position::Position;
use crate::files::store::writer::Writer;
use crate::files::system::now_ms;
use highwater_sqlite::capture::{Options, Retention};
use std::path::{Path, PathBuf};

/// Sets the window for the directory that wrote last, and fences nothing. If `protect` is running there, it returns
/// a file that this deletes once it has stored the window.
/// # Errors
/// Another machine has started since, or the store fails.
pub fn set_retention_in(root: &Path, window: Retention, options: &Options) -> Result<Option<PathBuf>, Error> {
    let status = Status::of(root).unwrap_or_default();
    if status.running {
        request_retention(root, window)?;
        return Ok(Some(Request::Retention.file(root)));
    }
    let mut folder = Folder::open(root, options.timeout)?;
    // Opening has removed the last run's status, whose counts and losses still hold.
    folder.publish(status.clone());
    let not_last = || {
        let advice = "Run this where `protect` is running, or start that with --retention";
        Error::Other(format!("{} is not known to be the directory that wrote last. {advice}", root.display()))
    };
    let stored = Stored::open(&status.url, options)?.ok_or_else(not_last)?;
    if stored.catalog.retention_ms == window.0 {
        return Ok(None);
    }
    let mounts = folder.record.as_ref().map(|record| record.mounts.clone()).unwrap_or_default();
    // A copy or a snapshot of a running directory must not fence its original.
    let has_ended = |last: &LastRun| last.is_same_folder && (last.is_same_boot || last.closed_ms.is_some());
    let last = folder.last_run(stored.store.incarnation.get(), &mounts).filter(has_ended);
    if !origin(&stored.catalog, last.as_ref()).wrote_last() {
        return Err(not_last());
    }
    // With the ID of its last run, the directory stays the one that wrote last.
    let claim = stored.catalog.claim;
    let writer = Writer::claim(stored.store.clone(), claim.writer, claim, stored.offset)?;
    let cut = stored.retention_cut(window);
    let synced_ms = folder.position().synced_ms;
    folder.begin_cut(&cut, writer.end());
    // The cut stores no file, so the next start still needs to know which ones were synced.
    folder.set_position(Position { synced_ms, ..folder.position() });
    writer.append(&[cut])?;
    Ok(None)
}

impl Stored {
    /// It has the time of the last cut, because nothing is known of the directory since then.
    pub(super) fn retention_cut(&self, window: Retention) -> Cut {
        Cut { stored_ms: now_ms(), ..Cut::at(self.catalog.time_ms, vec![Change::Retention(window.0)]) }
    }
}
