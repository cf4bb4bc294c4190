//! Opens the PDS, either standalone or on a server's node. Opening fails if an acknowledged write is missing.
//!
//! The PDS is stored in a Raft group. Its leader *attaches* to the group to begin a *session*, the sole right to write
//! during its term. To *adopt* a directory is to start a new group whose only replica is that directory's store. A
//! *lineage* identifies one history of the PDS, and a restore that replaces a cluster's PDS starts a new one.

use crate::blobs::BlobFiles;
use crate::boot::{self, Boot};
use crate::clock::ClusterClock;
use crate::compaction::needs_compaction;
use crate::directory::{self, exists, is_restored, remove};
use crate::error::OpenError;
use crate::host::Host;
use crate::layout::{self, Paths};
use crate::options::{Dependencies, Options};
use crate::ring::Ring;
use crate::shared::{ReservedNames, Shared, zone};
use crate::slot::Slots;
use crate::storage::Storage;
use crate::witness::Witnesses;
use crate::worker::{ShutdownGuard, Worker};
use crate::{files, indexer, legacy, restore_marker};
use highwater_node::Config;
use highwater_node::pds::{Lineage, Link, NAME_BESIDE, PdsRequest, Phase, store_directory};
use highwater_pds::State;
use highwater_store::StoreReader;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

/// The number of polls, and the pause between them, while waiting for an election or a topology change.
const ELECTION_POLLS: u32 = 1_000;
const POLL_PAUSE: Duration = Duration::from_millis(10);

type Opened = (Host, Worker, Boot);

impl Host {
    /// Opens or creates a PDS directory, and runs it on a node of its own. Before returning, completes any restore and logs
    /// the events that relays have missed. Those are delivered when a relay subscribes.
    /// # Errors
    /// [`OpenError`].
    pub fn open(options: Options, mut dependencies: Dependencies) -> Result<(Self, Worker, Boot), OpenError> {
        let paths = Paths::new(&options.directory);
        let disk = Arc::clone(&dependencies.disk);
        let is_own = directory::wal_matches_store(&disk, &paths, &paths.directory)?;
        let log = if is_own {
            check_or_create(&options, &dependencies, &paths.directory)?;
            directory::reopen_log(&disk, &paths, &options)?
        } else {
            prepare_adoption(&options, &dependencies, &paths.directory)?;
            let identity = options.log.identity_new.unwrap_or_else(|| dependencies.random.next_u64());
            directory::open_log(&disk, &paths, &options, identity)?
        };
        let config = Config {
            wal_segment_bytes: options.log.segment_bytes,
            wal_bytes_max: options.log.log_bytes_max,
            checkpoint_bytes: options.checkpoint_bytes,
            store: options.store.clone(),
            ..Config::new(&paths.directory)
        };
        let link = Link::embed(&config, &disk, log, dependencies.random.as_mut());
        if !is_own {
            link.adopt(Lineage::NONE);
        }
        if let Phase::Failed(reason) = link.phase() {
            return Err(OpenError::Replica(reason));
        }
        attach(&link, options, dependencies)?.ok_or(OpenError::Unsettled(crate::CommitError::Full))
    }

    /// As [`Self::open`], on the node whose data directory holds the PDS directory. Returns `None` while that node does not
    /// lead the PDS. The host ends with the node's term, and this can then be called again.
    /// # Errors
    /// [`OpenError`].
    pub fn join(
        link: &Link,
        options: Options,
        mut dependencies: Dependencies,
    ) -> Result<Option<(Self, Worker, Boot)>, OpenError> {
        dependencies.clock = Arc::new(ClusterClock { link: link.clone(), system: dependencies.clock });
        let membership = link.membership();
        if membership.is_some_and(|membership| !membership.is_current) {
            return Ok(None);
        }
        let paths = Paths::new(&options.directory);
        let home = paths.directory.parent().unwrap_or(&paths.directory);
        let replicated = membership.map_or(Lineage::NONE, |membership| membership.lineage);
        if replicated == Lineage::NONE {
            let is_home = membership.is_none_or(|membership| membership.home == link.node());
            if is_home && matches!(link.phase(), Phase::Absent | Phase::Retired) {
                prepare_adoption(&options, &dependencies, home)?;
                adopt(link, Lineage::NONE);
            }
        } else if exists(&*dependencies.disk, &paths.replace())? && is_restored(&*dependencies.disk, &paths)? {
            let group = link.inspect(|replica| replica.machine.group.clone());
            let has_begun = group.is_some_and(|group| group.lineage == replicated && !group.is_ready);
            if !has_begun {
                replace_in_cluster(link, &options, &mut dependencies, home, replicated)?;
                // The caller may take its settings from the restored data.
                return Ok(None);
            }
        }
        match link.phase() {
            Phase::Leading => attach(link, options, dependencies),
            Phase::Following => {
                indexer::remove_erased(link, &*dependencies.disk, &paths);
                check_settings(link, &options, &dependencies).map(|()| None)
            }
            // Only an unreplicated PDS fails here. In a cluster, a failed replica is rebuilt from the others.
            Phase::Failed(reason) if replicated == Lineage::NONE => Err(OpenError::Replica(reason)),
            _ => Ok(None),
        }
    }
}

