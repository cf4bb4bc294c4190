//! Requests, replies and status types for the front ends.

pub(crate) mod backup;
pub(crate) mod cluster;
pub mod config;
pub mod databases;
mod health;
pub mod json;
mod offload;
pub(crate) mod offsite;
pub(crate) mod pds;
mod problem;
pub(crate) mod queue;
mod retirement;
pub mod route;
mod scrub;
pub(crate) mod snapshot;
mod tally;
pub mod usage;

pub use health::{ClockState, ClockStatus, Impairment, NodeHealth, SKEW_MS_MAX};
pub use highwater_peer::Dismissal;
pub use offload::{ColdOptions, ColdStatus, OFFLOAD_INTERVAL_MS};
pub use offsite::OffsiteStatus;
pub use problem::{Loss, LossEffect, Problem, Severity};
pub use retirement::Retirement;
pub use scrub::{ScrubPass, ScrubStatus, StorageFault};

use bytes::Bytes;
use highwater_base::{Incarnation, Offset};
use highwater_stream::{Outcome, ReadFrom, StreamRejection};
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The server's identity, as reported in every HEAD response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Identity {
    /// Generated when the data directory was created: 1 to 64 of `[A-Za-z0-9._-]`.
    pub cluster_id: String,
    /// This node within its cluster, from 1.
    pub node_id: u64,
    /// The protocol's release line, major * 1000 + minor.
    pub protocol: u32,
}

/// How many replicas had a write on disk when its response was sent, and out of how many.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Durability {
    /// Voters that persisted it.
    pub synced: u32,
    /// Voters of its group.
    pub of: u32,
}

/// The result of a committed and applied write. A rejection is based on durable state too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteAnswer {
    /// The state machine's result.
    pub result: Result<Outcome, StreamRejection>,
    /// The durability at the time of the response, also for a retried write.
    pub durability: Durability,
}

/// The result of a committed and applied control plane change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlAnswer {
    /// The state machine's result.
    pub result: Result<highwater_control::Outcome, highwater_control::Rejection>,
    /// The durability at the time of the response.
    pub durability: Durability,
}

/// Why a request has no result from the state machine. After [`Unavailable::OutcomeUnknown`],
/// [`Unavailable::SnapshotCommitInProgress`] and [`Unavailable::Internal`], a write may have been applied. Every other
/// variant guarantees that it was not.
#[derive(Debug, Clone, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum Unavailable {
    /// This node does not lead the stream's group, or cannot confirm that it does.
    #[error("{} has no reachable leader; try again, or check `highwater cluster status`", group_name(*group))]
    NoLeader {
        /// The stream's group.
        group: u32,
    },
    /// Another node leads the stream's group. Send the request there.
    #[error("node {leader} leads group {group}")]
    LedElsewhere {
        /// The stream's group.
        group: u32,
        /// The node that leads it.
        leader: u64,
        /// Its term.
        term: u64,
        /// Where that node is reached, such as `http://10.0.0.2:4437`.
        url: String,
    },
    /// The write was proposed and its outcome was lost: it may have applied.
    #[error("the outcome of the write is unknown")]
    OutcomeUnknown {
        /// Whether it was lost with the leadership, so that a retry may find a leader soon.
        leadership_lost: bool,
    },
    /// The disk is full, or the WAL has reached its size limit.
    #[error("the server's disk is full or its WAL has reached its size limit; free space and try again")]
    WalDiskPressure,
    /// A group's log has exceeded its size limit.
    #[error("the group's log is full")]
    RaftLogPressure,
    /// Too many bytes wait to be committed.
    #[error("too many bytes wait to be committed")]
    RaftUncommittedBackpressure,
    /// Too many bytes of request bodies are in memory.
    #[error("too many bytes of request bodies are in memory")]
    IngressBodyBytesLimit,
    /// The group is recording a restore from a backup, which gives every stream a new incarnation ID.
    #[error("the server is recording a restore; try again shortly")]
    HistoryPending,
    /// The group is being recovered.
    #[error("the server is starting or shutting down; try again")]
    GroupRestarting,
    /// The group stopped; the status page says why.
    #[error("the group that holds this data has stopped; see /v1/admin/status")]
    ApplyStopped,
    /// The limit on waiting readers is reached.
    #[error("too many readers are waiting")]
    LiveReadsExhausted,
    /// The requested bytes are corrupt on this node's disk. Intact data is still served.
    #[error("the data is corrupt on the server's disk: {0}")]
    StoredBytesDamaged(String),
    /// The requested bytes are in the object store, which is unreachable. They are not lost.
    #[error(
        "this data is in the object store, which is unreachable. It is not lost; other data is still \
         served, and writes continue. Try again"
    )]
    ColdStoreUnreachable,
    /// The limit on concurrent object store reads is reached.
    #[error("too many reads wait for the object store: try again")]
    ColdReadsExhausted,
    /// The memory budget for read responses is used up.
    #[error("the memory budget for responses is used up by slow readers; try again")]
    ReadBytesExhausted,
    /// The limit on concurrent snapshot commits is reached.
    #[error("too many snapshots are being committed; try again")]
    SnapshotCommitsBusy,
    /// A snapshot of this stream is being committed. A retry shows whether it matches this request.
    #[error("a snapshot of this stream is being committed")]
    SnapshotCommitInProgress,
    /// An unexpected failure.
    #[error("internal error: {0}")]
    Internal(String),
}

