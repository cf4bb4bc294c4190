//! The identities, times and locks of files.

use crate::local::engine::file_locks::PENDING_BYTE;
use serde::{Deserialize, Serialize};
use std::ffi::{c_int, c_short};
use std::fs::{File, Metadata};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

// SQLite's lock bytes in the database file.
pub(crate) const PENDING: Range<u64> = PENDING_BYTE..PENDING_BYTE + 1;
pub(crate) const SHARED: Range<u64> = PENDING_BYTE + 2..PENDING_BYTE + 512;
pub(crate) const EXCLUSIVE: Range<u64> = PENDING_BYTE..SHARED.end;

/// The coarsest times that a file system keeps.
const COARSE_TIME: Duration = Duration::from_secs(2);
const CLOCK_POLL: Duration = Duration::from_millis(1);

/// Distinguishes a file from one that took its name. Device numbers change at a reboot, and inodes are reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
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

/// What any write to a file changes, once the clock has moved on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Version {
    pub identity: Identity,
    pub bytes: u64,
    /// Unlike the modification time, no program can set it back.
    pub changed_at: Duration,
}

impl Version {
    pub fn at(path: &Path) -> io::Result<Option<Self>> {
        Ok(if_found(path.symlink_metadata())?.filter(|file| file.is_file()).as_ref().map(Self::of))
    }

    pub fn of(file: &Metadata) -> Self {
        let changed_at = Duration::new(file.ctime().max(0) as u64, file.ctime_nsec() as u32);
        Self { identity: Identity::of(file), bytes: file.len(), changed_at }
    }

    /// Whether a write at this time of the [`file_clock`] would get another time.
    pub fn is_settled(self, clock: Duration) -> bool {
        let precision = if self.changed_at.subsec_nanos() == 0 { COARSE_TIME } else { Duration::ZERO };
        // A time far ahead means that the clock was set back.
        !(self.changed_at.saturating_sub(COARSE_TIME)..=self.changed_at + precision).contains(&clock)
    }

    pub fn await_next_tick(self) {
        while !self.is_settled(file_clock()) {
            std::thread::sleep(CLOCK_POLL);
        }
    }
}

pub(crate) fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        result => result.map(Some),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Unlocked = libc::F_UNLCK as isize,
    Shared = libc::F_RDLCK as isize,
    Exclusive = libc::F_WRLCK as isize,
}

/// A handle with its own open-file-description locks, which conflict with SQLite's.
pub(crate) struct LockFile(pub File);

impl LockFile {
    pub fn open(path: &Path) -> io::Result<Self> {
        let opened = File::options().read(true).write(true).custom_flags(libc::O_NOFOLLOW).open(path);
        opened.map(Self).map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
    }

    /// It can test locks, and take shared ones.
    pub fn open_to_read(path: &Path) -> io::Result<Self> {
        File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path).map(Self)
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
            if error.kind() != ErrorKind::Interrupted {
                return Err(error);
            }
        }
        Ok(lock.l_type)
    }

    /// Whether another handle is known to be open. A connection that has not read yet holds no lock.
    pub fn is_open_elsewhere(&self) -> bool {
        self.lease_error(Access::Exclusive) == Some(libc::EAGAIN)
    }

    /// The same for handles that can write. This one must not be among them. `None` if the system does not tell.
    pub fn is_open_for_writing(&self) -> Option<bool> {
        self.lease_error(Access::Shared).map_or(Some(false), |error| (error == libc::EAGAIN).then_some(true))
    }

    /// Also `true` if the file is another user's, so that nothing can be known.
    pub fn may_have_writer(&self) -> bool {
        matches!(self.lease_error(Access::Shared), Some(libc::EAGAIN | libc::EACCES))
    }

    fn lease_error(&self, access: Access) -> Option<c_int> {
        self.lease(access).and_then(|()| self.lease(Access::Unlocked)).err()?.raw_os_error()
    }

    /// Sets this handle's lease. It fails while the file is open in a way that conflicts, and makes such an open wait.
    ///
    /// Source: `fcntl(2)`, "Leases".
    #[cfg(target_os = "linux")]
    pub fn lease(&self, access: Access) -> io::Result<()> {
        const F_SETSIG: c_int = 10;
        let descriptor = self.0.as_raw_fd();
        // SAFETY: the descriptor is open, and the calls touch no memory.
        let result = unsafe {
            // An open during the lease sends a signal. Unlike the default, this one is ignored.
            libc::fcntl(descriptor, F_SETSIG, libc::SIGURG);
            libc::fcntl(descriptor, libc::F_SETLEASE, access as c_int)
        };
        if result == -1 { Err(io::Error::last_os_error()) } else { Ok(()) }
    }

    #[cfg(not(target_os = "linux"))]
    pub fn lease(&self, _access: Access) -> io::Result<()> {
        Err(io::Error::from_raw_os_error(libc::EINVAL))
    }
}

/// Whether `file` is on another mount than `folder`, as a file that is mounted alone is. It cannot be replaced then.
pub(crate) fn is_on_other_mount(file: &Path, folder: &Path) -> bool {
    let link = folder.join("probe.new");
    drop(std::fs::remove_file(&link));
    let linked = std::fs::hard_link(file, &link);
    drop(std::fs::remove_file(&link));
    linked.is_err_and(|error| error.kind() == ErrorKind::CrossesDevices)
}

/// No later write gives a file an earlier time than this.
pub(crate) fn file_clock() -> Duration {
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
