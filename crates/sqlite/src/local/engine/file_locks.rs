//! The operating system's file locks on a database. They are released when their process exits.
//!
//! | File | Lock | Holder |
//! | --- | --- | --- |
//! | `lock` | whole file, exclusive | recovery, bind, restore, or a process that opened the database exclusively |
//! | `lock` | whole file, shared | every attached process |
//! | `lock` | byte 0 | a process that is attaching or detaching |
//! | `lock` | byte N | the attached process with member ID N |
//! | database | one of SQLite's reader bytes | every process; stock SQLite needs them all |

use super::error::OpenError;
use crate::formats::layout::Layout;
use crate::local::shared::PROCESSES_MAX;
use crate::sys::guard::lock;
use highwater_disk::{Disk, File, OpenMode};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

/// SQLite's pending byte. Its reserved byte and its reader bytes follow.
pub(crate) const PENDING_BYTE: u64 = 0x4000_0000;
const READER_BYTES: u64 = PENDING_BYTE + 2;

/// One process's locks, released on drop.
pub(crate) struct Locks {
    pub process: Arc<dyn File>,
    pub database: Arc<dyn File>,
    /// Which reader byte it holds.
    pub slot: usize,
}

impl Locks {
    /// Whether a live process is attached, and to this very database file.
    pub fn has_peer(&self) -> io::Result<bool> {
        Ok(has_member(&*self.process)? && self.database.is_range_locked(READER_BYTES, PROCESSES_MAX as u64)?)
    }
}

pub(crate) fn has_member(lock: &dyn File) -> io::Result<bool> {
    lock.is_range_locked(1, u32::MAX.into())
}

pub(crate) struct Handles {
    /// Every handle that may hold a lock.
    open: Vec<Weak<dyn File>>,
    /// Handles on files that stock SQLite had locked, by disk address and path. Closing one would drop that lock
    /// if it belongs to this process.
    probed: Vec<((usize, PathBuf), Arc<dyn File>)>,
}

static HANDLES: Mutex<Handles> = Mutex::new(Handles { open: Vec::new(), probed: Vec::new() });

/// Held across a fork, so that the child inherits no unlisted handle.
pub(crate) fn handles() -> MutexGuard<'static, Handles> {
    lock(&HANDLES)
}

impl Handles {
    /// Gives up the inherited handles in a forked child, which would otherwise keep its parent's locks alive.
    pub fn disown(&mut self) {
        for handle in self.open.drain(..) {
            if let Some(handle) = handle.upgrade() {
                handle.disown();
            }
        }
        self.probed.clear();
    }
}

fn open(disk: &dyn Disk, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
    let mut handles = handles();
    if handles.open.len() == handles.open.capacity() {
        handles.open.retain(|handle| handle.strong_count() > 0);
    }
    let file = disk.open(path, mode)?;
    handles.open.push(Arc::downgrade(&file));
    Ok(file)
}

/// Waits until no other process is attaching or detaching, which may include recovery.
pub(crate) fn lock_attach(disk: &dyn Disk, layout: &Layout) -> io::Result<Arc<dyn File>> {
    let file = open(disk, &layout.lock, OpenMode::Create)?;
    while !file.try_lock_range(0, 1)? {
        std::thread::sleep(Duration::from_millis(2));
    }
    Ok(file)
}

const SIMULATED_PID: u32 = 1;

/// Locks the database's folder exclusively.
pub(crate) fn lock_process(disk: &dyn Disk, layout: &Layout) -> Result<Arc<dyn File>, OpenError> {
    let file = lock_folder(disk, layout, |file| file.try_lock())?;
    // A simulated file has no identity, and its bytes must not depend on the process that runs the simulation.
    let pid = if matches!(file.identity(), Ok(None)) { SIMULATED_PID } else { std::process::id() };
    // Only for error messages, so a full disk does not matter.
    drop(file.set_length(0).and_then(|()| file.write_at(format!("{pid}\n").as_bytes(), 0)));
    Ok(file)
}

pub(crate) fn lock_folder(
    disk: &dyn Disk,
    layout: &Layout,
    take: fn(&dyn File) -> io::Result<bool>,
) -> Result<Arc<dyn File>, OpenError> {
    let file = open(disk, &layout.lock, OpenMode::Create).map_err(OpenError::io(layout))?;
    if take(&*file).map_err(OpenError::io(layout))? { Ok(file) } else { Err(busy(layout, &*file)) }
}

pub(crate) fn busy(layout: &Layout, lock: &dyn File) -> OpenError {
    OpenError::Busy { path: layout.database.display().to_string(), pid: read_pid(lock) }
}

/// The process ID in a lock file, or 0.
pub(crate) fn read_pid(file: &dyn File) -> u32 {
    let mut bytes = [0; 16];
    let read = file.read_at(&mut bytes, 0).unwrap_or(0);
    String::from_utf8_lossy(&bytes[..read]).trim().parse().unwrap_or(0)
}

/// Locks stock SQLite out of the database file. Returns the handle and the reader byte that it holds.
pub(crate) fn lock_database(disk: &dyn Disk, layout: &Layout) -> Result<(Arc<dyn File>, usize), OpenError> {
    let io_error = OpenError::io(layout);
    let in_use = || OpenError::InUse { path: layout.database.display().to_string() };
    let key = (std::ptr::from_ref(disk).cast::<()>() as usize, layout.database.clone());
    let still_locked = |file: &dyn File| {
        (0..PROCESSES_MAX as u64).all(|slot| file.is_range_locked(READER_BYTES + slot, 1).unwrap_or(false))
    };
    {
        let probed = &mut handles().probed;
        probed.retain(|(known, file)| *known != key || still_locked(&**file));
        if probed.iter().any(|(known, _)| *known == key) {
            return Err(in_use());
        }
    }
    let file = open(disk, &layout.database, OpenMode::Write).map_err(&io_error)?;
    for slot in 0..PROCESSES_MAX {
        if file.try_lock_range(READER_BYTES + slot as u64, 1).map_err(&io_error)? {
            return Ok((file, slot));
        }
    }
    handles().probed.push((key, file));
    Err(in_use())
}
