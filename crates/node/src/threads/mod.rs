//! The threads of a running node, and the state that they share.
//!
//! The *core* (`ShardCore`) is the state machine that runs all of the node's replicated logs, and the *shard* drives it
//! with real threads and I/O. Besides the callers, there is one thread each for the shard, the WAL, checkpoints, the
//! scrub and offloading, and a pool for index lookups.
//!
//! An event loop posts the requests that it has read together. A lone write is synced and applied on that thread. A batch
//! goes to the WAL thread, which syncs and applies it, wakes its tasks, and takes the writes that arrived meanwhile.

mod admission;
pub(crate) mod backups;
mod batching;
mod checkpointer;
mod loader;
mod longest_step;
mod offloader;
mod reply;
mod scrubber;
mod shard;
mod snapshot_commits;

pub use admission::Admission;
pub use batching::batch_requests;
pub(crate) use batching::post_batched;
pub(crate) use checkpointer::{Work, checkpointer};
pub(crate) use loader::{loaders, pool};
pub(crate) use offloader::Offloader;
pub(crate) use reply::{Reply, Respond, releases};
pub(crate) use scrubber::{ScrubOptions, Scrubber, scrub_now};
pub(crate) use shard::Shard;
pub(crate) use snapshot_commits::Commits;

use crate::api::{GroupStatus, Identity, NodeHealth, Status, Unavailable};
use crate::formation::Declared;
use crate::network::Network;
use crate::offload::OffloadStatus;
use crate::problems::{ProblemHistory, ServiceFacts};
use crate::read_budget::ReadBudget;
use crate::roster::Roster;
use crate::scrub::Faults;
use crate::shard::{Input, Routes, ShardCore};
use backups::Backups;
use bytes::Bytes;
use highwater_base::{Clock, GroupId, Lock as _, Random};
use highwater_control::View;
use highwater_disk::Disk;
use highwater_store::StoreReader;
use highwater_stream::fork::Cleanup;
use highwater_wal::WriterHandle;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock, mpsc};
use tokio::sync::{Notify, Semaphore, broadcast, watch};

/// A read-only query of the core.
pub(crate) type CoreQuery = Box<dyn FnOnce(&ShardCore<Reply>) + Send>;

/// Takes a forwarded PDS request and returns the response. The node interprets neither.
pub type PeerHandler = Arc<dyn Fn(Bytes) -> Pin<Box<dyn Future<Output = Bytes> + Send>> + Send + Sync>;

/// A message to the shard.
#[allow(clippy::large_enum_variant, reason = "nearly every message is an input, and a box would cost an allocation")]
pub(crate) enum ShardMessage {
    Input(Input<Reply>),
    Status(mpsc::Sender<(Vec<GroupStatus>, GroupStatus)>),
    /// A read-only query.
    Query(CoreQuery),
    /// Finish the work in flight, then stop.
    Stop,
}

/// A guard that fails the node if its thread panics: readiness is cleared, `failed` reports the reason, and the shard
/// stops taking requests.
pub(crate) struct PanicGuard {
    pub shard: Arc<Shard>,
    pub name: &'static str,
}

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        self.shard.abandon(format!("the thread `{}` panicked", self.name));
    }
}

