//! Opens and recovers a PDS directory. Either every acknowledged write is recovered, or opening fails and changes
//! nothing.

use crate::background::Background;
use crate::blobs::BlobFiles;
use crate::boot::{self, Boot};
use crate::compaction::needs_compaction;
use crate::error::OpenError;
use crate::host::Host;
use crate::layout::{self, Paths};
use crate::options::{Dependencies, Options};
use crate::ring::Ring;
use crate::shared::{EVENTS, ReservedNames, Shared, row_object, with_object, zone};
use crate::slot::{Slots, lock};
use crate::witness::Witnesses;
use crate::worker::{RECORD, ShutdownGuard, Worker};
use highwater_base::OwnerId;
use highwater_disk::Disk;

use highwater_pds::state::Effect;
use highwater_pds::{AccountId, Record, State};
use highwater_store::{Keep, Opening, Store, StoreReader, Visited};
use highwater_wal::{Log, Recovered, ReplayError, ReplayedFrame, Rollback, Verdict};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, RwLock};

/// The recovered and validated contents of a directory.
pub(crate) struct Loaded {
    pub log: Log,
    pub state: State,
    pub store: Store,
    /// The last WAL record.
    pub lsn: u64,
    /// The last record that the checkpoint covers.
    pub applied: u64,
    /// The number of WAL records replayed.
    pub replayed: u64,
}

impl Host {
    /// Opens or creates a PDS directory. Before returning, completes any restore and logs the events that relays have
    /// missed. Those are delivered when a relay subscribes.
    /// # Errors
    /// [`OpenError`].
    pub fn open(options: Options, dependencies: Dependencies) -> Result<(Self, Worker, Boot), OpenError> {
        let paths = Paths::new(&options.directory);
        let Dependencies { disk, clock, mut random, sealer } = dependencies;
        let witnesses = Witnesses::read(&*disk, &options);
        layout::enter(&*disk, &paths, sealer.as_ref().map(|sealer| sealer.id()), || {
            witnesses.reject_if_lost(&paths.directory)
        })?;
        let identity = options.log.identity_new.unwrap_or_else(|| random.next_u64());
        let loaded = load(&disk, &paths, &options, identity)?;
        let Loaded { log, state, store, lsn, applied, replayed } = loaded;
        let marked = disk.exists(&paths.marker()).map_err(OpenError::io(&paths.marker()))?;
        if state.accounts.is_empty() && !marked {
            witnesses.reject_if_lost(&paths.directory)?;
        }
        same_zone(&options, &paths, &state)?;
        let reader = store.reader(log.reader());
        let sequence = state.sequence.clone();
        let compaction_candidates =
            state.accounts.values().filter(|account| needs_compaction(&account.blocks)).map(|account| account.id);
        let compaction_candidates = compaction_candidates.collect();
        let monotonic = clock.monotonic();
        let dependencies = Dependencies { disk, clock, random, sealer };
        let shared = build_shared(options, dependencies, (state, store, reader), witnesses)?;
        let mut worker = Worker {
            shared: Arc::clone(&shared),
            log,
            sequence,
            lsn,
            helper: None::<Background>,
            making_spare: false,
            checkpointed: (applied, monotonic),
            trimmed: monotonic,
            next_checkpoint_waiters: Vec::new(),
            checkpoint_waiters: Vec::new(),
            checkpoint_failed: false,
            compaction_candidates,
            _end: ShutdownGuard(Arc::clone(&shared)),
        };
        {
            let mut stats = lock(&shared.stats);
            (stats.lsn, stats.log) = (worker.lsn, worker.log.metrics());
        }
        let boot = boot::run(&mut worker, replayed)?;
        Ok((Self { shared, owner: false }, worker, boot))
    }
}

/// Rejects a zone in which the existing accounts would not resolve. The first `did:web` account's zone is authoritative.
fn same_zone(options: &Options, paths: &Paths, state: &State) -> Result<(), OpenError> {
    let zone = zone(options)?;
    match state.accounts.values().find(|row| !row.is_plc()).and_then(|first| zone.conflict_with(&first.did)) {
        Some(theirs) => Err(OpenError::ZoneOther {
            directory: paths.directory.clone(),
            accounts: state.accounts.len() as u64,
            theirs,
            zone: zone.to_string(),
        }),
        None => Ok(()),
    }
}

/// Builds the shared state from a loaded directory.
pub(crate) fn build_shared(
    options: Options,
    dependencies: Dependencies,
    (state, store, reader): (State, Store, StoreReader),
    witnesses: Witnesses,
) -> Result<Arc<Shared>, OpenError> {
    let Dependencies { disk, clock, mut random, sealer } = dependencies;
    let paths = Paths::new(&options.directory);
    Ok(Arc::new(Shared {
        zone: zone(&options)?,
        blob_files: Arc::new(BlobFiles::new(Arc::clone(&disk), paths.blobs())),
        paths,
        disk,
        clock,
        clock_id: (random.next_u64() & 0x3ff) as u16,
        random: Mutex::new(random),
        sealer,
        witnesses,
        ring: Ring::new(state.events.count),
        state: RwLock::new(state),
        store: Mutex::new(store),
        reader,
        slots: Slots::default(),
        queue: Default::default(),
        naming: Mutex::new(ReservedNames::default()),
        creation_lock: Mutex::default(),
        exports: crate::export_registry::Exports::new(options.exports_max),
        stats: Mutex::default(),
        log_long: AtomicBool::default(),
        instant: AtomicU64::new(0),
        options,
    }))
}

