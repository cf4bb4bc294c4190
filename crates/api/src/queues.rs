//! Queues and their background tasks.

use serde::{Deserialize, Serialize};

/// Seconds of delay after the first nack, and the limit up to which it doubles.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RetryDelay {
    #[cfg_attr(feature = "openapi", schema(minimum = 0, maximum = 1209600))]
    pub min: u64,
    #[cfg_attr(feature = "openapi", schema(minimum = 0, maximum = 1209600))]
    pub max: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Queue {
    pub name: String,
    pub spool: String,
    pub ordered: bool,
    pub lease_seconds: u64,
    pub retention_seconds: u64,
    pub delay_seconds: u64,
    pub max_attempts: u64,
    pub dedup_window_seconds: u64,
    pub dead_letter: Option<String>,
    pub retry_delay: Option<RetryDelay>,
    pub max_messages: Option<u64>,
    pub max_bytes: Option<u64>,
    pub max_in_flight: Option<u64>,
    pub max_in_flight_per_group: Option<u64>,
    pub max_deliveries_per_second: Option<f64>,
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(required = true))]
    pub dead_letter_expired: bool,
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(required = true))]
    pub receive_without_majority: bool,
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(required = true))]
    pub paused: bool,
    pub stats: Stats,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Stats {
    pub ready: u64,
    /// Ready messages that wait for an earlier one of their group.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(required = true))]
    pub blocked: u64,
    pub delayed: u64,
    pub leased: u64,
    pub dead: u64,
    pub bytes: u64,
    pub oldest_ready_seconds: u64,
    pub sent: u64,
    pub acked: u64,
    /// Messages whose retention or time to live ended.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(required = true))]
    pub expired: u64,
    /// Messages that are older than the retention, and stay because an outage does not count toward it.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(required = true))]
    pub overdue: u64,
    /// Writes of the whole spool that wait for a sync or for confirmations.
    pub waiting_writes: u64,
    /// The queue's limits that can reject a send. Absent if it has none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub limits: Vec<LimitUse>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LimitUse {
    /// `maxMessages`, `maxBytes` or `dedupKeys`.
    pub name: String,
    pub used: u64,
    pub limit: u64,
    /// Whether it rejects sends now.
    pub reached: bool,
}

/// A queue whose spool has no primary.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct UnavailableQueue {
    pub name: String,
    pub spool: String,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(untagged)]
pub enum ListedQueue {
    Available(Box<Queue>),
    Unavailable(UnavailableQueue),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct QueuePage {
    pub queues: Vec<ListedQueue>,
    /// Null on the last page.
    pub cursor: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Purged {
    pub purged: u64,
    /// Later messages have a higher `sequence`.
    pub up_to: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum TaskKind {
    Redrive,
    Move,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum TaskState {
    Running,
    Switching,
    Done,
    Cancelled,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Task {
    pub id: String,
    pub kind: TaskKind,
    pub queue: String,
    pub state: TaskState,
    /// The target queue of a redrive, or the target spool of a move.
    pub to: Option<String>,
    /// Messages redriven or copied so far.
    pub moved: u64,
    /// Messages that it had to cover at its start.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(required = true))]
    pub total: u64,
    /// Dead letters that a redrive left where they were.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(required = true))]
    pub skipped: u64,
    /// Why messages were skipped, none was moved, a move is held up, or the task was cancelled.
    pub reason: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Tasks {
    pub tasks: Vec<Task>,
}
