//! Keeps capture from creating or removing its folder while the program copies, unpacks or deletes the one around it.
//!
//! Such a program has listed the capture folder, or is about to create it, and fails if that has changed.

use crate::tree::classify::{CAPTURE_SUFFIX, with_suffix};
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// A copy that has written nothing for this long has ended.
const QUIET: Duration = Duration::from_millis(100);
/// Responses wait meanwhile. The longer limit holds once a copy is certain.
const WAIT_MAX: Duration = Duration::from_millis(300);
const COPY_WAIT_MAX: Duration = Duration::from_secs(30);
const PATHS_MAX: usize = 200;

/// Lets the copy of a folder finish before its database is captured. The copy may bring a capture folder along.
///
/// The limits count from `started`, which all the databases of one examination share.
pub(crate) fn await_folder(file: &Path, replaces_database: bool, started: Instant) {
    let (Some(folder), capture_folder) = (file.parent(), with_suffix(file, CAPTURE_SUFFIX)) else { return };
    let first_change = file.metadata().ok().map(|found| changed_at(&found));
    // A backup is being unpacked in place of a folder that the program has deleted, and SQLite does not use it yet.
    let is_restoring = || {
        replaces_database
            && !capture_folder.exists()
            && is_new(folder)
            && file.metadata().ok().map(|found| changed_at(&found)) == first_change
            && !with_suffix(file, "-wal").exists()
    };
    let is_copying = || {
        ((started.elapsed() < WAIT_MAX || is_restoring()) && is_arriving(file))
            || has_changed_within(&capture_folder, QUIET, |_| false)
    };
    while started.elapsed() < COPY_WAIT_MAX && is_copying() {
        std::thread::sleep(QUIET / 5);
    }
}

/// Whether the program is still writing or deleting in the capture folder of `file`, or around it.
pub(crate) fn is_arriving(file: &Path) -> bool {
    file.parent().is_some_and(|folder| has_changed_within(folder, QUIET, |_| false))
}

/// Whether the program may still be filling the folder, or may need it only for a moment.
pub(crate) fn is_new(folder: &Path) -> bool {
    let created = folder.metadata().and_then(|found| found.created());
    created.is_ok_and(|at| at.elapsed().is_ok_and(|age| age < COPY_WAIT_MAX))
}

fn changed_at(found: &Metadata) -> SystemTime {
    UNIX_EPOCH + Duration::new(found.ctime().max(0) as u64, found.ctime_nsec() as u32)
}

/// Examines the first paths at and below `folder`, level by level.
pub(crate) fn has_changed_within(folder: &Path, time: Duration, is_ignored: impl Fn(&Path) -> bool) -> bool {
    // Before the reads, so that a delay of this thread is not taken for a pause of the program.
    let since = SystemTime::now() - time;
    let mut unread = std::collections::VecDeque::from([folder.to_owned()]);
    for _ in 0..PATHS_MAX {
        let Some(path) = unread.pop_front() else { break };
        let Ok(found) = path.symlink_metadata() else { continue };
        if (since..=SystemTime::now()).contains(&changed_at(&found)) {
            return true;
        }
        if found.is_dir() && unread.len() < PATHS_MAX {
            let entries = path.read_dir().into_iter().flatten().flatten().take(PATHS_MAX);
            unread.extend(entries.map(|entry| entry.path()).filter(|path| !is_ignored(path)));
        }
    }
    false
}
