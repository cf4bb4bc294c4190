//! Replaces the source with a copy of the mirror.
//!
//! After a crash at any step, the path holds the old database with all its commits, nothing, or the complete copy.
//! A file that is mounted alone is overwritten instead, and starts with a marker until it is complete.

use super::copying::{copy, copy_rest, new_source};
use super::decision::Reason;
use super::download;
use crate::formats::meta::Meta;
use crate::frontend::capture::access::{self, Access as FileAccess, Record};
use crate::frontend::capture::advice;
use crate::frontend::capture::context::{CaptureError, Context, Result};
use crate::frontend::capture::mirror::state::{State, modified_ns};
use crate::frontend::capture::platform::os::{Access, EXCLUSIVE, Identity, LockFile, Version, is_on_other_mount};
use crate::frontend::capture::recovery::{set_log_aside, set_wal_aside};
use crate::frontend::capture::source::View;
use crate::local::engine::lost::SetAside;
use crate::local::engine::open::{is_hot, remove_if_exists};
use crate::local::engine::wall;
use crate::remote::handover;
use highwater_client::code::Code;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::{FileExt as _, MetadataExt, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io};

/// Takes the place of the database header, and so fits into the same sector.
const MARKER: &[u8; 32] = b"Highwater is restoring this file";

impl Reason {
    fn code_and_text(self) -> (Code, &'static str) {
        match self {
            Self::Fenced => (
                Code::Fenced,
                "another machine took over, or a rollback was run, before its last commits were replicated",
            ),
            Self::Replaced => (Code::FileReplaced, "it is not the file that was captured"),
            Self::Stale => (Code::StaleFile, "it is older than its stream"),
            Self::Broken => {
                (Code::UnverifiedFile, "it is damaged, as a power loss or an interrupted copy leaves a file")
            }
            Self::Unverified => {
                (Code::UnverifiedFile, "a power loss or a copy may have taken replicated commits from it")
            }
        }
    }
}

pub(super) fn in_use(context: &Context, meta: &Meta) -> CaptureError {
    // A command on this database alone would keep its rows, and the next start would set their files aside.
    let alternative = if context.file_guard().is_some() {
        "To replace the whole stored directory with this one instead, stop the program and start `protect` once with \
         --adopt, which DELETES there whatever is missing here"
            .to_owned()
    } else {
        let adopt = advice::adopt(context, &meta.binding.url);
        format!("To replace the stream's database with the file instead, stop the program and run {adopt}")
    };
    let text = format!(
        "must be restored from its stream, but another program has it open. Stop that program, and start it after \
         capture. {alternative}"
    );
    context.error(Code::InUse, text)
}

/// Whether a restore into the source itself was interrupted.
pub(super) fn is_being_overwritten(context: &Context) -> bool {
    let mut start = [0; MARKER.len()];
    let mut read = || fs::File::open(&context.source.database)?.read_exact(&mut start);
    context.source.database.is_file() && read().is_ok() && start == *MARKER
}

/// The decision to replace the source.
pub(in crate::frontend::capture) struct Replacement {
    /// With a reason, the source may have commits of its own, and is set aside.
    pub keep: Option<Reason>,
    /// The source's modification time when it was examined.
    pub modified_ns: Option<u64>,
    /// The source had no `-wal` then. A file that cannot be read keeps its own.
    pub is_checkpointed: bool,
}

impl Replacement {
    /// For a source that was just found missing or empty.
    pub fn of_nothing() -> Self {
        Self { keep: None, modified_ns: None, is_checkpointed: false }
    }
}

/// The mirror's copy, just before any application could open it.
pub(in crate::frontend::capture) struct FreshCopy {
    identity: Identity,
    /// Any later write gets another time.
    modified: SystemTime,
}

impl FreshCopy {
    fn at(path: &Path) -> Option<Self> {
        let file = path.metadata().ok()?;
        // With times in whole seconds, the wait could take longer than a comparison.
        if file.ctime_nsec() == 0 {
            return None;
        }
        Version::at(path).ok()??.await_next_tick();
        Some(Self { identity: Identity::of(&file), modified: file.modified().ok()? })
    }

