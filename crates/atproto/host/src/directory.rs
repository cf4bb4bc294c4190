//! Checks that a PDS directory's store and a WAL belong together, and loads the directory of a stopped PDS.
//!
//! The store holds the last checkpoint. Later writes are in a WAL: the server's, or one inside the PDS directory if the
//! PDS runs without a server. `home` is the directory that holds that WAL. A WAL *continues* a store if both have the
//! same run ID, a random value written at each start. Otherwise the node must *adopt* the store, which starts a new
//! Raft group from the checkpoint alone.

use crate::error::OpenError;
use crate::files;
use crate::layout::Paths;
use crate::options::Options;
use crate::shared::zone;
use highwater_base::OwnerId;
use highwater_disk::{Disk, OverlayDisk};
use highwater_node::pds::{NAME_BESIDE, NAME_INSIDE, Stopped, is_continued_by, store_directory};
use highwater_pds::State;
use highwater_wal::{Log, Recovered, Rollback, Verdict};
use std::io;
use std::path::Path;
use std::sync::Arc;

pub(crate) fn exists(disk: &dyn Disk, path: &Path) -> Result<bool, OpenError> {
    disk.exists(path).map_err(OpenError::io(path))
}

pub(crate) fn remove(disk: &dyn Disk, path: &Path) -> Result<(), OpenError> {
    if exists(disk, path)? { files::remove(disk, path).map_err(OpenError::io(path)) } else { Ok(()) }
}

/// Whether the directory is a backup, or the operator has declared a restore.
pub(crate) fn is_restored(disk: &dyn Disk, paths: &Paths) -> Result<bool, OpenError> {
    Ok(exists(disk, &paths.marker())? || exists(disk, &paths.note())?)
}

/// Whether the WAL in the directory `home` has the store's run ID, and so may be replayed onto it.
pub(crate) fn wal_matches_store(disk: &Arc<dyn Disk>, paths: &Paths, home: &Path) -> Result<bool, OpenError> {
    is_continued_by(disk, &paths.directory, home).map_err(OpenError::io(&paths.directory))
}

/// Opens or creates the WAL inside the PDS directory.
pub(crate) fn open_log(
    disk: &Arc<dyn Disk>,
    paths: &Paths,
    options: &Options,
    identity: u64,
) -> Result<(Log, Recovered), OpenError> {
    let has_log = Log::exists(disk, &paths.log()).map_err(OpenError::io(&paths.log()))?;
    let log_options = highwater_wal::Options { identity_new: Some(identity), ..options.log.clone() };
    // The anchor file detects that the WAL was replaced by an older copy. Next to the witness file, it also detects a
    // rollback of the whole PDS directory. A missing directory is reported by the witness check instead.
    let anchor = options.witness_beside_path.clone().unwrap_or_else(|| paths.log()).with_extension("anchor");
    let rollback = if is_restored(&**disk, paths)? || !has_log { Rollback::Accept } else { Rollback::Reject };
    Ok(Log::open_anchored(Arc::clone(disk), &paths.log(), log_options, &anchor, rollback)?)
}

/// Opens the existing WAL inside the PDS directory. Fails if it is missing or has lost records.
pub(crate) fn reopen_log(
    disk: &Arc<dyn Disk>,
    paths: &Paths,
    options: &Options,
) -> Result<(Log, Recovered), OpenError> {
    if !Log::exists(disk, &paths.log()).map_err(OpenError::io(&paths.log()))? {
        return Err(OpenError::LogMissing(paths.log()));
    }
    let (log, recovered) = open_log(disk, paths, options, 0)?;
    check_wal(&recovered)?;
    Ok((log, recovered))
}

/// Checks that the WAL has every record it acknowledged.
pub(crate) fn check_wal(recovered: &Recovered) -> Result<(), OpenError> {
    let verdict = recovered.verdict(OwnerId::PDS);
    match verdict {
        _ if verdict.is_state_lost() => Err(OpenError::LogStateLost),
        Verdict::Whole => Ok(()),
        Verdict::Recovering { segment, offset } | Verdict::Damaged { segment, offset } => {
            Err(OpenError::LogDamaged { segment, offset })
        }
    }
}

/// Deletes the WAL inside the PDS directory. The store must already have all its records.
pub(crate) fn remove_log(disk: &dyn Disk, paths: &Paths) -> Result<(), OpenError> {
    let log = paths.log();
    if !exists(disk, &log)? {
        return Ok(());
    }
    let remove_all = || -> io::Result<()> {
        for name in disk.list(&log)? {
            disk.remove(&log.join(name))?;
        }
        disk.sync_directory(&log)?;
        disk.remove_directory(&log)?;
        disk.sync_directory(&paths.directory)
    };
    remove_all().map_err(OpenError::io(&log))
}

