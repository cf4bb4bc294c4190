//! Makes a writer that deletes its journal or its `-wal` wait when it next creates one.
//!
//! Such a writer need not open a file that is closed, so there is nothing to take a lease on. This puts an empty log in its
//! way. SQLite ignores an empty log, and the writer then uses and deletes it like its own.

use super::interface::{Guard, Part};
use super::os::{Access, LockFile, if_found};
use super::read_only::path_of;
use crate::local::engine::shared_file::system as unnamed;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// A writer that has had no log for this long has paused by itself.
const IDLE: Duration = Duration::from_millis(100);
/// A busy writer leaves the name free for only microseconds at a time.
const LINK_TIME_MAX: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_micros(50);
/// The group's bit is also set if an access control list lets another user write.
const WRITABLE_BY_OTHERS: u32 = 0o022;
const STICKY: u32 = 0o1000;

/// `None` if the writer is idle, or its log's name is never found free.
///
/// The log stays when the lease ends. Deleting it could take it from a writer that is just opening it.
pub(super) fn lease(database: &Path, part: Part) -> io::Result<Option<Guard>> {
    let path = path_of(database, part);
    let (folder, found) = (database.parent().unwrap_or(Path::new(".")), database.metadata()?);
    // Every writer must be able to open and delete the log. That is certain only for the owner and for root, and
    // a sticky folder can refuse root too.
    if found.mode() & WRITABLE_BY_OTHERS != 0 || folder.metadata()?.mode() & STICKY != 0 {
        return Err(ErrorKind::Unsupported.into());
    }
    if retry_for(IDLE, || if_found(path.symlink_metadata()))?.is_none() {
        return Ok(None);
    }
    let log = create_unnamed(folder)?;
    match log.lease(Access::Shared) {
        // A child that has just been forked still has the descriptor which could write.
        Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
        leased => leased?,
    }
    // As SQLite does for its own logs, but before this one has a name.
    log.0.set_permissions(found.permissions())?;
    fchown(&log.0, Some(found.uid()), Some(found.gid()))?;
    // A link replaces no file, so it cannot take the place of a log that holds pages.
    let link = || match unnamed::link(&proc_path(&log.0), &path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(None),
        linked => linked.map(Some),
    };
    Ok(retry_for(LINK_TIME_MAX, link)?.map(|()| Box::new(log) as Guard))
}

/// The result can only read, as a lease requires.
fn create_unnamed(folder: &Path) -> io::Result<LockFile> {
    let created = unnamed::create_in(folder)?;
    File::open(proc_path(&created)).map(LockFile)
}

fn proc_path(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

fn retry_for<T>(time: Duration, attempt: impl Fn() -> io::Result<Option<T>>) -> io::Result<Option<T>> {
    let started = Instant::now();
    loop {
        let found = attempt()?;
        if found.is_some() || started.elapsed() >= time {
            return Ok(found);
        }
        std::thread::sleep(RETRY);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn no_log_is_made_that_another_writer_could_not_use() {
        for (folder_mode, file_mode, is_refused) in [(0o755, 0o644, false), (0o775, 0o660, true), (0o1777, 0o644, true)]
        {
            let folder = tempfile::tempdir().unwrap();
            let database = folder.path().join("a.db");
            File::create(&database).unwrap().set_permissions(Permissions::from_mode(file_mode)).unwrap();
            fs::set_permissions(folder.path(), Permissions::from_mode(folder_mode)).unwrap();
            assert_eq!(lease(&database, Part::Journal).is_err(), is_refused, "{folder_mode:o}, {file_mode:o}");
            assert!(!path_of(&database, Part::Journal).exists(), "an idle writer gets none either");
        }
    }
}