    /// Whether the file is this copy, and was not written.
    pub fn is_all_of(&self, context: &Context, view: &View) -> bool {
        let modified = context.source.database.metadata().and_then(|file| file.modified());
        view.database.id() == self.identity && modified.is_ok_and(|time| time == self.modified)
    }
}

/// `None` if only a comparison can show that the source is still that copy.
pub(in crate::frontend::capture) fn replace_source(
    context: &Context,
    meta: &Meta,
    replacement: &Replacement,
) -> Result<Option<FreshCopy>> {
    let Context { disk, source: layout, .. } = context;
    allow_exclusive_lock(context);
    let old = disk.exists(&layout.database)?.then(|| LockFile::open(&layout.database)).transpose()?;
    if let Some(old) = &old
        && !old.try_lock(Access::Exclusive, EXCLUSIVE)?
    {
        return Err(in_use(context, meta));
    }
    // The decision holds only for the file that was examined.
    let has_new_wal = replacement.is_checkpointed && is_hot(&**disk, &layout.sidecar("-wal"))?;
    let is_unchanged = modified_ns(context) == replacement.modified_ns && !has_new_wal;
    if !is_unchanged && !context.is_source_empty() && !is_being_overwritten(context) {
        return Err(in_use(context, meta));
    }
    let fresh = match &old {
        Some(old) if is_on_other_mount(&layout.database, &context.folder) => {
            download::discard_copy(context);
            overwrite(context, meta, old, replacement.keep)?;
            None
        }
        _ => exchange(context, meta, old.as_ref(), replacement.keep)?,
    };
    // The caller of a start reports what that did.
    if context.setup.is_none() {
        context.notice(format!("restored to commit {}", meta.checkpoint.lsn));
    }
    Ok(fresh)
}

/// Gives a read-only source that is about to be replaced the write access which SQLite's exclusive lock needs.
fn allow_exclusive_lock(context: &Context) {
    const OWNER_WRITES: u32 = 0o200;
    let path = &context.source.database;
    if LockFile::open(path).is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
        && let Ok(file) = path.metadata()
    {
        // Only its owner can. For another user, the lock reports the failure.
        drop(fs::set_permissions(path, fs::Permissions::from_mode(file.mode() | OWNER_WRITES)));
    }
}

fn exchange(context: &Context, meta: &Meta, old: Option<&LockFile>, keep: Option<Reason>) -> Result<Option<FreshCopy>> {
    let Context { disk, source: layout, .. } = context;
    let earlier = earlier_record(context, meta)?;
    let access =
        earlier.as_ref().map(|earlier| earlier.file).filter(|earlier| match FileAccess::at(&layout.database) {
            None => true,
            // An empty file in its place must not expose a private database.
            Some(placeholder) => context.is_source_empty() && placeholder.is_more_readable_than(*earlier),
        });
    let new = new_source(context);
    let file = download::copy_of_mirror(context, meta.checkpoint)?;
    access::remove_padding(&file)?;
    let is_rollback = restore_journal_mode(context, earlier.as_ref(), &file)?;
    if let Some(access) = access {
        access.apply(&file);
        access.warn_of_other_owner(context, &file.metadata()?);
        file.sync_all()?;
        access.claim_directory(context)?;
    }
    if let Some(earlier) = &earlier {
        earlier.restore_directories(context)?;
    }
    let fresh = FreshCopy::at(&new);
    if old.map_or(layout.database.exists(), LockFile::is_open_elsewhere) {
        disk.remove(&new)?;
        return Err(in_use(context, meta));
    }
    let access = FileAccess::at(&new).map(|access| access.with_rollback(is_rollback));
    vacate(context, meta, keep, &layout.database)?;
    let mut state = State::following(context, Identity::at(&new));
    state.access = access;
    state.save(context)?;
    // Unlike a rename, a link does not replace a file that an application has just created.
    match fs::hard_link(&new, &layout.database) {
        Ok(()) => disk.remove(&new)?,
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Err(in_use(context, meta)),
        Err(_) => disk.rename(&new, &layout.database)?,
    }
    disk.sync_directory(&layout.parent())?;
    Ok(fresh)
}

