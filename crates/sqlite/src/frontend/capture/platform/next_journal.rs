//! Makes a writer that deletes its journal wait at the start of its next transaction.
//!
//! Such a writer opens no file that exists, so there is nothing to take a lease on. This puts an empty journal in its
//! way, which SQLite ignores as it does in the mode `TRUNCATE`, and which the writer then uses and deletes.

use super::interface::{Guard, Part};
use super::os::{Access, LockFile, if_found};
use super::read_only::path_of;
use rustix::fs::{AtFlags, CWD, Mode, OFlags};
use rustix::io::Errno;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::Path;
use std::time::{Duration, Instant};

/// A writer that has had no journal for this long has paused by itself.
const IDLE: Duration = Duration::from_millis(100);
/// A busy writer leaves the name free for only microseconds at a time.
const LINK_TIME_MAX: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_micros(50);

/// `None` if the writer is idle, or is never found between two transactions.
///
/// The journal stays when the lease ends. Deleting it could take it from a writer that is just opening it.
pub(super) fn lease(database: &Path) -> io::Result<Option<Guard>> {
    let path = path_of(database, Part::Journal);
    let Some(writers_own) = retry_for(IDLE, || if_found(path.symlink_metadata()))? else { return Ok(None) };
    let journal = create_unnamed(database.parent().unwrap_or(Path::new(".")))?;
    match journal.lease(Access::Shared) {
        // A child that has just been forked still has the descriptor which could write.
        Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
        leased => leased?,
    }
    // The writer must be able to open and delete it, so it gets no name until it is like one of the writer's own.
    journal.0.set_permissions(writers_own.permissions())?;
    fchown(&journal.0, Some(writers_own.uid()), Some(writers_own.gid()))?;
    // A link replaces no file, so it cannot take the place of a journal that holds pages.
    let link = || match rustix::fs::linkat(CWD, proc_path(&journal.0), CWD, &path, AtFlags::SYMLINK_FOLLOW) {
        Err(Errno::EXIST) => Ok(None),
        linked => Ok(Some(linked?)),
    };
    Ok(retry_for(LINK_TIME_MAX, link)?.map(|()| Box::new(journal) as Guard))
}

/// The result can only read, as a lease requires.
fn create_unnamed(folder: &Path) -> io::Result<LockFile> {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    let created = File::from(rustix::fs::open(folder, flags, Mode::RUSR | Mode::WUSR)?);
    File::open(proc_path(&created)).map(LockFile)
}

fn proc_path(file: &File) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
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
