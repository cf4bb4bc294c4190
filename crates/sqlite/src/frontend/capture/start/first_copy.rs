//! Lets the program start before a large database is copied for its first upload.
//!
//! The stream is empty, so there is no writer to fence and no commit to compare. The worker makes the copy as it does for
//! a database that appears during the run, and the gate holds responses until that is replicated.

use super::rebuild::require_upload_space;
use crate::formats::first_page::is_in_wal_mode;
use crate::frontend::capture::context::{Context, Options, Result};
use crate::frontend::capture::source::Source;
use crate::local::bind::BoundStream;
use crate::remote::replicator::connect::RemoteStream;
use highwater_base::Offset;
use highwater_disk::{File, OpenMode};
use std::path::Path;
use std::sync::Arc;

/// A smaller database is copied in the time of a few requests.
const DATABASE_BYTES_MIN: u64 = 16 << 20;
/// In the capture directory's `lock`.
const COPYING_BYTE: u64 = 1;

/// The part of a start that is left to the worker.
pub(crate) struct FirstCopy {
    pub source: Arc<Source>,
    /// It exists and has no commit, so the copy needs no request.
    pub stream: BoundStream,
    /// Makes other commands wait for the mirror.
    _lock: Arc<dyn File>,
}

impl FirstCopy {
    /// Finds whatever would refuse the upload. `None` if the start must make the copy itself.
    pub(super) fn prepare(context: &Context, url: &str, source: &Arc<Source>) -> Result<Option<Self>> {
        // A capture that sleeps has no thread, and an adoption counts as stored by the commits of its start.
        let has_worker = context.setup.as_ref().is_some_and(|setup| !setup.starts_asleep);
        if !has_worker || context.options.adopt {
            return Ok(None);
        }
        let view = source.view().map_err(|error| context.unreadable(error))?;
        let is_large = u64::from(view.pages) * u64::from(view.page_size) >= DATABASE_BYTES_MIN;
        // In the other journal modes, a copy beside a busy program may have to pause it, or never end.
        if !is_large || view.defect.is_some() || !is_in_wal_mode(&view.header) {
            return Ok(None);
        }
        require_upload_space(context, &view)?;
        let Some(stream) = find_empty_stream(context, url)? else { return Ok(None) };
        let lock = context.disk.open(&context.lock_path(), OpenMode::Write)?;
        let is_locked = lock.try_lock_range(COPYING_BYTE, 1)?;
        Ok(is_locked.then(|| Self { source: source.clone(), stream, _lock: lock }))
    }
}

/// Creates the stream if it is missing. `None` if it is closed, or another machine has just written to it.
fn find_empty_stream(context: &Context, url: &str) -> Result<Option<BoundStream>> {
    if context.abandoned.is_some() {
        return Ok(context.abandoned.clone());
    }
    let remote = RemoteStream::new(url, context.client())?;
    let found = remote.find_or_create()?;
    let is_empty = !found.head.closed && !remote.holds_database(&found.head)?;
    Ok(is_empty.then(|| remote.bound(&found, Offset(0))))
}

/// Whether a running capture has started its program on `file`, and has no mirror of it yet.
#[must_use]
pub fn is_being_copied(file: &Path) -> bool {
    let context = Context::new(file, Options::default());
    let lock = context.disk.open(&context.lock_path(), OpenMode::Read);
    lock.and_then(|lock| lock.is_range_locked(COPYING_BYTE, 1)).unwrap_or(false)
}
