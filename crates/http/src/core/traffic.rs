//! Connection counters, and rate limiting of their log lines.

use highwater_base::Lock as _;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Counts of connections since the start.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    /// Connections that were accepted.
    pub accepted: AtomicU64,
    /// Connections open now.
    pub open: AtomicU64,
    /// Connections rejected at their address's limit.
    pub refused: AtomicU64,
    /// Connections that ended in the TLS handshake.
    pub handshakes_failed: AtomicU64,
    /// Connections closed because the client read too slowly.
    pub slow_readers_closed: AtomicU64,
    /// Certificates reloaded.
    pub certificates_reloaded: AtomicU64,
    /// Certificates rejected on reload.
    pub certificates_refused: AtomicU64,
    /// Throttles the log lines for rejected connections.
    pub rejection_log: LogThrottle,
    /// Throttles the log lines for failed handshakes.
    pub handshake_log: LogThrottle,
    /// Throttles the log lines for slow requests.
    pub slow_request_log: LogThrottle,
}

impl Traffic {
    /// Counts a connection as open until the result is dropped.
    pub(crate) fn enter(self: &std::sync::Arc<Self>) -> OpenConnection {
        self.accepted.fetch_add(1, Ordering::Relaxed);
        self.open.fetch_add(1, Ordering::Relaxed);
        OpenConnection(self.clone())
    }
}

/// Counts a connection as open until dropped.
#[derive(Debug)]
pub(crate) struct OpenConnection(std::sync::Arc<Traffic>);

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Adds one.
pub(crate) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// Throttles a log line that clients can trigger at will.
#[derive(Debug, Default)]
pub(crate) struct LogThrottle(Mutex<(Option<Instant>, u64)>);

/// The minimum interval between lines of one kind, which allows 8,640 a day.
const PAUSE: Duration = Duration::from_secs(10);

impl LogThrottle {
    /// Returns the number of suppressed lines if this one should be logged.
    pub(crate) fn admit(&self) -> Option<u64> {
        self.admit_at(Instant::now())
    }

    fn admit_at(&self, now: Instant) -> Option<u64> {
        let mut state = self.0.locked();
        let (last, suppressed) = &mut *state;
        if last.is_some_and(|last| now < last + PAUSE) {
            *suppressed += 1;
            return None;
        }
        *last = Some(now);
        Some(std::mem::take(suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_throttle_counts_suppressed_lines() {
        let throttle = LogThrottle::default();
        let start = Instant::now();
        assert_eq!(throttle.admit_at(start), Some(0));
        for ms in 1..=100 {
            assert_eq!(throttle.admit_at(start + Duration::from_millis(ms)), None);
        }
        assert_eq!(throttle.admit_at(start + PAUSE), Some(100));
        assert_eq!(throttle.admit_at(start + PAUSE * 2), Some(0));
    }
}
