//! Copies a database to a file that has the source's owner and mode.

use crate::frontend::capture::context::{Context, Result};
use crate::local::engine::open::remove_if_exists;
use crate::sys::permissions;
use std::io::Read as _;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Bytes between two reports of progress.
const COPY_BYTES: u64 = 64 << 20;

/// Copies a closed database to a new, synced file, with the owner and mode of the source.
pub(in crate::frontend::capture) fn copy(context: &Context, from: &Path, to: &Path) -> Result<fs::File> {
    remove_if_exists(&*context.disk, to)?;
    let from = fs::File::open(from)?;
    context.require_space(from.metadata()?.len(), "for another copy")?;
    let target = create_like_source(context, to)?;
    if let Err(error) = copy_rest(context, &from, &target) {
        drop(fs::remove_file(to));
        return Err(error.into());
    }
    Ok(target)
}

/// Creates a file with the owner and mode of the source.
pub(super) fn create_like_source(context: &Context, path: &Path) -> io::Result<fs::File> {
    let target = fs::File::options().read(true).write(true).create_new(true).open(path)?;
    if let Ok(source) = context.source.database.metadata() {
        permissions::inherit(&target, &source)?;
    } else {
        // Only root can. An application that runs as another user usually owns its directory.
        let parent = context.source.parent().metadata()?;
        drop(fchown(&target, Some(parent.uid()), Some(parent.gid())));
    }
    Ok(target)
}

/// Where the next source is written.
pub(super) fn new_source(context: &Context) -> PathBuf {
    context.folder.join("source.new")
}

/// Copies from each file's position on, and syncs.
pub(super) fn copy_rest(context: &Context, from: &fs::File, mut to: &fs::File) -> io::Result<()> {
    let total = from.metadata()?.len();
    for done in (0..total).step_by(COPY_BYTES as usize) {
        io::copy(&mut from.take(COPY_BYTES), &mut to)?;
        context.progress("copying", total.min(done + COPY_BYTES), total);
    }
    to.sync_all()
}
