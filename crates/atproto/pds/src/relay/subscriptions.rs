//! Records the cursors that subscribers send. Anyone can send any, so they count only beside a relay's own report.

use super::health::Check;
use super::{BUSY_MS, SETTLE_MS, stored};
use crate::state::State;
use crate::values::{SINGLE_USE, ServerValue};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

/// One for each subscriber that the firehose admits. The lowest are kept, because they rule out a rollback.
const CURSORS_MAX: usize = 1_024;

/// The cursors of the accepted subscriptions since startup.
#[derive(Debug, Clone, Default)]
pub struct Cursors(BTreeSet<u64>);

impl Cursors {
    /// Takes a subscription's cursor, or 0 if it has none.
    pub fn add(&mut self, cursor: u64) {
        self.0.insert(cursor);
        if self.0.len() > CURSORS_MAX {
            self.0.pop_last();
        }
    }

    /// Whether a subscriber had read nothing before.
    pub(super) fn has_newcomer(&self) -> bool {
        self.0.contains(&0)
    }

    /// The lowest cursor in `range` from which a subscriber has resumed.
    pub(super) fn lowest_in(&self, range: RangeInclusive<u64>) -> Option<u64> {
        self.0.range(1..).copied().find(|cursor| range.contains(cursor))
    }
}

/// Holds the highest number at a startup since which the relay has not resumed.
pub(super) fn resume_name(url: &str) -> String {
    format!("{SINGLE_USE}relay-resume.{url}")
}

/// The values to store before a subscription with this cursor is sent an event, because it may be an awaited relay's.
#[must_use]
pub fn resumed(state: &State, cursor: u64) -> Vec<ServerValue> {
    let prefix = resume_name("");
    let awaited = state.values.with_prefix(&prefix, state.newest);
    awaited
        .filter(|value| stored::read(state, &value.name).is_some_and(|entry| (1..=entry.number).contains(&cursor)))
        .filter_map(|value| stored::delete(state, value.name.clone()))
        .collect()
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
