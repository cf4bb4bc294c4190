//! Starts the extension's threads inside the application's process.

use std::io;
use std::thread;

/// Starts a thread with all signals blocked, because the application's handlers expect to run on its own threads.
/// # Errors
/// If the thread cannot be created.
pub fn spawn(name: &str, body: impl FnOnce() + Send + 'static) -> io::Result<thread::JoinHandle<()>> {
    #[cfg(test)]
    failures::next()?;
    // SAFETY: both sets are initialised by the calls that receive them, and the mask is this thread's own.
    unsafe {
        let mut all = std::mem::zeroed::<libc::sigset_t>();
        let mut before = std::mem::zeroed::<libc::sigset_t>();
        libc::sigfillset(&raw mut all);
        // A thread inherits its creator's mask, so it never runs with signals unblocked.
        libc::pthread_sigmask(libc::SIG_SETMASK, &raw const all, &raw mut before);
        let spawned = thread::Builder::new().name(name.to_owned()).spawn(body);
        libc::pthread_sigmask(libc::SIG_SETMASK, &raw const before, std::ptr::null_mut());
        spawned
    }
}

/// Lets tests simulate a failure to create a thread.
#[cfg(test)]
pub(crate) mod failures {
    use std::cell::Cell;
    use std::io;

    thread_local!(static LEFT: Cell<u32> = const { Cell::new(0) });

    /// Makes the calling thread's next `times` attempts to start a thread fail.
    pub(crate) fn set(times: u32) {
        LEFT.set(times);
    }

    pub(super) fn next() -> io::Result<()> {
        let left = LEFT.get();
        LEFT.set(left.saturating_sub(1));
        if left == 0 { Ok(()) } else { Err(io::ErrorKind::WouldBlock.into()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_spawned_thread_blocks_signals() {
        let blocked = || {
            // SAFETY: the set is initialised by the call.
            unsafe {
                let mut mask = std::mem::zeroed::<libc::sigset_t>();
                libc::pthread_sigmask(libc::SIG_BLOCK, std::ptr::null(), &raw mut mask);
                libc::sigismember(&raw const mask, libc::SIGTERM) == 1
            }
        };
        let (sender, receiver) = std::sync::mpsc::channel();
        let thread = spawn("test", move || sender.send(blocked()).expect("send")).expect("spawn");
        assert!(receiver.recv().expect("receive"));
        thread.join().expect("join");
        assert!(!blocked());
    }
}
