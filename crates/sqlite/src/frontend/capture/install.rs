//! Replaces the source with a copy of the mirror.
//!
//! After a crash at any step, the path holds the old database with all its commits, nothing, or the complete copy.

use super::context::{CaptureError, Context, Result};
use super::os::{Access, Identity, LockFile};
use super::source::{self, EXCLUSIVE};
use super::state::{State, modified_ns};
use crate::formats::meta::Meta;
use crate::local::engine::lost::SetAside;
use crate::local::engine::open::{is_hot, remove_if_exists};
use crate::local::engine::wall;
use crate::remote::handover;
use crate::sys::permissions;
use std::io::Read as _;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;
use std::{fs, io};

/// Bytes between two reports of progress.
const COPY_BYTES: u64 = 64 << 20;

/// Why a source is set aside.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reason {
    Fenced,
    Replaced,
    Stale,
    Unverified,
}

impl Reason {
    fn code_and_text(self) -> (&'static str, &'static str) {
        match self {
            Self::Fenced => ("fenced", "another machine took over before its last commits were replicated"),
            Self::Replaced => ("file_replaced", "it is not the file that was captured"),
            Self::Stale => ("stale_file", "it is older than its stream"),
            Self::Unverified => ("unverified_file", "a power loss or a copy may have left its last changes incomplete"),
        }
    }
}

pub(super) fn in_use(context: &Context) -> CaptureError {
    let text = "must be restored from its stream, but another program has it open. Stop that program, and start it \
                after capture";
    context.error("in_use", text)
}

/// Copies a closed database to a new, synced file, with the owner and mode of the source.
pub(super) fn copy(context: &Context, from: &Path, to: &Path) -> io::Result<()> {
    remove_if_exists(&*context.disk, to)?;
    let from = fs::File::open(from)?;
    let mut target = fs::File::create_new(to)?;
    if let Ok(source) = context.source.database.metadata() {
        permissions::inherit(&target, &source)?;
    } else {
        // Only root can. An application that runs as another user usually owns its directory.
        let parent = context.source.parent().metadata()?;
        drop(fchown(&target, Some(parent.uid()), Some(parent.gid())));
    }
    let total = from.metadata()?.len();
    for done in (0..total).step_by(COPY_BYTES as usize) {
        if let Err(error) = io::copy(&mut (&from).take(COPY_BYTES), &mut target) {
            drop(fs::remove_file(to));
            return Err(error);
        }
        context.progress("copying", total.min(done + COPY_BYTES), total);
    }
    target.sync_all()
}

/// The decision to replace a source that is missing, empty or checkpointed.
pub(super) struct Replacement {
    /// With a reason, the source may have commits of its own, and is set aside.
    pub keep: Option<Reason>,
    /// The source's modification time when it was examined. `None` if it was missing or empty.
    pub modified_ns: Option<u64>,
}

pub(super) fn replace_source(context: &Context, meta: &Meta, replacement: &Replacement) -> Result<()> {
    let Context { disk, source: layout, .. } = context;
    let old = disk.exists(&layout.database)?.then(|| LockFile::open(&layout.database)).transpose()?;
    if let Some(old) = &old
        && !old.try_lock(Access::Exclusive, EXCLUSIVE)?
    {
        return Err(in_use(context));
    }
    let is_unchanged = modified_ns(context) == replacement.modified_ns && !is_hot(&**disk, &layout.sidecar("-wal"))?;
    if !is_unchanged && !context.is_source_empty() {
        return Err(in_use(context));
    }
    let new = context.folder.join("source.new");
    copy(context, &context.mirror.database, &new)?;
    if old.as_ref().map_or(layout.database.exists(), LockFile::is_open_elsewhere) {
        disk.remove(&new)?;
        return Err(in_use(context));
    }
    vacate(context, meta, replacement.keep)?;
    State::following(context, Identity::at(&new)).save(context)?;
    // Unlike a rename, a link does not replace a file that an application has just created.
    match fs::hard_link(&new, &layout.database) {
        Ok(()) => disk.remove(&new)?,
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Err(in_use(context)),
        Err(_) => disk.rename(&new, &layout.database)?,
    }
    disk.sync_directory(&layout.parent())?;
    context.notice(format!("restored to commit {}", meta.checkpoint.lsn));
    Ok(())
}

/// Removes the source and its journals, which SQLite would apply to the new file.
fn vacate(context: &Context, meta: &Meta, keep: Option<Reason>) -> io::Result<()> {
    let Context { disk, source: layout, .. } = context;
    // Sorts after a mirror that was set aside at the same commit, which has less.
    let path = context.mirror.lost().join(format!("{:020}-source-{}.db", meta.acknowledged_lsn, wall().0));
    if is_hot(&**disk, &layout.sidecar("-wal"))? {
        source::set_wal_aside(context)?;
    }
    if let Some((code, text)) = keep.map(Reason::code_and_text) {
        // Whatever the file has beyond the stream counts as one commit.
        let acknowledged = meta.acknowledged_lsn;
        let record = SetAside { path, reason: code.to_owned(), acknowledged, commit: acknowledged + 1 };
        handover::keep(&**disk, &context.mirror, &layout.database, &record)?;
        context.notice(format!(
            "{code}: {text}, so it is kept in {}. To use it instead, move it back and start once with --adopt",
            record.path.display()
        ));
    }
    for suffix in ["", "-wal", "-shm", "-journal"] {
        remove_if_exists(&**disk, &layout.sidecar(suffix))?;
    }
    disk.sync_directory(&layout.parent())
}
