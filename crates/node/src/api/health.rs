//! A node's own health, for the status page.

pub use highwater_cluster::clock::{ClockState, SKEW_MS_MAX};
pub use highwater_cluster::health::Impairment;
use serde::{Deserialize, Serialize};

/// What a node knows of its disk, links, clock and descriptors.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeHealth {
    /// Why it gives up its work.
    pub impairment: Option<Impairment>,
    /// Its clock.
    pub clock: ClockStatus,
    /// The spool copies that it holds.
    pub spool_copies: u32,
    /// How many its limit on open files allows, if that is too low for all.
    pub spool_copies_max: Option<u32>,
}

/// The system clock against the time that expiry follows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockStatus {
    /// What supports that time.
    pub state: ClockState,
    /// How far the system clock is ahead of it.
    pub skew_ms: i64,
}
