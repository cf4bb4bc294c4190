//! Starts threads in a process that may have reached its limit on tasks.

use highwater_base::Lock as _;
use std::io;
use std::sync::{Arc, Mutex};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

const SHORTAGE_TIMEOUT: Duration = Duration::from_secs(30);
const SHORTAGE_POLL: Duration = Duration::from_millis(50);

/// Fails if no further thread can be started. Call this before a library that would panic instead, as Tokio does.
/// # Errors
/// The process has reached its limit on tasks or on memory.
pub fn require_spare_thread() -> io::Result<()> {
    // The kernel may count a thread for a moment after its join. With two, the first has left by then.
    let release = Mutex::new(());
    std::thread::scope(|scope| {
        let held = release.locked();
        let first = Builder::new().spawn_scoped(scope, || drop(release.locked()))?;
        let second = Builder::new().spawn_scoped(scope, || drop(first.join()))?;
        drop(held);
        drop(second.join());
        Ok(())
    })
}

/// Starts a thread, and waits out a shortage. A protected program shares the limit, and must survive its own bursts.
/// # Errors
/// No thread has started for 30 s.
pub fn spawn_retrying<T: Send + 'static>(
    mut new_thread: impl FnMut() -> Builder,
    body: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    // A failed attempt drops its closure, so the body waits outside it.
    let slot = Arc::new(Mutex::new(Some(body)));
    let deadline = Instant::now() + SHORTAGE_TIMEOUT;
    loop {
        let slot = slot.clone();
        let run = move || {
            let body = slot.locked().take().expect("only one attempt starts a thread");
            body()
        };
        match new_thread().spawn(run) {
            Err(_) if Instant::now() < deadline => std::thread::sleep(SHORTAGE_POLL),
            result => return result,
        }
    }
}
