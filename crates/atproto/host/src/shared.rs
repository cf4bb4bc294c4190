//! The state shared by PDS handles, the writer and subscribers, with helpers to commit entries and read the store.
//!
//! The store keeps data in *objects*, append-only byte sequences: one for the firehose events, one for each account's
//! blocks, and one for each blob.

use crate::blobs::BlobFiles;
use crate::error::{CommitError, OpenError, ReadError};
use crate::export_registry::Exports;
use crate::layout::Paths;
use crate::options::{Options, SecretCipher};
use crate::queue::Queue;
use crate::ring::Ring;
use crate::slot::{Slots, lock};
use crate::storage::{ProposeError, Storage};
use crate::witness::Witnesses;
use bytes::{Bytes, BytesMut};
use highwater_base::{Clock, Random};
use highwater_disk::Disk;
use highwater_node::pds::Space;
pub(crate) use highwater_node::pds::{EVENTS, row_object};
use highwater_pds::names::Zone;
use highwater_pds::{AccountId, Micros, State, Witness};
use highwater_repo::Cid;
use highwater_store::residence::Residence;
use highwater_store::{ReadPlan, StoreReader};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

/// Attempts to read data that is being relocated. A checkpoint moves it only once and takes longer than a read.
const READ_ATTEMPTS: usize = 16;

/// If a read finds its data released, it waits in pauses of this length for `Shared::state` to show the new location.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(1);
const CATCH_UP_PAUSES_MAX: u32 = 1_000;

/// WAL space needed to record that an account was locked. Every batch takes at least one page.
const LOCK_BYTES: u64 = 4 << 10;
/// The minimum WAL reserve in units of `LOCK_BYTES`, including the ends of two batches.
const RESERVED_LOCKS_MIN: u64 = 18;

/// IDs and names reserved for accounts that are not durable yet.
#[derive(Debug, Default)]
pub(crate) struct ReservedNames {
    /// The next account ID, if higher than the state's.
    pub next: u64,
    /// Reserved names, each with a flag that is set if its account is rejected.
    pub taken: BTreeMap<String, Arc<AtomicBool>>,
}

/// Statistics from the writer and the background jobs.
#[derive(Debug, Clone, Default)]
pub(crate) struct WriterStats {
    pub turns_refused: u64,
    pub scrub: Option<crate::types::Scrub>,
    pub hourly: highwater_pds::relay::HourlyEvents,
    pub memory_bytes: u64,
    pub compactions: u64,
    pub blobs_expired: u64,
}

pub(crate) struct Shared {
    pub options: Options,
    pub zone: Zone,
    pub paths: Paths,
    pub disk: Arc<dyn Disk>,
    pub clock: Arc<dyn Clock>,
    pub random: Mutex<Box<dyn Random>>,
    pub sealer: Option<Arc<dyn SecretCipher>>,
    /// High-water marks stored outside the directory.
    pub witnesses: Witnesses,
    /// The 10-bit clock ID of TIDs generated in this run.
    pub clock_id: u16,
    /// The committed state. The replica has its own, so that no reader here can block the node.
    pub state: RwLock<State>,
    pub storage: Storage,
    /// A counter that is odd from when a batch is proposed until it is applied to `state`. The store may be ahead of
    /// `state` meanwhile.
    pub committing: AtomicU64,
    /// Whether the group has recorded that it is ready for replicas.
    pub is_ready: AtomicBool,
    pub reader: StoreReader,
    pub slots: Slots,
    /// Accounts whose index file turned out to be unusable.
    pub lost_indexes: Mutex<BTreeSet<AccountId>>,
    /// The monotonic time at which a shutdown abandons indexing.
    pub indexing_deadline_ms: AtomicU64,
    pub queue: Queue,
    pub ring: Ring,
    pub blob_files: Arc<BlobFiles>,
    pub reserved_names: Mutex<ReservedNames>,
    /// Held from reserving a new account's names until its transaction is queued.
    pub creation_lock: Mutex<()>,
    pub exports: Exports,
    pub stats: Mutex<WriterStats>,
    /// Whether the WAL is so long that compaction must wait for a checkpoint.
    pub is_wal_long: AtomicBool,
    /// The last value returned by [`Self::unique_now`].
    pub last_unique_micros: AtomicU64,
}

