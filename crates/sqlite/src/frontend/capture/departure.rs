//! What is left of a database whose file was renamed or deleted.

use super::context::{CaptureError, Context, Options};
use super::mirror::Mirror;
use super::mirror::state::State;
use super::mirror::turn::UnsentReplacement;
use super::moved_file::MovedFile;
use super::platform::os::Identity;
use super::run::handle::Capture;
use super::run::succession;
use super::setup::{Predecessor, Setup};
use super::start::reconcile::{self, Plan};
use super::start::{install, rebuild};
use super::stream_end::StreamEnd;
use super::{advice, mirror, recovery};
use crate::formats::meta::Meta;
use crate::local::engine::open::open_meta;
use crate::sys::guard::lock;
use highwater_client::code::Code;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A database whose capture has ended, because its file has left its name.
#[derive(Debug, Clone)]
pub struct Departure {
    fate: Fate,
    /// The file that has moved, which shows whether it has been replaced since.
    moved: Option<Arc<MovedFile>>,
    /// The end of the stream of its old name.
    pub end: StreamEnd,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Fate {
    /// The file exists somewhere.
    Moved(Identity),
    /// It was renamed to this path, and has been replaced or deleted there.
    Superseded(PathBuf),
    Deleted,
}

impl Departure {
    /// The file may have been replaced under its new name before it was replicated there.
    fn current_fate(&self) -> Fate {
        let deleted = self.moved.as_ref().map(|moved| moved.database()).filter(|file| file.is_deleted());
        deleted.and_then(|file| file.path_at_deletion()).map_or_else(|| self.fate.clone(), Fate::Superseded)
    }

    /// For a file whose rename an earlier run has seen. `None` if it is missing.
    #[must_use]
    pub fn to(file: &Path, end: StreamEnd) -> Option<Self> {
        Some(Self { fate: Fate::Moved(Identity::at(file)?), moved: None, end })
    }

    /// Whether this path has the file now, or was the last to have it.
    #[must_use]
    pub fn leads_to(&self, file: &Path) -> bool {
        let has_file = match &self.current_fate() {
            Fate::Moved(moved) => Identity::at(file) == Some(*moved),
            Fate::Superseded(path) => path == file,
            Fate::Deleted => false,
        };
        has_file && self.moved.as_ref().is_none_or(|moved| moved.look_for_log())
    }

    /// Whether the file may have been renamed. Without a log that it needs, it counts as deleted.
    #[must_use]
    pub fn may_be_rename(&self) -> bool {
        self.may_become_rename() && self.moved.as_ref().is_none_or(|moved| moved.look_for_log())
    }

    /// Whether such a log has been apart from it. The new name may then be replicated before that log has come.
    #[must_use]
    pub fn has_late_log(&self) -> bool {
        self.moved.as_ref().is_some_and(|moved| moved.was_apart())
    }

