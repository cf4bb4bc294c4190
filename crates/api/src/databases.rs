//! `/v1/databases`.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DatabasePage {
    pub databases: Vec<Database>,
    pub cursor: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Database {
    pub path: String,
    pub owner: Option<String>,
    /// The database that this is a branch of.
    pub source: Option<String>,
    pub branches: Vec<String>,
    pub stored_bytes: u64,
    pub deleted: bool,
    /// Why there are no contents.
    pub error: Option<String>,
    #[serde(default)]
    pub copies: Vec<crate::copies::CopyStatus>,
    #[serde(flatten)]
    pub contents: Option<Contents>,
}

/// What a database's stream holds.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Contents {
    pub database_bytes: Option<u64>,
    pub epoch: u64,
    /// `None` keeps all history.
    pub retention_ms: Option<u64>,
    pub last: Option<Point>,
    pub snapshot: Option<Point>,
    pub oldest: Option<Point>,
    pub expires_at_ms: Option<u64>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Point {
    pub commit: u64,
    pub time_ms: Option<u64>,
}

/// A new branch.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Branch {
    pub path: String,
    pub source: String,
    pub commit: u64,
    pub time_ms: Option<u64>,
    pub expires_at_ms: Option<u64>,
    #[serde(default)]
    pub replaced: bool,
}
