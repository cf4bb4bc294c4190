//! Spools and their copies.

use serde::{Deserialize, Serialize};

/// A default spool is `idle`, without copies, until it gets its first queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum SpoolState {
    Idle,
    Serving,
    Electing,
    WaitingForCopies,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum CopyRole {
    Primary,
    Copy,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum CopyState {
    Active,
    Rebuilding,
    Corrupt,
    Unreachable,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Spool {
    pub name: String,
    pub num_replicas: usize,
    pub num_sync: usize,
    pub epoch: u64,
    pub primary: Option<u64>,
    pub state: SpoolState,
    /// Copies needed for writes or, without a primary, for an election.
    pub need_copies: usize,
    pub have_copies: usize,
    pub writable: bool,
    /// It still waits for copies, or for a `numSync`, that the cluster has the nodes for.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(required = true))]
    pub growing: bool,
    pub copies: Vec<SpoolCopy>,
    pub history: Vec<Election>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct SpoolCopy {
    pub node: u64,
    pub role: CopyRole,
    pub state: CopyState,
    pub confirmed_lsn: u64,
    /// Acknowledged writes that this copy has not confirmed.
    pub lag: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Election {
    pub epoch: u64,
    pub primary: u64,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub at: String,
    /// The last write that the new primary had.
    pub lsn: u64,
    /// Whether later acknowledged writes may have been lost.
    pub possible_loss: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Spools {
    pub spools: Vec<Spool>,
}
