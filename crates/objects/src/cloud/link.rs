//! Estimates how long a response should take, so that a lost request can be told from a slow link.

use std::time::Duration;

/// The rate that is assumed until an upload has shown a higher one.
pub(super) const BYTES_PER_SECOND_MIN: u64 = 32 << 10;
/// Up to this much of an upload can be in buffers, where its progress cannot be seen.
pub(super) const BUFFERED_BYTES_MAX: u64 = 4 << 20;
/// How often a waiting request looks at how many others share the link.
pub(super) const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Longer than the retransmission of a lost packet, and short enough for a second attempt to end within 3 s.
pub(super) const SILENCE_MIN: Duration = Duration::from_secs(2);
/// How many times slower than expected a response may be.
const MARGIN: u32 = 3;
/// A smaller request measures the round trip rather than the rate.
pub(super) const LARGE_BYTES: u64 = 32 << 10;
/// A link with a limited rate lets a short burst pass, so a quicker upload counts as this long.
const BURST: Duration = Duration::from_millis(10);

#[derive(Debug, Default)]
pub(super) struct Link {
    /// The longest recent round trip.
    latency: Duration,
    bytes_per_second: u64,
    /// Of all requests in flight, which share the link.
    pub buffered_bytes: u64,
}

impl Link {
    /// A request with a body of `bytes` has got its response.
    pub fn record(&mut self, bytes: u64, took: Duration) {
        let rate = (bytes as f64 / took.max(BURST).as_secs_f64()) as u64;
        let is_large = bytes >= LARGE_BYTES;
        // Only a request that took much longer than a round trip shows that the rate has fallen.
        let has_filled_link = is_large && took > self.latency.max(BURST) * MARGIN;
        self.bytes_per_second = if has_filled_link { rate } else { self.bytes_per_second.max(rate) };
        if !is_large {
            self.latency = took.max(self.latency * 7 / 8);
        }
    }

    /// The time without progress after which a request is probably lost.
    pub fn silence_max(&self) -> Duration {
        let rate = self.bytes_per_second.max(BYTES_PER_SECOND_MIN);
        let expected = self.latency + Duration::from_millis(self.buffered_bytes * 1_000 / rate);
        SILENCE_MIN.max(expected * MARGIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_link_never_times_out_and_a_quick_one_soon_does() {
        for rate in [BYTES_PER_SECOND_MIN, 250_000, 2_500_000, 50_000_000] {
            for latency in [1, 40, 1_500].map(Duration::from_millis) {
                let mut link = Link::default();
                for bytes in [0, 300, 64 << 10, 0, 4 << 20, 300, 40_000, 2 << 20] {
                    let took = latency + Duration::from_millis(bytes * 1_000 / rate);
                    link.buffered_bytes = bytes;
                    assert!(link.silence_max() > took, "{bytes} bytes: {link:?}");
                    link.record(bytes, took);
                }
                let is_quick = rate == 50_000_000 && latency.as_secs() == 0;
                assert_eq!(link.silence_max() == SILENCE_MIN, is_quick, "{link:?}");
            }
        }
    }
}
