//! Retry backoff and batch sizing.

use crate::formats::batch::BATCH_BYTES_MAX;
use highwater_base::{Backoff, Random};
use highwater_client::backend::Transport;

/// The first wait's bound, in milliseconds; it doubles with each failed attempt.
const BACKOFF_MS_MIN: u64 = 25;
/// The bound at which it stops doubling.
const BACKOFF_MS_MAX: u64 = 5_000;
/// The wait while a condition blocks replication.
pub(super) const BLOCKED_MS: u64 = 30_000;
/// The longest retry delay that a response may request.
const RETRY_AFTER_MS_MAX: u64 = 60_000;

/// The smallest batch size for a slow link: two seconds at 32 KB/s. A proxy that buffers the body and forwards it at 7
/// KB/s still responds within the request timeout.
pub(super) const BATCH_BYTES_FLOOR: u64 = 64 << 10;
/// The smallest request size that a proxy must accept.
pub(super) const REQUEST_BYTES_MIN: u64 = 4 << 10;
/// The time that a batch is meant to take.
const BATCH_MS: u64 = 2_000;
/// Batches that may be uploaded before their turn.
const STAGED_MAX: u64 = 2;
/// The longest time that a full batch takes on a fast link.
const FAST_BATCH_MS: u64 = BATCH_MS / (STAGED_MAX + 2);
/// Batches that go alone after a slow one, which the staged ones may have held up.
const STAGING_PAUSE: u32 = 64;
/// A smaller batch may have passed in a burst that a slow link allows.
const TELLING_BYTES: u64 = 1 << 20;

/// The delay after `attempts` consecutive failures: full jitter below a limit that doubles from 25 ms to 5 s. It is at
/// least the delay that the response requested, up to a minute.
pub(super) fn backoff_ms(attempts: u32, retry_after_ms: Option<u64>, random: &mut dyn Random) -> u64 {
    let bound = Backoff { min: BACKOFF_MS_MIN, max: BACKOFF_MS_MAX }.delay(attempts.saturating_sub(1));
    random.below(bound).max(requested_delay_ms(retry_after_ms))
}

/// The wait while blocked, after this many `earlier` refusals.
pub(super) fn blocked_ms(transport: Transport, earlier: u32, retry_after_ms: Option<u64>) -> u64 {
    Backoff { min: transport.refusal_pause_ms, max: BLOCKED_MS }.delay(earlier).max(requested_delay_ms(retry_after_ms))
}

fn requested_delay_ms(retry_after_ms: Option<u64>) -> u64 {
    retry_after_ms.unwrap_or(0).min(RETRY_AFTER_MS_MAX)
}

/// The size of the next batch.
#[derive(Debug, Clone)]
pub(super) struct BatchSizer {
    /// What the link moves in two seconds, as far as it was measured.
    measured: u64,
    /// The request size limit that the server or a proxy advertised.
    advertised: u64,
    /// The limit after rejections that named no size, and after stalled attempts.
    halved: u64,
    /// Several full batches that share the link would each still take less than [`BATCH_MS`].
    is_link_fast: bool,
    /// What is left of [`STAGING_PAUSE`].
    paused_batches: u32,
}

impl Default for BatchSizer {
    fn default() -> Self {
        // The link's speed is unknown, so the first batch is small and measures it.
        Self {
            measured: BATCH_BYTES_FLOOR,
            advertised: u64::MAX,
            halved: u64::MAX,
            is_link_fast: false,
            paused_batches: 0,
        }
    }
}

impl BatchSizer {
    /// The size limit of the next batch, including its header.
    pub(super) fn batch_bytes(&self) -> u64 {
        BATCH_BYTES_MAX.min(self.measured).min(self.advertised).min(self.halved)
    }

    /// How many batches to upload before their turn. On a slow link the size changes, and they would be sent in vain.
    pub(super) fn staged_max(&self) -> u64 {
        if self.is_link_fast && self.paused_batches == 0 && self.batch_bytes() == BATCH_BYTES_MAX {
            STAGED_MAX
        } else {
            0
        }
    }

    /// A batch of `bytes` was acknowledged after `took_ms`.
    pub(super) fn record_latency(&mut self, bytes: u64, took_ms: u64) {
        let rate = bytes.saturating_mul(BATCH_MS) / took_ms.max(1);
        let was_held_up = self.staged_max() > 0 && took_ms > (STAGED_MAX + 1) * FAST_BATCH_MS;
        self.paused_batches = if was_held_up { STAGING_PAUSE } else { self.paused_batches.saturating_sub(1) };
        self.is_link_fast = bytes >= TELLING_BYTES && rate >= BATCH_BYTES_MAX * BATCH_MS / FAST_BATCH_MS;
        let rate = rate.clamp(BATCH_BYTES_FLOOR, BATCH_BYTES_MAX);
        // A small batch measures the round trip rather than the link, so it can only raise the estimate.
        self.measured = if bytes.saturating_mul(2) >= self.measured { rate } else { self.measured.max(rate) };
    }

    /// Records the advertised request size limit, if any.
    pub(super) fn advertise(&mut self, limit: Option<u64>) {
        self.advertised = limit.unwrap_or(u64::MAX);
    }

