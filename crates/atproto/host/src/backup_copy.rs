//! Copies a snapshot of the PDS into a backup directory.

use crate::backup::{Backup, BackupError, failed};
use crate::files;
use crate::host::Host;
use crate::snapshot::Snapshot;
use bytes::Bytes;
use highwater_base::Clock as _;
use highwater_disk::{Disk, OpenMode, OsDisk, SystemClock, create_directory_durably};
use highwater_node::pds::Link;
use highwater_pds::Micros;
use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// Bytes copied per read.
const CHUNK_BYTES: u64 = 4 << 20;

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
    match disk.list(to) {
        Ok(names) if names.is_empty() => {}
        Ok(_) => return Err(BackupError::NotEmpty(to.to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(failed(to)(error)),
    }
    let snapshot = snapshot()?;
    let mut done = Backup { applied: snapshot.applied, files: 0, bytes: 0 };
    let mut folders = BTreeSet::new();
    let (nested, top): (Vec<_>, Vec<_>) = snapshot.files().partition(|(name, _)| name.contains('/'));
    for (name, bytes) in nested {
        let path = to.join(name);
        if let Some(folder) = path.parent().filter(|folder| folders.insert(folder.to_path_buf())) {
            create_directory_durably(disk, folder).map_err(failed(folder))?;
        }
        let read = |offset| snapshot.read(name, offset, CHUNK_BYTES);
        done.bytes += copy(disk, &path, bytes, read).map_err(failed(&path))?;
        done.files += 1;
    }
    for folder in &folders {
        disk.sync_directory(folder).map_err(failed(folder))?;
    }
    // The note marks the backup as complete, so it must be written last. Its name sorts first.
    for (name, bytes) in top.into_iter().rev() {
        let path = to.join(name);
        snapshot.read(name, 0, bytes).and_then(|bytes| files::replace(disk, &path, &bytes)).map_err(failed(&path))?;
        done.bytes += bytes;
        done.files += 1;
    }
    Ok(done)
}

/// Writes a file in chunks and syncs it. The caller must sync the directory.
fn copy(disk: &dyn Disk, path: &Path, bytes: u64, read: impl Fn(u64) -> io::Result<Bytes>) -> io::Result<u64> {
    let file = disk.open(path, OpenMode::CreateNew)?;
    let mut offset = 0;
    while offset < bytes {
        let chunk = read(offset)?;
        if chunk.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        file.write_at(&chunk, offset)?;
        offset += chunk.len() as u64;
    }
    file.sync_all()?;
    Ok(bytes)
}
