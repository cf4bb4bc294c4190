//! Syncs the disk while the store takes no changes, so that the start after a crash knows which files are whole.

use super::shared::Shared;
use crate::files::local::position::Position;
use crate::files::system::{CLOCK_TICK_MS, now_ms};
use crate::platform::sync_file_system;
use highwater_base::Lock as _;
use highwater_sqlite::capture::FileGuard as _;
use std::io;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

/// The rest after a sync is this multiple of its duration, because other programs share the file system.
const REST_FACTOR: u32 = 9;
const REST_MIN: Duration = Duration::from_millis(200);

/// Syncs once each time that its thread is woken.
pub(super) fn run(shared: &Shared) {
    while !shared.barrier.has_ended() {
        std::thread::park();
        let began = Instant::now();
        // A later sync can succeed although this one has lost a write, and so must not vouch for any file.
        if let Err(error) = sync(shared) {
            return log!("warning: cannot sync {}: {error}", shared.barrier.disk.root.display());
        }
        std::thread::sleep(REST_MIN.max(began.elapsed() * REST_FACTOR));
    }
}

fn sync(shared: &Shared) -> io::Result<()> {
    let (barrier, before) = (&shared.barrier, shared.folder.locked().position());
    let has_changes = barrier.has_unsynced_changes.swap(false, SeqCst);
    if !has_changes && before.synced_ms.is_some() {
        return Ok(());
    }
    let synced_ms = Some(now_ms());
    // A write that the sync misses must have a later time.
    std::thread::sleep(Duration::from_millis(CLOCK_TICK_MS));
    sync_file_system(&barrier.disk.root)?;
    let points = barrier.mounts.locked().points.clone();
    for point in points.iter().map(|point| barrier.disk.root.join(point)) {
        // A socket can be mounted too.
        if point.is_dir() || point.is_file() {
            sync_file_system(&point)?;
        }
    }
    let mut folder = shared.folder.locked();
    // A cut that has begun meanwhile may have stored a write that the sync has missed.
    if folder.position() == before {
        folder.set_position(Position { synced_ms, ..before });
    }
    Ok(())
}
