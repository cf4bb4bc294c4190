//! Keeps the identity of a database that is part of a container's image.
//!
//! OverlayFS copies a file to its upper layer when that is first opened for writing. The copy has another creation time,
//! and can have another inode, so capture would take it for a replacement.
//! Source: Linux, `Documentation/filesystems/overlayfs.rst`, "Overlay objects".

use super::interface::Part;
use super::os::LockFile;
use super::read_only::path_of;
use std::path::Path;

/// Has that copy made before capture opens the files. It creates none, and changes no byte of them.
pub(crate) fn copy_up(database: &Path) {
    if !database.parent().is_some_and(is_overlay) {
        return;
    }
    for part in [Part::Database].into_iter().chain(Part::LOGS) {
        let path = path_of(database, part);
        if path.is_file() {
            // A program of this user cannot open such a file for writing either.
            drop(LockFile::open(&path));
        }
    }
}

#[cfg(target_os = "linux")]
fn is_overlay(folder: &Path) -> bool {
    const OVERLAYFS_SUPER_MAGIC: rustix::fs::FsWord = 0x794c_7630;
    rustix::fs::statfs(folder).is_ok_and(|found| found.f_type == OVERLAYFS_SUPER_MAGIC)
}

#[cfg(not(target_os = "linux"))]
fn is_overlay(_: &Path) -> bool {
    false
}
