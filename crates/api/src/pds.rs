//! The routes under `/v1/pds`, except the status.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Account {
    pub did: String,
    pub handle: String,
    pub state: String,
    pub position: Option<Position>,
    /// The last position that was sent on the firehose.
    pub announced: Option<Position>,
    pub head: Option<String>,
    pub rev: Option<String>,
    pub created_ms: u64,
    /// Absent in a list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub blob_bytes: Option<u64>,
    /// After an action, whether it had an effect.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changed: Option<bool>,
    /// Only after a recovery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Accounts {
    pub accounts: Vec<Account>,
}

/// An account's status in the AT Protocol.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    pub active: bool,
    pub status: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CreatedAccount {
    pub did: String,
    pub handle: String,
    pub service: String,
    pub password: String,
    #[serde(rename = "accessJwt")]
    pub access_jwt: Option<String>,
    #[serde(rename = "refreshJwt")]
    pub refresh_jwt: Option<String>,
    pub verification: Option<Verification>,
}

/// The two ways to prove a custom handle.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Verification {
    pub txt_name: String,
    pub txt_value: String,
    pub url: String,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Invite {
    pub code: Option<String>,
    pub uses: usize,
    pub service: String,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Token {
    pub token: String,
    pub expires_in_s: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RotatedKey {
    pub did: String,
    pub key: String,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Session {
    pub id: String,
    pub kind: String,
    pub client: String,
    pub scope: String,
    pub created: String,
    pub refreshed: String,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Sessions {
    pub sessions: Vec<Session>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RevokedSession {
    pub revoked: String,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ImportState {
    /// Whether an import can replace the repository without losing a write.
    pub is_copy: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Reclaimed {
    pub reclaimed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session: Option<Login>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Login {
    pub handle: String,
    #[serde(rename = "accessJwt")]
    pub access_jwt: String,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct RepairPage {
    pub checked: u64,
    pub accounts: Vec<Repaired>,
    pub cursor: Option<u64>,
}

/// An account that disagreed with its DID document.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Repaired {
    pub did: String,
    pub handle: String,
    pub actions: Vec<String>,
    /// What is still wrong.
    pub problem: Option<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Announced {
    pub frames: u64,
    /// The number of accounts that could not be announced.
    pub failed: u64,
    /// The first of them.
    pub failed_listed: Vec<Unannounced>,
    pub relays: Vec<Crawl>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Unannounced {
    pub did: String,
    pub message: String,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Crawl {
    pub url: String,
    /// `asked`, `recent`, `refused` or `failed`.
    pub outcome: String,
    pub message: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Backup {
    pub backup: String,
    pub applied: u64,
    pub files: u64,
    pub bytes: u64,
}
