//! Keeps our files off the descriptors of standard input, output and error.

use std::fs::File;
use std::os::fd::AsRawFd as _;

/// Opens `/dev/null` on those that the application has closed, as SQLite's own VFS does. Otherwise the next file would
/// get one, and any log line of the process would overwrite that file.
pub(crate) fn reserve() {
    // SAFETY: the call only reads the descriptor's flags.
    let is_closed = |descriptor| unsafe { libc::fcntl(descriptor, libc::F_GETFD) } == -1;
    while (0..=libc::STDERR_FILENO).any(is_closed)
        && let Ok(null) = File::options().read(true).write(true).open("/dev/null")
        && null.as_raw_fd() <= libc::STDERR_FILENO
    {
        std::mem::forget(null);
    }
}
