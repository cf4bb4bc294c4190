//! Limits a queue's delivery rate, with the generic cell rate algorithm.

use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

const NS_PER_MS: u128 = 1_000_000;

/// A queue that has been idle may deliver this much of its allowance at once.
const BURST_MS: u128 = 1_000;

/// Waiting receivers are woken only this often, which must not lower the rate.
const TICK_MS: u128 = 100;

/// Deliveries a second. It holds the bits of the number, so that the number reads back as it was given.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rate(u64);

impl Rate {
    /// From less than one a day to a million a second.
    pub(crate) const RANGE: RangeInclusive<f64> = 0.000_01..=1_000_000.0;

    /// The range is checked with the other settings.
    #[must_use]
    pub fn new(per_second: f64) -> Self {
        Self(per_second.to_bits())
    }

    /// Deliveries a second.
    #[must_use]
    pub fn per_second(self) -> f64 {
        f64::from_bits(self.0)
    }

    fn interval_ns(self) -> u128 {
        u128::from((1e9 / self.per_second()) as u64)
    }
}

#[derive(Debug, Default)]
pub(crate) struct RateLimiter {
    /// The monotonic time until which the deliveries so far would last, if they were evenly spaced.
    used_until_ns: u128,
}

impl RateLimiter {
    /// The monotonic time in milliseconds from which the next delivery is allowed.
    pub fn allows_from(&self, rate: Rate) -> u64 {
        let tolerance_ns = (BURST_MS * NS_PER_MS).saturating_sub(rate.interval_ns()).max(TICK_MS * NS_PER_MS);
        self.used_until_ns.saturating_sub(tolerance_ns).div_ceil(NS_PER_MS) as u64
    }

    pub fn count_delivery(&mut self, rate: Rate, monotonic: u64) {
        self.used_until_ns = self.used_until_ns.max(u128::from(monotonic) * NS_PER_MS) + rate.interval_ns();
    }
}