    /// A body of `bytes` was rejected as too large. `false` if nothing smaller is worth trying.
    pub(super) fn too_large(&mut self, bytes: u64, limit: Option<u64>) -> bool {
        let next = match limit {
            Some(limit) if limit < bytes => limit,
            _ if bytes <= REQUEST_BYTES_MIN => return false,
            _ => (bytes / 2).max(REQUEST_BYTES_MIN),
        };
        if next < REQUEST_BYTES_MIN {
            return false;
        }
        self.halved = next;
        true
    }

    /// Records that a body of `bytes` has stalled repeatedly.
    pub(super) fn stalled(&mut self, bytes: u64) {
        self.halved = (bytes / 4).max(BATCH_BYTES_FLOOR);
        self.measured = self.measured.min(self.halved);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_base::random::SplitMix;

    #[test]
    fn the_wait_doubles_from_25_ms_to_5_s_with_full_jitter() {
        let mut random = SplitMix::new(1);
        let bounds = [25, 50, 100, 200, 400, 800, 1600, 3200, 5000, 5000, 5000];
        for (attempts, bound) in (1..).zip(bounds) {
            let waits: Vec<_> = (0..400).map(|_| backoff_ms(attempts, None, &mut random)).collect();
            assert!(waits.iter().all(|&wait| wait < bound), "attempt {attempts}");
            assert!(waits.iter().any(|&wait| wait < bound / 4), "attempt {attempts}: no wait in the lowest quarter");
            assert!(
                waits.iter().any(|&wait| wait > bound - bound / 4),
                "attempt {attempts}: no wait in the highest quarter"
            );
        }
    }

    #[test]
    fn retry_after_is_a_minimum_and_capped_at_a_minute() {
        let mut random = SplitMix::new(1);
        assert!(backoff_ms(1, Some(0), &mut random) < 25);
        assert_eq!(backoff_ms(1, Some(60_000), &mut random), 60_000);
        assert_eq!(backoff_ms(1, Some(3_600_000), &mut random), 60_000);
        assert_eq!(blocked_ms(Transport::SERVER, 0, None), 30_000);
        assert_eq!(blocked_ms(Transport::SERVER, 0, Some(u64::MAX)), 60_000);
    }

    #[test]
    fn refusals_of_a_bucket_back_off_from_a_moment_to_30_s() {
        let wait = |earlier| blocked_ms(Transport::bucket(std::time::Duration::ZERO), earlier, None);
        assert_eq!([0, 1, 6, 7, u32::MAX].map(wait), [250, 500, 16_000, 30_000, 30_000]);
    }

    #[test]
    fn batch_size_follows_link_speed() {
        let mut batch_sizer = BatchSizer::default();
        assert_eq!(batch_sizer.batch_bytes(), BATCH_BYTES_FLOOR);
        batch_sizer.record_latency(BATCH_BYTES_FLOOR, 3);
        assert_eq!(batch_sizer.batch_bytes(), BATCH_BYTES_MAX, "a fast link");
        batch_sizer.record_latency(300, 40);
        assert_eq!(batch_sizer.batch_bytes(), BATCH_BYTES_MAX, "a small batch should not lower the estimate");
        batch_sizer.record_latency(BATCH_BYTES_MAX, 41_943);
        assert_eq!(batch_sizer.batch_bytes(), 200_000, "100 KB/s");
        batch_sizer.record_latency(200_000, 10_000);
        assert_eq!(batch_sizer.batch_bytes(), BATCH_BYTES_FLOOR, "20 KB/s");
    }

    #[test]
    fn batches_are_staged_only_after_a_large_one_was_quick() {
        let mut batch_sizer = BatchSizer::default();
        for (bytes, took_ms, staged) in [
            (BATCH_BYTES_FLOOR, 1, 0),
            (BATCH_BYTES_MAX, 500, 2),
            (BATCH_BYTES_MAX, 1_200, 0),
            (BATCH_BYTES_MAX, 50, 2),
            (BATCH_BYTES_MAX, 3_000, 0),
            (BATCH_BYTES_MAX, 50, 0),
        ] {
            batch_sizer.record_latency(bytes, took_ms);
            assert_eq!(batch_sizer.staged_max(), staged, "{bytes} bytes in {took_ms} ms");
        }
    }

    #[test]
    fn rejected_size_is_halved_down_to_4_kib() {
        let mut batch_sizer = BatchSizer::default();
        let mut bytes = BATCH_BYTES_FLOOR;
        let mut halvings = 0;
        while batch_sizer.too_large(bytes, None) {
            bytes = batch_sizer.batch_bytes();
            halvings += 1;
        }
        assert_eq!((bytes, halvings), (REQUEST_BYTES_MIN, 4));
        let mut batch_sizer = BatchSizer::default();
        assert!(batch_sizer.too_large(BATCH_BYTES_FLOOR, Some(10_000)));
        assert_eq!(batch_sizer.batch_bytes(), 10_000);
        assert!(!batch_sizer.too_large(10_000, Some(1_000)));
    }
}
