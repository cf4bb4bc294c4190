//! `highwater_synced`, which waits until the commits so far are replicated.
//!
//! Language bindings call it in two steps: `highwater_sync_point` starts the call, and `highwater_sync_wait` waits.

use crate::frontend::host;
use crate::frontend::vfs::database::Database;
use crate::frontend::vfs::failure::Failure;
use crate::local::shared::Lock;
use crate::remote::replicator::report::Report;
use crate::remote::replicator::{Replication, SyncPoint, SyncedError};
use crate::sys::ffi::code;
use std::path::Path;
use std::time::{Duration, Instant};

/// How often a wait checks for `sqlite3_interrupt`.
pub const INTERRUPT_CHECK: Duration = Duration::from_millis(50);

pub type Interrupted<'a> = &'a dyn Fn() -> bool;

pub fn synced(path: &Path, timeout: Duration, interrupted: Interrupted<'_>) -> Result<(), Failure> {
    with(path, |database, replication| {
        let started = Instant::now();
        match begin(database, replication, timeout)? {
            Some(point) => finish(replication, point, started, timeout, interrupted)?.map_err(failure),
            None => Ok(()),
        }
    })
}

/// With `if_pending`, a file whose commits are all acknowledged needs no proof that it is still the owner.
pub fn point(path: &Path, if_pending: bool) -> Result<String, Failure> {
    let point = with(path, |database, replication| {
        let engine = &database.engine;
        if if_pending
            && engine.stop_reason().is_none()
            && (engine.visible_lsn() <= engine.progress().acknowledged_lsn || engine.is_standby())
        {
            database.take_read_mark();
            return check_not_stale(database).map(|()| None);
        }
        begin(database, replication, Duration::ZERO)
    })?;
    Ok(serde_json::json!(point).to_string())
}

/// Returns `false` on timeout.
pub fn wait(path: &Path, point: &str, timeout: Duration, interrupted: Interrupted<'_>) -> Result<bool, Failure> {
    let invalid = |_| Failure::new(code::ERROR, "usage: the sync point must come from highwater_sync_point()");
    let Some(point) = serde_json::from_str(point).map_err(invalid)? else { return Ok(true) };
    match with(path, |_, replication| finish(replication, point, Instant::now(), timeout, interrupted))? {
        Err(SyncedError::Timeout { .. }) => Ok(false),
        result => result.map(|()| true).map_err(failure),
    }
}

/// Runs `body` with the database and its replication. The database need not have a connection.
fn with<T>(path: &Path, body: impl FnOnce(&Database, &Replication) -> Result<T, Failure>) -> Result<T, Failure> {
    let closed = || Failure::new(code::ERROR, "closed: replication is not running for this database");
    host::registry().with_replication(path, |database, replication| body(database, replication.ok_or_else(closed)?))
}

/// Returns `None` if there is nothing to wait for. Everything that a standby shows is in the stream, unless the
/// stream has lost it.
fn begin(database: &Database, replication: &Replication, timeout: Duration) -> Result<Option<SyncPoint>, Failure> {
    let engine = &database.engine;
    let depositions = database.take_read_mark();
    if engine.is_standby() && engine.stop_reason().is_none() && !engine.shared.is_locked(Lock::StepDown) {
        if engine.depositions() != depositions {
            return Err(failure(SyncedError::deposed()));
        }
        return check_not_stale(database).map(|()| None);
    }
    let progress = database.engine.progress();
    let pending = progress.acknowledged < progress.confirmed_end;
    let read_only = !database.has_writer() && database.is_connected();
    if !pending && read_only {
        return check_not_stale(database).map(|()| None);
    }
    if read_only {
        let text = "read_only: commits are pending, and a read-only connection does not claim the stream; open the \
                    database for writing, or run `highwater db push`";
        return Err(Failure::new(code::ERROR, text));
    }
    let mut point = replication.begin_synced(timeout).map_err(failure)?;
    point.depositions = depositions;
    Ok(Some(point))
}

pub fn check_not_stale(database: &Database) -> Result<(), Failure> {
    Report::load(&database.engine.shared).staleness().map_or(Ok(()), |why| Err(Failure::new(code::ERROR, why)))
}

fn finish(
    replication: &Replication,
    point: SyncPoint,
    started: Instant,
    timeout: Duration,
    interrupted: Interrupted<'_>,
) -> Result<Result<(), SyncedError>, Failure> {
    loop {
        let left = timeout.saturating_sub(started.elapsed());
        let mut result = replication.wait(point, Some(left.min(INTERRUPT_CHECK)));
        let Err(SyncedError::Timeout { waited_ms, .. }) = &mut result else { return Ok(result) };
        *waited_ms = started.elapsed().as_millis() as u64;
        if left <= INTERRUPT_CHECK {
            return Ok(result);
        }
        if interrupted() {
            return Err(Failure::new(code::INTERRUPT, "interrupted: replication continues"));
        }
    }
}

fn failure(error: SyncedError) -> Failure {
    Failure::new(code::ERROR, error.to_string())
}
