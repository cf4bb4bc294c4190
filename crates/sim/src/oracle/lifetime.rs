//! Part of the simulator's oracle (its model of the expected state): tracks when a stream may expire and when it must,
//! as far as a client can know.

use highwater_base::Millis;
use highwater_stream::Expiry;

/// How long a stream can outlive a fixed expiry that passed while the server was down.
const GRACE_MS_MAX: u64 = 86_400_000;

/// The expiry of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lifetime {
    expiry: Expiry,
    /// The earliest time at which the stream may expire.
    earliest: Millis,
    /// When the stream was first seen after the server's latest start.
    resumed: Millis,
    /// The number of that start.
    server_run: u64,
}

impl Lifetime {
    /// The lifetime of a stream created at `at`.
    #[must_use]
    pub fn starting_at(expiry: Expiry, at: Millis) -> Self {
        let earliest = match expiry {
            Expiry::Sliding { .. } => Millis(0),
            Expiry::At(end) => end,
        };
        let mut begun = Self { expiry, earliest, resumed: Millis(0), server_run: 0 };
        begun.record_write(at);
        begun
    }

    /// Records a write, which restarts a sliding expiry. Reads are ignored, since they only extend it.
    pub fn record_write(&mut self, at: Millis) {
        if let Expiry::Sliding { ttl_s } = self.expiry {
            self.earliest = self.earliest.max(at.plus(ttl_s * 1_000));
        }
    }

    /// Records that the stream exists. If the server has been down since it was last seen, it may get a grace period.
    pub fn record_seen(&mut self, wall: Millis, server_run: u64) {
        if self.server_run != server_run {
            self.server_run = server_run;
            self.resumed = self.resumed.max(wall);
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
        match self.expiry {
            Expiry::At(end) if end <= self.resumed => wall >= self.resumed.plus(GRACE_MS_MAX),
            Expiry::At(end) => wall >= end,
            Expiry::Sliding { .. } => false,
        }
    }
}
