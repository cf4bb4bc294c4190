//! Notices when a file system is mounted or unmounted within the directory. Inotify misses bind mounts and lazy unmounts.

use super::disk::Disk;
use crate::files::name::Name;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::PathBuf;

/// Source: proc_pid_mountinfo(5).
const TABLE: &str = "/proc/self/mountinfo";
const MOUNT_POINT_FIELD: usize = 4;
const ESCAPES: [(&str, &str); 4] = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];

pub(crate) struct Mounts {
    /// `None` without `/proc`.
    table: Option<File>,
    /// The relative paths of the mount points at the start.
    pub points: BTreeSet<String>,
    changed: Option<PathBuf>,
}

fn points(disk: &Disk) -> BTreeSet<String> {
    let table = String::from_utf8_lossy(&fs::read(TABLE).unwrap_or_default()).into_owned();
    let fields = table.lines().filter_map(|line| line.split(' ').nth(MOUNT_POINT_FIELD));
    let paths =
        fields.map(|field| ESCAPES.iter().fold(field.to_owned(), |path, (code, plain)| path.replace(code, plain)));
    let names = paths.filter_map(|path| Name::within(&disk.root, path.as_ref()));
    names.filter(|name| !disk.ignores(name)).map(|name| name.to_string()).collect()
}

impl Mounts {
    pub fn new(disk: &Disk) -> Self {
        // Opened first, so that it reports any change after the listing.
        Self { table: File::open(TABLE).ok(), points: points(disk), changed: None }
    }

    /// A mount point that has come or gone since the start.
    pub fn find_change(&mut self, disk: &Disk) -> Option<&PathBuf> {
        let mut polled = [PollFd::new(self.table.as_ref()?, PollFlags::PRI)];
        let is_quiet = poll(&mut polled, Some(&Timespec::default())) == Ok(0);
        if !is_quiet && self.changed.is_none() {
            self.changed = points(disk).symmetric_difference(&self.points).next().map(|name| disk.root.join(name));
        }
        self.changed.as_ref()
    }
}
