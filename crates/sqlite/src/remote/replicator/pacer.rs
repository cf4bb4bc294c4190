//! Spaces the appends to a bucket, which charges for each. It is a token bucket, with no I/O and no clock.

use highwater_client::backend::Pacing;

/// The appends of one stream. Times are monotonic.
#[derive(Debug, Default)]
pub struct Pacer {
    appended_at_ms: Option<u64>,
    /// When a whole burst may pass again.
    refilled_at_ms: u64,
}

impl Pacer {
    /// The earliest time of the next small append.
    pub fn next_at_ms(&self, pacing: Pacing, is_awaited: bool) -> u64 {
        if is_awaited {
            return self.refilled_at_ms.saturating_sub(pacing.burst * pacing.awaited_ms);
        }
        self.appended_at_ms.map_or(0, |at| at + pacing.background_ms)
    }

    /// Counts an append.
    pub fn record(&mut self, pacing: Pacing, now_ms: u64) {
        self.appended_at_ms = Some(now_ms);
        // Large appends do not wait, and must not leave a debt to the small one that follows.
        let empty_ms = now_ms + pacing.burst * pacing.awaited_ms;
        self.refilled_at_ms = self.refilled_at_ms.clamp(now_ms, empty_ms) + pacing.awaited_ms;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_base::Random as _;
    use highwater_base::random::SplitMix;
    use highwater_client::backend::Transport;
    use std::time::Duration;

    fn explicit() -> Transport {
        Transport::bucket(Duration::from_millis(100))
    }

    /// The times of awaited appends, each of which is wanted this long after the one before.
    fn times(transport: Transport, gaps_ms: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let pacing = transport.pacing.unwrap();
        let mut pacer = Pacer::default();
        let mut times = Vec::new();
        for gap_ms in gaps_ms {
            let now_ms = (times.last().unwrap_or(&0) + gap_ms).max(pacer.next_at_ms(pacing, true));
            pacer.record(pacing, now_ms);
            times.push(now_ms);
        }
        times
    }

    #[test]
    fn burst_passes_unless_the_interval_is_explicit() {
        assert_eq!(times(explicit().with_bursts(), [0; 40]).iter().filter(|at| **at == 0).count(), 31);
        assert_eq!(times(explicit(), [0, 0, 5_000, 1, 1]), [0, 100, 5_100, 5_200, 5_300]);
    }

    #[test]
    fn no_minute_has_more_than_600_appends() {
        for seed in 0..20 {
            let mut random = SplitMix::new(seed);
            let gaps_ms = (0..5_000).map(|_| if random.below(700) == 0 { random.below(9_000) } else { seed });
            let times = times(explicit().with_bursts(), gaps_ms);
            assert!(times.windows(601).all(|appends| appends[600] - appends[0] >= 60_000), "seed {seed}");
        }
    }

    #[test]
    fn large_appends_delay_the_next_by_one_interval_at_most() {
        let pacing = explicit().with_bursts().pacing.unwrap();
        let mut pacer = Pacer::default();
        for _ in 0..1_000 {
            pacer.record(pacing, 0);
        }
        assert_eq!([true, false].map(|is_awaited| pacer.next_at_ms(pacing, is_awaited)), [106, 1_000]);
    }
}