/// A read of a stream's bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadRequest {
    /// The stream.
    pub path: String,
    /// If set, the stream must have this incarnation ID.
    pub incarnation: Option<Incarnation>,
    /// Where to begin.
    pub from: ReadFrom,
    /// The response's size limit, clamped to `READ_BYTES_MAX`. A single JSON message is returned in full even if it is
    /// longer.
    pub length_max: u64,
    /// Whether the read must be linearizable, on any node.
    pub leader: bool,
    /// At the tail of an open stream: milliseconds to wait for more; clamped to `LONG_POLL_MS_MAX`.
    pub wait_ms: Option<u64>,
}

/// The bytes of a stream from `start` on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadAnswer {
    /// Where the bytes begin.
    pub start: Offset,
    /// Where they end, and a following read begins.
    pub next: Offset,
    /// The stream's incarnation ID.
    pub incarnation: Incarnation,
    /// The stream's content type, normalised.
    pub content_type: String,
    /// Whether `next` was the stream's end.
    pub up_to_date: bool,
    /// Whether `next` was the end of a closed stream: no byte will follow.
    pub closed: bool,
    /// The bytes; empty at the tail. For a JSON stream, complete messages with their terminating line feeds.
    #[serde(with = "highwater_base::wire::bytes")]
    pub body: Bytes,
    /// Whether `start` is a message boundary. Always true unless the stream is JSON.
    pub boundary: bool,
    /// Whether the read waited and no data arrived.
    pub timed_out: bool,
}

/// What a group is doing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case", tag = "state", content = "reason")]
pub enum GroupState {
    /// Replaying its log, or has not yet committed an entry of its own term.
    Starting,
    /// Records the history event of a restored directory before it serves.
    HistoryPending,
    /// Serving requests.
    Serving,
    /// Rejects requests because its log or files failed validation. The files are left untouched.
    Damaged(String),
    /// Stopped while applying.
    Stopped(String),
    /// The replica runs, and this node reaches no leader of its group.
    NoLeader,
}

/// A group's storage usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub struct StorageBytes {
    /// Bytes of its data files.
    pub files: u64,
    /// Of these, bytes of streams.
    pub live: u64,
    /// Of these, garbage that compaction can reclaim.
    pub dead: u64,
    /// Of these, bytes of files in the object store.
    pub cold: u64,
    /// Bytes of its index.
    pub index: u64,
    /// WAL bytes that the next checkpoint releases.
    pub log: u64,
    /// Bytes that compaction has copied since the start.
    pub compacted: u64,
}

/// Statistics of a group's stream metadata cache. Other streams are only in the on-disk index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub struct HotStatus {
    /// Streams in memory.
    pub streams: u64,
    /// Approximate memory used by these streams and their block locations.
    pub bytes: u64,
    /// Index lookups for cache misses since the start.
    pub loads: u64,
    /// Total microseconds spent in those lookups.
    pub loads_us: u64,
    /// Streams evicted since the start.
    pub evictions: u64,
}

