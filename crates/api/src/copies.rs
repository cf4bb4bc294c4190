//! `/v1/databases/copies`: the copies of a database report their state, and learn of each other.
//!
//! All of it is advisory. Nodes also forward these types to each other, so a change needs a new peer protocol version.

use serde::{Deserialize, Serialize};

pub const REPORTS_MAX: usize = 1_000;
pub const QUEUES_MAX: usize = 8;
pub const WAIT_MS_MAX: u64 = 1_000;

/// Ends the ID of a copy that `db exec --capture` writes. The server reports it if it falls silent without closing.
pub const CAPTURED_SUFFIX: &str = "-capture";
/// The same for `protect`.
pub const PROTECTED_SUFFIX: &str = "-protect";

/// Whether the copy with this ID is written by capture.
#[must_use]
pub fn is_captured(id: &str) -> bool {
    id.ends_with(CAPTURED_SUFFIX) || id.ends_with(PROTECTED_SUFFIX)
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Exchange {
    pub host: String,
    /// A random ID of the process. Each request with it renews the reports that were sent with it.
    pub watcher: Option<u64>,
    /// From the last response.
    pub cursors: Vec<Cursor>,
    pub reports: Vec<Report>,
    /// How long to wait for something that the sender must act on.
    pub wait_ms: u64,
}

/// What a watcher has seen of one stream group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    pub group: u32,
    pub term: u64,
    pub version: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Role {
    #[default]
    Single,
    Replica,
    /// As the writer, it steps down on request.
    Failover,
    /// A command that needs the stream until it has finished.
    Exclusive,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Intent {
    #[default]
    Stay,
    /// It requests to become the writer.
    Write,
    /// Its last process is closing it.
    Close,
    /// The sender no longer reports for it. Another process of its machine may.
    Unwatch,
}

/// The state of one copy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    pub path: String,
    /// The ID of its commit log in hexadecimal, and a suffix that distinguishes clones.
    pub id: String,
    pub incarnation: u64,
    pub role: Role,
    pub intent: Intent,
    /// An operator requests the change of writer, so it can wait longer, and is no sign of trouble.
    pub planned: bool,
    /// 0 for a standby.
    pub epoch: u64,
    /// It is taking over or stepping down, so `epoch` is not final.
    pub switching: bool,
    /// How far it has read or written the stream.
    pub offset: u64,
    pub commit: u64,
    /// Whether it has commits or outbox rows to send.
    pub unsent: bool,
    /// Queues that its outbox has sent to.
    pub queues: Vec<String>,
    /// Why it is stuck.
    pub error: Option<String>,
    /// The time until its next report, if it has no watcher.
    pub interval_ms: u64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Update {
    pub cursors: Vec<Cursor>,
    /// Groups that no longer have the watcher's reports.
    pub lost: Vec<u32>,
    /// Whether the receiver has something to act on.
    pub urgent: bool,
    /// Those that have changed. A later entry replaces an earlier one.
    pub databases: Vec<View>,
}

/// What the leader of a database's stream knows of its copies.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    pub path: String,
    pub group: u32,
    pub incarnation: u64,
    pub offset: u64,
    pub epoch: u64,
    /// The ID of the copy whose request to write is the oldest.
    pub next_writer: Option<String>,
    /// A live writer may not have reported yet, as when the leader is new.
    pub settling: bool,
    /// It has had no live writer for several seconds.
    pub vacant: bool,
    pub copies: Vec<CopyStatus>,
}

impl View {
    #[must_use]
    pub fn live_writer(&self) -> Option<&CopyStatus> {
        self.copies.iter().find(|copy| copy.writer && copy.live)
    }

    /// Whether a claim by this copy would interrupt no writer that steps down by itself.
    #[must_use]
    pub fn is_free_for(&self, id: &str) -> bool {
        let is_held = self.live_writer().is_some_and(|writer| writer.id != id && writer.role != Role::Single);
        !is_held && self.next_writer.as_deref().is_none_or(|next| next == id)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyStatus {
    pub id: String,
    pub host: String,
    pub role: Role,
    pub writer: bool,
    /// Whether it is open and reports on time.
    pub live: bool,
    pub commit: u64,
    pub lag_bytes: u64,
    /// Whether it has commits or outbox rows to send.
    pub unsent: bool,
    pub error: Option<String>,
}
