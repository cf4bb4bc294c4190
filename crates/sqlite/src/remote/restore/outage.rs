//! Decides whether a start repeats a restore that an outage has interrupted. The next attempt keeps what has arrived.

use super::source::RestoreProgress;
use crate::remote::replicator::errors::StreamError;
use highwater_client::backend::Transport;
use highwater_client::code::{Class, Coded as _};
use std::time::{Duration, Instant};

pub(crate) struct Outage {
    timeout: Duration,
    /// The least that any attempt still had to read, and when. Reading the same bytes again is no progress.
    bytes_left: u64,
    progressed_at: Instant,
}

impl Outage {
    pub fn new(url: &str, timeout: Duration) -> Self {
        let timeout = if Transport::of(url).outlasts_outages { timeout } else { Duration::ZERO };
        Self { timeout, bytes_left: u64::MAX, progressed_at: Instant::now() }
    }

    pub fn record_progress(&mut self, at: RestoreProgress) {
        let bytes_left = at.bytes_total.saturating_sub(at.bytes);
        if bytes_left < self.bytes_left {
            self.bytes_left = bytes_left;
            self.progressed_at = Instant::now();
        }
    }

    pub fn may_end_in_time(&self, error: &StreamError) -> bool {
        error.class() == Class::Outage && self.progressed_at.elapsed() < self.timeout
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outage_of_a_bucket_counts_from_the_last_new_bytes() {
        let timeout = Duration::from_secs(30);
        let down = StreamError::unavailable(String::new(), "503");
        assert!(!Outage::new("http://server/v1/stream/app", timeout).may_end_in_time(&down));
        let mut outage = Outage::new("s3://bucket/app", timeout);
        assert!(outage.may_end_in_time(&down) && !outage.may_end_in_time(&StreamError::Empty { url: String::new() }));
        for (bytes, is_new) in [(10, true), (10, false), (11, true)] {
            outage.progressed_at = Instant::now() - timeout;
            outage.record_progress(RestoreProgress { bytes, bytes_total: 100, lsn: 0 });
            assert_eq!(outage.may_end_in_time(&down), is_new);
        }
    }
}