/// Makes the restored directory the only replica of a new lineage. The other nodes then set their replicas aside.
fn replace_in_cluster(
    link: &Link,
    options: &Options,
    dependencies: &mut Dependencies,
    home: &Path,
    replicated: Lineage,
) -> Result<(), OpenError> {
    let disk = Arc::clone(&dependencies.disk);
    let paths = Paths::new(&options.directory);
    let peers = link.peer_summaries();
    let highest_seq = peers.iter().flatten().flatten().map(|replica| replica.seq).max();
    let is_empty = store_directory(&disk, &paths.directory).map_err(OpenError::io(&paths.directory))?.is_none();
    if is_empty && highest_seq.is_some() {
        tracing::warn!(event = "pds_not_forgotten", "another node still has the PDS, so this one is rebuilt from it");
        remove(&*disk, &paths.replace())?;
        remove(&*disk, &paths.marker())?;
        link.cancel_replacement();
        return Ok(());
    }
    // An empty directory waits for every node, because any of them may still have the accounts.
    let needs_response = is_empty || peers.iter().all(Result::is_err);
    if needs_response && let Some(Err(why)) = peers.iter().find(|peer| peer.is_err()) {
        return Err(OpenError::Cluster(why.to_string()));
    }
    prepare_adoption(options, dependencies, home)?;
    directory::check_stored_zone(&disk, &paths, options)?;
    // This node's witness files do not know what was issued while it was down.
    if let Some(seq) = highest_seq {
        restore_marker::raise_min_seq(&*disk, &paths, seq)?;
    }
    let lineage = Lineage::new(dependencies.random.next_u64());
    link.set_lineage(lineage, replicated).map_err(|error| OpenError::Cluster(error.to_string()))?;
    // Until the node's topology has the new lineage, it would discard the new replica at once.
    if !poll(link, || link.membership().is_some_and(|membership| membership.lineage == lineage)) {
        return Err(OpenError::Cluster("this node has lost contact with the control group".to_owned()));
    }
    adopt(link, lineage);
    Ok(())
}

/// Checks a follower's encryption key and zone against its replica, so that a mismatch shows before a failover.
fn check_settings(link: &Link, options: &Options, dependencies: &Dependencies) -> Result<(), OpenError> {
    let checked = link.inspect(|replica| {
        let Some(identity) = &replica.machine.group.identity else { return Ok(()) };
        layout::check_key(identity.key, key_id(dependencies))?;
        directory::check_zone(options, &Paths::new(&options.directory), &replica.machine.state)
    });
    checked.unwrap_or(Ok(()))
}

fn poll(link: &Link, is_done: impl Fn() -> bool) -> bool {
    for _ in 0..ELECTION_POLLS {
        if is_done() {
            return true;
        }
        link.sleep(POLL_PAUSE);
    }
    false
}

fn adopt(link: &Link, lineage: Lineage) {
    link.adopt(lineage);
    while link.phase() == Phase::Changing {
        link.sleep(POLL_PAUSE);
    }
    poll(link, || link.phase() != Phase::Following);
}

fn key_id(dependencies: &Dependencies) -> Option<u64> {
    dependencies.sealer.as_ref().map(|sealer| sealer.id())
}

/// Checks the directory's layout and key, or creates the directory. `home` holds the WAL.
fn check_or_create(options: &Options, dependencies: &Dependencies, home: &Path) -> Result<(), OpenError> {
    let disk = &*dependencies.disk;
    let paths = Paths::new(&options.directory);
    let may_create = || {
        Witnesses::read(disk, options).reject_if_lost(&paths.directory)?;
        remove(disk, &home.join(NAME_BESIDE))
    };
    layout::check_or_create(disk, &paths, key_id(dependencies), may_create).map(drop)
}