/// What the threads of a node and its handles share.
pub(crate) struct Shared {
    pub identity: Identity,
    pub clock: Arc<dyn Clock>,
    /// The cluster's time minus the monotonic clock.
    pub time_offset: AtomicI64,
    /// As of the last tick.
    pub health: Mutex<NodeHealth>,
    /// Set once a peer says that the cluster no longer accepts this node.
    pub dismissal: std::sync::OnceLock<crate::api::Dismissal>,
    pub service_facts: Mutex<ServiceFacts>,
    /// Serves the database queries that other nodes forward.
    pub database_peer: Mutex<Option<PeerHandler>>,
    /// One for each stream group.
    pub stored_captures: Vec<tokio::sync::Mutex<StoredCaptures>>,
    pub problem_history: Mutex<ProblemHistory>,
    pub opened_ms: u64,
    pub random: Mutex<Box<dyn Random>>,
    /// A reader of each open partition.
    pub readers: RwLock<BTreeMap<GroupId, Arc<StoreReader>>>,
    pub routes: watch::Sender<Arc<Routes>>,
    /// Set once this node is a cluster member.
    pub network: OnceLock<Arc<Network>>,
    pub roster: Mutex<Roster>,
    /// Makes a member review its roster now.
    pub review_due: Notify,
    /// As of that review: whether a majority of the control group is lost for good.
    pub needs_recovery: AtomicBool,
    /// Owns the threads that serve other nodes. Locked while a cluster is created.
    pub peer_runtime: tokio::sync::Mutex<Option<tokio::runtime::Runtime>>,
    pub writer: WriterHandle,
    pub ingress_bytes: AtomicU64,
    pub ingress_bytes_max: u64,
    /// The part of that limit for which large bodies take turns.
    pub upload_turns: ReadBudget,
    /// On the control leader: the cluster's budget for the large writes of nodes that are short of memory.
    pub large_writes: ReadBudget,
    /// The memory budget for read responses.
    pub read_budget: ReadBudget,
    pub uncommitted_bytes: AtomicU64,
    pub uncommitted_bytes_max: u64,
    pub live_reads: AtomicU64,
    pub commits: Arc<Commits>,
    pub log_full: AtomicBool,
    /// The size of the largest write that fits in the WAL.
    pub wal_free_bytes: AtomicU64,
    /// Above 0 if the node serves, and is unready only because that many replicas are loading or catching up.
    pub partitions_behind: AtomicU32,
    /// The spools that have yet to load after the start.
    pub spools_loading: AtomicU32,
    pub ready: AtomicBool,
    pub closing: AtomicBool,
    pub failed: watch::Sender<Option<String>>,
    /// The last reported status of the stream groups and the control group.
    pub groups: Mutex<(Vec<GroupStatus>, GroupStatus)>,
    /// The last counted size of every bucket that belongs to an account.
    pub stored_bytes: RwLock<BTreeMap<String, u64>>,
    pub usage: crate::api::usage::Usage,
    /// The `rejection_code` of each stream group, by group number. It is 0 while the group accepts requests.
    pub rejections: Vec<AtomicU8>,
    /// Whether the data directory appears to be a copy, although no operator has marked it as restored.
    pub looks_restored: bool,
    /// Whether the directory was marked as restored from a backup, and some group has yet to record that in its log.
    pub history_pending: AtomicBool,
    /// The control plane's state; `None` until it is known to be current.
    pub control: watch::Sender<Option<Arc<View>>>,
    /// The last known state, for use while that is `None`.
    pub stale_control: Mutex<Option<Arc<View>>>,
    pub control_queries: ControlQueries,
    /// Held while the replicas of a spool (a set of queues that share a log) are assigned to nodes, so that two spools
    /// cannot both take a node's last file descriptors.
    pub spool_activation: tokio::sync::Mutex<()>,
    /// The known corruption in stored data, and the status of the scrub that looks for it.
    pub storage: Faults,
    pub backups: Backups,
    /// Fork cleanup that is due. The oldest batches are dropped when it is full.
    pub cleanups: broadcast::Sender<Vec<Cleanup>>,
    /// The status of offloading to the object store, if one is configured.
    pub cold: Option<Arc<OffloadStatus>>,
    /// Permits for reads from the object store.
    pub cold_reads: Semaphore,
    /// Serves the PDS requests that other nodes forward.
    pub pds_peer: Mutex<Option<PeerHandler>>,
    /// The settings of a declared cluster, once this member responds to its peers' queries.
    pub declared: OnceLock<Declared>,
    /// Held while an empty node is being admitted.
    pub admissions: tokio::sync::Mutex<()>,
    pub disk: Arc<dyn Disk>,
    pub data: PathBuf,
}

/// This node's queries for the control group's commit index. They are numbered from 1.
#[derive(Default)]
pub(crate) struct ControlQueries {
    pub begun: AtomicU64,
    /// Locked while a query is in flight.
    pub latest: tokio::sync::Mutex<ConfirmedIndex>,
}

#[derive(Default)]
pub(crate) struct ConfirmedIndex {
    pub query: u64,
    pub index: u64,
}

