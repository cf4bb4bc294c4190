//! Finishes the captures of a run on a bounded number of threads.

use crate::member::Database;
use highwater_parallel::Jobs;
use highwater_sqlite::capture::{CaptureError, Finished};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const THREADS_MAX: usize = 32;
/// Once one database has waited out the timeout, the others get this long, so that an outage is paid for once.
const SHORT_TIMEOUT: Duration = Duration::from_millis(500);

/// The timeout of captures that end together.
pub(crate) struct SharedTimeout {
    timeout: Duration,
    has_timed_out: AtomicBool,
}

impl SharedTimeout {
    pub fn new(timeout: Duration) -> Self {
        Self { timeout, has_timed_out: AtomicBool::new(false) }
    }

    /// Gives `finish` its limit on the time without progress.
    pub fn run<T>(&self, finish: impl FnOnce(Duration) -> T, has_failed: impl FnOnce(&T) -> bool) -> T {
        let started = Instant::now();
        let has_timed_out = self.has_timed_out.load(Ordering::SeqCst);
        let result = finish(if has_timed_out { self.timeout.min(SHORT_TIMEOUT) } else { self.timeout });
        if has_failed(&result) && started.elapsed() >= self.timeout {
            self.has_timed_out.store(true, Ordering::SeqCst);
        }
        result
    }
}

/// Returns the results in order.
pub(crate) fn finish_all(databases: &[Arc<Database>], timeout: Duration) -> Vec<Result<Finished, CaptureError>> {
    // The last commits do not wait for their turn, since the machine may be about to go.
    for database in databases {
        database.capture.begin_finish();
    }
    let shared = SharedTimeout::new(timeout);
    Jobs::new(THREADS_MAX, databases).map(|it| shared.run(|limit| it.capture.finish_within(limit), Result::is_err))
}
