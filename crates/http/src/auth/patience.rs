//! Refusals that come ever later to whoever does not stop asking.
//!
//! Nothing is guessed sooner or later: a secret has 256 bits. But a program whose key was revoked may ask in a tight
//! loop, and some clients take every 403 for a reason to try again at once with a higher epoch.
//!
//! Source: rule X20 of the stream contract.

use crate::core::limiter::{Limiter, Quota, Refill};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;

/// Refusals of one asker that are answered at once.
const FREE: u64 = 3;

/// The first wait; each further refusal doubles it.
const WAIT_MS_MIN: u64 = 100;

/// The longest wait: a client that retries is slowed to one request a second on each connection.
const WAIT_MS_MAX: u64 = 1_000;

/// Milliseconds of rest after which an asker is as good as new.
const FORGET_MS: u64 = 10_000;

/// Clients that are remembered.
const ASKERS_MAX: usize = 1_024;

/// Answers that are held at once. Further ones leave at once: holding is a courtesy, and must not become a way to fill
/// the server up.
const HELD_MAX: usize = 256;

/// Who was refused, by a hash of who asked with what.
#[derive(Debug)]
pub(super) struct Patience {
    epoch: Instant,
    askers: Limiter<u64>,
    places: Semaphore,
}

impl Default for Patience {
    fn default() -> Self {
        Self { epoch: Instant::now(), askers: Limiter::new(ASKERS_MAX), places: Semaphore::new(HELD_MAX) }
    }
}

impl Patience {
    /// Waits before the answer to a refused request may leave.
    pub(super) async fn hold(&self, asker: u64) {
        let wait = self.note(asker, Instant::now());
        if wait.is_zero() {
            return;
        }
        let Ok(_place) = self.places.try_acquire() else { return };
        tokio::time::sleep(wait).await;
    }

    /// Notes a refusal, and says how long its answer is held.
    fn note(&self, asker: u64, now: Instant) -> Duration {
        let quota = Quota { limit: FREE, refill: Refill::Idle(FORGET_MS) };
        let now_ms = now.saturating_duration_since(self.epoch).as_millis() as u64;
        let debt = -self.askers.charge(asker, quota, 1.0, now_ms).left as u64;
        match debt.checked_sub(1) {
            None => Duration::ZERO,
            Some(further) => Duration::from_millis((WAIT_MS_MIN << further.min(8)).min(WAIT_MS_MAX)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_asks_in_vain_again_and_again_waits_longer_each_time_and_is_forgiven_after_a_rest() {
        let (patience, start) = (Patience::default(), Instant::now());
        let waits: Vec<u128> = (0..9).map(|_| patience.note(1, start).as_millis()).collect();
        assert_eq!(waits, [0, 0, 0, 100, 200, 400, 800, 1000, 1000]);
        assert_eq!(patience.note(2, start), Duration::ZERO, "somebody else");
        assert_eq!(patience.note(1, start + Duration::from_millis(FORGET_MS)), Duration::ZERO);
    }
}
