//! A node's own health, for the status page.

pub use highwater_cluster::clock::{ClockState, SKEW_MS_MAX};
pub use highwater_cluster::health::Impairment;
use serde::{Deserialize, Serialize};

/// The state of a node's disk, peer connections, clock and file descriptors.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeHealth {
    /// The fault that makes the node give up its leaderships, if any.
    pub impairment: Option<Impairment>,
    /// Its clock.
    pub clock: ClockStatus,
    /// The number of spool replicas on the node.
    pub spool_copies: u32,
    /// How many its limit on open files allows, if that is too low for all.
    pub spool_copies_max: Option<u32>,
}

/// Compares the system clock with the cluster's time, which expiry uses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockStatus {
    /// Whether the cluster's time is confirmed.
    pub state: ClockState,
    /// How far the system clock is ahead of the cluster's time.
    pub skew_ms: i64,
}