/// Why a request fails on a node that stopped, or lost leadership, while the request ran.
pub(crate) const NOT_SERVING: &str = "this node no longer serves the PDS";

/// Why a store read failed.
#[derive(Debug)]
pub(crate) enum StoreReadError {
    /// The range has been released.
    Released,
    /// The read may succeed later, or on another node.
    Unavailable(&'static str),
    Corrupt(String),
}

impl From<StoreReadError> for ReadError {
    fn from(fault: StoreReadError) -> Self {
        match fault {
            StoreReadError::Released => Self::Damaged("data listed in the index is missing".into()),
            StoreReadError::Unavailable(why) => Self::Unavailable(why),
            StoreReadError::Corrupt(why) => Self::Damaged(why),
        }
    }
}

impl Shared {
    pub fn state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn state_mut(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn write_witnesses(&self) {
        self.witnesses.write(&*self.disk, |before| Some(Witness::of(&self.state(), before)));
    }

    /// Whether the account has a row for this blob.
    pub fn holds_blob(&self, account: AccountId, cid: &Cid) -> bool {
        self.state().blobs.get(&account).is_some_and(|blobs| blobs.0.contains_key(cid))
    }

    /// The store object that holds a blob's bytes.
    pub fn blob_object(&self, account: AccountId, cid: &Cid) -> Option<u64> {
        self.storage.inspect(|machine, _| machine.blob_object(account, cid)).flatten()
    }

    /// Whether a blob's file is its only copy, because it was not imported yet. Also true if that is unknown.
    pub fn needs_blob_file(&self, account: AccountId, cid: &Cid) -> bool {
        self.holds_blob(account, cid) && self.blob_object(account, cid).is_none()
    }

    /// The WAL space that an ordinary write must leave free: enough to lock every account, up to a quarter of a
    /// segment.
    pub fn ordinary_space(&self) -> Space {
        let reserve_max = (self.options.log.segment_bytes / 4).max(RESERVED_LOCKS_MIN * LOCK_BYTES);
        Space::Leaving(((self.state().accounts.len() as u64 + RESERVED_LOCKS_MIN) * LOCK_BYTES).min(reserve_max))
    }

    /// Commits entries. If leadership is lost or the outcome is unknown, the host stops and nothing more becomes
    /// visible.
    pub fn propose(&self, entries: impl Fn() -> Vec<Vec<u8>>, space: Space) -> Result<(), CommitError> {
        let Err(error) = self.storage.propose(entries, space) else { return Ok(()) };
        match &error {
            ProposeError::Rejected(_) => {}
            ProposeError::NotLeader => self.step_down(),
            ProposeError::Unknown(why) => self.fail(why),
        }
        Err(error.commit_error())
    }

    /// Stops the host because this node no longer leads the PDS.
    pub fn step_down(&self) {
        self.queue.end_with(CommitError::NotLeader);
        self.ring.close("this node no longer leads the PDS");
    }

    /// Ends the host after a failure.
    pub fn fail(&self, why: &str) {
        tracing::warn!(
            event = "pds_stopped",
            why,
            "the PDS has stopped accepting writes on this node; acknowledged data is in the WAL"
        );
        self.queue.end(why);
        self.ring.close(why);
    }

    fn wait_for_commit(&self) {
        let batch = self.committing.load(Ordering::Acquire);
        for _ in 0..CATCH_UP_PAUSES_MAX {
            if batch.is_multiple_of(2) || self.committing.load(Ordering::Acquire) != batch {
                return;
            }
            self.storage.sleep(CATCH_UP_PAUSE);
        }
    }

    pub fn now(&self) -> Micros {
        Micros(self.clock.wall().0.saturating_mul(1_000))
    }

    /// The current time, increased if necessary so that it is unique within this run.
    pub fn unique_now(&self) -> Micros {
        let now = self.now().0;
        let next = |last: u64| Some(now.max(last + 1));
        let last = self.last_unique_micros.try_update(Ordering::Relaxed, Ordering::Relaxed, next).unwrap_or_default();
        Micros(now.max(last + 1))
    }

    pub fn random_u64(&self) -> u64 {
        lock(&self.random).next_u64()
    }

    /// Reads and verifies a complete range of an object.
    pub fn read(&self, object: u64, range: Range<u64>) -> Result<Bytes, StoreReadError> {
        let mut joined: Option<BytesMut> = None;
        let mut at = range.start;
        loop {
            let part = self.read_some(object, at, range.end - at)?;
            if part.is_empty() {
                return Err(StoreReadError::Released);
            }
            at += part.len() as u64;
            match &mut joined {
                None if at >= range.end => return Ok(part),
                None => joined = Some(BytesMut::from(&part[..])),
                Some(joined) => joined.extend_from_slice(&part),
            }
            if at >= range.end {
                return Ok(joined.map(BytesMut::freeze).unwrap_or_default());
            }
        }
    }

    /// Reads only the bytes of a range. The caller must verify them, and use [`Self::read`] if that fails.
    pub fn read_unverified(&self, object: u64, range: Range<u64>) -> Option<Bytes> {
        self.reader.read_unverified(&self.plan(object, range.start, range.end - range.start).ok()??)
    }

    fn plan(&self, object: u64, from: u64, bytes_max: u64) -> Result<Option<ReadPlan>, StoreReadError> {
        // The PDS keeps all its objects in memory. `Stored` is therefore a false positive of the index.
        let plan = self.storage.inspect(|_, store| {
            (store.residence(object) != Residence::Stored).then(|| store.plan_read(object, from, bytes_max))
        });
        Ok(plan.ok_or(StoreReadError::Unavailable(NOT_SERVING))?.filter(|plan| !plan.is_empty()))
    }

    /// Reads up to `bytes_max` bytes of an object. The result is empty if there is no data at `from`.
    pub fn read_some(&self, object: u64, from: u64, bytes_max: u64) -> Result<Bytes, StoreReadError> {
        for _ in 0..READ_ATTEMPTS {
            let Some(plan) = self.plan(object, from, bytes_max)? else {
                self.wait_for_commit();
                return Ok(Bytes::new());
            };
            match self.reader.read(&plan) {
                Err(highwater_store::ReadError::Moved) => {}
                other => return other.map_err(|error| StoreReadError::Corrupt(error.to_string())),
            }
        }
        Err(StoreReadError::Unavailable("the data was relocated during every read attempt"))
    }

    /// Encrypts a secret if a key is configured.
    pub fn seal(&self, secret: &[u8]) -> (bool, Bytes) {
        let Some(sealer) = &self.sealer else { return (false, Bytes::copy_from_slice(secret)) };
        let mut nonce = [0; 24];
        let mut random = lock(&self.random);
        nonce.as_chunks_mut::<8>().0.iter_mut().for_each(|part| *part = random.next_u64().to_le_bytes());
        drop(random);
        (true, sealer.seal(secret, nonce))
    }

    /// Decrypts a secret, if it is encrypted.
    pub fn unseal(&self, sealed: bool, secret: &[u8]) -> Option<Vec<u8>> {
        match (sealed, &self.sealer) {
            (false, _) => Some(secret.to_vec()),
            (true, Some(sealer)) => sealer.open(secret),
            (true, None) => None,
        }
    }
}

/// Parses the configured zone.
pub(crate) fn zone(options: &Options) -> Result<Zone, OpenError> {
    let zone = options.zone.parse::<Zone>().map_err(|error| OpenError::Settings(error.to_string()))?;
    Ok(zone.with_handle_domains(options.handle_domains.clone()))
}
