//! When a database's request is repeated. The library has already repeated a 5xx or a broken connection twice, and the
//! replicator backs off from whatever lasts.

use super::attempt::Mode;
use super::failure::FailureKind;
use std::time::Duration;

/// R2 and Google Cloud Storage allow one write a second to a name.
const THROTTLE_PAUSE: Duration = Duration::from_millis(1_100);
/// A refusal can be a moment's, as while keys are rotated or the clock is set.
const REFUSAL_PAUSE: Duration = Duration::from_millis(250);

/// The attempts of one request.
pub(super) struct Retries {
    pub mode: Mode,
    was_denied: bool,
}

impl Retries {
    pub const FIRST: Self = Self { mode: Mode::ShortTimeout, was_denied: false };

    /// The pause before the next attempt, if there is one. `time_left` is what remains of the caller's timeout.
    pub fn pause_after(&mut self, failure: FailureKind, time_left: Duration) -> Option<Duration> {
        match failure {
            // The link may have become slow, so the next attempt gets all the time that it needs.
            FailureKind::Overdue if self.mode == Mode::ShortTimeout => {
                self.mode = Mode::LongTimeout;
                Some(Duration::ZERO)
            }
            FailureKind::Denied if !self.was_denied => {
                self.was_denied = true;
                Some(REFUSAL_PAUSE)
            }
            FailureKind::Throttled if time_left > THROTTLE_PAUSE => Some(THROTTLE_PAUSE),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lasting_failure_is_left_to_the_caller() {
        use FailureKind::{Conflict, Denied, Overdue, Throttled};
        for (failure, expected) in [(Overdue, 2), (Denied, 2), (Throttled, 10), (Conflict, 1)] {
            let (mut retries, mut left, mut attempts) = (Retries::FIRST, Duration::from_secs(10), 1);
            while let Some(pause) = retries.pause_after(failure, left) {
                left -= pause;
                attempts += 1;
            }
            assert_eq!(attempts, expected, "{failure:?}");
        }
    }
}