/// If the PDS last ran without a server, replays its own WAL into a checkpoint, so that the server in the directory
/// `home` can adopt the store.
pub(crate) fn checkpoint_standalone_wal(
    disk: &Arc<dyn Disk>,
    paths: &Paths,
    options: &Options,
    home: &Path,
) -> Result<(), OpenError> {
    let store = store_directory(disk, &paths.directory).map_err(OpenError::io(&paths.directory))?;
    let Some(store) = store else { return Ok(()) };
    if !wal_matches_store(disk, paths, &paths.directory)? {
        return Ok(());
    }
    let (log, recovered) = reopen_log(disk, paths, options)?;
    Stopped::replay(disk, &paths.directory, options.store.clone(), (&log, &recovered), true)
        .map_err(|error| OpenError::Replica(error.to_string()))?;
    remove(&**disk, &home.join(NAME_BESIDE))?;
    remove(&**disk, &store.join(NAME_INSIDE))
}

/// Checks that adopting the store, without a matching WAL in `home`, cannot silently lose a write.
pub(crate) fn check_adoptable(disk: &Arc<dyn Disk>, paths: &Paths, home: &Path) -> Result<(), OpenError> {
    if is_restored(&**disk, paths)? {
        return Ok(());
    }
    let store = store_directory(disk, &paths.directory).map_err(OpenError::io(&paths.directory))?;
    let ran_elsewhere = store.map_or(Ok(false), |store| exists(&**disk, &store.join(NAME_INSIDE)))?;
    let lacks_its_wal = ran_elsewhere && !exists(&**disk, &paths.closed())?;
    if lacks_its_wal || exists(&**disk, &home.join(NAME_BESIDE))? {
        return Err(OpenError::Foreign(paths.directory.clone()));
    }
    Ok(())
}

/// Rejects a DNS zone in which the existing accounts would not resolve. The first `did:web` account's zone is
/// authoritative.
pub(crate) fn check_zone(options: &Options, paths: &Paths, state: &State) -> Result<(), OpenError> {
    let zone = zone(options)?;
    // A did:web that came with a takeover is on its owner's domain.
    let inherited = highwater_pds::takeover::last_account(state);
    match state
        .accounts
        .values()
        .find(|row| !row.is_plc() && Some(row.id) > inherited)
        .and_then(|first| zone.conflict_with(&first.did))
    {
        Some(theirs) => Err(OpenError::ZoneOther {
            directory: paths.directory.clone(),
            accounts: state.accounts.len() as u64,
            theirs,
            zone: zone.to_string(),
        }),
        None => Ok(()),
    }
}

/// Checks that the store in the directory, if there is one, loads and belongs to the configured zone. Changes nothing.
pub(crate) fn check_stored_zone(disk: &Arc<dyn Disk>, paths: &Paths, options: &Options) -> Result<(), OpenError> {
    if store_directory(disk, &paths.directory).map_err(OpenError::io(&paths.directory))?.is_none() {
        return Ok(());
    }
    let overlay: Arc<dyn Disk> = Arc::new(OverlayDisk::new(Arc::clone(disk)));
    let stopped = Stopped::load(&overlay, &paths.directory, options.store.clone());
    let stopped = stopped.map_err(|error| OpenError::Damaged { path: paths.store(), what: error.to_string() })?;
    check_zone(options, paths, &stopped.machine.state)
}

/// Loads a directory of the current layout, and replays its WAL, if any. The WAL's lock excludes a running server.
pub(crate) fn load(
    disk: &Arc<dyn Disk>,
    paths: &Paths,
    options: &Options,
) -> Result<(Stopped, Option<Log>), OpenError> {
    let home = paths.directory.parent().unwrap_or(&paths.directory);
    let (log, recovered) = if wal_matches_store(disk, paths, &paths.directory)? {
        reopen_log(disk, paths, options)?
    } else if wal_matches_store(disk, paths, home)? {
        let (wal, anchor) = (home.join("wal"), home.join("wal.anchor"));
        let opened =
            Log::open_anchored(Arc::clone(disk), &wal, highwater_wal::Options::default(), &anchor, Rollback::Accept)?;
        check_wal(&opened.1)?;
        opened
    } else {
        let stopped = Stopped::load(disk, &paths.directory, options.store.clone());
        return Ok((
            stopped.map_err(|error| OpenError::Damaged { path: paths.store(), what: error.to_string() })?,
            None,
        ));
    };
    let stopped = Stopped::replay(disk, &paths.directory, options.store.clone(), (&log, &recovered), false);
    Ok((stopped.map_err(|error| OpenError::Replica(error.to_string()))?, Some(log)))
}
