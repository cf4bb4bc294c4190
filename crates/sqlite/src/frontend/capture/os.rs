//! The system calls that capture needs on the application's files.

use serde::{Deserialize, Serialize};
use std::ffi::{c_int, c_short};
use std::fs::{File, Metadata};
use std::io::{self, PipeReader, Read as _};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, UNIX_EPOCH};

/// How often files are checked where the system cannot report writes.
const UNWATCHED_POLL: Duration = Duration::from_millis(20);
/// Linux gives a user 128 inotify instances by default, and the application needs some of them.
const SUBSCRIPTIONS_MAX: usize = 64;
/// How often the files of further databases are checked while they are idle. A response does not wait for that.
const SURPLUS_POLL: Duration = Duration::from_millis(500);

static WATCHES: AtomicUsize = AtomicUsize::new(0);

/// Distinguishes a file from one that took its name. Device numbers change at a reboot, and inodes are reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Identity {
    pub inode: u64,
    pub created_ns: Option<u64>,
}

impl Identity {
    pub fn of(file: &Metadata) -> Self {
        let created = file.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        Self { inode: file.ino(), created_ns: created.map(|time| time.as_nanos() as u64) }
    }

    pub fn at(path: &Path) -> Option<Self> {
        path.metadata().ok().as_ref().map(Self::of)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Unlocked = libc::F_UNLCK as isize,
    Shared = libc::F_RDLCK as isize,
    Exclusive = libc::F_WRLCK as isize,
}

/// A handle with its own open-file-description locks, which conflict with SQLite's.
pub(super) struct LockFile(pub File);

impl LockFile {
    pub fn open(path: &Path) -> io::Result<Self> {
        let opened = File::options().read(true).write(true).custom_flags(libc::O_NOFOLLOW).open(path);
        opened.map(Self).map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
    }

    /// It can test locks, and take shared ones.
    pub fn open_to_read(path: &Path) -> io::Result<Self> {
        File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path).map(Self)
    }

    /// Where the file is now, if the system can tell.
    pub fn path(&self) -> Option<PathBuf> {
        std::fs::read_link(format!("/proc/self/fd/{}", self.0.as_raw_fd())).ok()
    }

    /// A failure keeps the lock that the handle had.
    pub fn try_lock(&self, access: Access, bytes: Range<u64>) -> io::Result<bool> {
        match self.fcntl(libc::F_OFD_SETLK, access, bytes) {
            Err(error) if matches!(error.raw_os_error(), Some(libc::EAGAIN | libc::EACCES)) => Ok(false),
            other => other.map(|_| true),
        }
    }

    pub fn lock(&self, access: Access, bytes: Range<u64>) -> io::Result<()> {
        self.fcntl(libc::F_OFD_SETLKW, access, bytes).map(drop)
    }

    /// How another handle has locked the bytes.
    pub fn other_lock(&self, bytes: Range<u64>) -> io::Result<Access> {
        let found = self.fcntl(libc::F_OFD_GETLK, Access::Exclusive, bytes)?;
        let weaker = [Access::Unlocked, Access::Shared].into_iter().find(|access| *access as c_short == found);
        Ok(weaker.unwrap_or(Access::Exclusive))
    }

    fn fcntl(&self, command: c_int, access: Access, bytes: Range<u64>) -> io::Result<c_short> {
        // SAFETY: all zeros is a valid `flock`.
        let mut lock: libc::flock = unsafe { std::mem::zeroed() };
        lock.l_type = access as c_short;
        lock.l_whence = libc::SEEK_SET as c_short;
        lock.l_start = bytes.start as libc::off_t;
        lock.l_len = (bytes.end - bytes.start) as libc::off_t;
        // SAFETY: the descriptor is open and `lock` outlives the call.
        while unsafe { libc::fcntl(self.0.as_raw_fd(), command, &raw mut lock) } == -1 {
            let error = io::Error::last_os_error();
            if error.kind() != io::ErrorKind::Interrupted {
                return Err(error);
            }
        }
        Ok(lock.l_type)
    }

    /// Whether another handle is known to be open. A connection that has not read yet holds no lock.
    pub fn is_open_elsewhere(&self) -> bool {
        self.is_lease_refused(Access::Exclusive)
    }

    /// The same for handles that can write. This one must not be among them.
    pub fn has_writer(&self) -> bool {
        self.is_lease_refused(Access::Shared)
    }