    /// Like [`Self::may_be_rename`], and also if that log may still follow the file.
    #[must_use]
    pub fn may_become_rename(&self) -> bool {
        self.fate != Fate::Deleted
    }
}

/// Discards the mirror beside `file`, which was moved or copied there from another name. Unsent commits stay in `lost/`.
/// # Errors
/// The capture directory is in use, or cannot be changed.
pub fn discard_moved_mirror(file: &Path, options: Options) -> Result<(), CaptureError> {
    let context = Context::new(file, options);
    succession::discard_hard_links(&context)?;
    let _lock = context.lock()?;
    // The file does not continue whatever the stream of its new name holds.
    State::update(&context, |state| state.overwritten = true)?;
    if context.has_mirror()? {
        rebuild::retire(&context, false)?.delete_if_sent(&context);
    }
    Ok(())
}

/// Deletes a database that an old volume still has under the name which it has left at `end`. Returns `false`, and keeps
/// the file, if it is a copy, is in use or may have anything that its stream lacks.
/// # Errors
/// The file or its mirror cannot be read or deleted.
pub fn delete_outdated(file: &Path, end: StreamEnd, options: Options) -> Result<bool, CaptureError> {
    let context = Context::new(file, options.clone());
    // An operator who has put a copy there wants the name back.
    let is_original = State::load(&context)?.source == context.file_in_place();
    if is_original { delete_outdated_copy(file, end, options) } else { Ok(false) }
}

/// The same for a file that was copied together with its whole directory.
/// # Errors
/// As [`delete_outdated`].
pub fn delete_outdated_copy(file: &Path, end: StreamEnd, options: Options) -> Result<bool, CaptureError> {
    let context = Context::new(file, options);
    let _lock = context.lock()?;
    let meta = mirror::recover(&context)?;
    if !is_sent_up_to(&meta, end) || context.options.adopt {
        return Ok(false);
    }
    let Plan::Continue(image, difference) = reconcile::plan_offline(&context, &meta)? else { return Ok(false) };
    if !difference.pages.is_empty() || image.source.database.has_writer() {
        return Ok(false);
    }
    let is_closed = recovery::recover(&context, &image.source)?;
    if is_closed {
        context.disk.remove(&context.source.database)?;
        let restore = advice::restore(&meta.binding.url, meta.acknowledged_lsn);
        context.notice(format!(
            "it has been renamed since this disk was last used, and is removed; {restore} restores it"
        ));
    }
    Ok(is_closed)
}

/// Moves `file` to `lost/` if a rollback has taken its database away at `end`. Returns `false` otherwise, or if it is in use.
/// # Errors
/// The file or its mirror cannot be moved.
pub fn set_aside_after_rollback(file: &Path, end: StreamEnd, options: Options) -> Result<bool, CaptureError> {
    if !end.by_rollback || options.adopt {
        return Ok(false);
    }
    let context = Context::new(file, options);
    let _lock = context.lock()?;
    let meta = mirror::recover(&context)?;
    // A plan to replace the file has recovered it already.
    if let Plan::Continue(image, _) = reconcile::plan_offline(&context, &meta)?
        && (image.source.database.has_writer() || !recovery::recover(&context, &image.source)?)
    {
        return Ok(false);
    }
    let kept = install::keep_source(&context, &meta, Code::Fenced, file)?;
    rebuild::retire(&context, false)?.delete_if_sent(&context);
    context.notice(format!(
        "a rollback has gone back to a time without it, so it is kept in {} with its unsent changes",
        kept.display()
    ));
    Ok(true)
}

/// Whether `file` is missing, and its mirror has nothing beyond `end`, at which the database has left that name.
#[must_use]
pub fn has_only_outdated_mirror(file: &Path, end: StreamEnd, options: Options) -> bool {
    let context = Context::new(file, options);
    if file.exists() || !context.has_mirror().unwrap_or(false) {
        return false;
    }
    let Ok(_lock) = context.lock() else { return false };
    mirror::recover(&context).is_ok_and(|meta| is_sent_up_to(&meta, end))
}

fn is_sent_up_to(meta: &Meta, end: StreamEnd) -> bool {
    // A mirror that has never claimed may be that of a file which has taken the name since.
    meta.epoch > 0
        && meta.acknowledged_lsn == meta.checkpoint.lsn
        && end.covers(&StreamEnd::of(meta, meta.checkpoint.checksum))
}

/// Whether an earlier run has seen `file` take a database's name, and has not logged it.
#[must_use]
pub fn is_unlogged_successor(file: &Path) -> bool {
    let context = Context::new(file, Options::default());
    State::load(&context).is_ok_and(|state| !state.replaces.is_empty() && state.source == context.file_in_place())
}

/// The same, and also if a start has logged that replacement, and its stream is not known to have it.
#[must_use]
pub fn is_unsent_successor(file: &Path) -> bool {
    has_unsent_replacement(&Context::new(file, Options::default())) || is_unlogged_successor(file)
}

fn has_unsent_replacement(context: &Context) -> bool {
    let is_unsent =
        |commit| open_meta(&*context.disk, &context.mirror).is_ok_and(|(_, meta)| meta.acknowledged_lsn < commit);
    State::load(context).is_ok_and(|state| state.replacement.is_some_and(is_unsent))
}

/// Like [`is_unlogged_successor`], if `file` is not the one that was seen, as in a copy of its folder. A start does not trust it.
#[must_use]
pub fn is_copied_successor(file: &Path) -> bool {
    let context = Context::new(file, Options::default());
    let is_other = |state: State| state.source.is_some() && state.source != context.file_in_place();
    State::load(&context).is_ok_and(|state| !state.replaces.is_empty() && is_other(state))
}

/// Makes the next start set `file` aside, although an earlier run has seen it take a database's name.
/// # Errors
/// The capture directory is in use, or cannot be changed.
pub fn abandon_successor(file: &Path, options: Options) -> Result<(), CaptureError> {
    let context = Context::new(file, options);
    let _lock = context.lock()?;
    // First, or a start after a crash would send the replacement like any other commit.
    if has_unsent_replacement(&context) {
        rebuild::retire(&context, false)?.delete_if_sent(&context);
    }
    State::update(&context, |state| {
        state.overwritten = true;
        state.replaces.clear();
        state.replacement = None;
    })
}

/// Whether `file` is missing, and its mirror is only what a start has downloaded before it ended.
#[must_use]
pub fn is_only_downloaded(file: &Path) -> bool {
    let context = Context::new(file, Options::default());
    context.file_in_place().is_none()
        && State::load(&context).is_ok_and(|state| state.source.is_none() && state.is_mirror_new())
        && open_meta(&*context.disk, &context.mirror)
            .is_ok_and(|(_, meta)| meta.epoch == 0 && meta.acknowledged_lsn > 0)
}

/// Whether the last capture of `file` was killed, and has run in this very folder rather than in a copy.
#[must_use]
pub fn was_killed_in_place(file: &Path) -> bool {
    let context = Context::new(file, Options::default());
    State::load(&context)
        .is_ok_and(|state| state.open_in_boot.is_some() && state.folder == Identity::at(&context.folder))
}

/// Tells a start that `file` has taken the name of the database which left its stream at `end`. A file that is known to
/// have replaced it keeps that record.
/// # Errors
/// The capture directory is in use, or cannot be created.
pub fn record_reused_name(file: &Path, end: StreamEnd, options: Options) -> Result<(), CaptureError> {
    let context = Context::new(file, options);
    let _lock = context.lock()?;
    State::update(&context, |state| {
        if state.replaces.is_empty() {
            state.source = None;
            state.replaces.push(end.checksum);
        }
    })
}

impl Capture {
    /// For a capture whose file has left its name. Its stream may lack the last commits.
    #[must_use]
    pub fn departure(&self) -> Option<Departure> {
        let (source, end) = self.shared.source().zip(self.stream_end())?;
        let fate = match source.database.path_at_deletion() {
            _ if !source.database.is_deleted() => Fate::Moved(source.database.id()),
            Some(last) if last != self.context.source.database => Fate::Superseded(last),
            _ => Fate::Deleted,
        };
        let moved = (fate != Fate::Deleted).then(|| Arc::new(MovedFile::of(&source, &self.context.source.database)));
        Some(Departure { fate, moved, end })
    }