/// Encodes why a group rejects requests as a number that can be shared without a lock. 0 means that it accepts them.
pub(crate) fn rejection_code(rejection: Option<&Unavailable>) -> u8 {
    match rejection {
        None => 0,
        Some(Unavailable::GroupRestarting) => 1,
        Some(Unavailable::HistoryPending) => 2,
        Some(Unavailable::NoLeader { .. }) => 3,
        Some(_) => 4,
    }
}

impl Shared {
    pub fn roster(&self) -> MutexGuard<'_, Roster> {
        self.roster.locked()
    }

    pub fn reader(&self, group: GroupId) -> Option<Arc<StoreReader>> {
        self.readers.read().unwrap_or_else(PoisonError::into_inner).get(&group).cloned()
    }

    pub fn all_readers(&self) -> Vec<(GroupId, Arc<StoreReader>)> {
        self.readers.read().unwrap_or_else(PoisonError::into_inner).clone().into_iter().collect()
    }

    /// Why a group rejects requests, as last published by the shard.
    pub fn rejection(&self, group: GroupId) -> Option<Unavailable> {
        match self.rejections.get(group.0 as usize)?.load(Ordering::Relaxed) {
            0 => None,
            1 => Some(Unavailable::GroupRestarting),
            2 => Some(Unavailable::HistoryPending),
            3 => Some(Unavailable::NoLeader { group: group.0 }),
            _ => Some(Unavailable::ApplyStopped),
        }
    }

    /// Marks the node as failed. The first reason is kept.
    pub fn fail(&self, reason: String) {
        self.ready.store(false, Ordering::Relaxed);
        self.failed.send_if_modified(|failed| {
            let first = failed.is_none();
            failed.get_or_insert(reason);
            first
        });
    }

    pub fn has_failed(&self) -> bool {
        self.failed.borrow().is_some()
    }

    /// Whether the node serves.
    pub fn is_ready(&self) -> bool {
        let has_ended = self.closing.load(Ordering::Relaxed) || self.has_failed() || self.dismissal.get().is_some();
        self.ready.load(Ordering::Relaxed) && !has_ended
    }

    pub fn partitions_behind(&self) -> u32 {
        self.partitions_behind.load(Ordering::Relaxed)
    }

    pub fn spools_loading(&self) -> u32 {
        self.spools_loading.load(Ordering::Relaxed)
    }

    pub fn status(&self) -> Status {
        let metrics = self.writer.metrics();
        let (groups, control) = self.groups.locked().clone();
        Status {
            identity: self.identity.clone(),
            uptime_ms: self.clock.monotonic().saturating_sub(self.opened_ms),
            ready: self.is_ready(),
            failed: self.failed.borrow().clone(),
            groups,
            control,
            looks_restored: self.looks_restored,
            rehearsal: crate::data_dir::rehearsal::is_on(),
            history_pending: self.history_pending.load(Ordering::Relaxed),
            wal_bytes: metrics.log_bytes,
            wal_syncs: metrics.syncs,
            wal_batches: metrics.batches,
            ingress_bytes: self.ingress_bytes.load(Ordering::Relaxed),
            uncommitted_bytes: self.uncommitted_bytes.load(Ordering::Relaxed),
            live_reads: self.live_reads.load(Ordering::Relaxed),
            read_bytes_held: self.read_budget.held(),
            disk_free_bytes: self.disk.free_bytes(&self.data).ok(),
            scrub: self.storage.status(),
            snapshot_commits: self.commits.running(),
            backups: self.backups.count(),
            object_store: self.cold.as_ref().map(|cold| cold.status(self.clock.monotonic(), self.clock.wall())),
            offsite: self.backups.offsite.status(self.clock.monotonic()),
            health: self.health.locked().clone(),
        }
    }
}

/// What this node has read or written of the streams that store one group's captures.
#[derive(Default)]
pub(crate) struct StoredCaptures {
    /// The term in which it has repeated the reports.
    pub term: Option<u64>,
    /// Which of the two streams has the reports.
    pub current: usize,
    /// Empty if neither exists, and `None` after a write that was interrupted.
    pub content: Option<Bytes>,
}
