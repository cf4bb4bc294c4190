//! The PDS runtime's configuration and injected dependencies.

use bytes::Bytes;
use highwater_base::{Clock, Random};
use highwater_disk::Disk;
use highwater_pds::lifecycle::Announce;
use std::path::PathBuf;
use std::sync::Arc;

/// The PDS configuration.
#[derive(Debug, Clone)]
pub struct Options {
    /// The PDS directory, `<data>/pds`.
    pub directory: PathBuf,
    /// The domain under which accounts get their names, such as `pds.example`, or `localhost:2583` for tests.
    pub zone: String,
    /// Further domains under which handles are allocated, without leading dots.
    pub handle_domains: Vec<String>,
    /// When a new account is announced to relays.
    pub announce: Announce,
    /// How long firehose events are kept for replay. The default of 72 hours covers a consumer that is down for a
    /// weekend.
    pub retention_seconds: u64,
    /// The size limit for retained events. Events of a restore are kept for the whole retention period regardless.
    pub events_bytes_max: u64,
    /// WAL bytes that trigger a checkpoint. This limits the replay after a crash.
    pub checkpoint_bytes: u64,
    /// The longest interval between checkpoints, if anything has changed.
    pub checkpoint_seconds: u64,
    /// The memory limit for all cached block indexes and trees. The least recently used accounts are evicted first.
    pub memory_bytes_max: u64,
    /// The limit on concurrent exports, each using up to 32 MiB. Identical exports count once, and clients share the
    /// limit fairly.
    pub exports_max: usize,
    /// Bytes buffered per export for readers that join later or read slowly. Older chunks are regenerated from disk.
    pub export_kept_bytes_max: usize,
    /// How long an export waits for a permit.
    pub export_wait_ms_max: u64,
    /// The number of accounts that relays accept from one host. Exceeding it causes a warning.
    pub account_limit: u64,
    /// A file outside the data volume that records the highest issued sequence number. It detects a rollback of the
    /// volume and prevents reuse of numbers.
    pub witness_path: Option<PathBuf>,
    /// The same record, kept in the data directory next to the PDS directory. It detects the loss or rollback of the
    /// PDS directory alone.
    pub witness_beside_path: Option<PathBuf>,
    /// The WAL of [`crate::Host::open`]. For [`crate::Host::join`], set its sizes to those of the node.
    pub log: highwater_wal::Options,
    /// Store options.
    pub store: highwater_store::Options,
}

/// The default event retention.
pub const RETENTION_SECONDS_DEFAULT: u64 = 72 * 3_600;

impl Options {
    /// Returns the default options.
    #[must_use]
    pub fn new(directory: impl Into<PathBuf>, zone: impl Into<String>) -> Self {
        Self {
            directory: directory.into(),
            zone: zone.into(),
            handle_domains: Vec::new(),
            announce: Announce::default(),
            retention_seconds: RETENTION_SECONDS_DEFAULT,
            events_bytes_max: 16 << 30,
            checkpoint_bytes: 64 << 20,
            checkpoint_seconds: 300,
            memory_bytes_max: 64 << 20,
            exports_max: 8,
            export_kept_bytes_max: 32 << 20,
            export_wait_ms_max: 10_000,
            account_limit: 100,
            witness_path: None,
            witness_beside_path: None,
            log: highwater_wal::Options { log_bytes_max: 1 << 30, spare_segments_max: 2, ..Default::default() },
            store: highwater_store::Options::default(),
        }
    }
}

/// Encrypts secrets with a key kept outside the data volume.
pub trait SecretCipher: Send + Sync + 'static {
    /// The key's ID. A directory can be opened only with the key that created it.
    fn id(&self) -> u64;

    /// Encrypts a secret.
    fn seal(&self, secret: &[u8], nonce: [u8; 24]) -> Bytes;

    /// Decrypts a secret. Returns `None` if it is corrupt or was encrypted with another key.
    fn open(&self, sealed: &[u8]) -> Option<Vec<u8>>;
}

/// Dependencies that tests and the simulator replace.
pub struct Dependencies {
    /// The file system.
    pub disk: Arc<dyn Disk>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The random source. It generates keys, so production must use the operating system's.
    pub random: Box<dyn Random>,
    /// Encrypts signing keys and secrets, if configured.
    pub sealer: Option<Arc<dyn SecretCipher>>,
}

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::Dependencies as Seams;

#[doc(hidden)]
pub use self::SecretCipher as Sealer;