    fn stream_end(&self) -> Option<StreamEnd> {
        // A file that was never logged leaves the stream as the database before it has.
        let Some(mirror) = self.shared.mirror.get() else { return self.context.predecessor()?.end_at_deletion };
        let (meta, last) = (mirror.engine.meta().clone(), mirror.engine.last_commit());
        let sent = meta.acknowledged_lsn;
        let checksum = if sent == last.lsn { last.checksum } else { mirror.engine.checksum_after(sent)? };
        Some(StreamEnd::of(&meta, checksum))
    }

    /// For a capture whose file is captured under a new name. A start would send its last commits under the old one, and
    /// so bring that name back. They move to `lost/`, from where this capture goes on sending them.
    pub fn set_unsent_commits_aside(&self) {
        // After a failure, the next start restores the old name with them.
        if self.shared.mirror.get().is_some_and(|mirror| mirror.engine.pending_bytes() > 0)
            && !*lock(&self.context.has_ceded_folder)
            && self.context.has_mirror().unwrap_or(false)
            && let Ok(retired) = rebuild::retire(&self.context, false)
        {
            retired.delete_if_sent(&self.context);
        }
    }

    /// Where its file is now, whatever its name has become. `None` if it was deleted, or if the system does not tell.
    #[must_use]
    pub fn current_path(&self) -> Option<PathBuf> {
        self.shared.source().filter(|source| !source.database.is_deleted())?.database.path()
    }

    /// The inode of its file. This does no I/O.
    #[must_use]
    pub fn inode(&self) -> Option<u64> {
        Some(self.shared.source()?.database.id().inode)
    }

    /// Whether it captures the file that has departed, or the one that has replaced it under its new name.
    #[must_use]
    pub fn follows(&self, departure: &Departure) -> bool {
        let Some(source) = self.shared.source() else { return false };
        let has_file = match &departure.current_fate() {
            Fate::Moved(file) => source.database.id() == *file,
            Fate::Superseded(path) => *path == self.context.source.database && !self.has_left(),
            Fate::Deleted => false,
        };
        let has_commits = |file: &Arc<MovedFile>| file.look_for_log() && (!file.was_apart() || self.is_up_to_date());
        has_file && departure.moved.as_ref().is_none_or(has_commits)
    }

    /// Whether its stream holds this file, and not only an earlier one of that name.
    #[must_use]
    pub fn is_file_replicated(&self) -> bool {
        self.shared.mirror.get().is_some_and(Mirror::is_file_sent)
    }

    /// A commit that replaces rows of that file, if its stream lacks one.
    #[must_use]
    pub fn unsent_replacement(&self) -> Option<UnsentReplacement> {
        self.shared.mirror.get()?.unsent_replacement()
    }
}

impl Setup {
    /// Lets a new database under this name continue the stream that an earlier run has left at `end`.
    pub fn add_predecessor(&self, file: &Path, end: StreamEnd) {
        let predecessor = Predecessor { checksums: vec![end.checksum], has_moved: true, ..Predecessor::default() };
        lock(&self.predecessors).insert(file.to_owned(), predecessor);
    }

    /// The same for a stream that was empty after this start had fenced the last machine. That machine can still finish
    /// a first upload, but confirms none.
    pub fn add_unconfirmed_predecessor(&self, file: &Path) {
        lock(&self.predecessors).entry(file.to_owned()).or_default();
    }

    /// The same for a name whose file an earlier run has seen replace its database, and has not logged.
    pub fn resume_replacement(&self, file: &Path) {
        succession::resume(&Context::new(file, Options::default()).with_setup(self.clone()));
    }

    /// The same for a name under which an earlier run has seen another kind of file replace its database.
    pub fn add_displaced_predecessor(&self, file: &Path) {
        let checksums = State::load(&Context::new(file, Options::default())).unwrap_or_default().replaces;
        if !checksums.is_empty() {
            lock(&self.predecessors).insert(file.to_owned(), Predecessor { checksums, ..Predecessor::default() });
        }
    }
}
