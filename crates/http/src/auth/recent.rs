//! A moving average of what an account has spent.

use highwater_node::api::usage::Spent;
use std::collections::VecDeque;

const WINDOW_SECONDS: u64 = 5;

/// What was spent in each of the last seconds, oldest first.
#[derive(Debug, Default)]
pub(super) struct Recent(VecDeque<(u64, Spent)>);

impl Recent {
    pub(super) fn add(&mut self, second: u64, spent: Spent) {
        match self.0.back_mut() {
            // A thread may have read the clock before another one that got here first.
            Some((last, total)) if second <= *last => *total += spent,
            _ => {
                self.0.retain(|(past, _)| past + WINDOW_SECONDS >= second);
                self.0.push_back((second, spent));
            }
        }
    }

    /// The average of the whole seconds before `second`. It is rounded up, so that zero means idle.
    pub(super) fn per_second(&self, second: u64) -> Spent {
        let window = second.saturating_sub(WINDOW_SECONDS)..second;
        let mut total = Spent::default();
        for (_, spent) in self.0.iter().filter(|(past, _)| window.contains(past)) {
            total += *spent;
        }
        Spent { requests: total.requests.div_ceil(WINDOW_SECONDS), bytes: total.bytes.div_ceil(WINDOW_SECONDS) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn average_follows_the_load_in_bounded_memory() {
        let mut recent = Recent::default();
        for tenth in 0..1_000 {
            recent.add(tenth / 10, Spent { requests: 1, bytes: 50 });
        }
        assert_eq!(recent.0.len(), 6);
        assert_eq!(recent.per_second(99), Spent { requests: 10, bytes: 500 });
        assert_eq!([100, 101, 104, 105].map(|second| recent.per_second(second).requests), [10, 8, 2, 0]);
    }
}
