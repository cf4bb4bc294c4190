//! Moving a database between machines (`docs/adr/0018-standby-databases.md`).
//!
//! A database that was restored or caught up is a standby. It applies the stream's new commits and does not write to
//! the stream. Its first write claims the stream: it takes ownership under a new epoch, which fences the previous
//! owner.

mod apply;
mod closed;
mod fetch;
mod stale;
pub(crate) mod standby;
pub(crate) mod watch;

pub use crate::engine::lost::SetAside;
pub use apply::CatchUp;
pub(crate) use closed::has_other_writer;
pub use closed::{CaughtUp, become_standby};

use closed::CheckOutcome;

use crate::bind::{BindError, BindOptions, Bound, bound_to};
use crate::replicator::{ConnectOptions, StreamError, bind_with};
use crate::restore::{RestoreMode, RestoreProgress, restore_as};
use highwater_disk::Disk;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Between attempts while another process binds or restores the database.
const RETRY: Duration = Duration::from_millis(100);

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
    if let Some(parent) = path.parent() {
        std::fs::create_dir_all(parent).map_err(BindError::Io)?;
    }
    loop {
        let was_bound = bound_to(&**disk, path)?.is_some();
        let result = match bind_with(disk, path, url, options, client(), &mut |_, _| {}) {
            Ok(Bound::Already) => closed::catch_up(disk, path, client, timeout, progress).map(|check| match check {
                CheckOutcome::Unchanged => Prepared::Bound(Bound::Already),
                CheckOutcome::Replaced => Prepared::Replaced,
                CheckOutcome::Failed(error) => Prepared::Unchecked(error.to_string()),
                CheckOutcome::CaughtUp(caught_up) => Prepared::CaughtUp(caught_up),
            }),
            Err(StreamError::NotEmpty { .. }) if !path.metadata().is_ok_and(|file| file.len() > 0) => {
                restore_as(disk, url, path, RestoreMode::Bound, client(), progress).map(|at| Prepared::Restored(at.lsn))
            }
            result => result.map(Prepared::Bound),
        };
        match result {
            Err(error) if error.code() == "busy" => std::thread::sleep(RETRY),
            // Another process bound the file meanwhile.
            Err(_) if !was_bound && bound_to(&**disk, path)?.is_some() => {}
            result => return result,
        }
    }
}