/// Loads the checkpoint, replays the WAL and checks that nothing is missing. The only writes are crash cleanup.
pub(crate) fn load(disk: &Arc<dyn Disk>, paths: &Paths, options: &Options, identity: u64) -> Result<Loaded, OpenError> {
    let backup = crate::backup::read_note(&**disk, paths)?;
    let exists = |path: &std::path::Path| disk.exists(path).map_err(OpenError::io(path));
    let has_log = Log::exists(disk, &paths.log()).map_err(OpenError::io(&paths.log()))?;
    if backup.is_none() && exists(&paths.store())? && !has_log {
        return Err(OpenError::LogMissing(paths.log()));
    }
    let log_options = highwater_wal::Options { identity_new: Some(identity), ..options.log.clone() };
    // Beside the witness, the anchor also reveals a rollback of the whole directory. The witness reports one that is gone.
    let anchor = options.witness_beside_path.clone().unwrap_or_else(|| paths.log()).with_extension("anchor");
    let replaced = backup.is_some() || exists(&paths.marker())? || !has_log;
    let rollback = if replaced { Rollback::Accept } else { Rollback::Reject };
    let (log, recovered) = Log::open_anchored(Arc::clone(disk), &paths.log(), log_options, &anchor, rollback)?;
    check_wal(&recovered)?;
    let (opening, mut state) = begin_store(disk, paths, options)?;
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
    let mut store = opening.load(&mut |visited| load_object(&mut state, visited))?;
    let mut lsn = applied;
    let mut replayed = 0;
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
            replayed += 1;
            replay(&mut state, &mut store, frame)
        },
    );
    read.map_err(|error| match error {
        ReplayError::Read(error) => OpenError::Record { lsn: lsn + 1, what: error.to_string() },
        ReplayError::Given(error) => error,
    })?;
    Ok(Loaded { log, state, store, lsn, applied, replayed })
}

/// Starts opening the store, and decodes the state held in the checkpoint's metadata.
pub(crate) fn begin_store(
    disk: &Arc<dyn Disk>,
    paths: &Paths,
    options: &Options,
) -> Result<(Opening, State), OpenError> {
    let opening = Store::opening(Arc::clone(disk), &paths.store(), OwnerId::PDS, options.store.clone())?;
    let state = match opening.meta() {
        meta if meta.is_empty() && opening.applied() == 0 => State::default(),
        meta => State::decode_rest(meta.clone()).map_err(layout::damaged(paths.store()))?,
    };
    Ok((opening, state))
}

/// Checks that the WAL has every record it acknowledged.
fn check_wal(recovered: &Recovered) -> Result<(), OpenError> {
    let verdict = recovered.verdict(OwnerId::PDS);
    match verdict {
        _ if verdict.is_state_lost() => Err(OpenError::LogStateLost),
        Verdict::Whole => Ok(()),
        Verdict::Recovering { segment, offset } | Verdict::Damaged { segment, offset } => {
            Err(OpenError::LogDamaged { segment, offset })
        }
    }
}

pub(crate) fn load_object(state: &mut State, visited: Visited) -> Result<Keep, String> {
    let Visited { key, state: bytes, .. } = visited;
    // Copy the bytes, because keeping a slice would pin the whole index block in memory.
    let bytes = bytes::Bytes::copy_from_slice(&bytes);
    let loaded = match key & 3 {
        _ if key == EVENTS => Ok(()),
        2 => match state.load_row(bytes) {
            Ok(account) if account.0 << 2 | 2 == key => Ok(()),
            Ok(account) => return Err(format!("it contains the data of account {}", account.0)),
            Err(error) => Err(error),
        },
        0 => state.private.load(AccountId(key >> 2), bytes),
        3 => state.load_blobs(AccountId(key >> 2), bytes),
        _ => return Err("unknown PDS object key".into()),
    };
    loaded.map(|()| Keep::Resident).map_err(|error| error.to_string())
}

/// Applies a record that the checkpoint does not cover.
fn replay(state: &mut State, store: &mut Store, frame: ReplayedFrame) -> Result<(), OpenError> {
    let ReplayedFrame { position: lsn, location, payload, .. } = frame;
    let wrong = |what: String| OpenError::Record { lsn, what };
    let record = Record::decode(payload).map_err(|error| wrong(error.to_string()))?;
    for effect in state.apply(&record).map_err(|error| wrong(error.to_string()))? {
        match effect {
            Effect::EventKept { offset, place } => with_object(store, EVENTS).append(EVENTS, offset, location, place),
            Effect::BlocksKept { account, offset, place } => {
                let object = row_object(account);
                with_object(store, object).append(object, offset, location, place);
            }
            Effect::BlocksReleased { account, front } => {
                let object = row_object(account);
                with_object(store, object).release_front(object, front);
            }
            // The startup sweep removes the file.
            Effect::BlobRemoved(..) => {}
        }
    }
    Ok(())
}