/// What was recorded of the source, here or beside its stream.
fn earlier_record(context: &Context, meta: &Meta) -> Result<Option<Record>> {
    let state = State::load(context)?;
    // A mirror that an earlier release captured restores without the server.
    if state.access.is_some() || !state.is_mirror_new() {
        return Ok(state.access.map(|file| Record { file, directories: Vec::new() }));
    }
    let directory = context.source.parent().metadata()?;
    let record = access::fetch_at_start(context, &meta.binding.url)?;
    Ok(record.map(|record| Record { file: record.file.adapted_to(&directory), ..record }))
}

/// Returns whether the file had a rollback journal.
fn restore_journal_mode(context: &Context, earlier: Option<&Record>, copy: &fs::File) -> io::Result<bool> {
    // Without a setup, the file goes to the extension, which needs WAL mode.
    let earlier = if context.setup.is_some() { earlier.map(|earlier| earlier.file) } else { None };
    earlier.map(|earlier| earlier.handling).unwrap_or_default().report_switch(context);
    let is_rollback = earlier.is_some_and(|earlier| earlier.is_rollback);
    if is_rollback {
        access::leave_wal_mode(copy)?;
    }
    Ok(is_rollback)
}

/// Restores a file that cannot be renamed or deleted.
fn overwrite(context: &Context, meta: &Meta, old: &LockFile, keep: Option<Reason>) -> Result<()> {
    if old.is_open_elsewhere() {
        return Err(in_use(context, meta));
    }
    let earlier = earlier_record(context, meta)?;
    let kept = new_source(context);
    if keep.is_some() {
        copy(context, &context.source.database, &kept)?;
    }
    vacate(context, meta, keep, &kept)?;
    let LockFile(file) = old;
    let mut mirror = fs::File::open(&context.mirror.database)?;
    let mut header = [0; MARKER.len()];
    mirror.read_exact(&mut header)?;
    file.write_all_at(MARKER, 0)?;
    file.sync_all()?;
    file.set_len(mirror.metadata()?.len())?;
    (&*file).seek(SeekFrom::Start(MARKER.len() as u64))?;
    copy_rest(context, &mirror, file)?;
    file.write_all_at(&header, 0)?;
    file.sync_all()?;
    access::remove_padding(file)?;
    restore_journal_mode(context, earlier.as_ref(), file)?;
    Ok(State::following(context, Identity::at(&context.source.database)).save(context)?)
}

/// Moves the source, or its copy `old`, into `lost/`, and returns its path there.
pub(in crate::frontend::capture) fn keep_source(
    context: &Context,
    meta: &Meta,
    reason: Code,
    old: &Path,
) -> io::Result<PathBuf> {
    let acknowledged = meta.acknowledged_lsn;
    // Sorts after a mirror that was set aside at the same commit, which has less.
    let path = context.mirror.lost().join(format!("{acknowledged:020}-source-{}.db", wall().0));
    // Whatever the file has beyond the stream counts as one commit.
    let record = SetAside { path, reason: reason.to_string(), acknowledged, commit: acknowledged + 1 };
    handover::keep(&*context.disk, &context.mirror, old, &record).map(|()| record.path)
}

/// Sets `old` aside or removes it. The source's journals go too, because SQLite would apply them to the new file.
fn vacate(context: &Context, meta: &Meta, keep: Option<Reason>, old: &Path) -> io::Result<()> {
    let Context { disk, source: layout, .. } = context;
    if is_hot(&**disk, &layout.sidecar("-wal"))? {
        set_wal_aside(context)?;
    }
    if is_hot(&**disk, &layout.sidecar("-journal"))? {
        set_log_aside(context, "journal")?;
    }
    if let Some((code, text)) = keep.map(Reason::code_and_text) {
        let kept = keep_source(context, meta, code, old)?;
        context.notice(format!(
            "{code}: {text}, so it is kept in {}, and the stream's database is used. To replace that with the kept \
             file, stop capture, copy it back, delete any -wal or -journal beside it and run {}",
            kept.display(),
            advice::adopt(context, &meta.binding.url)
        ));
    }
    remove_if_exists(&**disk, old)?;
    for suffix in ["-wal", "-shm", "-journal"] {
        remove_if_exists(&**disk, &layout.sidecar(suffix))?;
    }
    disk.sync_directory(&layout.parent())
}
