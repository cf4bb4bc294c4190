//! API keys, accounts and plans.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Key {
    pub id: String,
    pub scopes: Vec<String>,
    pub prefixes: Vec<String>,
    pub account: Option<String>,
    pub note: String,
    pub sqs_access_key_id: Option<String>,
    /// `active`, `expired` or `revoked`.
    pub state: String,
    pub created_ms: u64,
    pub expires_ms: Option<u64>,
    pub revoked_ms: Option<u64>,
    /// The secret, only in the response that creates it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Only in the response that creates it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sqs_secret_access_key: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Keys {
    /// Whether the server requires a key.
    pub keyed: bool,
    pub keys: Vec<Key>,
}

/// A tenant.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Account {
    pub name: String,
    pub plan: String,
    pub buckets: Vec<String>,
    /// `active`, `revoked` or `deleted`.
    pub state: String,
    pub stored_bytes: u64,
    pub created_ms: u64,
    pub revoked_ms: Option<u64>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Accounts {
    pub accounts: Vec<Account>,
}

/// `None` means unlimited.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Plan {
    pub name: String,
    pub storage_bytes_max: Option<u64>,
    pub requests_per_second: Option<u64>,
    pub requests_burst: Option<u64>,
    pub append_bytes_per_second: Option<u64>,
    pub replicas: Option<u64>,
    pub created_ms: u64,
    /// The limits of counted resources, under the names that the control group defines.
    #[serde(flatten)]
    pub counts: BTreeMap<String, serde_json::Value>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Plans {
    pub plans: Vec<Plan>,
}
