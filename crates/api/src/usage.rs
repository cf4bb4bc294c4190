//! Limits, and an account's usage.

use serde::{Deserialize, Serialize};

/// The highest value of each.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Limits {
    pub plan: Option<Plan>,
    pub data_nodes: usize,
    /// For a new spool, given the plan and the data nodes.
    pub num_replicas: usize,
    pub message_bytes: usize,
    pub batch_messages: usize,
    pub attributes: usize,
    /// Of a key, a group, a receive ID or an attribute name.
    pub label_characters: usize,
    pub name_characters: usize,
    pub lease_seconds: u64,
    pub retention_seconds: u64,
    pub delay_seconds: u64,
    pub dedup_window_seconds: u64,
    pub wait_seconds: u64,
    pub leases_per_queue: usize,
    pub dedup_keys_per_queue: usize,
}

/// Null means unlimited.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Plan {
    pub name: String,
    pub replicas: Option<u64>,
    pub storage_bytes: Option<u64>,
    pub requests_per_second: Option<u64>,
    pub requests_burst: Option<u64>,
    pub bytes_per_second: Option<u64>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Usage {
    pub account: Option<String>,
    pub spools: usize,
    pub queues: usize,
    /// Null while a spool has no primary.
    pub queue_bytes: Option<u64>,
    /// Null without an account.
    pub stream_bytes: Option<u64>,
    /// What counts against the plan. Empty without an account.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(required = true))]
    pub resources: Vec<ResourceUsage>,
    /// The rates that the plan limits.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(required = true))]
    pub rates: Vec<RateUsage>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RateUsage {
    /// The name of its limit in a plan.
    pub name: String,
    /// The cluster's average over five seconds. For `requests_burst`, how much of it is spent.
    pub used: u64,
    pub limit: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ResourceUsage {
    /// With `_max`, the name of its limit in a plan.
    pub name: String,
    /// Null while a spool or a group does not respond.
    pub used: Option<u64>,
    /// Null means unlimited.
    pub limit: Option<u64>,
}
