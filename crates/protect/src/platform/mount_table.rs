//! Lists the mount points, and notices a change. Inotify reports no new mount, and misses lazy unmounts.
//!
//! Without `/proc`, the list is empty and never changes. Source: `proc_pid_mountinfo(5)`.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

const TABLE: &str = "/proc/self/mountinfo";
/// Counted from the field after the mount's ID.
const MOUNT_POINT_FIELD: usize = 3;
const ESCAPES: [(&str, &str); 4] = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Mount {
    point: PathBuf,
    /// Tells a mount from one that has covered or replaced it.
    id: String,
}

pub(crate) struct MountTable {
    file: Option<File>,
    mounts: BTreeSet<Mount>,
    /// The kernel reports each change only once.
    is_outdated: AtomicBool,
}

impl MountTable {
    pub fn open() -> Self {
        // Opened first, so that it reports any change after the listing.
        Self { file: File::open(TABLE).ok(), mounts: read(), is_outdated: AtomicBool::new(false) }
    }

    /// As of the last call of [`Self::changes`].
    pub fn points(&self) -> impl Iterator<Item = &PathBuf> {
        self.mounts.iter().map(|mount| &mount.point)
    }

    /// Whether [`Self::changes`] is certain to find nothing.
    pub fn is_quiet(&self) -> bool {
        let Some(file) = &self.file else { return true };
        if poll(&mut [PollFd::new(file, PollFlags::PRI)], Some(&Timespec::default())) != Ok(0) {
            self.is_outdated.store(true, Ordering::SeqCst);
        }
        !self.is_outdated.load(Ordering::SeqCst)
    }

    /// The paths at which something was mounted or unmounted since the last call.
    pub fn changes(&mut self) -> BTreeSet<PathBuf> {
        if self.is_quiet() {
            return BTreeSet::new();
        }
        self.is_outdated.store(false, Ordering::SeqCst);
        let earlier = std::mem::replace(&mut self.mounts, read());
        earlier.symmetric_difference(&self.mounts).map(|mount| mount.point.clone()).collect()
    }
}

fn read() -> BTreeSet<Mount> {
    let parse = |line: &str| {
        let mut fields = line.split(' ');
        let id = fields.next()?.to_owned();
        let escaped = fields.nth(MOUNT_POINT_FIELD)?.to_owned();
        let point = ESCAPES.iter().fold(escaped, |path, (code, plain)| path.replace(code, plain));
        Some(Mount { point: point.into(), id })
    };
    String::from_utf8_lossy(&fs::read(TABLE).unwrap_or_default()).lines().filter_map(parse).collect()
}
