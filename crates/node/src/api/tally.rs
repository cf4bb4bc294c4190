//! Estimates an account's use of one resource: the last cluster-wide count, plus what this node has admitted since.
//!
//! A request stays in the estimate until a count that began after its end, so concurrent requests cannot pass a limit
//! together. A request that a count saw while in flight is in the estimate twice until the next count.

/// The estimate for one account and resource. Times are monotonic milliseconds.
#[derive(Debug, Default)]
pub(crate) struct UsageEstimate {
    counted: u64,
    /// When the last finished count began; `None` before the first.
    pub counted_at: Option<u64>,
    in_flight: u64,
    /// The total amount of the requests that ended after the last finished count began.
    ended: u64,
}

/// A count in progress. Only one runs at a time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PendingCount {
    at: u64,
    ended: u64,
}

impl UsageEstimate {
    /// Admits `amount` if the estimate stays within `limit`.
    pub fn admit(&mut self, amount: u64, limit: u64) -> bool {
        let fits = self.counted + self.ended + self.in_flight + amount <= limit;
        if fits {
            self.in_flight += amount;
        }
        fits
    }

    /// Ends an admitted request, whatever its outcome.
    pub fn end(&mut self, amount: u64) {
        self.in_flight -= amount;
        self.ended += amount;
    }

    pub fn begin_count(&self, at: u64) -> PendingCount {
        PendingCount { at, ended: self.ended }
    }

    /// A count that is not `complete` lacks a group or a spool, so it cannot lower the estimate.
    pub fn finish_count(&mut self, counting: PendingCount, count: u64, complete: bool) {
        self.counted = if complete { count } else { count.max(self.counted + counting.ended) };
        self.ended -= counting.ended;
        self.counted_at = Some(counting.at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_counts_until_a_later_count_has_seen_it() {
        let mut tally = UsageEstimate::default();
        assert!(tally.admit(2, 3) && !tally.admit(2, 3));
        let overlapping = tally.begin_count(1);
        tally.end(2);
        tally.finish_count(overlapping, 0, true);
        assert!(!tally.admit(2, 3), "an overlapping count may have missed the request");
        tally.finish_count(tally.begin_count(2), 0, false);
        assert!(!tally.admit(2, 3), "an incomplete count may have missed the request");
        tally.finish_count(tally.begin_count(3), 1, true);
        assert!(tally.admit(2, 3) && !tally.admit(1, 3));
    }
}
