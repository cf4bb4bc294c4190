//! Lets a new file continue the stream of the database that had its name, while a directory is protected.
//!
//! The new contents become the stream's next commit, so the old rows stay in its history.

use crate::frontend::capture::context::{CaptureError, Context, Result};
use crate::frontend::capture::end::Remains;
use crate::frontend::capture::folder;
use crate::frontend::capture::mirror::Mirror;
use crate::frontend::capture::mirror::image::Image;
use crate::frontend::capture::mirror::own::OwnMirror;
use crate::frontend::capture::mirror::spare::Spare;
use crate::frontend::capture::mirror::state::State;
use crate::frontend::capture::platform::os::Identity;
use crate::frontend::capture::setup::Predecessor;
use crate::frontend::capture::source::{ReadError, Source};
use crate::frontend::capture::start::{rebuild, stream};
use crate::local::engine::open::{open_meta, remove_if_exists};
use crate::remote::replicator::StreamError;
use crate::remote::replicator::machine::gap::Gap;
use crate::remote::restore::source::READ_BYTES;
use crate::sys::guard::lock;
use highwater_client::code::Code;
use std::os::unix::fs::MetadataExt as _;
use std::time::{Duration, Instant};

const TURN_POLL: Duration = Duration::from_millis(20);

/// Takes the capture folder from the captures that are still ending in it, and notes those of this name as awaited.
/// Returns whether the folder has come from another name together with the file, which then has all its commits.
pub(crate) fn take_folder(context: &Context) -> bool {
    let ends = context.setup.as_ref().map(|setup| lock(&setup.ends).clone()).unwrap_or_default();
    let (file, folder) = (context.file_in_place(), Identity::at(&context.folder));
    let mut has_come_with_file = false;
    for end in ends {
        if end.name == context.member_path() {
            end.cede_folder();
            lock(&context.awaited_ends).push(end);
        } else if folder.is_some() && end.folder == folder {
            end.cede_folder();
            has_come_with_file |= file.is_some() && end.file == file;
        }
    }
    has_come_with_file
}

/// Waits until the earlier captures of this name have sent their last commits. Returns their mirror if it can go on, and
/// otherwise takes it away. An append of theirs that followed a download would look like another machine's.
pub(crate) fn await_ends(context: &Context, source: &Source) -> Result<Option<Spare>> {
    let ends = lock(&context.awaited_ends).clone();
    let mut recorded = Vec::new();
    for end in &ends {
        while end.outcome.wait(TURN_POLL).is_none() {
            if source.ending().is_some() {
                return Err(context.unreadable(ReadError::Ended));
            }
            // It may log one more commit after it has left, which a start must know as the one that was replaced.
            if let Some(predecessor) = context.predecessor().filter(|it| it.checksums != recorded) {
                record(context, &predecessor, Some(source.database.id()), None)?;
                recorded = predecessor.checksums;
            }
        }
    }
    if ends.iter().any(|end| end.outcome.is(Remains::Deferred)) {
        let text =
            "is not replicated, because the database that it replaces has unsent commits; the next start sends both";
        return Err(context.error(Code::Unreachable, text));
    }
    let mut spare = Spare::take(context);
    let has_lost_spare = spare.take_if(|spare| !spare.is_intact()).map(Spare::into_mirror).is_some();
    if spare.is_none() && (has_lost_spare || !ends.is_empty()) {
        if ends.iter().all(|end| end.outcome.is(Remains::Unused)) {
            folder::remove_unused_mirror(context);
        }
        if context.mirror.folder.exists() {
            discard_mirror(context)?;
        }
    }
    for end in lock(&context.awaited_ends).drain(..) {
        end.outcome.set(Remains::Cleared);
    }
    Ok(spare)
}

/// Clears a capture folder that was left behind, or was copied or moved here with its database.
pub(crate) fn discard_mirror(context: &Context) -> Result<()> {
    if let Some(kept) = context.setup.as_ref().and_then(|setup| setup.spares.take(context.member_path())) {
        kept.engine.close();
    }
    if context.has_mirror()? {
        rebuild::retire(context, false)?.delete_if_sent(context);
    }
    match context.predecessor() {
        Some(predecessor) => record(context, &predecessor, context.file_in_place(), None),
        None => Ok(State::default().save(context)?),
    }
}

/// Removes a capture folder that was copied by hard links, and so shares its files and its lock with the original.
pub(crate) fn discard_hard_links(context: &Context) -> Result<()> {
    let is_linked = context.folder.join("lock").metadata().is_ok_and(|lock| lock.nlink() > 1);
    if is_linked && State::load(context)?.folder != Identity::at(&context.folder) {
        folder::remove(context)?;
    }
    Ok(())
}

/// Records that the file has replaced its predecessor, so that a start after a crash does not bring the old rows back.
pub(crate) fn record(
    context: &Context,
    predecessor: &Predecessor,
    file: Option<Identity>,
    condition: Option<String>,
) -> Result<()> {
    let mut state = State::following(context, file);
    state.replaces.clone_from(&predecessor.checksums);
    state.forget_mirror();
    state.condition = condition;
    // The file may have left again. A start in an outage then restores the mirror, and cannot download its mode.
    state.access = state.access.or_else(|| State::load(context).ok()?.access);
    Ok(state.save(context)?)
}

