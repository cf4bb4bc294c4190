//! A database's own settings, in `settings.json` beside its log.

use crate::local::engine::Layout;
use crate::sys::json_file::read_json;
use highwater_disk::{Disk, File, OpenMode};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// How long a newly bound database keeps history for point-in-time restores (the window): one day.
pub const RETENTION_MS_DEFAULT: u64 = 24 * 3_600_000;

/// The point-in-time window. `None` keeps all history, as does a missing or unreadable setting.
#[must_use]
pub fn retention_ms(disk: &dyn Disk, database: &Path) -> Option<u64> {
    read_json(disk, &Layout::of(database).settings()).ok()?["retention_ms"].as_u64()
}

/// Sets the point-in-time window. Running processes use it for their next snapshot.
/// # Errors
/// Any I/O error.
pub fn set_retention_ms(disk: &dyn Disk, database: &Path, window: Option<u64>) -> io::Result<()> {
    replace(disk, &Layout::of(database).settings(), &serde_json::json!({ "retention_ms": window }).to_string())
}

/// Replaces a small file atomically and durably. Several processes may do so at once.
pub(crate) fn replace(disk: &dyn Disk, path: &Path, text: &str) -> io::Result<()> {
    let (temporary, file) = create_temporary(disk, path)?;
    let written = file.write_at(text.as_bytes(), 0).and_then(|()| file.sync_all());
    if let Err(error) = written.and_then(|()| disk.rename(&temporary, path)) {
        drop(disk.remove(&temporary));
        return Err(error);
    }
    disk.sync_directory(path.parent().unwrap_or(path))
}

/// Takes the first free name. A random one would make simulations differ from run to run.
fn create_temporary(disk: &dyn Disk, path: &Path) -> io::Result<(PathBuf, Arc<dyn File>)> {
    let mut number = 0_u64;
    loop {
        let temporary = path.with_extension(format!("{number}.new"));
        match disk.open(&temporary, OpenMode::CreateNew) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
            opened => return Ok((temporary, opened?)),
        }
    }
}
