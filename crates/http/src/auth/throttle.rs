//! Increasing response delays for clients that are rejected repeatedly.
//!
//! This is not against guessing, since secrets have 256 bits. A program with a revoked key may retry in a tight loop,
//! and some clients respond to every 403 by retrying at once with a higher epoch.

use crate::core::limiter::{Limiter, Quota, Refill};
use highwater_base::Backoff;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;

/// Rejections per client that are not delayed.
const UNDELAYED_REJECTIONS: u64 = 3;

/// The first delay. It doubles with each further rejection.
const WAIT_MS_MIN: u64 = 100;

/// The longest delay, which limits a client to one request a second per connection.
const WAIT_MS_MAX: u64 = 1_000;

/// The idle time after which a client's count resets.
const FORGET_MS: u64 = 10_000;

/// The limit on tracked clients.
const CLIENTS_MAX: usize = 1_024;

/// The limit on responses being delayed. Further ones are sent at once, so that delays cannot exhaust the server.
const DELAYED_MAX: usize = 256;

/// Rejection counts, by a hash of address and credential.
#[derive(Debug)]
pub(super) struct Throttle {
    epoch: Instant,
    clients: Limiter<u64>,
    permits: Semaphore,
}

impl Default for Throttle {
    fn default() -> Self {
        Self { epoch: Instant::now(), clients: Limiter::new(CLIENTS_MAX), permits: Semaphore::new(DELAYED_MAX) }
    }
}

impl Throttle {
    /// Waits before a rejection is sent.
    pub(super) async fn delay_rejection(&self, client: u64) {
        let wait = self.record_rejection(client, Instant::now());
        if wait.is_zero() {
            return;
        }
        let Ok(_permit) = self.permits.try_acquire() else { return };
        tokio::time::sleep(wait).await;
    }

    /// Counts a rejection and returns its delay.
    fn record_rejection(&self, client: u64, now: Instant) -> Duration {
        let quota = Quota { limit: UNDELAYED_REJECTIONS, refill: Refill::Idle(FORGET_MS) };
        let now_ms = now.saturating_duration_since(self.epoch).as_millis() as u64;
        let debt = -self.clients.charge(client, quota, 1.0, now_ms).left as u64;
        match debt.checked_sub(1) {
            None => Duration::ZERO,
            Some(further) => Duration::from_millis(Backoff { min: WAIT_MS_MIN, max: WAIT_MS_MAX }.delay(further)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_grows_with_rejections_and_resets_when_idle() {
        let (throttle, start) = (Throttle::default(), Instant::now());
        let waits: Vec<u128> = (0..9).map(|_| throttle.record_rejection(1, start).as_millis()).collect();
        assert_eq!(waits, [0, 0, 0, 100, 200, 400, 800, 1000, 1000]);
        assert_eq!(throttle.record_rejection(2, start), Duration::ZERO, "another client");
        assert_eq!(throttle.record_rejection(1, start + Duration::from_millis(FORGET_MS)), Duration::ZERO);
    }
}
