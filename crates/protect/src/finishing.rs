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

/// Returns the results in order.
pub(crate) fn finish_all(databases: &[Arc<Database>], timeout: Duration) -> Vec<Result<Finished, CaptureError>> {
    // The last commits do not wait for their turn, since the machine may be about to go.
    for database in databases {
        database.capture.begin_finish();
    }
    let has_timed_out = AtomicBool::new(false);
    Jobs::new(THREADS_MAX, databases).map(|database| {
        let started = Instant::now();
        let limit = if has_timed_out.load(Ordering::SeqCst) { timeout.min(SHORT_TIMEOUT) } else { timeout };
        let result = database.capture.finish_within(limit);
        has_timed_out.fetch_or(result.is_err() && started.elapsed() >= timeout, Ordering::SeqCst);
        result
    })
}
