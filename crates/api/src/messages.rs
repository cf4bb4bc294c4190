//! Messages, leases and schedules.

use crate::problem::Kind;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The attribute that stands for `uniqueKey` in a row of an outbox, whose columns are fixed.
pub const UNIQUE_KEY_ATTRIBUTE: &str = "highwater.unique_key";

/// Stands for `followUp` among the attributes of the Rust client's messages. It is never sent as an attribute.
pub const FOLLOW_UP_ATTRIBUTE: &str = "highwater.follow_up";

/// The header in which an outbox names the commits that rollbacks have undone: `SOURCE:FIRST-LAST`, separated by commas.
pub const UNDONE_HEADER: &str = "highwater-undone";
/// The most ranges in that header.
pub const UNDONE_RANGES_MAX: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Encoding {
    Text,
    Base64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum MessageState {
    Ready,
    Delayed,
    Leased,
    Dead,
}

/// A position in a sender's own order, such as a row of a database's outbox. A queue stores a message only if its
/// sequence is above all earlier ones of its source. Any other is a duplicate, whose ID is 0.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Origin {
    #[cfg_attr(feature = "openapi", schema(min_length = 1, max_length = 128))]
    pub source: String,
    /// Compared first by the first number. For an outbox they are the commit and the row.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<u64>, min_items = 2, max_items = 2))]
    pub sequence: [u64; 2],
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Sent {
    pub id: String,
    /// Rises within a queue, with gaps.
    pub sequence: u64,
    /// Absent for a duplicate.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub sent_at: Option<String>,
    pub duplicate: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct SentBatch {
    pub ids: Vec<String>,
    pub duplicates: Vec<bool>,
    /// For messages with an origin, if the server has an off-site backup: it has every write older than this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offsite_lag_ms: Option<u64>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Message {
    pub id: String,
    pub sequence: u64,
    pub body: String,
    pub encoding: Encoding,
    pub attributes: BTreeMap<String, String>,
    pub key: Option<String>,
    pub group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unique_key: Option<String>,
    pub priority: u8,
    /// A lower bound on the deliveries so far.
    pub attempts: u64,
    pub state: MessageState,
    /// Why it last failed.
    pub reason: Option<String>,
    /// For a dead letter: the queue in which it failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source_queue: Option<String>,
    /// For a dead letter: its attempts in that queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source_attempts: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub sent_at: String,
    /// For a delayed message.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub due_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub lease_expires_at: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct MessagePage {
    pub messages: Vec<Message>,
    /// Null on the last page. Earlier pages may be empty.
    pub cursor: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Received {
    pub messages: Vec<Message>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Extended {
    pub lease: String,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub lease_expires_at: String,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Settled {
    pub results: Vec<SettleResult>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct SettleResult {
    /// 204 or 410.
    pub status: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<Kind>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Schedule {
    pub name: String,
    pub cron: String,
    pub time_zone: String,
    pub body: String,
    pub encoding: Encoding,
    pub priority: u8,
    pub group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unique_key: Option<String>,
    pub attributes: BTreeMap<String, String>,
    pub ttl_seconds: Option<u64>,
    /// The next tick. It is in the past while the queue, the plan's storage or the disk is full.
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub next_at: Option<String>,
    /// The latest tick that was sent.
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub last_at: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Schedules {
    pub schedules: Vec<Schedule>,
}
