//! The routes under `/v1/admin`. The status of a node and of a cluster are types of the `node` crate.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StreamPage {
    pub streams: Vec<ListedStream>,
    pub cursor: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ListedStream {
    pub path: String,
    pub content_type: String,
    /// Its retained bytes.
    pub bytes: u64,
    pub closed: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Forks {
    pub source: Option<String>,
    pub forks: Vec<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ClockAccepted {
    pub step_ms: i64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SingleCopyAccepted {
    pub spools: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LeaderVerified {
    /// Whether the leader was corrupt, and another took over.
    pub replaced: bool,
}

/// A listener's certificate in the status.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Certificate {
    pub file: String,
    pub state: Option<String>,
    pub from_ms: Option<u64>,
    pub until_ms: Option<u64>,
}