/// One group, for the status page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct GroupStatus {
    /// Its number, from 0.
    pub id: u32,
    /// The leader, as far as this node knows.
    pub leader: Option<u64>,
    /// Its term.
    pub term: u64,
    /// The highest index known to be committed.
    pub commit: u64,
    /// The highest index applied here.
    pub applied: u64,
    /// Nodes that vote.
    pub voters: Vec<u64>,
    /// Streams that it holds.
    pub streams: u64,
    /// Bytes of its data files.
    pub store_bytes: u64,
    /// Payload bytes that are only in the WAL until the next checkpoint.
    pub unmoved_bytes: u64,
    /// Its storage usage.
    pub storage: StorageBytes,
    /// Its metadata cache.
    pub hot: HotStatus,
    /// The number of history events: restores from a backup that the operator declared.
    pub history_events: u64,
    /// Streams that are past their fixed expiry, and stay for now because it fell into an outage.
    pub overdue: u64,
    /// What it is doing.
    #[serde(flatten)]
    pub state: GroupState,
}

impl GroupStatus {
    /// The status of a group of which only the state is known.
    pub(crate) fn down(id: u32, state: GroupState) -> Self {
        let voters = Vec::new();
        let term = 0;
        let commit = 0;
        let applied = 0;
        let streams = 0;
        let store_bytes = 0;
        let unmoved_bytes = 0;
        let storage = StorageBytes::default();
        let hot = HotStatus::default();
        let history_events = 0;
        Self {
            id,
            leader: None,
            term,
            commit,
            applied,
            voters,
            streams,
            store_bytes,
            unmoved_bytes,
            storage,
            hot,
            history_events,
            overdue: 0,
            state,
        }
    }
}

/// The node, for the status page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Status {
    /// Its identity.
    pub identity: Identity,
    /// Milliseconds since it was opened.
    pub uptime_ms: u64,
    /// Whether it serves.
    pub ready: bool,
    /// Why it stopped permanently, if it did: a WAL write or sync failed.
    pub failed: Option<String>,
    /// The groups of its streams.
    pub groups: Vec<GroupStatus>,
    /// The group of its keys and accounts.
    pub control: GroupStatus,
    /// Whether the directory appears to be a copy but has no restore marker. See `highwater mark-restored`.
    pub looks_restored: bool,
    /// Whether it is a rehearsal, which calls nothing outside.
    pub rehearsal: bool,
    /// Whether the directory was marked as restored and a group has not recorded its new history yet.
    pub history_pending: bool,
    /// Bytes of the log's segments.
    pub wal_bytes: u64,
    /// Syncs of the log since the start.
    pub wal_syncs: u64,
    /// Batches written to the log since the start.
    pub wal_batches: u64,
    /// Bytes of bodies in flight.
    pub ingress_bytes: u64,
    /// Bytes proposed and not yet applied.
    pub uncommitted_bytes: u64,
    /// Readers that wait for more.
    pub live_reads: u64,
    /// Response bytes that clients have not taken yet.
    pub read_bytes_held: u64,
    /// Free bytes on the data directory's disk, if known.
    pub disk_free_bytes: Option<u64>,
    /// Scrub progress and known corruption.
    pub scrub: ScrubStatus,
    /// Snapshots whose parts are being read and verified.
    pub snapshot_commits: u64,
    /// Backups in progress. Deleted data stays on disk until they end.
    pub backups: u64,
    /// The object store, if there is one.
    pub object_store: Option<ColdStatus>,
    /// The off-site backup, if there is one.
    pub offsite: Option<OffsiteStatus>,
    /// Its disk, links, clock and descriptors.
    #[serde(flatten)]
    pub health: NodeHealth,
}

fn group_name(number: u32) -> String {
    if number == highwater_cluster::PartitionId::Pds.number(0) {
        "the PDS".to_owned()
    } else {
        format!("group {number}")
    }
}
