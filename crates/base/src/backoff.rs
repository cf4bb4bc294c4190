//! Exponential backoff.

/// A delay that doubles from `min` up to `max`, in any one unit. Callers add their own jitter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    /// The first delay.
    pub min: u64,
    /// The longest delay. It applies even if `min` is larger.
    pub max: u64,
}

impl Backoff {
    /// The delay after `doublings` earlier delays.
    #[must_use]
    pub fn delay(self, doublings: impl Into<u64>) -> u64 {
        let doublings = u32::try_from(doublings.into()).unwrap_or(u32::MAX);
        let factor = 1_u64.checked_shl(doublings).unwrap_or(u64::MAX);
        self.min.saturating_mul(factor).min(self.max)
    }

    /// The delay that follows `previous`, which is 0 if there was none.
    #[must_use]
    pub fn after(self, previous: u64) -> u64 {
        previous.saturating_mul(2).max(self.min).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKOFF: Backoff = Backoff { min: 20, max: 500 };

    #[test]
    fn doubles_up_to_the_limit() {
        let mut previous = 0;
        for (doublings, expected) in (0_u32..).zip([20, 40, 80, 160, 320, 500, 500]) {
            assert_eq!(BACKOFF.delay(doublings), expected);
            assert_eq!(BACKOFF.after(previous), expected);
            previous = expected;
        }
    }

    #[test]
    fn never_overflows() {
        for count in [62, 63, 64, 1 << 32, u64::MAX] {
            assert_eq!(BACKOFF.delay(count), 500);
            assert_eq!(Backoff { min: 0, max: 9 }.delay(count), 0);
        }
        assert_eq!(BACKOFF.after(u64::MAX), 500);
    }

    #[test]
    fn limit_wins_over_the_first_delay() {
        let backoff = Backoff { min: 9, max: 5 };
        assert_eq!((backoff.delay(0_u32), backoff.after(0)), (5, 5));
    }
}
