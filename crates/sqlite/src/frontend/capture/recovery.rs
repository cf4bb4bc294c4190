//! The only writes to a source that stays in place. They precede the program's start, or follow its end.

use super::context::{Context, Result};
use super::mirror::state::{State, modified_ns};
use super::platform::os::{Access, EXCLUSIVE, LockFile};
use super::platform::processes;
use super::source::Source;
use crate::local::bind::existing::roll_back_journal;
use crate::local::engine::open::{is_hot, remove_if_exists};
use highwater_client::code::Code;
use highwater_disk::{File, OpenMode};
use std::io;
use std::path::Path;

/// A process that has read its own files as plain files has lost its locks, and still uses its `-wal` or its journal.
pub(super) fn is_in_use(context: &Context, source: &Source) -> io::Result<bool> {
    let has_user = |log: &Path| {
        LockFile::open_to_read(log)
            .is_ok_and(|file| file.is_open_for_writing() == Some(true) || processes::is_open(log))
    };
    let journal = context.source.sidecar("-journal");
    let has_transaction = is_hot(&*context.disk, &journal)? && has_user(&journal);
    Ok(source.is_locked()? || has_user(&context.source.sidecar("-wal")) || has_transaction)
}

/// Recovers the file as its next connection would, so that it is whole by itself. Returns `false`, and changes nothing,
/// if it is in use or has commits that were not read.
pub(super) fn recover(context: &Context, source: &Source) -> Result<bool> {
    let has_log = |suffix| is_hot(&*context.disk, &context.source.sidecar(suffix));
    if has_log("-wal")? || has_log("-journal")? {
        return recover_and_edit(context, source, |_| Ok(()));
    }
    Ok(!is_in_use(context, source)? && source.is_current())
}

/// Like [`recover`], and then calls `edit` under the same lock.
pub(super) fn recover_and_edit(
    context: &Context,
    source: &Source,
    edit: impl FnOnce(&dyn File) -> io::Result<()>,
) -> Result<bool> {
    let Context { disk, source: layout, .. } = context;
    if layout.sidecar(".lock").is_dir() {
        return Err(context.error(Code::InUse, "is locked by the directory beside it that ends with .lock"));
    }
    if is_in_use(context, source)? {
        return Ok(false);
    }
    let lock = LockFile::open(&layout.database)?;
    let database = disk.open(&layout.database, OpenMode::Write)?;
    let is_locked = lock.try_lock(Access::Exclusive, EXCLUSIVE)?;
    // Under the lock, so that the logs are applied only to their own database.
    if !is_locked || !source.is_current() {
        return Ok(false);
    }
    let view = source.view().map_err(|error| context.unreadable(error))?;
    roll_back_journal(&**disk, layout, &*database)?;
    if let Some((wal, commits)) = &view.wal {
        wal.sync_data()?;
        commits.backfill(&**wal, &*database)?;
    }
    remove_if_exists(&**disk, &layout.sidecar("-shm"))?;
    remove_if_exists(&**disk, &layout.sidecar("-wal"))?;
    disk.sync_directory(&layout.parent())?;
    edit(&*database)?;
    database.sync_all()?;
    Ok(true)
}

/// Records an orderly end. A program that was stopped before its last close gets that close's checkpoint first.
pub(super) fn close(context: &Context, source: &Source) -> Result<()> {
    let wal = LockFile::open_to_read(&context.source.sidecar("-wal"));
    // A stored file keeps its bytes.
    let is_stored = context.leaves_alone() || (context.root().is_some() && !source.reader().was_used);
    if !is_stored && wal.is_ok_and(|wal| !wal.may_have_writer()) {
        // After a failure, the `-wal` stays for the next connection.
        let is_closed = recover_and_edit(context, source, |_| Ok(())).unwrap_or(false);
        return State::mark_ended(context, if is_closed { modified_ns(context) } else { None });
    }
    // The time comes first, because a sidecar's program goes on.
    let closed_ns = modified_ns(context);
    State::mark_ended(context, if !source.is_locked()? && source.is_current() { closed_ns } else { None })
}

/// Keeps a `-wal` whose database is gone from being applied to another one.
pub(super) fn set_wal_aside(context: &Context) -> io::Result<()> {
    set_log_aside(context, "wal")?;
    remove_if_exists(&*context.disk, &context.source.sidecar("-shm"))
}

/// `kind` is `wal` or `journal`. The database may have been moved away, and be whole only with that log.
pub(super) fn set_log_aside(context: &Context, kind: &str) -> io::Result<()> {
    let kept = context.mirror.lost().join(format!("source-{}.{kind}", crate::local::engine::wall().0));
    context.disk.create_directory(&context.mirror.lost())?;
    context.disk.rename(&context.source.sidecar(&format!("-{kind}")), &kept)?;
    context.notice(format!("the -{kind} of the earlier file is kept in {}", kept.display()));
    Ok(())
}

/// Opens the source for a start. A `-wal` beside a file in rollback mode is that of the file that was captured.
pub(super) fn open_at_start(context: &Context) -> Result<Option<std::sync::Arc<Source>>> {
    let Some(source) = context.open_source()? else { return Ok(None) };
    let has_other_wal = context.has_rollback_journal() && is_hot(&*context.disk, &context.source.sidecar("-wal"))?;
    if has_other_wal && State::load(context)?.source.is_some() && !is_in_use(context, &source)? {
        set_wal_aside(context)?;
    }
    Ok(Some(source))
}
