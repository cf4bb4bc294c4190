//! Empties the `-wal` of a followed database that has no connection, as SQLite's last close would have. The file alone
//! then has every commit, so it can be copied, renamed or replaced.

use super::image::Image;
use super::lock_thread;
use super::processes;
use super::queue::Shared;
use super::source::Source;
use crate::sys::guard::lock;
use std::io;
use std::sync::Arc;

/// A new connection waits meanwhile, and gives up after ten seconds.
const BYTES_MAX: u64 = 32 << 20;

/// Whether the `-wal` has frames, no connection, and few enough to copy.
pub(super) fn is_due(source: &Source) -> io::Result<bool> {
    if source.wal.length()? == 0 || source.has_connections()? {
        return Ok(false);
    }
    let index = source.index()?;
    let frames = if index.is_built { u64::from(index.frames().saturating_sub(index.backfilled)) } else { u64::MAX };
    let bytes = frames.saturating_mul(source.page_size.into()).min(source.wal.length()?);
    // A process that has read its own files, as for an archive, has lost its locks and still uses the `-wal`.
    Ok(bytes <= BYTES_MAX && source.may_delete_wal()? && !processes::is_open(&source.paths[1]))
}

/// The worker calls this during maintenance, so no frame is being logged.
pub(super) fn empty_idle_wal(shared: &Arc<Shared>, source: &Arc<Source>) -> io::Result<()> {
    let index = source.index()?;
    if !is_due(source)? {
        return Ok(());
    }
    // The slow syncs precede the lock.
    source.wal.sync_data()?;
    source.database.sync_data()?;
    // No poll may see the files half changed.
    let mut queue = lock(&shared.queue);
    let Some(_alone) = source.try_detach_others()? else { return Ok(()) };
    // Tested under the lock, which keeps further commits out. Only frames that the mirror has may go.
    let is_logged = queue.has_logged_everything();
    if !is_logged || source.index()?.end != index.end {
        return Ok(());
    }
    // The lock protocol starts again as it does after a comparison: with both locks, and nothing to copy.
    let followed = source.empty_wal().and_then(|()| lock_thread::attach(shared, &mut queue, Image::take(source)?));
    if let Err(error) = followed {
        queue.fail(error);
    }
    Ok(())
}
