//! What is wrong with a node or a cluster, and what the loss of a node would cost.

use serde::{Deserialize, Serialize};

/// How much a problem matters, the worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Severity {
    /// Some requests fail.
    Outage,
    /// Requests work, but with fewer copies or nodes than they should.
    Degraded,
    /// An operator should act, although everything works.
    Warning,
    /// A risk to know of, such as one of the set-up. It does not count as a fault.
    #[serde(other)]
    Notice,
}

impl Severity {
    /// Its name in JSON and in metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Outage => "outage",
            Self::Degraded => "degraded",
            Self::Warning => "warning",
            Self::Notice => "notice",
        }
    }
}

/// One problem. Its code and scope identify it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Problem {
    /// Its kind, such as `node_down`.
    pub code: String,
    /// How much it matters.
    pub severity: Severity,
    /// What it affects, such as `node 2` or `spool default`.
    pub scope: String,
    /// When the responding node first saw it, in milliseconds since the Unix epoch.
    pub since_ms: Option<u64>,
    /// A description for an operator.
    pub message: String,
    /// The command to run next.
    pub command: String,
}

/// What the loss of some nodes would do to a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum LossEffect {
    /// No intact copy would be left.
    DataLost,
    /// The latest acknowledged writes might be lost.
    RecentWritesLost,
    /// Nothing would be lost, but requests would fail.
    Unavailable,
    /// Nothing would be lost, but writes would wait.
    WritesWait,
}

/// One consequence of losing a node or a zone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Loss {
    /// What would happen.
    pub effect: LossEffect,
    /// To what, named as in a [`Problem`].
    pub scope: String,
    /// Whether its writes would stop until an operator acts.
    pub stops_writes: bool,
    /// A description for an operator.
    pub message: String,
}
