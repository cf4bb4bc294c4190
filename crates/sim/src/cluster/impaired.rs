//! Which nodes are impaired, and how.

use highwater_cluster::clock::SKEW_MS_MAX;
use std::collections::BTreeSet;

/// What a racing clock gains with each tick. It is too little to count as a jump, which would postpone expiry.
const RACING_STEP_MS: i64 = SKEW_MS_MAX as i64 * 5 / 6;

/// The faults that are in effect. They outlast a restart.
#[derive(Default)]
pub(super) struct Impairments {
    /// The one node whose system clock is wrong, and its error.
    pub(super) wrong_clock: Option<(u64, i64)>,
    /// Until when that clock races ahead.
    pub(super) races_until: u64,
    /// The node that loses every packet with a message of the control group.
    pub misses_control: Option<u64>,
    /// Nodes on which no sync returns.
    pub stalled: BTreeSet<u64>,
    /// The node on which syncs take seconds.
    pub slow: Option<u64>,
}

impl Impairments {
    /// Called at each tick of a node. Returns how much its clock gains, if it races.
    pub fn race_clock(&mut self, node: u64, now: u64) -> Option<i64> {
        let (_, error) = self.wrong_clock.as_mut().filter(|(wrong, _)| *wrong == node && now < self.races_until)?;
        *error += RACING_STEP_MS;
        Some(RACING_STEP_MS)
    }

    pub fn clock_error(&self, node: u64) -> i64 {
        self.wrong_clock.filter(|(wrong, _)| *wrong == node).map_or(0, |(_, error)| error)
    }
}