    #[cfg(target_os = "linux")]
    fn is_lease_refused(&self, access: Access) -> bool {
        const F_SETSIG: c_int = 10;
        let descriptor = self.0.as_raw_fd();
        // SAFETY: the descriptor is open, and the calls touch no memory.
        unsafe {
            // An open during the lease sends a signal. Unlike the default, this one is ignored.
            libc::fcntl(descriptor, F_SETSIG, libc::SIGURG);
            if libc::fcntl(descriptor, libc::F_SETLEASE, access as c_int) == -1 {
                return io::Error::last_os_error().raw_os_error() == Some(libc::EAGAIN);
            }
            libc::fcntl(descriptor, libc::F_SETLEASE, libc::F_UNLCK);
        }
        false
    }

    #[cfg(not(target_os = "linux"))]
    fn is_lease_refused(&self, _access: Access) -> bool {
        false
    }
}

/// Whether `file` is on another mount than `folder`, as a file that is mounted alone is. It cannot be replaced then.
pub(super) fn is_on_other_mount(file: &Path, folder: &Path) -> bool {
    let link = folder.join("probe.new");
    drop(std::fs::remove_file(&link));
    let linked = std::fs::hard_link(file, &link);
    drop(std::fs::remove_file(&link));
    linked.is_err_and(|error| error.kind() == io::ErrorKind::CrossesDevices)
}

/// No later write gives a file an earlier time than this.
pub(super) fn file_clock() -> Duration {
    #[cfg(target_os = "linux")]
    const CLOCK: libc::clockid_t = libc::CLOCK_REALTIME_COARSE;
    #[cfg(not(target_os = "linux"))]
    const CLOCK: libc::clockid_t = libc::CLOCK_REALTIME;
    // SAFETY: all zeros is a valid `timespec`, and the call writes nothing else.
    let now = unsafe {
        let mut now: libc::timespec = std::mem::zeroed();
        libc::clock_gettime(CLOCK, &raw mut now);
        now
    };
    Duration::new(now.tv_sec.max(0) as u64, now.tv_nsec as u32)
}

/// Waits for files to be written, renamed or deleted.
pub(super) struct Watch {
    events: Option<File>,
    /// The longest wait.
    poll: Duration,
    /// Ends every wait once its writer is closed.
    cancel: PipeReader,
}

impl Watch {
    pub fn new(paths: &[PathBuf], cancel: PipeReader) -> Self {
        if WATCHES.fetch_add(1, Ordering::Relaxed) >= SUBSCRIPTIONS_MAX {
            return Self { events: None, poll: SURPLUS_POLL, cancel };
        }
        let events = subscribe(paths);
        Self { poll: if events.is_some() { Duration::MAX } else { UNWATCHED_POLL }, events, cancel }
    }

    /// Returns whether a file has changed since the last call.
    pub fn wait(&self, timeout: Duration) -> bool {
        let timeout = timeout.min(self.poll);
        let descriptors = [self.cancel.as_raw_fd(), self.events.as_ref().map_or(-1, File::as_raw_fd)];
        let mut polled = descriptors.map(|fd| libc::pollfd { fd, events: libc::POLLIN, revents: 0 });
        // SAFETY: the array has two entries and outlives the call.
        unsafe { libc::poll(polled.as_mut_ptr(), 2, timeout.as_millis() as c_int) };
        self.events.as_ref().is_some_and(|mut events| events.read(&mut [0; 16 << 10]).is_ok_and(|read| read > 0))
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        WATCHES.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(target_os = "linux")]
fn subscribe(paths: &[PathBuf]) -> Option<File> {
    use std::os::fd::FromRawFd;
    // SAFETY: the call takes no pointer.
    let descriptor = unsafe { libc::inotify_init1(libc::IN_NONBLOCK | libc::IN_CLOEXEC) };
    // SAFETY: the descriptor is new, and nothing else owns it.
    let events = (descriptor >= 0).then(|| unsafe { File::from_raw_fd(descriptor) })?;
    for path in paths {
        let path = std::ffi::CString::new(path.as_os_str().as_encoded_bytes()).ok()?;
        let mask = libc::IN_MODIFY | libc::IN_ATTRIB | libc::IN_MOVE_SELF;
        // SAFETY: the path is terminated and outlives the call.
        if unsafe { libc::inotify_add_watch(descriptor, path.as_ptr(), mask) } == -1 {
            return None;
        }
    }
    Some(events)
}

#[cfg(not(target_os = "linux"))]
fn subscribe(_paths: &[PathBuf]) -> Option<File> {
    None
}
