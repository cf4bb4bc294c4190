//! Lets a start skip the comparison of two files that nothing has touched since an orderly end.
//!
//! Their metadata shows every write, but no fault of the disk. So the source is still read once, beside the application
//! and before any of its commits is logged. Each read of the mirror is verified anyway.

use super::code::Code;
use super::context::{Context, Result};
use super::image::Image;
use super::marks::Version;
use super::os::is_on_other_mount;
use super::state::{Closed, State};
use crate::formats::meta::Checkpoint;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// A smaller database is compared in less time than a request takes.
const DATABASE_BYTES_MIN: u64 = 4 << 20;

fn observe(context: &Context, at: Checkpoint) -> Option<Closed> {
    let source = Version::at(&context.source.database).ok()??;
    let mirror = Version::at(&context.mirror.database).ok()??;
    Some(Closed { source, mirror, checksum: at.checksum })
}

/// Notes the files after an orderly end at this commit. Without the note, the next start compares them.
pub(super) fn record(context: &Context, at: Checkpoint) {
    let is_large = context.source.database.metadata().is_ok_and(|file| file.len() >= DATABASE_BYTES_MIN);
    let Some(closed) = observe(context, at).filter(|_| is_large) else { return };
    closed.source.await_next_tick();
    closed.mirror.await_next_tick();
    drop(State::update(context, |state| state.closed = state.is_source_unchanged(context).then_some(closed)));
}

/// Whether the image and the mirror, which is at this commit, are the files that were closed.
pub(super) fn is_untouched(context: &Context, state: &State, image: &Image, at: Checkpoint) -> bool {
    // No lock would keep a watched file as it is until its check, and a capture that sleeps has no thread for it.
    let can_check = image.source().is_some() && context.setup.as_ref().is_some_and(|setup| !setup.starts_asleep);
    let is_same = |closed: Closed| closed.source.identity == image.identity && Some(closed) == observe(context, at);
    can_check && image.end.is_none() && image.pages == at.pages && state.closed.is_some_and(is_same)
}

/// For a start's warning. The exact test links the file, which moves its change time, so a closed one is spared that.
pub(super) fn is_mounted_alone(context: &Context) -> bool {
    let device = |path: &Path| path.metadata().ok().map(|found| found.dev());
    let is_closed = State::load(context).is_ok_and(|state| state.closed.is_some());
    if is_closed && device(&context.source.database) == device(&context.folder) {
        return false;
    }
    is_on_other_mount(&context.source.database, &context.folder)
}

/// Reads an image that was taken to be of this commit, and fails unless it is.
pub(super) fn check(context: &Context, image: Image, at: Checkpoint) -> Result<()> {
    if image.checksum(context)? != at.checksum {
        let text = "differs from the file that was closed, so nothing of this run is replicated. The likely cause is a \
                    disk fault. Stop the application and start again: if the file is damaged, that sets it aside and \
                    restores the stream's database";
        return Err(context.error(Code::UnexplainedChange, text));
    }
    // The application's checkpoints wait for its locks.
    drop(image);
    // If this fails, the next start only checks more.
    drop(State::update(context, |state| state.unchecked = false));
    Ok(())
}
