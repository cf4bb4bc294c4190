//! The node's settings and limits.

use super::ColdOptions;
use highwater_base::limits;
use std::path::PathBuf;

/// Settings for opening a node.
#[derive(Debug, Clone)]
pub struct Config {
    /// The data directory.
    pub data: PathBuf,
    /// The number of Raft groups in a new directory. An existing directory keeps its number.
    pub groups: u32,
    /// Bytes of one log segment.
    pub wal_segment_bytes: u64,
    /// The WAL's size limit in bytes; at least four segments.
    pub wal_bytes_max: u64,
    /// WAL bytes written since the last checkpoints that trigger the next one.
    ///
    /// Limits replay after a restart: 32 MiB are read and applied in well under a second. Six times as much may
    /// accumulate during a fast run of large appends.
    pub checkpoint_bytes: u64,
    /// Limit on request body bytes in memory, counted from arrival to response.
    ///
    /// Eight of the largest requests (32 MiB each), or thousands of usual ones. Metric: `ingress_bytes`.
    pub ingress_bytes_max: u64,
    /// Bytes proposed and not yet applied, in all groups.
    ///
    /// Four of the largest requests: at 200 MB/s they are applied within a second. Metric: `uncommitted_bytes`.
    pub uncommitted_bytes_max: u64,
    /// Limit on readers that wait for new data.
    ///
    /// A waiting reader costs about 300 bytes here, and a connection in the front end. Metric: `live_reads`.
    pub live_reads_max: usize,
    /// Limit on the memory held by reads, counted from before the fetch until the client has taken the bytes.
    ///
    /// Thirty-two of the largest responses (8 MiB each). Metric: `read_bytes_held`.
    pub read_bytes_held_max: u64,
    /// Milliseconds that a read waits for that memory before it is rejected.
    pub read_room_wait_ms_max: u64,
    /// Limit on concurrent snapshot commits.
    ///
    /// Each reads up to a gibibyte in chunks of 8 MiB, so four keep a disk busy and hold 32 MiB. Metric:
    /// `snapshot_commits`.
    pub snapshot_commits_max: usize,
    /// The system's boot ID, or empty if unknown. It is recorded in the WAL, so that a restart can detect a reboot.
    pub boot_id: String,
    /// Options for the groups' stores.
    pub store: highwater_store::Options,
    /// Memory budget for cached stream metadata and block locations, in all groups. Other streams are loaded from disk
    /// on demand. Each group also keeps up to four streams with very many chunks while they are in use.
    ///
    /// 250 bytes a stream: about a quarter of a million of them. Metric: `highwater_hot_bytes`.
    pub hot_metadata_bytes: u64,
    /// Bytes per second that compaction copies out of mostly dead data files; 0 disables it.
    ///
    /// A third of what a slow disk writes. Metric: `highwater_compacted_bytes`.
    pub compaction_bytes_per_second: u64,
    /// Bytes per second that the scrub reads, or a quarter of that while requests are served; 0 disables it.
    ///
    /// A terabyte in a day and a half, at a twelfth of what a hard disk reads. Metric: `highwater_scrub_bytes`.
    pub scrub_bytes_per_second: u64,
    /// Milliseconds between the starts of two scrubs. Scrubs never overlap.
    pub scrub_interval_ms: u64,
    /// The object store, if there is one.
    pub cold: Option<ColdOptions>,
    /// Limit on concurrent reads from the object store.
    ///
    /// Each may hold 9 MiB while it waits. Together that is half of the read budget, so local reads can continue.
    pub cold_reads_max: usize,
    /// How many spool replicas the open-file limit allows; `None` if it allows as many as a cluster may have.
    pub spool_copies_max: Option<u32>,
    /// Bytes of spool indexes that are loaded before the node opens, the smallest first. The other spools load while it
    /// serves, and it is ready after that. `None` loads all before it opens.
    pub spool_preload_bytes_max: Option<u64>,
}

impl Config {
    /// The defaults, for this data directory.
    #[must_use]
    pub fn new(data: impl Into<PathBuf>) -> Self {
        Self {
            data: data.into(),
            groups: limits::GROUPS_DEFAULT,
            wal_segment_bytes: SEGMENT_BYTES,
            wal_bytes_max: 1 << 30,
            checkpoint_bytes: 32 << 20,
            ingress_bytes_max: 256 << 20,
            uncommitted_bytes_max: 128 << 20,
            live_reads_max: 16_384,
            read_bytes_held_max: 32 * limits::READ_BYTES_MAX,
            read_room_wait_ms_max: 5_000,
            snapshot_commits_max: 4,
            boot_id: String::new(),
            store: highwater_store::Options::default(),
            hot_metadata_bytes: 64 << 20,
            compaction_bytes_per_second: 32 << 20,
            scrub_bytes_per_second: 8 << 20,
            scrub_interval_ms: 24 * 60 * 60 * 1_000,
            cold: None,
            cold_reads_max: 14,
            spool_copies_max: None,
            spool_preload_bytes_max: None,
        }
    }
}

impl Config {
    /// [`Self::uncommitted_bytes_max`], capped so that all uncommitted bytes fit into the WAL as one batch after
    /// checkpoints have freed space.
    #[must_use]
    pub fn uncommitted_bytes_effective(&self) -> u64 {
        self.uncommitted_bytes_max.min(self.wal_bytes_max / 4)
    }
}

/// The size of the largest record that may be proposed. It fits into a segment together with its framing and page
/// checksums.
#[must_use]
pub const fn frame_bytes_max(wal_segment_bytes: u64) -> u64 {
    wal_segment_bytes / 4 * 3
}

const SEGMENT_BYTES: u64 = 64 << 20;

// The largest request must fit into a frame together with its command's fields (a path, two IDs, numbers).
const _: () = assert!(limits::REQUEST_BYTES_MAX + (64 << 10) <= frame_bytes_max(SEGMENT_BYTES));
