//! Lets a start skip the comparison of two files that nothing has touched since an orderly end.
//!
//! Their metadata shows every write, but no fault of the disk. So the source is still read once, beside the application
//! and before any of its commits is logged. Each read of the mirror is verified anyway.

use super::context::{Context, Result};
use super::mirror::image::Image;
use super::mirror::stage::mark_as_wal;
use super::mirror::state::{Closed, State};
use super::platform::os::{Version, is_on_other_mount};
use super::source::{Changes, View};
use crate::formats::meta::Checkpoint;
use crate::formats::record::lock_page;
use crate::local::engine::Engine;
use highwater_client::code::Code;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// A smaller database is compared in less time than a request takes.
const DATABASE_BYTES_MIN: u64 = 4 << 20;
const BLOCK_BYTES: usize = 1 << 20;

fn observe(context: &Context, at: Checkpoint) -> Option<Closed> {
    let source = Version::at(&context.source.database).ok()??;
    let mirror = Version::at(&context.mirror.database).ok()??;
    Some(Closed { source, mirror, checksum: at.checksum })
}

/// Notes the files after an orderly end at this commit. Without the note, the next start compares them.
pub(super) fn record(context: &Context, at: Checkpoint) {
    let is_large = context.source.database.metadata().is_ok_and(|file| file.len() >= DATABASE_BYTES_MIN);
    if !is_large {
        return;
    }
    let Some(closed) = observe(context, at) else { return };
    closed.source.await_next_tick();
    closed.mirror.await_next_tick();
    drop(State::update(context, |state| state.closed = state.is_source_unchanged(context).then_some(closed)));
}

/// Whether the source and the mirror, which is at this commit, are the files that were closed.
pub(super) fn is_untouched(context: &Context, state: &State, view: &View, at: Checkpoint) -> bool {
    // A capture that sleeps has no thread for the check.
    let can_check = context.setup.as_ref().is_some_and(|setup| !setup.starts_asleep);
    let is_same = |closed: Closed| closed.source.identity == view.database.id() && Some(closed) == observe(context, at);
    can_check && view.pages == at.pages && state.closed.is_some_and(is_same)
}

/// For a start's warning. The exact test links the file, which moves its change time. So a closed one is spared that, and
/// so is a replacement, whose change time orders its upload.
pub(super) fn is_mounted_alone(context: &Context) -> bool {
    let device = |path: &Path| path.metadata().ok().map(|found| found.dev());
    let needs_time = |state: State| state.closed.is_some() || state.replacement.is_some() || !state.replaces.is_empty();
    if State::load(context).is_ok_and(needs_time) && device(&context.source.database) == device(&context.folder) {
        return false;
    }
    is_on_other_mount(&context.source.database, &context.folder)
}

/// Reads an image that was taken to equal the mirror, and fails unless the program's `changes` explain each difference.
pub(super) fn check(
    context: &Context,
    image: &Image,
    mirror: &Engine,
    changes: impl FnOnce() -> Changes,
) -> Result<()> {
    let page_bytes = image.page_size as usize;
    let mut block = vec![0; BLOCK_BYTES];
    let mut differing = Vec::new();
    for first in (1..=image.pages).step_by(BLOCK_BYTES / page_bytes) {
        image.snapshot.view.read(first, &mut block)?;
        if first == 1 {
            mark_as_wal(&mut block);
        }
        for (page, number) in block.chunks(page_bytes).zip(first..=image.pages) {
            if number != lock_page(image.page_size) && !mirror.matches_stored_page(number, page)? {
                differing.push(number);
            }
        }
    }
    let changes = changes();
    if differing.iter().any(|page| !changes.names(*page)) {
        // Missed commits explain that too. Their comparison checks the structure, and so does the next start.
        if changes.needs_scan() {
            return Ok(());
        }
        let text = "differs from the file that was closed, so nothing of this run is replicated. The likely cause is a \
                    disk fault. Stop the application and start again: if the file is damaged, that sets it aside and \
                    restores the stream's database";
        return Err(context.error(Code::UnexplainedChange, text));
    }
    // If this fails, the next start only checks more.
    drop(State::update(context, |state| state.unchecked = false));
    Ok(())
}
