//! Timestamps, and the clock interface.

use serde::{Deserialize, Serialize};

/// Milliseconds since the Unix epoch.
///
/// A command carries the leader's time of proposal. State machines compare and store it, and never read a clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Millis(pub u64);

impl Millis {
    /// The time `milliseconds` later, stopping at the largest representable time.
    #[must_use]
    pub fn plus(self, milliseconds: u64) -> Self {
        Self(self.0.saturating_add(milliseconds))
    }

    /// Milliseconds from `earlier` to `self`, zero if the clock went backwards.
    #[must_use]
    pub fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Where time comes from: the machine's clocks in production, the simulator's in tests.
pub trait Clock: Send + Sync + 'static {
    /// Wall-clock time, for what is stored. It may jump either way.
    fn wall(&self) -> Millis;

    /// Monotonic milliseconds since an arbitrary start, for waits and deadlines.
    fn monotonic(&self) -> u64;
}
