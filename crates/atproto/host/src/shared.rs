//! The state shared by PDS handles, the writer and subscribers.

use crate::blobs::BlobFiles;
use crate::error::{OpenError, ReadError};
use crate::export_registry::Exports;
use crate::layout::Paths;
use crate::options::{Options, SecretCipher};
use crate::queue::Queue;
use crate::ring::Ring;
use crate::slot::{Slots, lock};
use crate::witness::Witnesses;
use bytes::{Bytes, BytesMut};
use highwater_base::{Clock, Random};
use highwater_disk::Disk;
use highwater_pds::names::Zone;
use highwater_pds::{AccountId, Micros, State};
use highwater_repo::Cid;
use highwater_store::{Store, StoreReader};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// The key of the store object that holds all firehose events.
pub(crate) const EVENTS: u64 = 1;
/// Attempts to read data that is being relocated. A checkpoint moves it only once and takes longer than a read.
const READ_ATTEMPTS: usize = 16;

// An object key is the account ID shifted left by two bits.
const _: () = assert!(AccountId::MAX <= u64::MAX >> 2);

/// The key of the object that holds an account's row and blocks.
pub(crate) fn row_object(account: AccountId) -> u64 {
    account.0 << 2 | 2
}

/// The key of an account's blob list.
pub(crate) fn blobs_object(account: AccountId) -> u64 {
    account.0 << 2 | 3
}

/// The key of an account's private values.
pub(crate) fn private_object(account: AccountId) -> u64 {
    account.0 << 2
}

/// Prepares the store for an operation on `object`. PDS objects are always resident, so one that is not resident does
/// not exist, and any match in the index's table belongs to another object.
pub(crate) fn with_object(store: &mut Store, object: u64) -> &mut Store {
    store.note_absent(object);
    store
}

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
    pub log: highwater_wal::Metrics,
    pub lsn: u64,
    pub turns_refused: u64,
    pub scrub: Option<crate::types::Scrub>,
    pub hourly: highwater_pds::relay::HourlyEvents,
    pub checkpoints: u64,
    pub checkpoint_error: Option<String>,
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
    /// The durable state.
    pub state: RwLock<State>,
    /// Lock order: `state`, then `store`.
    pub store: Mutex<Store>,
    pub reader: StoreReader,
    pub slots: Slots,
    pub queue: Queue,
    pub ring: Ring,
    pub blob_files: Arc<BlobFiles>,
    pub naming: Mutex<ReservedNames>,
    /// Held from reserving a new account's names until its transaction is queued.
    pub creation_lock: Mutex<()>,
    pub exports: Exports,
    pub stats: Mutex<WriterStats>,
    /// Whether the WAL is so long that compaction must wait for a checkpoint.
    pub log_long: AtomicBool,
    /// The last value returned by [`Self::now_once`].
    pub instant: AtomicU64,
}

/// Why a store read failed.
#[derive(Debug)]
pub(crate) enum Fault {
    /// The range has been released.
    Gone,
    Damaged(String),
}

impl From<Fault> for ReadError {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Gone => Self::Damaged("data listed in the index is missing".into()),
            Fault::Damaged(why) => Self::Damaged(why),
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
        self.witnesses.write(&*self.disk, || self.state());
    }

    /// Whether the account has a row for this blob.
    pub fn holds_blob(&self, account: AccountId, cid: &Cid) -> bool {
        self.state().blobs.get(&account).is_some_and(|blobs| blobs.0.contains_key(cid))
    }

    pub fn now(&self) -> Micros {
        Micros(self.clock.wall().0.saturating_mul(1_000))
    }

    /// The current time, increased if necessary so that it is unique within this run.
    pub fn now_once(&self) -> Micros {
        let now = self.now().0;
        let next = |last: u64| Some(now.max(last + 1));
        let last = self.instant.fetch_update(Ordering::Relaxed, Ordering::Relaxed, next).unwrap_or_default();
        Micros(now.max(last + 1))
    }

    pub fn random_u64(&self) -> u64 {
        lock(&self.random).next_u64()
    }

    /// Reads and verifies a complete range of an object.
    pub fn read(&self, object: u64, range: Range<u64>) -> Result<Bytes, Fault> {
        let mut whole: Option<BytesMut> = None;
        let mut at = range.start;
        loop {
            let part = self.read_some(object, at, range.end - at)?;
            if part.is_empty() {
                return Err(Fault::Gone);
            }
            at += part.len() as u64;
            match &mut whole {
                None if at >= range.end => return Ok(part),
                None => whole = Some(BytesMut::from(&part[..])),
                Some(whole) => whole.extend_from_slice(&part),
            }
            if at >= range.end {
                return Ok(whole.map(BytesMut::freeze).unwrap_or_default());
            }
        }
    }

    /// Reads up to `bytes_max` bytes of an object. The result is empty if there is no data at `from`.
    pub fn read_some(&self, object: u64, from: u64, bytes_max: u64) -> Result<Bytes, Fault> {
        for _ in 0..READ_ATTEMPTS {
            let plan = with_object(&mut lock(&self.store), object).plan_read(object, from, bytes_max);
            if plan.is_empty() {
                return Ok(Bytes::new());
            }
            match self.reader.read(&plan) {
                Err(highwater_store::ReadError::Moved) => {}
                other => return other.map_err(|error| Fault::Damaged(error.to_string())),
            }
        }
        Err(Fault::Damaged("the data was relocated during every read attempt".into()))
    }

    /// Encrypts a secret if a key is configured.
    pub fn seal(&self, secret: &[u8]) -> (bool, Bytes) {
        let Some(sealer) = &self.sealer else { return (false, Bytes::copy_from_slice(secret)) };
        let mut nonce = [0; 24];
        let mut random = lock(&self.random);
        nonce.chunks_exact_mut(8).for_each(|part| part.copy_from_slice(&random.next_u64().to_le_bytes()));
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
    options.zone.parse().map_err(|error: highwater_pds::names::NameError| OpenError::Settings(error.to_string()))
}
