//! The empty file `forming`. It marks a node of a new declared cluster, which must take no request until every group
//! has its replicas, even after a restart.

use highwater_disk::{Disk, OpenMode};
use std::io;
use std::path::Path;

pub(crate) const NAME: &str = "forming";

/// Whether the marker exists.
/// # Errors
/// The disk's.
pub fn is_set(disk: &dyn Disk, data: &Path) -> io::Result<bool> {
    disk.exists(&data.join(NAME))
}

/// Creates or removes the marker, durably.
/// # Errors
/// The disk's.
pub fn set(disk: &dyn Disk, data: &Path, is_forming: bool) -> io::Result<()> {
    if is_forming {
        disk.open(&data.join(NAME), OpenMode::Create)?.sync_all()?;
    } else if is_set(disk, data)? {
        disk.remove(&data.join(NAME))?;
    }
    disk.sync_directory(data)
}
