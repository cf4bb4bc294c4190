//! A restore from a server binds its copy to the stream, for the extension. In a protected directory, such a copy is
//! wanted as one more database, so capture removes the binding unless the extension has used it.

use super::context::{Context, Result};
use crate::formats::types::LogPosition;
use crate::local::engine::file_locks::lock_process;
use crate::local::engine::open::{bytes_of, open_meta};
use crate::local::engine::{OpenError, Role};
use crate::local::log::SEGMENT_HEADER_BYTES;
use std::time::{Duration, Instant};

/// A restore still holds its lock while it syncs the file's name.
const RESTORE_END_TIMEOUT: Duration = Duration::from_secs(5);
const LOCK_POLL: Duration = Duration::from_millis(5);

/// The stream that the source was restored from, if its binding holds nothing that the file lacks.
pub(super) fn url(context: &Context) -> Option<String> {
    let (disk, source) = (&*context.disk, &context.source);
    context.root()?;
    let meta = open_meta(disk, source).ok()?.1;
    let has_empty_log = disk.list(&source.log).ok()?.len() == 1
        && bytes_of(disk, &source.segment(LogPosition(0))).ok()? == SEGMENT_HEADER_BYTES;
    // The folder also holds an unfinished restore's file, and whatever the extension has set aside.
    let has_other_data = [&source.database_new, &source.lost()].into_iter().any(|path| path.exists());
    let has_role = Role::read(disk, source).ok()? != Role::Single;
    (meta.epoch == 0 && has_empty_log && !has_other_data && !has_role).then_some(meta.binding.url)
}

/// Makes the source a plain file, if it has such a binding. Neither the file nor that stream changes.
pub(super) fn remove(context: &Context) -> Result<()> {
    let (disk, source) = (&*context.disk, &context.source);
    let deadline = Instant::now() + RESTORE_END_TIMEOUT;
    let _lock = loop {
        if url(context).is_none() {
            return Ok(());
        }
        match lock_process(disk, source) {
            Ok(lock) => break lock,
            Err(OpenError::Busy { .. }) if Instant::now() < deadline => std::thread::sleep(LOCK_POLL),
            Err(OpenError::Busy { .. }) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
    };
    // The extension may have written between the last look and the lock.
    let Some(url) = url(context) else { return Ok(()) };
    // Without `meta` the file is plain, so a crash leaves no binding that lacks its log.
    disk.remove(&source.meta)?;
    disk.sync_directory(&source.folder)?;
    std::fs::remove_dir_all(&source.folder)?;
    context
        .notice(format!("it was restored from {url} for the extension, and is now a plain database of this directory"));
    Ok(())
}
