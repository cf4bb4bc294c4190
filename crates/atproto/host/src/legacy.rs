//! Reads and migrates PDS directories of the old format, layout 1. Its WAL holds plain PDS records, not Raft entries.

use crate::directory::{check_wal, open_log};
use crate::error::OpenError;
use crate::files;
use crate::layout::{self, Paths, encode_layout};
use crate::options::Options;
use highwater_base::OwnerId;
use highwater_disk::Disk;
use highwater_node::pds::{PdsState, Stopped};
use highwater_store::Store;
use highwater_wal::{Log, ReplayError};
use std::sync::Arc;

/// The only frame kind in a WAL of layout 1.
const RECORD: u8 = 1;

/// Loads the checkpoint, replays the WAL and checks that nothing is missing. The only writes are crash cleanup.
pub(crate) fn load(disk: &Arc<dyn Disk>, paths: &Paths, options: &Options) -> Result<(Stopped, Log), OpenError> {
    let backup = crate::backup::read_note(&**disk, paths)?;
    let has_log = Log::exists(disk, &paths.log()).map_err(OpenError::io(&paths.log()))?;
    if backup.is_none() && disk.exists(&paths.store()).map_err(OpenError::io(&paths.store()))? && !has_log {
        return Err(OpenError::LogMissing(paths.log()));
    }
    let (log, recovered) = open_log(disk, paths, options, 0)?;
    check_wal(&recovered)?;
    let opening = Store::opening(Arc::clone(disk), &paths.store(), OwnerId::PDS, options.store.clone())?;
    let applied = opening.applied();
    // An online backup has no WAL. Its data ends with the checkpoint.
    let known = recovered.owners().get(&OwnerId::PDS);
    let released = known.map_or(0, |owner| owner.first_needed).saturating_sub(1);
    let log_end = recovered.positions(OwnerId::PDS).max().unwrap_or(0).max(released);
    if log_end < applied && !(backup.is_some() && log_end == 0) {
        return Err(OpenError::CopiedLive { applied, log_end });
    }
    // Check before the store cleans up. It treats an unreadable latest checkpoint as incomplete, and would delete the
    // files that only that checkpoint uses.
    let next = recovered.positions(OwnerId::PDS).filter(|position| *position > applied).min();
    let next = next.or_else(|| (released > applied).then_some(released + 1));
    if let Some(log_begin) = next.filter(|next| *next > applied + 1) {
        return Err(OpenError::Gap { applied, log_begin });
    }
    let meta = opening.meta().clone();
    let (mut machine, mut store) =
        PdsState::load(&meta, opening).map_err(|what| OpenError::Damaged { path: paths.store(), what })?;
    let mut lsn = applied;
    let read = recovered.replay(
        |owner| owner == OwnerId::PDS,
        |frame| {
            if frame.position <= applied {
                return Ok(());
            }
            if frame.position != lsn + 1 || frame.kind != RECORD {
                return Err(OpenError::Gap { applied: lsn, log_begin: frame.position });
            }
            lsn = frame.position;
            machine
                .apply_record(frame.payload, frame.location, &mut store)
                .map_err(|what| OpenError::Record { lsn, what })
        },
    );
    read.map_err(|error| match error {
        ReplayError::Read(error) => OpenError::Record { lsn: lsn + 1, what: error.to_string() },
        ReplayError::Given(error) => error,
    })?;
    Ok((Stopped { machine, reader: store.reader(log.reader()), store, applied: lsn }, log))
}

/// Whether the directory has layout 1.
pub(crate) fn is_legacy(disk: &dyn Disk, paths: &Paths) -> Result<bool, OpenError> {
    let bytes = files::read(disk, &paths.layout()).map_err(OpenError::io(&paths.layout()))?;
    Ok(bytes.is_some_and(|bytes| layout::is_legacy(&bytes)))
}

/// Replays the WAL into a checkpoint, and then switches the layout. Until the switch, the earlier release can open the
/// directory. After it, the WAL is not needed.
pub(crate) fn migrate(
    disk: &Arc<dyn Disk>,
    paths: &Paths,
    options: &Options,
    key: Option<u64>,
) -> Result<(), OpenError> {
    let (Stopped { mut machine, mut store, applied, .. }, log) = load(disk, paths, options)?;
    crate::directory::check_zone(options, paths, &machine.state)?;
    if applied > store.status().applied {
        let checkpoint = store.begin_checkpoint(applied, machine.state.encode_rest(), machine.take_changed());
        let done = checkpoint
            .run(&log.reader())
            .map_err(|error| OpenError::Io { path: paths.store(), error: std::io::Error::other(error.to_string()) })?;
        drop(store.finish_checkpoint(done));
    }
    files::replace(&**disk, &paths.layout(), &encode_layout(key)).map_err(OpenError::io(&paths.layout()))?;
    tracing::info!(
        event = "pds_migrated",
        accounts = machine.state.accounts.len(),
        "migrated the PDS directory to layout 2"
    );
    Ok(())
}