/// Prepares the directory for adoption by the node whose WAL is in `home`. Afterwards its store needs no WAL.
fn prepare_adoption(options: &Options, dependencies: &Dependencies, home: &Path) -> Result<(), OpenError> {
    let disk = &dependencies.disk;
    let paths = Paths::new(&options.directory);
    check_or_create(options, dependencies, home)?;
    let is_legacy = legacy::is_legacy(&**disk, &paths)?;
    let has_store = store_directory(disk, &paths.directory).map_err(OpenError::io(&paths.directory))?.is_some();
    if !has_store && !is_legacy && !is_restored(&**disk, &paths)? {
        Witnesses::read(&**disk, options).reject_if_lost(&paths.directory)?;
    }
    directory::checkpoint_standalone_wal(disk, &paths, options, home)?;
    directory::check_adoptable(disk, &paths, home)?;
    if is_legacy {
        legacy::migrate(disk, &paths, options, key_id(dependencies))?;
    }
    remove(&**disk, &paths.directory.join(NAME_BESIDE))?;
    directory::remove_log(&**disk, &paths)
}

/// Begins a session and runs the startup work. `None` if the node does not lead after all.
fn attach(link: &Link, options: Options, dependencies: Dependencies) -> Result<Option<Opened>, OpenError> {
    let Ok(session) = link.call(PdsRequest::Attach) else { return Ok(None) };
    let current = link.inspect(|replica| {
        let machine = replica.machine;
        (replica.session == Some(session)).then(|| (machine.state.clone(), machine.group.clone(), machine.replayed))
    });
    let (Some((state, group, replayed)), Some(reader)) = (current.flatten(), link.reader()) else { return Ok(None) };
    let paths = Paths::new(&options.directory);
    let disk = &*dependencies.disk;
    let key = key_id(&dependencies);
    if let Some(identity) = &group.identity {
        layout::check_key(identity.key, key)?;
        // A replica that was built from a snapshot has no layout file yet.
        if !exists(disk, &paths.layout())? || legacy::is_legacy(disk, &paths)? {
            files::replace(disk, &paths.layout(), &layout::encode_layout(key))
                .map_err(OpenError::io(&paths.layout()))?;
        }
    }
    let is_replicated = link.is_replicated();
    if !is_replicated {
        layout::check_or_create(disk, &paths, key, || Ok(()))?;
    }
    let witnesses = Witnesses::read(disk, &options);
    if state.accounts.is_empty() && !is_replicated && !group.needs_restore && !is_restored(disk, &paths)? {
        witnesses.reject_if_lost(&paths.directory)?;
    }
    directory::check_zone(&options, &paths, &state)?;
    remove(disk, &paths.closed())?;

    let sequence = state.sequence.clone();
    let accounts = state.accounts.values().filter(|account| needs_compaction(&account.blocks));
    let compaction_candidates = accounts.map(|account| account.id).collect();
    let monotonic = dependencies.clock.monotonic();
    let storage = Storage::Attached(link.clone(), session);
    let shared = build_shared(options, dependencies, (state, storage, reader), witnesses)?;
    let mut worker = Worker {
        shared: Arc::clone(&shared),
        sequence,
        background: None,
        maintaining: Arc::default(),
        importing: Arc::default(),
        import_at_ms: 0,
        has_changes: false,
        checkpointed_ms: monotonic,
        checkpoints_seen: 0,
        trimmed: monotonic,
        indexer: Arc::default(),
        indexed_ms: monotonic,
        compaction_candidates,
        _end: ShutdownGuard(Arc::clone(&shared)),
    };
    match boot::run(&mut worker, &group, is_replicated) {
        Ok(boot) => Ok(Some((Host { shared, owner: false, admin: false }, worker, Boot { replayed, ..boot }))),
        // The next leader does the same work.
        Err(_) if is_replicated && shared.queue.ended().is_some() => Ok(None),
        Err(error) => Err(error),
    }
}

/// Builds the state that a host's threads share.
pub(crate) fn build_shared(
    options: Options,
    dependencies: Dependencies,
    (state, storage, reader): (State, Storage, StoreReader),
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
        storage,
        committing: AtomicU64::new(0),
        is_ready: AtomicBool::new(false),
        reader,
        slots: Slots::default(),
        lost_indexes: Mutex::default(),
        indexing_deadline_ms: AtomicU64::new(u64::MAX),
        queue: Default::default(),
        reserved_names: Mutex::new(ReservedNames::default()),
        creation_lock: Mutex::default(),
        exports: crate::export_registry::Exports::new(options.exports_max),
        stats: Mutex::default(),
        is_wal_long: AtomicBool::default(),
        last_unique_micros: AtomicU64::new(0),
        options,
    }))
}
