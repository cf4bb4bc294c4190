//! When a group was last down, so that downtime does not expire data.
//!
//! The leader logs a *heartbeat* now and then, and a new leader logs one before it serves. The time between the two is
//! an *outage*. It includes the age of a backup, and is too long by up to one heartbeat interval.

use highwater_base::Millis;
use serde::{Deserialize, Serialize};

/// The time between heartbeats. They are rare, because an otherwise idle group writes them too.
pub const HEARTBEAT_INTERVAL_MS: u64 = 10 * 60_000;

/// A stream whose fixed expiry fell into an outage stays for as long as the outage lasted, within these limits.
const GRACE_MS_MIN: u64 = HEARTBEAT_INTERVAL_MS;
const GRACE_MS_MAX: u64 = 86_400_000;

/// The longest outage that is recorded: 30 days. One without a known start counts as this long.
const LENGTH_MS_MAX: u64 = 30 * 86_400_000;

/// The latest outage of a group. One that follows another closely includes it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    /// The last heartbeat before it.
    pub start: Millis,
    /// When the group served again.
    pub end: Millis,
    /// Its length, plus what an earlier outage was longer than the time between the two.
    pub length_ms: u64,
}

impl Outage {
    /// The outage from `start` to `end`, after this one.
    pub(crate) fn followed_by(self, start: Millis, end: Millis) -> Self {
        let carried_ms = self.end.plus(self.length_ms).since(start.max(self.end));
        let length_ms = end.since(start).saturating_add(carried_ms).min(LENGTH_MS_MAX);
        let keeps_streams = self.length_ms > 0 && self.grace_end() > start;
        Self { start: if keeps_streams { self.start.min(start) } else { start }, end, length_ms }
    }

    /// Until when the streams stay whose fixed expiry fell into it.
    #[must_use]
    pub fn grace_end(self) -> Millis {
        self.end.plus(self.length_ms.clamp(GRACE_MS_MIN, GRACE_MS_MAX))
    }

    /// When a stream with this fixed expiry ends.
    pub(crate) fn postponed(self, expiry: Millis) -> Millis {
        if self.start < expiry && expiry <= self.end { self.grace_end() } else { expiry }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn hour(number: u64) -> Millis {
        Millis(number * HOUR_MS)
    }

    #[test]
    fn only_an_expiry_inside_the_outage_is_postponed() {
        let outage = Outage::default().followed_by(hour(10), hour(13));
        assert_eq!([10, 11, 13, 14].map(|at| outage.postponed(hour(at))), [10, 16, 16, 14].map(hour));
        assert_eq!(Outage::default().followed_by(hour(10), hour(100)).grace_end(), hour(124));
    }

    #[test]
    fn restart_during_the_grace_period_does_not_shorten_it() {
        let outage = Outage::default().followed_by(hour(10), hour(15)).followed_by(hour(16), hour(17));
        assert_eq!((outage.length_ms, outage.postponed(hour(11))), (5 * HOUR_MS, hour(22)));
    }

    #[test]
    fn regular_outages_do_not_add_up() {
        let nights = (1..100).map(|day| (hour(24 * day), hour(24 * day + 1)));
        let last = nights.fold(Outage::default(), |outage, (start, end)| outage.followed_by(start, end));
        assert_eq!(last, Outage { start: hour(24 * 99), end: hour(24 * 99 + 1), length_ms: HOUR_MS });
    }
}
