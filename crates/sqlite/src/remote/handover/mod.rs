//! Moving a database between machines (`docs/internals/handover.md`).
//!
//! A database that was restored or caught up is a standby. It applies the stream's new commits and does not write to
//! the stream. Its first write claims the stream: it takes ownership under a new epoch, which fences the previous
//! owner.

mod apply;
mod closed;
pub(crate) mod copies;
pub(crate) mod fetch;
#[doc(hidden)]
pub mod machine;
mod partial;
#[doc(hidden)]
pub mod policy;
mod position;
pub(crate) mod roles;
mod stale;
pub(crate) mod standby;
mod takeover;
pub(crate) mod watch;

pub use crate::local::engine::lost::SetAside;
pub use apply::CatchUp;
pub use closed::{CaughtUp, become_standby};
pub(crate) use closed::{has_other_writer, keep};
pub use position::Position;
pub use roles::{needs_restart, set_role};

use closed::CheckOutcome;
use highwater_client::code::{Code, Coded as _};

use crate::local::bind::{BindError, BindOptions, Bound, bound_to};
use crate::local::engine::Role;
use crate::remote::replicator::{ConnectOptions, StreamError, bind_with};
use crate::remote::restore::{RestoreMode, RestoreProgress, restore_as};
use highwater_disk::Disk;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Between attempts while another process binds or restores the database.
const RETRY: Duration = Duration::from_millis(100);

/// Attempts at changing a role. The process that has bound the file holds it a moment longer.
const ROLE_ATTEMPTS: u32 = 20;

/// The warning for [`Prepared::Replaced`].
pub const REPLACED: &str = "the stream was deleted or recreated, or its server was restored or replaced. This file cannot \
    catch up, and its commits will not replicate. See docs/databases/troubleshooting.md";

/// What [`prepare`] did.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Prepared {
    /// The file was bound, now or earlier.
    Bound(Bound),
    /// The file was missing and was restored up to this commit.
    Restored(u64),
    /// The file was behind its stream.
    CaughtUp(CaughtUp),
    /// The file was bound earlier. It may be behind its stream, which could not be read for this reason.
    Unchecked(String),
    /// The file was bound earlier, and its URL serves another stream or history now. See [`REPLACED`].
    Replaced,
}

/// Makes `path` ready to be opened as the database of the stream at `url`: binds it, restores it or catches it up.
///
/// It never claims the stream. Of several processes that start together, one does the work and the others wait.
/// For a bound file, it retries an unavailable server for `timeout` and then leaves the file as it is.
/// # Errors
/// See [`StreamError`].
pub fn prepare(
    disk: &Arc<dyn Disk>,
    path: &Path,
    url: &str,
    options: BindOptions,
    client: &dyn Fn() -> ConnectOptions,
    timeout: Duration,
    progress: &mut dyn FnMut(RestoreProgress),
) -> Result<Prepared, StreamError> {
    prepare_with(disk, path, url, PrepareOptions { bind: options, timeout, role: None }, client, progress)
}

/// The options of [`prepare_with`].
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct PrepareOptions {
    /// For a new database.
    pub bind: BindOptions,
    /// How long to retry an unavailable server for a bound file.
    pub timeout: Duration,
    /// `None` keeps the file's role.
    pub role: Option<Role>,
}

/// Like [`prepare`], and gives the file a role. A replica is only ever restored, so it creates no stream.
/// # Errors
/// As [`prepare`] and [`set_role`].
pub fn prepare_with(
    disk: &Arc<dyn Disk>,
    path: &Path,
    url: &str,
    options: PrepareOptions,
    client: &dyn Fn() -> ConnectOptions,
    progress: &mut dyn FnMut(RestoreProgress),
) -> Result<Prepared, StreamError> {
    prepare_with_cause(disk, path, url, options, client, progress).map(|(prepared, _)| prepared)
}

/// Like [`prepare_with`]. With [`Prepared::Unchecked`], it also returns the error.
/// # Errors
/// As [`prepare_with`].
#[doc(hidden)]
pub fn prepare_with_cause(
    disk: &Arc<dyn Disk>,
    path: &Path,
    url: &str,
    options: PrepareOptions,
    client: &dyn Fn() -> ConnectOptions,
    progress: &mut dyn FnMut(RestoreProgress),
) -> Result<(Prepared, Option<StreamError>), StreamError> {
    let prepared = prepare_file(disk, path, url, options, client, progress)?;
    let Some(role) = options.role else { return Ok(prepared) };
    let mut attempts = 1;
    while let Err(error) = set_role(&**disk, path, role).map_err(StreamError::from) {
        if error.kind() != Code::Busy {
            return Err(error);
        }
        if attempts == ROLE_ATTEMPTS {
            return Err(BindError::Option("the database is open in another role; close it in every process").into());
        }
        attempts += 1;
        std::thread::sleep(RETRY);
    }
    Ok(prepared)
}

fn prepare_file(
    disk: &Arc<dyn Disk>,
    path: &Path,
    url: &str,
    PrepareOptions { bind, timeout, role }: PrepareOptions,
    client: &dyn Fn() -> ConnectOptions,
    progress: &mut dyn FnMut(RestoreProgress),
) -> Result<(Prepared, Option<StreamError>), StreamError> {
    let is_replica = role.map_or_else(|| roles::has_role(&**disk, path, Role::Replica), |role| role == Role::Replica);
    let restore = |progress: &mut dyn FnMut(RestoreProgress)| {
        restore_as(disk, url, path, RestoreMode::Bound, client(), progress).map(|at| Prepared::Restored(at.lsn))
    };
    if let Some(parent) = path.parent() {
        std::fs::create_dir_all(parent).map_err(BindError::Io)?;
    }
    loop {
        let mut check_error = None;
        let was_bound = bound_to(&**disk, path)?.is_some();
        let bound = (was_bound || !is_replica).then(|| bind_with(disk, path, url, bind, client(), &mut |_, _| {}));
        let result = match bound {
            None => restore(progress),
            Some(Ok(Bound::Already)) => {
                closed::catch_up(disk, path, client, timeout, progress).map(|check| match check {
                    CheckOutcome::Unchanged => Prepared::Bound(Bound::Already),
                    CheckOutcome::Replaced => Prepared::Replaced,
                    CheckOutcome::Failed(error) => Prepared::Unchecked(check_error.insert(error).to_string()),
                    CheckOutcome::CaughtUp(caught_up) => Prepared::CaughtUp(caught_up),
                })
            }
            Some(Err(StreamError::NotEmpty { .. })) if !path.metadata().is_ok_and(|file| file.len() > 0) => {
                restore(progress)
            }
            Some(result) => result.map(Prepared::Bound),
        };
        match result {
            Err(error) if error.kind() == Code::Busy => std::thread::sleep(RETRY),
            // Another process bound the file meanwhile.
            Err(_) if !was_bound && bound_to(&**disk, path)?.is_some() => {}
            result => return Ok((result?, check_error)),
        }
    }
}
