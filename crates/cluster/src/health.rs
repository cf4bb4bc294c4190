//! The health that a node reports to its peers (disk, links and clock), and how fit that makes it to lead.

use highwater_base::Millis;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Why a node gives up its leaderships.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Impairment {
    /// A WAL sync has not returned for seconds.
    DiskStalled,
    /// The disk or the WAL is full, or so nearly full that sends are rejected.
    DiskFull,
    /// It cannot exchange messages with a majority of the control group (the Raft group for cluster metadata).
    Isolated,
    /// It cannot exchange messages with a node that others reach.
    BrokenLink,
}

impl fmt::Display for Impairment {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::DiskStalled => "has a stalled disk",
            Self::DiskFull => "has a full or nearly full disk or WAL",
            Self::Isolated => "cannot exchange messages with a majority",
            Self::BrokenLink => "cannot exchange messages with a node that others reach",
        })
    }
}

/// What a node reports about itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// Its system clock.
    pub system_time: Millis,
    /// Its system clock is suspect: at startup it was earlier than the last WAL write, or it lags its peers as much as
    /// before the restart. Cleared once a majority agrees on the time.
    pub clock_set_back: bool,
    /// The cluster's time, or `None` until this node learns it.
    pub time: Option<Millis>,
    /// The fault that makes it give up its leaderships, if any.
    pub impairment: Option<Impairment>,
    /// Its WAL accepts no writes, because the disk hangs or is full.
    pub stalled: bool,
    /// It was impaired a short while ago.
    pub recovering: bool,
    /// It is shutting down.
    pub leaving: bool,
    /// The other nodes from which it receives messages.
    pub hears: Vec<u64>,
    /// The nodes in `hears` that also receive its messages.
    pub linked: Vec<u64>,
    /// How many replicas of spools (the stores that hold queues) its open-file limit allows. `None` if it allows as
    /// many as a cluster may have.
    pub spools_max: Option<u32>,
}

impl Health {
    /// Whether it is stalled or isolated. It then cannot hand over, so other nodes must take its leaderships from it.
    #[must_use]
    pub fn is_unable(&self) -> bool {
        self.stalled || self.impairment == Some(Impairment::Isolated)
    }

    pub(crate) fn fitness(&self) -> Fitness {
        match self.impairment {
            _ if self.leaving || self.is_unable() => Fitness::Unable,
            Some(Impairment::BrokenLink) => Fitness::PartlyConnected,
            Some(_) => Fitness::ShortOfSpace,
            None if self.recovering => Fitness::Recovering,
            None => Fitness::Fit,
        }
    }
}

/// How well a node can lead, the best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Fitness {
    /// Nothing is wrong.
    Fit,
    /// It was impaired a short while ago.
    Recovering,
    /// Requests to some nodes would not reach it.
    PartlyConnected,
    /// It would serve reads and reject writes.
    ShortOfSpace,
    /// It would serve nothing.
    Unable,
}
