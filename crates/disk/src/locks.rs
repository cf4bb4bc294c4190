//! File locks. Each belongs to an open file description, so two handles of one process exclude each other too.

use libc::{c_int, c_short};
use std::fs::{File, TryLockError};
use std::io;
use std::os::fd::AsRawFd as _;

/// Whether `flock` and range locks ignore each other. On macOS they conflict, and a database's lock file has both.
const FLOCK_IS_INDEPENDENT: bool = cfg!(all(target_os = "linux", not(feature = "portable")));

/// Stands for the whole file where `flock` cannot be used. It is beyond every range that callers lock.
const WHOLE_FILE_BYTE: u64 = 1 << 62;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Shared,
    Exclusive,
}

/// Takes or converts the whole-file lock. A failed conversion loses it.
pub(crate) fn try_lock_file(file: &File, access: Access) -> io::Result<bool> {
    if FLOCK_IS_INDEPENDENT { flock(file, access) } else { emulate_flock(file, access) }
}

pub(crate) fn try_lock_range(file: &File, access: Access, offset: u64, length: u64) -> io::Result<bool> {
    let kind = match access {
        Access::Shared => libc::F_RDLCK,
        Access::Exclusive => libc::F_WRLCK,
    };
    match fcntl(file, libc::F_OFD_SETLK, kind as c_short, offset, length) {
        Err(error) if matches!(error.raw_os_error(), Some(libc::EAGAIN | libc::EACCES)) => Ok(false),
        other => other.map(|_| true),
    }
}

/// Whether another handle has locked any byte of the range.
pub(crate) fn is_range_locked(file: &File, offset: u64, length: u64) -> io::Result<bool> {
    let conflict = fcntl(file, libc::F_OFD_GETLK, libc::F_WRLCK as c_short, offset, length)?;
    Ok(conflict.l_type != libc::F_UNLCK as c_short)
}

fn flock(file: &File, access: Access) -> io::Result<bool> {
    let result = match access {
        Access::Shared => file.try_lock_shared(),
        Access::Exclusive => file.try_lock(),
    };
    match result {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

fn emulate_flock(file: &File, access: Access) -> io::Result<bool> {
    let locked = match try_lock_range(file, access, WHOLE_FILE_BYTE, 1) {
        // A read-only handle cannot take a write lock. As the only reader, it still excludes other exclusive locks.
        Err(error) if error.raw_os_error() == Some(libc::EBADF) => {
            try_lock_range(file, Access::Shared, WHOLE_FILE_BYTE, 1)? && !is_range_locked(file, WHOLE_FILE_BYTE, 1)?
        }
        other => other?,
    };
    if !locked {
        // Of several processes that close a database, the last must get the exclusive lock.
        fcntl(file, libc::F_OFD_SETLK, libc::F_UNLCK as c_short, WHOLE_FILE_BYTE, 1)?;
    }
    Ok(locked)
}

fn fcntl(file: &File, command: c_int, kind: c_short, offset: u64, length: u64) -> io::Result<libc::flock> {
    // SAFETY: all zeros is a valid `flock`.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    lock.l_type = kind;
    lock.l_whence = libc::SEEK_SET as c_short;
    lock.l_start = offset as libc::off_t;
    lock.l_len = length as libc::off_t;
    // SAFETY: the descriptor is open and `lock` outlives the call.
    match unsafe { libc::fcntl(file.as_raw_fd(), command, &raw mut lock) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(lock),
    }
}

#[cfg(test)]
mod tests {
    use super::Access::{Exclusive, Shared};
    use super::*;
    use tempfile::NamedTempFile;

    fn handles() -> [File; 3] {
        let file = NamedTempFile::new().expect("a file");
        std::array::from_fn(|_| file.reopen().expect("a handle"))
    }

    #[cfg(target_os = "linux")]
    proptest::proptest! {
        #[test]
        fn emulation_matches_flock(calls in proptest::collection::vec((0..3usize, proptest::bool::ANY), 1..20)) {
            let (real, emulated) = (handles(), handles());
            for (handle, exclusive) in calls {
                let access = if exclusive { Exclusive } else { Shared };
                proptest::prop_assert_eq!(emulate_flock(&emulated[handle], access)?, flock(&real[handle], access)?);
            }
        }
    }

    #[test]
    fn emulation_ignores_range_locks() -> io::Result<()> {
        let [first, second, third] = handles();
        assert!(try_lock_range(&first, Exclusive, 0, 1)?);
        assert!(emulate_flock(&second, Exclusive)?);
        assert!(!is_range_locked(&third, 1, u32::MAX.into())?);
        Ok(())
    }

    #[test]
    fn emulation_locks_through_a_read_only_handle() -> io::Result<()> {
        let file = NamedTempFile::new()?;
        let (reader, other_reader) = (File::open(&file)?, File::open(&file)?);
        assert!(emulate_flock(&reader, Exclusive)?);
        assert!(!emulate_flock(&other_reader, Exclusive)?);
        assert!(!emulate_flock(file.as_file(), Exclusive)?);
        drop(reader);
        assert!(emulate_flock(file.as_file(), Exclusive)?);
        assert!(!emulate_flock(&other_reader, Shared)?);
        Ok(())
    }
}
