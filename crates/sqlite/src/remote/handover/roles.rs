//! Changes a file's role, and tells a supervisor when its application must be restarted.

use crate::formats::meta::MetaFile;
use crate::local::bind::BindError;
use crate::local::engine::file_locks::{lock_attach, lock_process};
use crate::local::engine::open::{Recovery, open_meta, remove_if_exists};
use crate::local::engine::{Layout, Role, StopCode};
use crate::local::settings;
use highwater_disk::{Disk, OpenMode};
use std::path::Path;

pub(crate) fn has_role(disk: &dyn Disk, path: &Path, role: Role) -> bool {
    Role::read(disk, &Layout::of(path)).is_ok_and(|stored| stored == role)
}

/// Stores the role of a bound database.
/// # Errors
/// The database is open in another role, or it has unsent commits and is to become a replica.
pub fn set_role(disk: &dyn Disk, path: &Path, role: Role) -> Result<(), BindError> {
    let layout = Layout::of(path);
    let _attach_lock = lock_attach(disk, &layout)?;
    if has_role(disk, path, role) {
        return Ok(());
    }
    let _process = lock_process(disk, &layout)?;
    if role == Role::Replica {
        let (mut file, mut meta) = open_meta(disk, &layout)?;
        let last_lsn = Recovery { disk, layout: &layout }.scan(&meta)?.index.last_lsn();
        if last_lsn > meta.acknowledged_lsn || meta.stop.is_some() {
            return Err(BindError::Option(
                "a file that has stopped or has unsent commits cannot become a replica; run `highwater db push`, or \
                 use another path",
            ));
        }
        meta.become_standby();
        file.save(&meta, true)?;
    }
    remove_if_exists(disk, &layout.status)?;
    Ok(settings::replace(disk, &layout.role(), &serde_json::json!(role).to_string())?)
}

/// Whether the database has stopped for a reason that closing and preparing it again removes.
#[must_use]
pub fn needs_restart(disk: &dyn Disk, path: &Path) -> bool {
    let file = disk.open(&Layout::of(path).meta, OpenMode::Read).ok();
    let stop = file.and_then(|file| MetaFile::open(file).ok()).and_then(|(_, meta)| meta.stop);
    stop.is_some_and(|reason| matches!(reason.code, StopCode::Fenced | StopCode::Expired))
}
