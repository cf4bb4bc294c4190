//! Restores a mirror, and in the same pass the copy that becomes a missing source.

use super::copying::{self, new_source};
use crate::formats::meta::Checkpoint;
use crate::frontend::capture::context::{Context, Result};
use crate::frontend::capture::platform::os::is_on_other_mount;
use crate::local::bind::{BindError, SecondCopy};
use crate::local::engine::open::{open_meta, remove_if_exists};
use crate::remote::replicator::StreamError;
use crate::remote::replicator::connect::RemoteStream;
use crate::remote::restore::source::{Report, Source};
use crate::remote::restore::{RestoreMode, restore_from};
use crate::sys::guard::lock;
use highwater_disk::OpenMode;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::{fs, io};

const BLOCK_BYTES: u64 = 256 << 10;

/// Returns the mirror's commit.
pub(super) fn restore_mirror(
    context: &Context,
    url: &str,
    report: Report<'_>,
) -> std::result::Result<u64, StreamError> {
    let Context { disk, mirror, .. } = context;
    let remote = RemoteStream::new(url, context.client())?;
    let found = remote.find_recent()?;
    if found.as_ref().is_some_and(|found| found.head.closed) {
        return Err(StreamError::Closed { url: url.to_owned() });
    }
    let mut source = Source::open_found(&remote, found, false)?;
    discard_copy(context);
    let copy = if context.source.database.exists() { None } else { create_copy(context).ok() };
    source.second_copy.clone_from(&copy);
    let restored = restore_from(source, disk, &mirror.database, RestoreMode::Bound, context.client().nodes, report);
    if let Some(copy) = copy {
        let is_complete = restored.is_ok() && copy.finish();
        if is_complete {
            *lock(&context.restored_copy) = Some(open_meta(&**disk, mirror).map_err(BindError::Open)?.1.checkpoint);
        } else {
            drop(fs::remove_file(new_source(context)));
        }
    }
    Ok(restored?.0.lsn)
}

fn create_copy(context: &Context) -> io::Result<Arc<SecondCopy>> {
    let path = new_source(context);
    remove_if_exists(&*context.disk, &path)?;
    copying::create_like_source(context, &path)?;
    Ok(SecondCopy::new(context.disk.open(&path, OpenMode::Write)?))
}

/// Precedes the claim of a start that will replace the source, so that a machine without the space fences no other.
pub(super) fn prepare_copy(context: &Context, at: Checkpoint) -> Result<()> {
    // A file that is mounted alone is overwritten in place.
    if has_copy(context) || is_on_other_mount(&context.source.database, &context.folder) {
        return Ok(());
    }
    if context.is_source_empty() {
        copying::copy(context, &context.mirror.database, &new_source(context))?;
        *lock(&context.restored_copy) = Some(at);
        return Ok(());
    }
    // The databases of a directory free their old files one after another, and so need no room for all copies at once.
    remove_if_exists(&*context.disk, &new_source(context))?;
    context.require_space(context.mirror.database.metadata()?.len(), "for another copy")
}

pub(super) fn has_copy(context: &Context) -> bool {
    lock(&context.restored_copy).is_some()
}

/// Deletes a copy that the start has not used.
pub(super) fn discard_copy(context: &Context) {
    let unused = lock(&context.restored_copy).take();
    if unused.is_some() {
        drop(fs::remove_file(new_source(context)));
    }
}

/// A synced copy of the mirror, which is at this commit, at [`new_source`].
pub(super) fn copy_of_mirror(context: &Context, at: Checkpoint) -> Result<fs::File> {
    let path = new_source(context);
    // Only this process knows that the file there is complete.
    let restored_at = lock(&context.restored_copy).take();
    let reuse = |restored_at| {
        let copy = fs::File::options().read(true).write(true).open(&path)?;
        if restored_at != at {
            update(context, &copy)?;
        }
        io::Result::Ok(copy)
    };
    match restored_at.map(reuse) {
        Some(Ok(copy)) => Ok(copy),
        Some(Err(_)) | None => copying::copy(context, &context.mirror.database, &path),
    }
}

/// Writes the blocks that the mirror's later commits have changed. The old machine is fenced by now, so each write that
/// this saves shortens a deploy's downtime.
fn update(context: &Context, copy: &fs::File) -> io::Result<()> {
    let mirror = fs::File::open(&context.mirror.database)?;
    let total = mirror.metadata()?.len();
    copy.set_len(total)?;
    let mut wanted = vec![0; BLOCK_BYTES as usize];
    let mut found = wanted.clone();
    for offset in (0..total).step_by(BLOCK_BYTES as usize) {
        let length = (total - offset).min(BLOCK_BYTES);
        wanted.truncate(length as usize);
        found.truncate(length as usize);
        mirror.read_exact_at(&mut wanted, offset)?;
        copy.read_exact_at(&mut found, offset)?;
        if found != wanted {
            copy.write_all_at(&wanted, offset)?;
        }
        context.progress("copying", offset + length, total);
    }
    copy.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frontend::capture::Options;
    use crate::local::engine::LogPosition;

    #[test]
    fn copy_follows_a_mirror_that_has_changed_grown_or_shrunk() {
        let folder = tempfile::tempdir().unwrap();
        let context = Context::new(&folder.path().join("app.db"), Options::default());
        fs::create_dir(&context.folder).unwrap();
        let at = |lsn| Checkpoint { position: LogPosition(0), lsn, pages: 1, checksum: lsn };
        // Without a commit, the file is what a killed start has left.
        for (restored_at, bytes) in [(Some(at(1)), 300_000), (Some(at(1)), 900_000), (None, 600_000)] {
            let mut mirror = vec![1; bytes];
            mirror[270_000] = 2;
            fs::write(&context.mirror.database, &mirror).unwrap();
            fs::write(new_source(&context), vec![1; 600_000]).unwrap();
            *lock(&context.restored_copy) = restored_at;
            copy_of_mirror(&context, at(2)).unwrap();
            assert!(fs::read(new_source(&context)).unwrap() == mirror, "{bytes}");
        }
    }
}
