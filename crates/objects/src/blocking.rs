//! Gives calls to a disk a timeout. A call cannot be cancelled, so it runs on a thread that its caller can leave behind.

use highwater_base::Lock as _;
use std::io::{self, ErrorKind};
use std::sync::Mutex;
use std::sync::mpsc::channel;
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

/// Each overdue call keeps its thread and its bytes until the disk responds.
const OVERDUE_MAX: usize = 32;
/// How long a slow call lengthens the timeout of later ones.
const SLOW_PERIOD: Duration = Duration::from_secs(60);

/// The calls of one process.
pub(crate) struct BlockingCalls {
    overdue: Mutex<Vec<JoinHandle<()>>>,
    /// When the last call that exceeded its timeout ended, and how long it took.
    slow: Mutex<Option<(Instant, Duration)>>,
}

impl BlockingCalls {
    pub const fn new() -> Self {
        Self { overdue: Mutex::new(Vec::new()), slow: Mutex::new(None) }
    }

    /// After a timeout the call may still take effect, like a request whose response is lost.
    pub fn run<T: Send + 'static>(
        &'static self,
        timeout: Duration,
        call: impl FnOnce() -> io::Result<T> + Clone + Send + 'static,
    ) -> io::Result<T> {
        if self.count_overdue() >= OVERDUE_MAX {
            return Err(timed_out(timeout));
        }
        let (sender, receiver) = channel();
        let work = move || {
            let started = Instant::now();
            let result = call();
            if started.elapsed() > timeout {
                *self.slow.locked() = Some((Instant::now(), started.elapsed()));
            }
            drop(sender.send(result));
        };
        let thread = Builder::new().name("highwater-disk".into()).spawn(work.clone()).ok();
        if thread.is_none() {
            work();
        }
        let timeout = timeout.max(self.time_for_slow_disk());
        let Ok(result) = receiver.recv_timeout(timeout) else {
            let mut overdue = self.overdue.locked();
            overdue.retain(|thread| !thread.is_finished());
            overdue.extend(thread);
            return Err(timed_out(timeout));
        };
        result
    }

    pub fn count_overdue(&self) -> usize {
        self.overdue.locked().iter().filter(|thread| !thread.is_finished()).count()
    }

    /// A disk that is always slower than the timeout must still confirm writes.
    fn time_for_slow_disk(&self) -> Duration {
        match *self.slow.locked() {
            Some((ended, took)) if ended.elapsed() < SLOW_PERIOD => 2 * took,
            _ => Duration::ZERO,
        }
    }
}

fn timed_out(timeout: Duration) -> io::Error {
    io::Error::new(ErrorKind::TimedOut, format!("the disk did not respond within {} s", timeout.as_secs()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hung_disk_takes_few_threads_and_then_gets_more_time() {
        static CALLS: BlockingCalls = BlockingCalls::new();
        static DISK: Mutex<usize> = Mutex::new(0);
        let write = || {
            *DISK.locked() += 1;
            Ok(())
        };
        let hang = DISK.locked();
        for _ in 0..2 * OVERDUE_MAX {
            assert_eq!(CALLS.run(Duration::from_millis(5), write).unwrap_err().kind(), ErrorKind::TimedOut);
        }
        drop(hang);
        while CALLS.count_overdue() > 0 {
            std::thread::yield_now();
        }
        assert_eq!(*DISK.locked(), OVERDUE_MAX);
        assert!(CALLS.time_for_slow_disk() > Duration::from_millis(10));
        assert!(CALLS.run(Duration::from_secs(60), write).is_ok());
    }
}
