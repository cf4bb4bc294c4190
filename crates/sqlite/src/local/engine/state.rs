//! The engine's fields. The files that add its methods all import this one, and it imports none of them.

use super::checked::CheckedFile;
use super::file_locks::Locks;
use super::pages::Change;
use super::recent::RecentPages;
use super::status_page::ReplicatorStatus;
use crate::formats::layout::Layout;
use crate::formats::meta::Meta;
use crate::formats::record::Decoder;
use crate::formats::types::{Binding, LogPosition, StopReason};
use crate::local::log::{Log, SEGMENT_BYTES};
use crate::local::shared::Shared;
use highwater_base::Millis;
use highwater_client::backend::Remote;
use highwater_disk::{Disk, File};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

type BeforeClaim = Box<dyn Fn(&Engine) -> Result<(), String> + Send + Sync>;

/// How a database is opened.
#[derive(Debug, Clone)]
pub struct OpenOptions {
    /// Bytes of commits that may wait for the stream before a write is refused; 64 MiB by default.
    pub max_pending_bytes: u64,
    /// Milliseconds that `close` waits for replication.
    pub sync_close_ms: u64,
    /// Whether background threads sync the log, publish the status page and help with checkpoints. Simulations call
    /// [`Engine::tick`] instead.
    pub timer: bool,
    /// Bytes after which a log segment takes no further record.
    pub segment_bytes: u64,
}

impl Default for OpenOptions {
    fn default() -> Self {
        Self { max_pending_bytes: 64 << 20, sync_close_ms: 5_000, timer: true, segment_bytes: SEGMENT_BYTES }
    }
}

/// The hook that `close` calls first. It waits for replication up to a timeout, and returns whether nothing is pending.
pub type Drain = Box<dyn Fn(Duration) -> bool + Send + Sync>;

/// One bound database, open. Shared; every method takes `&self` and locks what it needs.
pub struct Engine {
    pub(crate) disk: Arc<dyn Disk>,
    pub(super) layout: Layout,
    pub(super) options: OpenOptions,
    pub(super) binding: Binding,
    /// A new URL must serve the same stream, so this never changes.
    pub(crate) remote: Remote,
    pub(crate) shared: Arc<Shared>,
    pub(super) identity: Identity,
    pub(super) database: Arc<CheckedFile>,
    pub(super) wal: Mutex<Option<Arc<dyn File>>>,
    /// How far a record that spans several batches has been verified.
    pub(super) partly_verified: Mutex<Option<(LogPosition, Decoder)>>,
    pub(super) log: Log,
    pub(super) commit: Mutex<CommitState>,
    /// Locked under the commit lock.
    pub(super) recent: Mutex<RecentPages>,
    /// `None` while the database is idle.
    pub(super) meta_file: Mutex<Option<Arc<dyn File>>>,
    /// A decoded copy of the shared `meta`, and its version.
    pub(super) meta: Mutex<Meta>,
    pub(super) meta_version: AtomicU64,
    pub(super) locks: Mutex<Option<Locks>>,
    /// Whether the database was not closed yet; held while a status page is published.
    pub(super) owned: Mutex<bool>,
    pub(super) stopped: AtomicBool,
    pub(super) stop: Mutex<Option<StopReason>>,
    pub(super) synchronous: AtomicU8,
    pub(super) wake: Mutex<Option<Arc<dyn Fn() + Send + Sync>>>,
    pub(super) drain: Mutex<Option<Drain>>,
    pub(super) status: Mutex<PublishSchedule>,
    pub(super) scheduled: AtomicBool,
    /// Ends the ID under which the server knows this copy, if capture writes it.
    pub(crate) copy_id_suffix: std::sync::OnceLock<&'static str>,
    /// Runs before the replicator sends a claim. After an error, the claim is tried again later.
    pub(crate) before_claim: std::sync::OnceLock<BeforeClaim>,
    pub(crate) ceilings: super::ceilings::Ceilings<Self>,
    /// See [`Engine::end_spent_segments_from`].
    pub(super) spent_segment_bytes: std::sync::OnceLock<u64>,
    /// The time that commits carry if there is no timer.
    pub(super) simulated_time: Mutex<Option<Millis>>,
    /// SQLite synced the last confirmed commit, as under `synchronous=FULL`.
    pub(super) commits_synced: AtomicBool,
    /// How much of a commit may be logged uncompressed, as of the last write that was admitted.
    pub(super) plain_bytes: AtomicU64,
    /// A range of the log, and what compression saves on it.
    pub(super) measured_backlog: Mutex<((LogPosition, LogPosition), u64)>,
    pub(super) this: Weak<Engine>,
}

/// Device and inode of the database file and of `meta`.
pub(super) type Identity = [Option<(u64, u64)>; 2];

/// This process's unconfirmed record.
#[derive(Default)]
pub(super) struct CommitState {
    pub change: Option<Change>,
    /// SQLite requested a sync for it.
    pub synced_by_host: bool,
}

/// When the status page is next published. The timer's period is the rate limit.
#[derive(Default)]
pub(super) struct PublishSchedule {
    pub(super) source: Option<Arc<dyn Fn() -> ReplicatorStatus + Send + Sync>>,
    /// Ticks until the page is due.
    pub(super) due_in: Option<u8>,
}
