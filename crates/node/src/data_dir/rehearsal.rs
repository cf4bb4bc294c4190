//! A *rehearsal* is a restored copy that runs beside the original, and so must change nothing outside itself.
//!
//! A file marks its directory. Opening that directory turns on a switch for the rest of the process's life. Each place
//! that opens a connection or writes to a bucket calls [`check`], so no feature has to know of rehearsals.

use super::cluster_file::CLUSTER_ID_BYTES_MAX;
use super::small_file;
use crate::api::backup::PREFIX as PDS_FOLDER;
use highwater_disk::Disk;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

/// The file's name. Its contents do not matter.
pub const NAME: &str = "rehearsal";

/// What the file says to a person who finds it.
pub const TEXT: &str =
    "This is a rehearsal. While this file exists, a server on this directory calls nothing outside.\n";

/// Begins the cluster ID in a rehearsal's backups.
const BACKUP_ID_PREFIX: &str = "rehearsal-";

static IS_ON: AtomicBool = AtomicBool::new(false);

/// Marks a directory durably.
/// # Errors
/// Any I/O error.
pub fn mark(disk: &dyn Disk, data: &Path) -> io::Result<()> {
    small_file::write(disk, data, "rehearsal.tmp", NAME, TEXT.as_bytes())
}

/// Whether a directory is marked, or its PDS is. A backup of the PDS has no cluster ID, so it carries the file itself.
/// # Errors
/// Any I/O error.
pub fn is_marked(disk: &dyn Disk, data: &Path) -> io::Result<bool> {
    // No PDS starts on a directory that cannot be read, and that must not stop the other services.
    let is_pds_marked = disk.exists(&data.join(PDS_FOLDER).join(NAME)).unwrap_or(false);
    Ok(is_pds_marked || disk.exists(&data.join(NAME))?)
}

/// Turns the switch on if the directory is marked, and returns whether it is.
/// # Errors
/// Any I/O error.
pub fn enter(disk: &dyn Disk, data: &Path) -> io::Result<bool> {
    let is_marked = is_marked(disk, data)?;
    IS_ON.fetch_or(is_marked, Ordering::Relaxed);
    Ok(is_marked)
}

/// Whether this process is a rehearsal.
#[must_use]
pub fn is_on() -> bool {
    IS_ON.load(Ordering::Relaxed)
}

/// The cluster ID that this process gives its backups. A rehearsal's differs from production's, so production's bucket
/// and object store reject those backups, and every directory that is restored from them.
pub(crate) fn backup_id(cluster_id: &str) -> String {
    if !is_on() || is_backup_id(cluster_id) { cluster_id.to_owned() } else { marked_id(cluster_id) }
}

/// The cluster ID in the backups of a rehearsal of this cluster.
pub(crate) fn marked_id(cluster_id: &str) -> String {
    BACKUP_ID_PREFIX.chars().chain(cluster_id.chars()).take(CLUSTER_ID_BYTES_MAX).collect()
}

/// Whether a backup with this cluster ID was taken from a rehearsal.
#[must_use]
pub fn is_backup_id(cluster_id: &str) -> bool {
    cluster_id.starts_with(BACKUP_ID_PREFIX)
}

/// Permits a call to the outside.
/// # Errors
/// `PermissionDenied` in a rehearsal.
pub fn check() -> io::Result<()> {
    if is_on() {
        return Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            "this server is a rehearsal, and calls nothing outside",
        ));
    }
    Ok(())
}