/// Continues a replacement that an earlier run has recorded, and could not log.
pub(crate) fn resume(context: &Context) {
    let state = State::load(context).unwrap_or_default();
    let is_same_file = state.source.is_some() && state.source == Identity::at(&context.source.database);
    if let Some(setup) = context.setup.as_ref()
        && is_same_file
        && !state.replaces.is_empty()
    {
        let predecessor = Predecessor { checksums: state.replaces, ..Predecessor::default() };
        lock(&setup.predecessors).entry(context.member_path().to_owned()).or_insert(predecessor);
    }
}

/// Makes a mirror of what the predecessor has left in the stream, if that is a whole commit. `own` records it until it
/// is open.
pub(crate) fn download(
    context: &mut Context,
    url: &str,
    predecessor: &Predecessor,
    own: &mut OwnMirror,
) -> Result<Option<Spare>> {
    let written = stream::find(context, url, None)?.written;
    if *own == OwnMirror::None && written.is_some() {
        remove_if_exists(&*context.disk, &context.mirror.database)?;
        match stream::download_now(context, url) {
            Err(CaptureError::Stream(StreamError::Empty { .. })) => context.abandoned.clone_from(&written),
            result => *own = OwnMirror::Made { lsn: result? },
        }
    }
    // After the download, because the claim notices only what follows that.
    if written.is_some() && has_other_writer(context, predecessor)? {
        let text = "is not replicated: another machine has taken its stream over";
        return Err(context.error(Code::Fenced, text));
    }
    if *own == OwnMirror::None {
        return Ok(None);
    }
    let spare = Spare::new(own.open(context, url)?);
    *own = OwnMirror::None;
    Ok(Some(spare))
}

fn has_other_writer(context: &Context, predecessor: &Predecessor) -> Result<bool> {
    let Some(meta) = &predecessor.meta else {
        return Ok(match context.file_guard() {
            Some(guard) => guard.is_taken_over()?,
            // The guard of the claim notices a later start on the directory.
            None if predecessor.checksums.is_empty() => false,
            None => !predecessor.checksums.contains(&open_meta(&*context.disk, &context.mirror)?.1.checkpoint.checksum),
        });
    };
    let remote = stream::remote(context, &meta.binding.url)?;
    let head = remote.find()?.map(|found| found.head).filter(|head| head.incarnation == meta.binding.incarnation);
    let Some(head) = head.filter(|head| head.next >= meta.stream_end) else { return Ok(true) };
    let mut gap = Gap::after(meta);
    while gap.next() < head.next {
        let chunk = remote.read(gap.next(), READ_BYTES, head.incarnation)?;
        // The predecessor's log is gone. Another writer shows by its claim.
        let foreign = gap.push(&chunk.body, &|_, _| Ok(true))?;
        if foreign.is_some() || chunk.body.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether another file has taken the name of the source, which has no other.
pub(crate) fn is_superseded(context: &Context, source: &Source) -> bool {
    source.database.is_deleted()
        && source.database.path_at_deletion().as_ref() == Some(&context.source.database)
        && context.file_in_place().is_some()
}

/// Waits until a predecessor that was renamed or copied is replicated under its new name, for as long as that makes
/// progress. The removal of a capture that `has_left` waits for this thread.
pub(crate) fn await_turn(context: &Context, has_left: impl Fn() -> bool) -> Result<()> {
    let (mut last_bytes, mut progressed_at) = (0, Instant::now());
    while !has_left() {
        let Some(bytes) = context.replacement_guard().and_then(|guard| guard.awaited_bytes()) else { return Ok(()) };
        if bytes != last_bytes {
            last_bytes = bytes;
            progressed_at = Instant::now();
        } else if progressed_at.elapsed() >= context.options.timeout {
            let text = "is replicated after the new databases, which may have the rows that it replaces";
            return Err(context.error(Code::Unreachable, text));
        }
        std::thread::sleep(TURN_POLL);
    }
    Err(context.unreadable(ReadError::Ended))
}

/// Logs the image as the next commit of its predecessor's mirror.
pub(crate) fn replace(context: &Context, mirror: &Mirror, image: &Image) -> Result<()> {
    let difference = image.difference()?;
    mirror.require_structure(image, image.references(context)?.as_ref())?;
    mirror.engine.leave_standby();
    mirror.log_replacement(image, difference).map_err(|failed| mirror.error(failed))?;
    mirror.engine.sync_log()?;
    let mut state = State::following(context, Some(image.identity()));
    // Until it is sent, a start must not take it for a commit of the database that it replaces.
    state.replacement = Some(mirror.engine.last_lsn());
    Ok(state.save(context)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frontend::capture::context::Options;

    #[test]
    fn record_of_a_successor_that_has_left_again_keeps_the_mode() {
        let folder = tempfile::tempdir().unwrap();
        let context = Context::new(&folder.path().join("app.db"), Options::default());
        let _lock = context.lock().unwrap();
        std::fs::write(&context.source.database, "").unwrap();
        let predecessor = Predecessor { checksums: vec![1], has_moved: true, ..Predecessor::default() };
        record(&context, &predecessor, context.file_in_place(), None).unwrap();
        let access = State::load(&context).unwrap().access.expect("the file has a mode");
        std::fs::remove_file(&context.source.database).unwrap();
        record(&context, &predecessor, None, None).unwrap();
        assert_eq!(State::load(&context).unwrap().access, Some(access));
    }
}
