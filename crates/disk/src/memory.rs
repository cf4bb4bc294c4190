//! Memory that processes share through a file.

use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{fs, io};

/// A mapped range of a file. Its address never changes.
pub trait Memory: Send + Sync {
    /// The range's content.
    fn words(&self) -> &[AtomicU64];

    /// Allocates disk space for the first `bytes` of a range from `File::map_sparse`.
    /// # Errors
    /// `StorageFull`, or another I/O error.
    fn allocate(&self, _bytes: usize) -> io::Result<()> {
        Ok(())
    }

    /// Hides this process's later writes from other processes. For a forked child.
    fn unshare(&self) {}
}

impl Memory for Vec<AtomicU64> {
    fn words(&self) -> &[AtomicU64] {
        self
    }
}

/// Zeroed memory of this process alone.
#[must_use]
pub fn private(bytes: usize) -> Arc<dyn Memory> {
    // SAFETY: zero is a valid `AtomicU64`.
    Arc::new(unsafe { Box::<[AtomicU64]>::new_zeroed_slice(bytes / 8).assume_init() }.into_vec())
}

pub(crate) struct Mapped {
    file: Arc<fs::File>,
    offset: u64,
    address: *mut libc::c_void,
    bytes: usize,
}

// SAFETY: the memory is only exposed as atomics.
unsafe impl Send for Mapped {}
// SAFETY: as above.
unsafe impl Sync for Mapped {}

const ACCESS: libc::c_int = libc::PROT_READ | libc::PROT_WRITE;

impl Mapped {
    pub(crate) fn new(file: Arc<fs::File>, offset: u64, bytes: usize) -> io::Result<Self> {
        let (descriptor, at) = (file.as_raw_fd(), offset as libc::off_t);
        // SAFETY: the kernel chooses an unused address.
        match unsafe { libc::mmap(std::ptr::null_mut(), bytes, ACCESS, libc::MAP_SHARED, descriptor, at) } {
            libc::MAP_FAILED => Err(io::Error::last_os_error()),
            address => Ok(Self { file, offset, address, bytes }),
        }
    }

    /// Keeps a page fault from reading the neighbouring pages into memory too. Only a hint.
    pub(crate) fn disable_readahead(&self) {
        // SAFETY: the range is our own mapping, and the advice does not change its content.
        unsafe { libc::madvise(self.address, self.bytes, libc::MADV_RANDOM) };
    }
}

/// Allocates a range of a file that is only accessed through mappings. Writing to a mapped hole on a full disk raises
/// SIGBUS.
pub(crate) fn allocate(file: &fs::File, offset: u64, bytes: usize) -> io::Result<()> {
    // On macOS, rustix's `fallocate` sets the length, and so could shrink the file under another process.
    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    match rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), offset, bytes as u64) {
        Ok(()) => return Ok(()),
        Err(error @ (rustix::io::Errno::NOSPC | rustix::io::Errno::DQUOT)) => return Err(error.into()),
        Err(rustix::io::Errno::INTR) => return allocate(file, offset, bytes),
        Err(_) => {}
    }
    // Unlike truncation, an append cannot undo the growth by another process.
    rustix::fs::fcntl_setfl(file, rustix::fs::OFlags::APPEND)?;
    let missing = (offset + bytes as u64).saturating_sub(file.metadata()?.len());
    io::copy(&mut io::Read::take(io::repeat(0), missing), &mut &*file).map(drop)
}

impl Memory for Mapped {
    fn words(&self) -> &[AtomicU64] {
        // SAFETY: the mapping is page-aligned and lives as long as `self`.
        unsafe { std::slice::from_raw_parts(self.address.cast(), self.bytes / 8) }
    }

    fn allocate(&self, bytes: usize) -> io::Result<()> {
        allocate(&self.file, self.offset, bytes.min(self.bytes))
    }

    fn unshare(&self) {
        let flags = libc::MAP_PRIVATE | libc::MAP_FIXED;
        // SAFETY: replaces exactly our own mapping, with the same content.
        unsafe {
            libc::mmap(self.address, self.bytes, ACCESS, flags, self.file.as_raw_fd(), self.offset as libc::off_t)
        };
    }
}

impl Drop for Mapped {
    fn drop(&mut self) {
        // SAFETY: no reference into the mapping outlives `self`.
        unsafe { libc::munmap(self.address, self.bytes) };
    }
}

/// Sleeps while the low 32 bits of `word` equal those of `seen`, until [`wake`] or the timeout. May return early.
pub fn wait(word: &AtomicU64, seen: u64, timeout: Duration) {
    if word.load(Ordering::SeqCst) != seen {
        return;
    }
    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    futex(word, libc::FUTEX_WAIT, seen as u32, timeout);
    #[cfg(any(not(target_os = "linux"), feature = "portable"))]
    std::thread::sleep(timeout.min(Duration::from_millis(1)));
}

/// Wakes every thread, of any process, that is in [`wait`] on `word`.
#[cfg_attr(any(not(target_os = "linux"), feature = "portable"), expect(unused_variables, reason = "waiters poll"))]
pub fn wake(word: &AtomicU64) {
    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    futex(word, libc::FUTEX_WAKE, i32::MAX.cast_unsigned(), Duration::ZERO);
}

#[cfg(all(target_os = "linux", not(feature = "portable")))]
fn futex(word: &AtomicU64, operation: libc::c_int, value: u32, timeout: Duration) {
    let timeout = libc::timespec { tv_sec: timeout.as_secs() as _, tv_nsec: timeout.subsec_nanos() as _ };
    let low = word.as_ptr().cast::<u32>().wrapping_add(usize::from(cfg!(target_endian = "big")));
    // SAFETY: both pointers are valid during the call, and the kernel only reads through them.
    unsafe { libc::syscall(libc::SYS_futex, low, operation, value, &raw const timeout) };
}
