//! Describes the subscriptions. Anyone can send any cursor, so they count only beside a relay's own report.

use super::health::Check;
use super::{BUSY_MS, SETTLE_MS};

/// What the firehose can have sent since startup.
#[derive(Debug, Clone, Copy)]
pub struct Sent {
    /// The lowest cursor from which it has replayed events, or `u64::MAX`.
    pub replayed_after: u64,
    /// The count of subscriptions without a cursor.
    pub joins: u64,
}

/// Schedules the checks of whether a cursor that got `FutureCursor` was a relay's.
#[derive(Debug, Clone, Copy, Default)]
pub struct FutureChecks {
    checked_cursor: u64,
    check_from: u64,
}

impl FutureChecks {
    /// Whether to call `getHostStatus` now. `cursor` is the last one that was rejected, or 0. The next writes may pass
    /// it, so this does not wait for their check.
    #[must_use]
    pub fn is_due(&self, now: u64, cursor: u64) -> bool {
        cursor != self.checked_cursor && now >= self.check_from
    }

    /// Takes that check. A failed one is repeated, because a relay that got `FutureCursor` does not dial again.
    pub fn checked(&mut self, now: u64, cursor: u64, check: Check<'_>) {
        if matches!(check, Check::Failed) {
            self.check_from = now + BUSY_MS;
        } else {
            *self = Self { checked_cursor: cursor, check_from: now + SETTLE_MS };
        }
    }
}
