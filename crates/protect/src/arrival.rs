//! Lets the copy of a folder finish before its database is captured.
//!
//! The copy brings the original's capture folder along, and would write that over the new one.

use crate::tree::classify::{CAPTURE_SUFFIX, with_suffix};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// A copy that has written nothing for this long has ended.
const QUIET: Duration = Duration::from_millis(100);
/// Responses wait meanwhile. The longer limit holds once the capture folder is arriving.
const WAIT_MAX: Duration = Duration::from_millis(300);
const COPY_WAIT_MAX: Duration = Duration::from_secs(30);
const PATHS_MAX: usize = 200;

pub(crate) fn await_folder(file: &Path) {
    let capture_folder = with_suffix(file, CAPTURE_SUFFIX);
    let started = Instant::now();
    let is_copying = || {
        (started.elapsed() < WAIT_MAX && file.parent().is_some_and(is_changing))
            || (started.elapsed() < COPY_WAIT_MAX && is_changing(&capture_folder))
    };
    while is_copying() {
        std::thread::sleep(QUIET / 5);
    }
}

fn is_changing(folder: &Path) -> bool {
    let mut unread = vec![folder.to_owned()];
    for _ in 0..PATHS_MAX {
        let Some(path) = unread.pop() else { break };
        let Ok(found) = path.symlink_metadata() else { continue };
        let changed_at = UNIX_EPOCH + Duration::new(found.ctime().max(0) as u64, found.ctime_nsec() as u32);
        if SystemTime::now().duration_since(changed_at).is_ok_and(|age| age < QUIET) {
            return true;
        }
        if found.is_dir() {
            unread.extend(path.read_dir().into_iter().flatten().flatten().take(PATHS_MAX).map(|entry| entry.path()));
        }
    }
    false
}
