//! The schedule of the PDS scrub.

use highwater_xrpc::Context;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};

/// Keeps the first scrub out of the way of a start.
const START_DELAY: Duration = Duration::from_secs(10);

/// Scrubs once per `interval` until the server closes.
pub fn spawn(context: Arc<Context>, bytes_per_second: u64, interval: Duration) {
    if bytes_per_second == 0 {
        return;
    }
    tokio::task::spawn_blocking(move || {
        let sleep_until = |at| Handle::current().block_on(timeout_at(at, context.closing())).is_err();
        let mut due = Instant::now() + START_DELAY;
        while sleep_until(due) {
            let mut allowed = Instant::now();
            due = allowed + interval;
            let mut pace = |bytes| {
                allowed += Duration::from_secs_f64(bytes as f64 / bytes_per_second as f64);
                sleep_until(allowed)
            };
            if let Some(scrub) = context.host.scrub(&mut pace) {
                tracing::info!(
                    event = "pds_scrub_ended",
                    bytes = scrub.bytes,
                    faults = scrub.faults,
                    "PDS scrub finished"
                );
            }
        }
    });
}
