//! Copies a snapshot of the PDS into a backup directory.

use crate::backup::{Backup, BackupError, failed};
use crate::files;
use crate::host::Host;
use crate::snapshot::Snapshot;
use highwater_base::Clock as _;
use highwater_disk::{Disk, OsDisk, SystemClock};
use highwater_node::backup::target;
use highwater_node::pds::Link;
use highwater_pds::Micros;
use std::convert::identity;
use std::path::Path;
use std::sync::Arc;

impl Host {
    /// Backs up the running PDS into an empty directory. The backup includes every write acknowledged before the call.
    /// # Errors
    /// [`BackupError`].
    pub fn backup(&self, to: &Path) -> Result<Backup, BackupError> {
        write_backup(&*self.shared.disk, to, || self.snapshot())
    }
}

/// As [`Host::backup`], on a node of a cluster that does not lead the PDS. The files come from the leader.
/// # Errors
/// [`BackupError`].
pub fn back_up_leader(link: &Link, to: &Path) -> Result<Backup, BackupError> {
    let disk: Arc<dyn Disk> = Arc::new(OsDisk::private());
    let now = Micros(SystemClock::new().wall().0.saturating_mul(1_000));
    write_backup(&*disk, to, || Snapshot::of_leader(link, Arc::clone(&disk), now))
}

fn write_backup(
    disk: &dyn Disk,
    to: &Path,
    snapshot: impl FnOnce() -> Result<Snapshot, BackupError>,
) -> Result<Backup, BackupError> {
    if !target::is_vacant(disk, to).map_err(failed(to))? {
        return Err(BackupError::NotEmpty(to.to_owned()));
    }
    let snapshot = snapshot()?;
    let (nested, top): (Vec<_>, Vec<_>) = snapshot.files().partition(|(name, _)| name.contains('/'));
    let copy = |(name, bytes): &(&str, u64)| {
        let path = to.join(name);
        let read = |offset, length| snapshot.read(name, offset, length);
        target::write_file(disk, &path, *bytes, identity, read).map_err(failed(&path))
    };
    let paths = nested.iter().map(|(name, _)| to.join(name));
    target::in_folders(
        disk,
        paths,
        |path, error| BackupError::Io { path, error },
        || nested.iter().try_for_each(copy),
    )?;
    // The note marks the backup as complete, so it must be written last. Its name sorts first.
    for (name, bytes) in top.into_iter().rev() {
        let path = to.join(name);
        snapshot.read(name, 0, bytes).and_then(|bytes| files::replace(disk, &path, &bytes)).map_err(failed(&path))?;
    }
    let bytes = snapshot.files().map(|(_, bytes)| bytes).sum();
    Ok(Backup { applied: snapshot.applied, files: snapshot.files().count() as u64, bytes })
}
