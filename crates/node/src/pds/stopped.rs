//! Loads the state in a PDS directory while no node is running on it.

use super::error::LoadError;
use crate::data_dir::pds_run;
use crate::runtime::meta::Meta;
use crate::runtime::replay::check_no_wal_gap;
use crate::runtime::stores::Stores;
use crate::services::pds::machine::PdsState;
use crate::shard::{Recovery, replay};
use bytes::Bytes;
use highwater_base::NodeId;
use highwater_cluster::PartitionId;
use highwater_disk::Disk;
use highwater_store::{LogError, LogSource, Options, Store, StoreReader};
use highwater_wal::{Location, Log, Recovered};
use std::any::Any;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The state and the store of a stopped PDS.
pub struct Stopped {
    /// Its state.
    pub machine: PdsState,
    /// Its store.
    pub store: Store,
    /// A reader of the store.
    pub reader: StoreReader,
    /// The last entry.
    pub applied: u64,
}

struct NoLog;

impl LogSource for NoLog {
    fn read(&self, _: Location) -> Result<Bytes, LogError> {
        Err(LogError::Failed("the directory has no WAL".into()))
    }
}

/// The inputs to the recovery of a node that runs only the PDS in `directory`.
pub(super) fn recovery<'a>(
    disk: &Arc<dyn Disk>,
    directory: &'a Path,
    recovered: &'a Recovered,
    store: Options,
) -> Recovery<'a> {
    let disk = Arc::clone(disk);
    Recovery {
        disk,
        directory,
        node: NodeId(1),
        groups: 0,
        recovered,
        first_start: false,
        store,
        mark: None,
        hot_metadata_bytes: 0,
        offloading: None,
    }
}

/// The directory of the current store in a PDS directory, if it has one.
/// # Errors
/// The disk's.
pub fn store_directory(disk: &Arc<dyn Disk>, directory: &Path) -> io::Result<Option<PathBuf>> {
    if !disk.exists(directory)? {
        return Ok(None);
    }
    Stores { disk: Arc::clone(disk), root: directory.to_owned(), groups: 0 }.current(PartitionId::Pds.number(0))
}

/// Whether the WAL in the directory `home` belongs to the store in a PDS directory, and so may be replayed onto it.
/// # Errors
/// An I/O error, or a corrupt run ID file (see `data_dir::pds_run`).
pub fn is_continued_by(disk: &Arc<dyn Disk>, directory: &Path, home: &Path) -> io::Result<bool> {
    store_directory(disk, directory)?.map_or(Ok(false), |store| pds_run::matches(&**disk, &store, home))
}

impl Stopped {
    /// Loads the checkpoint alone. The directory may have any layout.
    /// # Errors
    /// The store is unreadable or corrupt.
    pub fn load(disk: &Arc<dyn Disk>, directory: &Path, options: Options) -> Result<Self, LoadError> {
        let path = store_directory(disk, directory)?.ok_or(LoadError::NoStore)?;
        let opening = Store::opening(Arc::clone(disk), &path, PartitionId::Pds.owner(), options)?;
        let applied = opening.applied();
        let meta = Meta::decode_pds(opening.meta().clone(), applied).map_err(LoadError::Checkpoint)?;
        let (machine, store) = PdsState::load(&meta.machine, opening).map_err(LoadError::recovery)?;
        Ok(Self { machine, reader: store.reader(NoLog), store, applied })
    }

    /// Loads the checkpoint and applies the whole WAL after it. With `checkpoint`, the store then needs that WAL no more.
    /// # Errors
    /// The store or the WAL is unreadable or corrupt.
    pub fn replay(
        disk: &Arc<dyn Disk>,
        directory: &Path,
        options: Options,
        (log, recovered): (&Log, &Recovered),
        checkpoint: bool,
    ) -> Result<Self, LoadError> {
        let opener = recovery(disk, directory, recovered, options).opener(&log.reader());
        let path = store_directory(disk, directory)?.ok_or(LoadError::NoStore)?;
        let owner = PartitionId::Pds.owner();
        let released = recovered.owners().get(&owner).map_or(0, |found| found.first_needed);
        let meta = opener.pds_meta(&path).map_err(LoadError::recovery)?;
        check_no_wal_gap(meta.position, released).map_err(LoadError::recovery)?;
        let mut replays = [(owner, opener.open(PartitionId::Pds.number(0), path, None, false).map(Some))].into();
        replay(recovered, &mut replays);
        let mut replayed = replays
            .remove(&owner)
            .and_then(Result::transpose)
            .ok_or(LoadError::NoStore)?
            .map_err(LoadError::recovery)?;
        replayed.apply_all().map_err(LoadError::recovery)?;
        if checkpoint {
            replayed.write_checkpoint(&opener.log).map_err(LoadError::recovery)?;
        }
        let applied = replayed.log.last();
        let machine = (replayed.machine as Box<dyn Any>).downcast().map_err(|_| LoadError::NotAPds)?;
        Ok(Self { machine: *machine, reader: replayed.store.reader(log.reader()), store: replayed.store, applied })
    }
}
