//! The relay's event rate limits for one PDS: sliding windows of a second, an hour and a day.
//!
//! They grow with the *account limit*, the number of accounts that the relay accepts from that PDS.

/// The three window lengths.
const WINDOWS_MS: [u64; 3] = [1_000, 3_600_000, 86_400_000];

/// A sliding window counter. The previous window counts in proportion to its overlap.
#[derive(Debug, Clone, Copy)]
struct Window {
    span_ms: u64,
    limit: u64,
    /// The start of the current window, a multiple of its length.
    began: u64,
    previous_count: u64,
    count: u64,
}

impl Window {
    /// Counts an event if the limit allows it.
    fn allow(&mut self, now: u64) -> bool {
        let began = now / self.span_ms * self.span_ms;
        if began > self.began {
            self.previous_count = if began - self.began == self.span_ms { self.count } else { 0 };
            self.began = began;
            self.count = 0;
        }
        // The real relay computes this in floating point and rounds down. At these magnitudes integer division agrees.
        let overlap = self.previous_count * (self.span_ms - (now - self.began)) / self.span_ms;
        let allowed = overlap + self.count < self.limit;
        self.count += u64::from(allowed);
        allowed
    }
}

/// A host's limits per second, hour and day.
#[derive(Debug, Clone)]
pub struct Limits([Window; 3]);

impl Limits {
    /// The number of limits.
    pub(super) const COUNT: usize = WINDOWS_MS.len();

    /// Creates the limits for a given account limit.
    #[must_use]
    pub fn new(account_limit: u64) -> Self {
        let window = |span_ms| Window { span_ms, limit: 0, began: 0, previous_count: 0, count: 0 };
        let mut limits = Self(WINDOWS_MS.map(window));
        limits.set(account_limit);
        limits
    }

    /// Changes the limits and keeps the counts.
    pub fn set(&mut self, account_limit: u64) {
        let limits = Self::per_window(account_limit);
        for (window, limit) in self.0.iter_mut().zip(limits) {
            window.limit = limit;
        }
    }

    /// Events per second, per hour and per day.
    #[must_use]
    pub fn per_window(account_limit: u64) -> [u64; 3] {
        [50 + account_limit / 1_000, 2_500 + account_limit, 20_000 + 10 * account_limit]
    }

    /// Counts an event against each window in turn, starting at index `waits_at`. Returns the index of the first window
    /// that is full, where the caller resumes later, or `COUNT` if all of them allowed the event.
    pub(super) fn pass(&mut self, now: u64, mut waits_at: usize) -> usize {
        while self.0.get_mut(waits_at).is_some_and(|window| window.allow(now)) {
            waits_at += 1;
        }
        waits_at
    }
}

impl Limits {
    #[doc(hidden)]
    #[deprecated = "renamed to `per_window`"]
    pub fn most(account_limit: u64) -> [u64; 3] {
        Self::per_window(account_limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_grow_with_the_account_limit() {
        assert_eq!(Limits::per_window(100), [50, 2_600, 21_000]);
        assert_eq!(Limits::per_window(1_000), [51, 3_500, 30_000]);
    }

    #[test]
    fn previous_window_counts_proportionally() {
        let mut limits = Limits::new(100);
        let mut passed = |now: u64| (0..100).filter(|_| limits.pass(now, 0) == Limits::COUNT).count();
        assert_eq!(passed(1_000), 50);
        assert_eq!(passed(1_999), 0);
        // Half of the previous second still counts.
        assert_eq!(passed(2_500), 25);
        assert_eq!(passed(9_000), 50);
    }

    /// An event that waits for the hourly limit has already counted against the per-second limit.
    #[test]
    fn event_passes_the_limits_in_sequence() {
        let mut limits = Limits::new(100);
        let passed = |limits: &mut Limits| {
            (0..600)
                .filter(|second| (0..50).filter(|_| limits.pass(second * 2_000, 0) == Limits::COUNT).count() == 50)
                .count()
        };
        assert_eq!(passed(&mut limits), 2_600 / 50);
        assert_eq!(limits.pass(1_300_000, 0), 1);
        assert_eq!(limits.pass(1_300_000, 1), 1);
        assert_eq!(limits.pass(7_200_000, 1), Limits::COUNT);
    }
}
