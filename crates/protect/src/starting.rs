//! Shows other commands that `protect` is starting on a directory, which may have none of its files yet.
//!
//! The sign is a lock on the directory itself, because some programs insist on an empty one. It is a shared record lock,
//! which conflicts with no `flock` of the program.

use std::ffi::{c_int, c_short};
use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::path::Path;

/// Lasts until it is dropped.
pub(crate) struct Starting {
    _locked: File,
}

impl Starting {
    /// `None` if the directory is missing, or its file system has no such locks.
    pub fn mark(directory: &Path) -> Option<Self> {
        let folder = open(directory)?;
        record_lock(&folder, libc::F_OFD_SETLK, libc::F_RDLCK as c_short)?;
        Some(Self { _locked: folder })
    }
}

/// Whether `protect` is starting on this directory, or on one above it.
#[must_use]
pub fn is_starting(directory: &Path) -> bool {
    let conflict = |path| record_lock(&open(path)?, libc::F_OFD_GETLK, libc::F_WRLCK as c_short);
    let Ok(real) = directory.canonicalize() else { return false };
    real.ancestors().any(|path| conflict(path) == Some(libc::F_RDLCK as c_short))
}

fn open(directory: &Path) -> Option<File> {
    // The final dot opens nothing but a folder.
    File::open(directory.join(".")).ok()
}

/// Sets or tests a lock on all of `file`, and returns the kind that the kernel has left in the request.
fn record_lock(file: &File, command: c_int, kind: c_short) -> Option<c_short> {
    // SAFETY: all zeros is a valid `flock`, and names the whole file.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    lock.l_type = kind;
    // SAFETY: the descriptor is open, and `lock` outlives the call.
    let result = unsafe { libc::fcntl(file.as_raw_fd(), command, &raw mut lock) };
    (result != -1).then_some(lock.l_type)
}
