//! `/v1/pds/status`, which is also the part `pds` of a node's status.

use crate::pds::Account;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Status {
    pub serving: bool,
    pub failed: Option<String>,
    #[serde(default)]
    pub warnings: Vec<String>,
    pub email_error: Option<String>,
    pub zone: String,
    pub public_url: String,
    pub accounts: Accounts,
    pub stream: Firehose,
    pub subscribers: Vec<Subscriber>,
    pub log: Log,
    pub memory_bytes: u64,
    pub store: Store,
    pub restore: Option<Restore>,
    pub scrub: Scrub,
    pub witness: Witness,
    pub relay_budget: RelayBudget,
    /// Whether a crawl must still be requested.
    pub poke_pending: bool,
    pub relays: Vec<Relay>,
}

/// In place of [`Status`], on a node that does not lead the PDS.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NotLeading {
    pub serving: bool,
    pub reason: Option<String>,
    pub leader: Option<u64>,
    pub cannot_lead: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Accounts {
    pub count: u64,
    pub active: u64,
    pub by_position: BTreeMap<String, u64>,
    pub limit: u64,
    pub unannounced: u64,
    pub unannounced_listed: Vec<Account>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Firehose {
    pub oldest: Option<u64>,
    pub oldest_ms: Option<u64>,
    pub newest: u64,
    pub ceiling: u64,
    pub gaps: Vec<[u64; 2]>,
    pub events: u64,
    pub bytes: u64,
    pub memory_events: u64,
    pub memory_bytes: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Subscriber {
    pub address: Option<String>,
    pub at: u64,
    pub behind: u64,
    /// `replay` while it reads from disk, then `live`.
    pub state: String,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Log {
    pub newest: u64,
    pub bytes: u64,
    pub syncs: u64,
    pub refused: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Store {
    pub bytes: u64,
    pub dead_bytes: u64,
    pub index_bytes: u64,
    pub applied: u64,
    pub checkpoints: u64,
    pub checkpoint_error: Option<String>,
    pub compactions: u64,
    pub blobs_expired: u64,
    pub disk_free_bytes: Option<u64>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Restore {
    pub id: String,
    pub accounts: u64,
    pub done: bool,
    pub report: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Scrub {
    pub ended_ms: Option<u64>,
    pub bytes: u64,
    pub faults: u64,
    pub listed: Vec<String>,
}

/// The file outside the data volume that records the highest sequence number.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Witness {
    pub path: Option<String>,
    pub error: Option<String>,
}

/// Events in the current hour.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RelayBudget {
    pub limit: u64,
    pub events: u64,
    pub busiest_handle: Option<String>,
    pub busiest_events: Option<u64>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Relay {
    pub url: String,
    pub status: Option<String>,
    pub accounts: Option<u64>,
    pub seq: Option<u64>,
    pub checked_ms: Option<u64>,
    pub asked_ms: Option<u64>,
    pub outcome: Option<String>,
    pub message: Option<String>,
}
