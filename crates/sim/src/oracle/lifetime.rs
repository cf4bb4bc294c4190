//! Part of the simulator's oracle (its model of the expected state): tracks when a stream may expire and when it must,
//! as far as a client can know.

use highwater_base::Millis;
use highwater_stream::Expiry;

/// The expiry of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lifetime {
    expiry: Expiry,
    /// The earliest time at which the stream may expire.
    earliest: Millis,
}

impl Lifetime {
    /// The lifetime of a stream created at `at`.
    #[must_use]
    pub fn starting_at(expiry: Expiry, at: Millis) -> Self {
        let earliest = match expiry {
            Expiry::Sliding { .. } => Millis(0),
            Expiry::At(end) => end,
        };
        let mut begun = Self { expiry, earliest };
        begun.record_write(at);
        begun
    }

    /// Records a write, which restarts a sliding expiry. Reads are ignored, since they only extend it.
    pub fn record_write(&mut self, at: Millis) {
        if let Expiry::Sliding { ttl_s } = self.expiry {
            self.earliest = self.earliest.max(at.plus(ttl_s * 1_000));
        }
    }

    /// Whether the stream may have expired.
    #[must_use]
    pub fn may_have_expired(self, wall: Millis) -> bool {
        wall >= self.earliest
    }

    /// Whether the stream must have expired.
    #[must_use]
    pub fn must_have_expired(self, wall: Millis) -> bool {
        matches!(self.expiry, Expiry::At(end) if wall >= end)
    }
}
