//! Lets a start that has nothing local wait for its bucket.

use crate::error::Result;
use highwater_client::backend::Transport;
use std::time::{Duration, Instant};

const PAUSE: Duration = Duration::from_secs(1);

/// Repeats a request that only reads, until an outage has lasted for `timeout`.
pub(super) fn outlast<T>(url: &str, timeout: Duration, request: impl Fn() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    let mut has_reported = false;
    loop {
        match request() {
            Err(error) if error.is_outage() && Transport::of(url).outlasts_outages && started.elapsed() < timeout => {
                if !has_reported {
                    log!("waiting up to {} s for the bucket: {error}", timeout.as_secs());
                    has_reported = true;
                }
                std::thread::sleep(PAUSE);
            }
            result => return result,
        }
    }
}
