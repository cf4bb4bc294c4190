//! A database's status. `status.json`, `db status`, `highwater_status` and the verdict all derive from this type.
//!
//! Another release may have published the JSON. So a reader skips the fields that it can rebuild from the files, and
//! accepts codes and states that it does not know.

#![allow(missing_docs, reason = "`docs/reference/json.md` describes each field")]

use super::lost::SetAside;
use super::role::Role;
use crate::formats::snapshot_state;
use crate::formats::types::{StatusParts, StopReason};
use crate::local::outbox::state::OutboxStatus;
use highwater_api::copies::CopyStatus;
use highwater_client::code::{Code, Coded as _};
use serde::de::value::{Error as NameError, StrDeserializer};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// A document without `commits`, `replication` or `ownership` is no status, and so cannot pass for a healthy one.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Status {
    #[serde(skip_deserializing)]
    pub path: String,
    #[serde(skip_deserializing)]
    pub url: String,
    /// For display. Decisions use [`Ownership::state`].
    #[serde(default)]
    pub role: String,
    #[serde(skip_deserializing)]
    pub configured_role: Option<Role>,
    #[serde(default)]
    pub takeovers: u64,
    #[serde(default)]
    pub depositions: u64,
    pub writer: Option<String>,
    #[serde(default)]
    pub vacant: bool,
    #[serde(skip_deserializing)]
    pub copies: Vec<CopyStatus>,
    pub contact_age_ms: Option<u64>,
    #[serde(skip_deserializing)]
    pub epoch: u64,
    pub commits: Commits,
    pub replication: Replication,
    #[serde(skip_deserializing)]
    pub stream: StreamPosition,
    pub ownership: Ownership,
    #[serde(default)]
    pub log: Log,
    pub disk_error: Option<String>,
    /// `None` in the status of a release whose processes could not share a database.
    pub processes: Option<u64>,
    #[serde(skip_deserializing)]
    pub standby: bool,
    #[serde(skip_deserializing)]
    pub lost: Vec<SetAside>,
    #[serde(skip_deserializing)]
    pub outbox: Option<OutboxStatus>,
    pub retention_ms: Option<u64>,
    #[serde(skip_deserializing)]
    pub snapshot: Option<snapshot_state::State>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pid: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub published_ms: Option<u64>,
    /// `None` under the extension.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capture: Option<CaptureStatus>,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Commits {
    #[serde(default)]
    pub logged: u64,
    pub acknowledged: u64,
    pub pending: u64,
    #[serde(default)]
    pub pending_bytes: u64,
    #[serde(default)]
    pub max_pending_bytes: u64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Replication {
    pub condition: Option<Code>,
    pub since: Option<u64>,
    pub attempts: u32,
    pub retry_in_ms: Option<u64>,
    pub last_error: Option<String>,
    pub batch_bytes_max: Option<u64>,
    pub synced_waiting: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bucket_requests_per_minute: Option<BucketRequests>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BucketRequests {
    pub all: u64,
    pub put_or_list: u64,
}

#[derive(Debug, Clone, Copy, Default, Serialize)]
#[non_exhaustive]
pub struct StreamPosition {
    pub offset: u64,
    pub incarnation: u64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Ownership {
    pub state: WriterState,
    pub reason: Option<Code>,
    pub text: Option<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum WriterState {
    #[default]
    Unclaimed,
    Claiming,
    Owner,
    Stopped,
    Closed,
    /// A state of a later release.
    #[serde(other)]
    Unknown,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Log {
    pub bytes: u64,
    pub unsynced_bytes: u64,
    pub checkpoint_lag_bytes: u64,
    pub synchronous: String,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CaptureStatus {
    pub running: bool,
    /// A message that begins with its code.
    pub condition: Option<String>,
    #[serde(default)]
    pub mirror: String,
    pub gate_open_since_ms: Option<u64>,
}

/// The replicator's part of the status.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReplicatorStatus {
    /// Replaces the role that follows from the state.
    pub role: Option<String>,
    pub replication: Replication,
    pub ownership: Ownership,
}

impl Status {
    #[must_use]
    pub fn to_json(&self) -> Value {
        json!(self)
    }

    /// Whether a program without the extension has written the file.
    #[must_use]
    pub fn has_foreign_write(&self) -> bool {
        self.ownership.reason == Some(Code::ForeignWrite)
    }
}

impl Replication {
    /// What remains true after the replicator has ended, which includes its last error.
    pub(crate) fn ended(self) -> Self {
        Self { retry_in_ms: None, synced_waiting: 0, ..self }
    }
}

impl Ownership {
    pub(crate) fn in_state(state: WriterState) -> Self {
        Self { state, reason: None, text: None }
    }

    pub(crate) fn stopped(reason: Code, text: String) -> Self {
        Self { state: WriterState::Stopped, reason: Some(reason), text: Some(text) }
    }
}

impl From<StopReason> for Ownership {
    fn from(reason: StopReason) -> Self {
        Self::stopped(reason.code.kind(), reason.text)
    }
}

impl WriterState {
    /// The released snapshot of the replicator has its state as text.
    pub(crate) fn named(name: &str) -> Self {
        Self::deserialize(StrDeserializer::<NameError>::new(name)).unwrap_or(Self::Unknown)
    }
}

impl std::fmt::Display for WriterState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.serialize(f)
    }
}

impl From<StatusParts> for ReplicatorStatus {
    fn from(parts: StatusParts) -> Self {
        Self {
            role: if parts.role.is_empty() { None } else { Some(parts.role) },
            replication: serde_json::from_value(parts.replication).unwrap_or_default(),
            ownership: serde_json::from_value(parts.ownership).unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn condition_of_a_later_release_stays_a_condition() {
        let mut page = Status::default().to_json();
        page["replication"]["condition"] = "later".into();
        page["ownership"]["state"] = "later".into();
        page["configured_role"] = "later".into();
        page["later"] = true.into();
        assert_eq!(Status::deserialize(page).unwrap().replication.condition, Some(Code::Other));
    }

    #[test]
    fn document_without_a_section_is_no_status() {
        for section in ["commits", "replication", "ownership"] {
            let mut page = Status::default().to_json();
            page.as_object_mut().unwrap().remove(section);
            assert!(Status::deserialize(page).is_err(), "{section}");
        }
    }

    #[test]
    fn released_parts_have_the_same_fields() {
        let released = StatusParts::default();
        assert_eq!(json!(Replication::default()), released.replication);
        assert_eq!(json!(Ownership::default()), released.ownership);
    }
}
