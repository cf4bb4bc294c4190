//! What the reader asks of a platform.

use super::os::{Access, Identity, Version};
use crate::sys::guard::lock;
use highwater_disk::File;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

/// One of the files of a database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    Database,
    Wal,
    Index,
    Journal,
}

impl Part {
    pub const LOGS: [Self; 3] = [Self::Wal, Self::Index, Self::Journal];

    pub fn suffix(self) -> &'static str {
        match self {
            Self::Database => "",
            Self::Wal => "-wal",
            Self::Index => "-shm",
            Self::Journal => "-journal",
        }
    }
}

/// The files beside a database.
pub(crate) type Logs = std::collections::BTreeMap<Part, Arc<dyn Handle>>;

/// Holds a lease or a lock until it is dropped.
pub(crate) type Guard = Box<dyn Send>;

/// What has happened to a name. The kernel queues an event after its effect, and before its system call returns.
#[derive(Clone)]
pub(crate) enum Event {
    Created(Part),
    /// Capture has opened the file that was created last.
    Opened(Part, Arc<dyn Handle>),
    Written(Part),
    /// A descriptor that could write was closed.
    Closed(Part),
    /// The same for the database file under any name or none, if [`Files::watches_inode`].
    InodeClosed,
    /// Follows the creation of the database's name, if that was a rename.
    MovedIn,
    Removed(Part),
    /// Events were lost, and these files exist now.
    Found(Logs),
}

/// A file that is open for reading. It stays readable after its deletion.
pub(crate) trait Handle: File {
    fn id(&self) -> Identity;
    fn version(&self) -> io::Result<Version>;
    /// How another descriptor has locked the bytes.
    fn other_lock(&self, bytes: Range<u64>) -> io::Result<Access>;
    fn try_share(&self, bytes: Range<u64>) -> io::Result<bool>;
    /// Waits for a shared lock.
    fn share(&self, bytes: Range<u64>) -> io::Result<()>;
    fn unlock(&self, bytes: Range<u64>) -> io::Result<()>;
    fn is_deleted(&self) -> bool;
    /// Whether a descriptor that can write is open. `None` if the system does not tell.
    fn is_open_for_writing(&self) -> Option<bool>;

    /// Where the file is now. `None` if the system does not tell.
    fn path(&self) -> Option<std::path::PathBuf> {
        None
    }

    /// Where a deleted file was last. Source: `proc_pid_exe(5)`, whose suffix the links of descriptors get too.
    fn path_at_deletion(&self) -> Option<std::path::PathBuf> {
        Some(self.path()?.to_str()?.strip_suffix(" (deleted)")?.into())
    }

    fn has_writer(&self) -> bool {
        self.is_open_for_writing() == Some(true)
    }
}

/// The files of one database, and the clock.
pub(crate) trait Files: Send + Sync {
    /// `None` if the name holds no regular file.
    fn open(&self, part: Part) -> io::Result<Option<Arc<dyn Handle>>>;
    fn version(&self, part: Part) -> io::Result<Option<Version>>;
    /// Takes the events of every call that has returned. The first is [`Event::Found`].
    fn events(&self) -> io::Result<Vec<Event>>;
    /// Makes the next event [`Event::Found`].
    fn distrust_events(&self);
    /// Whether the system reports changes at all.
    fn has_events(&self) -> bool;
    /// Whether each close of this file is reported even after its deletion.
    fn watches_inode(&self, file: Identity) -> bool;
    /// Is raised when events arrive.
    fn signal(&self) -> &Signal;
    /// Makes each open of the file for writing wait in the kernel until the result is dropped. Unlike one of SQLite's
    /// locks, that fails no statement. `None` while the file is open for writing, and an error if there are no leases.
    fn try_lease(&self, part: Part) -> io::Result<Option<Guard>>;
    /// The same for a log that the writer creates and deletes again and again. It creates an empty one in between.
    fn lease_next_log(&self, part: Part) -> io::Result<Option<Guard>>;
    /// Takes SQLite's exclusive lock until the result is dropped. `None` if there is a connection.
    fn try_exclude(&self) -> Option<Guard>;
    fn exists(&self, path: &[u8]) -> bool;
    fn sync_directory(&self) -> io::Result<()>;
    /// Whether a process is known to use the `-wal` without the wal-index. This is slow.
    fn has_unlocked_user(&self) -> bool;
    /// Whether a process is known to have the `-wal` open, and the database for writing. This is slow.
    fn has_wal_user(&self) -> bool;
    /// Whether a process is known to write the database as this version of SQLite would not. This is slow.
    fn has_copier(&self, writer_version: u32) -> bool;
    /// Whether this process also follows the file under another name, or cannot tell.
    fn has_other_capture(&self) -> bool;
    /// The directory `FILE.lock`, which is the lock of the VFS `unix-dotfile` and of WebAssembly drivers.
    fn dot_lock(&self) -> Option<Identity>;
    /// No later write gives a file an earlier time than this.
    fn file_clock(&self) -> Duration;
    /// A monotonic time.
    fn now(&self) -> Duration;
    fn sleep(&self, time: Duration);
}

/// Wakes the threads that wait for a database's events.
#[derive(Default)]
pub(crate) struct Signal {
    count: Mutex<u64>,
    raised: Condvar,
}

impl Signal {
    pub fn raise(&self) {
        *lock(&self.count) += 1;
        self.raised.notify_all();
    }

    /// Waits until the count is no longer `seen`, and returns it.
    pub fn wait(&self, seen: u64, timeout: Duration) -> u64 {
        let waited = self.raised.wait_timeout_while(lock(&self.count), timeout, |count| *count == seen);
        *waited.unwrap_or_else(PoisonError::into_inner).0
    }
}
