//! The file that holds an engine's shared memory.
//!
//! A mirror lies among its program's files, and the program may restore a backup over them. Every other file of an
//! engine is verified against the shared memory, but overwriting that would rewind the engine or kill its process. So a
//! mirror can keep it in a file without a name, which other commands open through `/proc`.

use super::file_locks::{has_member, read_pid};
use super::open::remove_if_exists;
use crate::formats::layout::{Layout, captured_by};
use crate::local::shared::is_original;
use crate::sys::permissions;
use highwater_disk::{Disk, File, OpenMode};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

/// A running capture looks for requests once a second, between its jobs.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const REQUEST_POLL: Duration = Duration::from_millis(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Naming {
    Named,
    /// The process must call [`serve_request`] regularly. The file has a name anyway if the system needs one.
    Unnamed,
}

pub(super) fn create(disk: &dyn Disk, layout: &Layout, naming: Naming) -> io::Result<Arc<dyn File>> {
    if naming == Naming::Unnamed
        && let Ok(file) = create_unnamed(disk, layout)
    {
        return Ok(file);
    }
    disk.open(&layout.shared(), OpenMode::CreateNew)
}

fn create_unnamed(disk: &dyn Disk, layout: &Layout) -> io::Result<Arc<dyn File>> {
    let file = system::create_in(&layout.folder)?;
    permissions::inherit(&file, &layout.database.metadata()?)?;
    disk.open(Path::new(&format!("/proc/self/fd/{}", file.as_raw_fd())), OpenMode::Write)
}

/// Opens the file of the process that holds `lock`. `None` if it has none.
pub(super) fn open(disk: &dyn Disk, layout: &Layout, lock: &dyn File) -> io::Result<Option<Arc<dyn File>>> {
    if captured_by(&layout.database).is_none() {
        return disk.exists(&layout.shared())?.then(|| disk.open(&layout.shared(), OpenMode::Write)).transpose();
    }
    // The name may hold a copy from a backup.
    let open_original = |path: &Path| disk.open(path, OpenMode::Write).ok().filter(|file| is_original(disk, &**file));
    let find_unnamed = || unnamed_files(layout, &read_pid(lock).to_string()).find_map(|path| open_original(&path));
    if let Some(file) = open_original(&layout.shared()).or_else(find_unnamed) {
        return Ok(Some(file));
    }
    request_name(disk, layout, lock)?;
    Ok(open_original(&layout.shared()))
}

/// The descriptors that a process has for unnamed files in the engine's folder. The kernel calls those `#INODE`.
fn unnamed_files(layout: &Layout, process: &str) -> impl Iterator<Item = PathBuf> + use<> {
    let prefix = layout.folder.join("#").into_os_string().into_encoded_bytes();
    let links = fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten().map(|entry| entry.path());
    links
        .filter(move |link| link.read_link().is_ok_and(|path| path.as_os_str().as_encoded_bytes().starts_with(&prefix)))
}

/// In the capture directory, where a new entry wakes a sleeping database.
fn request_path(layout: &Layout) -> PathBuf {
    layout.sidecar("-shm.new")
}

/// `/proc` shows no process of another container or user, so such a command asks capture to give the file its name.
fn request_name(disk: &dyn Disk, layout: &Layout, lock: &dyn File) -> io::Result<()> {
    disk.open(&request_path(layout), OpenMode::Create)?;
    let started = Instant::now();
    while is_requested(layout) && has_member(lock)? {
        if started.elapsed() >= REQUEST_TIMEOUT {
            remove_if_exists(disk, &request_path(layout))?;
            return Err(io::Error::other("its capture is paused or busy; try again"));
        }
        std::thread::sleep(REQUEST_POLL);
    }
    remove_if_exists(disk, &request_path(layout))
}

pub(crate) fn is_requested(layout: &Layout) -> bool {
    request_path(layout).exists()
}

/// Gives this process's unnamed file its name, if another command has asked for that.
pub(crate) fn serve_request(disk: &dyn Disk, layout: &Layout) -> io::Result<()> {
    if !is_requested(layout) {
        return Ok(());
    }
    let link = |descriptor: PathBuf| {
        remove_if_exists(disk, &layout.shared())?;
        system::link(&descriptor, &layout.shared())
    };
    // A file that has had its name cannot get it again.
    let is_named = disk.open(&layout.shared(), OpenMode::Read).is_ok_and(|file| is_original(disk, &*file));
    let linked = if is_named { Ok(()) } else { unnamed_files(layout, "self").take(1).try_for_each(link) };
    remove_if_exists(disk, &request_path(layout)).and(linked)
}

/// Creates a file without a name, and gives it one.
#[cfg(target_os = "linux")]
pub(crate) mod system {
    use rustix::fs::{AtFlags, CWD, Mode, OFlags};
    use std::path::Path;
    use std::{fs, io};

    pub fn create_in(folder: &Path) -> io::Result<fs::File> {
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        Ok(rustix::fs::open(folder, flags, Mode::RUSR | Mode::WUSR)?.into())
    }

    pub fn link(descriptor: &Path, name: &Path) -> io::Result<()> {
        Ok(rustix::fs::linkat(CWD, descriptor, CWD, name, AtFlags::SYMLINK_FOLLOW)?)
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use std::path::Path;
    use std::{fs, io};

    pub fn create_in(_folder: &Path) -> io::Result<fs::File> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub fn link(_descriptor: &Path, _name: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
