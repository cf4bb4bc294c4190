//! The empty file `member.moved`. It marks a directory that was given another peer address while it was stopped, and so
//! may be a copy, until the off-site backup is found to hold its cluster's writes.

use highwater_disk::{Disk, OpenMode};
use std::io;
use std::path::Path;

const NAME: &str = "member.moved";

pub(crate) fn is_set(disk: &dyn Disk, data: &Path) -> io::Result<bool> {
    disk.exists(&data.join(NAME))
}

/// Creates or removes the marker, durably.
pub(crate) fn set(disk: &dyn Disk, data: &Path, has_moved: bool) -> io::Result<()> {
    if has_moved {
        disk.open(&data.join(NAME), OpenMode::Create)?.sync_all()?;
    } else if is_set(disk, data)? {
        disk.remove(&data.join(NAME))?;
    }
    disk.sync_directory(data)
}
