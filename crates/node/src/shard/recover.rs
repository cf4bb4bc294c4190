//! Recovers each group from its checkpoint and the WAL after it, and validates both.

use super::cluster::Cluster;
use super::rebuild::{Rebuilds, log_damaged};
use super::{Pending, ShardCore, ShardOptions, Slot};
use crate::api::Retirement;
use crate::data_dir::restore_marker::Mark;
use crate::replication::staging::StagedWrites;
use crate::runtime::error::PartitionError;
use crate::runtime::journal::FRAME_BASE;
use crate::runtime::replay::{Offloading, Opener, Replay, check_no_wal_gap};
use crate::runtime::stores::Stores;
use crate::runtime::unloaded::UnloadedSpool;
use highwater_base::{NodeId, OwnerId, Random};
use highwater_cluster::PartitionId;
use highwater_cluster::version::V9;
use highwater_consensus::Base;
use highwater_disk::Disk;
use highwater_store::{Store, StoreReader};
use highwater_wal::{AppendError, Frame, LogReader, Poisoned, Recovered, ReplayError, Verdict};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The inputs to recovery.
pub struct Recovery<'a> {
    /// The disk.
    pub disk: Arc<dyn Disk>,
    /// The directory of the groups' stores.
    pub directory: &'a Path,
    /// This node.
    pub node: NodeId,
    /// How many groups the streams have.
    pub groups: u32,
    /// What opening the log found.
    pub recovered: &'a Recovered,
    /// Whether this is the node's first start, so that a group may have no records yet.
    pub first_start: bool,
    /// Options for the stores.
    pub store: highwater_store::Options,
    /// The restore marker, if there is one.
    pub mark: Option<Mark>,
    /// Memory budget for cached stream metadata and block locations, in all groups.
    pub hot_metadata_bytes: u64,
    /// How replicas that are fetched from other nodes use the object store.
    pub(crate) offloading: Option<Offloading>,
}

impl Recovery<'_> {
    pub(crate) fn opener(&self, log: &LogReader) -> Opener {
        Opener {
            stores: Stores { disk: Arc::clone(&self.disk), root: self.directory.to_owned(), groups: self.groups },
            options: self.store.clone(),
            log: log.clone(),
            node: self.node,
            hot_bytes_max: self.hot_bytes_max(),
            load: crate::services::load,
            offloading: self.offloading,
            is_closing: Arc::default(),
        }
    }

    /// The position below which an owner has released the WAL.
    fn released(&self, owner: OwnerId) -> u64 {
        self.recovered.owners().get(&owner).map_or(0, |found| found.first_needed)
    }

    /// One group's part of the metadata cache budget.
    fn hot_bytes_max(&self) -> u64 {
        self.hot_metadata_bytes / u64::from(self.groups.max(1))
    }
}

/// Writes the first record of every group that has none yet, and makes it durable. This happens only once per node.
/// # Errors
/// The log's.
pub fn bootstrap(
    log: &mut highwater_wal::Log,
    recovered: &Recovered,
    node: NodeId,
    groups: u32,
) -> Result<(), AppendError> {
    let base = Base::bootstrap(node);
    let frames: Vec<Frame> = PartitionId::permanent(groups)
        .map(PartitionId::owner)
        .filter(|owner| recovered.owners().get(owner).is_none_or(|o| o.frames == 0))
        .map(|owner| Frame { owner, kind: FRAME_BASE, position: base.index, payload: base.encode() })
        .collect();
    if !frames.is_empty() {
        log.append(&frames)?;
        log.sync().map_err(|error: Poisoned| AppendError::Poisoned(error))?;
    }
    Ok(())
}

/// Writes the first record of one group into a new log, and makes it durable.
/// # Errors
/// The log's.
pub(crate) fn begin_group(log: &mut highwater_wal::Log, owner: OwnerId, node: NodeId) -> Result<(), AppendError> {
    let base = Base::bootstrap(node);
    log.append(&[Frame { owner, kind: FRAME_BASE, position: base.index, payload: base.encode() }])?;
    log.sync().map_err(|error: Poisoned| AppendError::Poisoned(error))
}

impl<T> ShardCore<T> {
    /// Recovers the groups of a single node. A group that fails its checks rejects requests and gives the reason in the
    /// status; the others serve. Time and memory depend on the WAL after the checkpoints, not on what is stored.
    ///
    /// Returns a reader for each partition number below that of the PDS; none where the partition is not open.
    pub fn recover(
        options: ShardOptions,
        recovery: &Recovery<'_>,
        log: &LogReader,
        random: &mut dyn Random,
    ) -> (Self, Vec<Option<StoreReader>>) {
        Self::recover_member(options, recovery, BTreeMap::new(), None, log, random)
    }

    /// As [`Self::recover`], with the peer addresses of a cluster member, or none. The spools that exceed
    /// `spool_bytes_max` are left for jobs to load.
    pub(crate) fn recover_member(
        options: ShardOptions,
        recovery: &Recovery<'_>,
        addresses: BTreeMap<u64, String>,
        spool_bytes_max: Option<u64>,
        log: &LogReader,
        random: &mut dyn Random,
    ) -> (Self, Vec<Option<StoreReader>>) {
        let member = !addresses.is_empty();
        let groups = recovery.groups;
        let opener = recovery.opener(log);
        // If the directory cannot be listed, opening each group reports it.
        let stored = opener.stores.list().unwrap_or_default();
        let logged = recovery.recovered.owners().iter().filter(|(_, found)| found.frames > 0);
        let logged = logged.filter_map(|(owner, _)| PartitionId::from_owner(*owner));
        let required =
            PartitionId::permanent(groups).filter(|id| groups > 0 && (!member || *id == PartitionId::Control));
        let mut numbers = BTreeSet::from_iter(required.chain(logged).map(|id| id.number(groups)));
        numbers.extend(stored.iter().map(|(number, _)| *number));
        let open = |number: &u32| (opener.stores.owner(*number), open_group(recovery, &opener, *number, member));
        let mut unloaded = spool_bytes_max
            .map(|bytes_max| find_large_spools(recovery, &opener, &numbers, member, bytes_max))
            .unwrap_or_default();
        let small = numbers.iter().filter(|number| !unloaded.contains_key(number));
        let mut replays: BTreeMap<_, _> = small.map(open).collect();
        let segment_newest = replay(recovery.recovered, &mut replays);

        let mut slots = BTreeMap::new();
        let mut readers = Vec::new();
        let mut failures = BTreeMap::<_, Vec<_>>::new();
        for number in numbers {
            let id = opener.stores.id(number);
            let recovered = if let Some(replay) = replays.remove(&id.owner()) {
                replay.and_then(|replay| replay.map(|replay| finish(recovery, &opener, replay, member)).transpose())
            } else if member && !all_know_loading(slots.get(&PartitionId::Control.number(groups))) {
                unloaded.remove(&number).map(|spool| spool.load(&opener)).transpose()
            } else {
                Ok(None)
            };
            let started = recovered.and_then(|replay| {
                let Some(replay) = replay else { return Ok((Slot::closed(None), None)) };
                let reader = replay.store.reader(log.clone());
                Ok((Slot::start(number, id, replay, recovery.mark, random)?, Some(reader)))
            });
            let (slot, reader) = started.unwrap_or_else(|reason| {
                failures.entry(reason.to_string()).or_default().push(id.owner().to_string());
                (Slot::failed(&reason), None)
            });
            slots.insert(number, slot);
            if id != PartitionId::Pds {
                readers.resize(number as usize, None);
                readers.push(reader);
            }
        }
        for (reason, groups) in failures {
            log_damaged(&groups.join(","), &reason, member);
        }
        let generation = stored.iter().map(|(_, generation)| *generation).max().unwrap_or(0);
        let process = random.next_u64();
        let core = Self {
            options,
            opener: Arc::new(opener),
            slots,
            cluster: Cluster::new(recovery.node.0, process, addresses),
            staged: StagedWrites::new(process),
            stored_payloads: Default::default(),
            large_entries: Default::default(),
            rebuilds: Rebuilds::new(generation, random.next_u64()),
            unloaded: unloaded.into_iter().map(|(number, spool)| (number, Arc::new(spool))).collect(),
            loading: BTreeSet::new(),
            dirty: BTreeSet::new(),
            next: Pending::default(),
            in_flight: None,
            in_flight_since: 0,
            full: None,
            wal_free_bytes: None,
            send_budget: u64::MAX,
            bulk: Default::default(),
            health_state: Default::default(),
            pds: Default::default(),
            reclaim_due: false,
            freeing_due: Vec::new(),
            segment_newest,
            checkpoint_running: None,
            compaction: Default::default(),
            uncommitted_bytes: 0,
            aggregates: super::aggregates::Aggregates::default(),
            ticks: 0,
            turn_due: false,
            failed: None,
            mark: recovery.mark,
            marker_kept_logged: false,
            rejections_changed: true,
        };
        (core, readers)
    }
}

/// Whether every member understands a report of a loading replica. An older control leader takes that for a lost one.
fn all_know_loading<T>(control: Option<&Slot<T>>) -> bool {
    matches!(control, Some(Slot::Control(control)) if control.state.topology.supports(V9))
}

/// The spools that remain when the smallest are taken, up to `bytes_max` of index in total.
fn find_large_spools(
    recovery: &Recovery<'_>,
    opener: &Opener,
    numbers: &BTreeSet<u32>,
    is_member: bool,
    bytes_max: u64,
) -> BTreeMap<u32, UnloadedSpool> {
    // A restore rewrites each spool, which must be done before the restore marker is removed.
    if recovery.mark.is_some() || recovery.first_start {
        return BTreeMap::new();
    }
    let stores = &opener.stores;
    // A spool that fails here is opened at once, which reports the error.
    let measure = |number: u32| {
        let directory = locate_group(recovery, opener, number, is_member).ok()??;
        let index_bytes = Store::index_file_bytes(&*stores.disk, &directory).ok()?;
        let released = recovery.released(stores.owner(number));
        Some(UnloadedSpool { number, directory, index_bytes, released, frames: Vec::new(), is_member })
    };
    let spools = numbers.iter().copied().filter(|number| stores.id(*number).is_spool());
    let mut spools: BTreeMap<_, _> =
        spools.filter_map(measure).map(|spool| (stores.owner(spool.number), spool)).collect();
    for frame in recovery.recovered.survivors() {
        if let Some(spool) = spools.get_mut(&frame.owner).filter(|spool| frame.position >= spool.released) {
            spool.frames.push(*frame);
        }
    }
    let mut spools = Vec::from_iter(spools.into_values());
    spools.sort_by_cached_key(UnloadedSpool::load_bytes);

    let mut large = BTreeMap::new();
    let mut total_bytes = 0;
    for spool in spools {
        total_bytes += spool.load_bytes();
        if total_bytes > bytes_max {
            large.insert(spool.number, spool);
        }
    }
    large
}

/// The directory of a partition's store, if its WAL is intact. `None` if this node has none.
fn locate_group(
    recovery: &Recovery<'_>,
    opener: &Opener,
    number: u32,
    member: bool,
) -> Result<Option<PathBuf>, PartitionError> {
    let stores = &opener.stores;
    let owner = opener.stores.owner(number);
    match recovery.recovered.verdict(owner) {
        Verdict::Whole => {}
        verdict if verdict.is_state_lost() => return Err(PartitionError::WalStateLost),
        Verdict::Recovering { segment, offset } => return Err(PartitionError::WalEndLost { segment, offset }),
        Verdict::Damaged { segment, offset } => return Err(PartitionError::CorruptWal { segment, offset }),
    }
    let unreadable = |error| PartitionError::ReadDirectory { path: stores.root.clone(), error };
    let is_pds = stores.id(number) == PartitionId::Pds;
    let directory = match stores.current(number).map_err(unreadable)? {
        // This store does not belong to this WAL. The PDS decides whether to start a new group from it.
        Some(directory) if is_pds && !stores.is_own_pds(&directory).map_err(unreadable)? => return Ok(None),
        Some(directory) => directory,
        None if member || is_pds || stores.id(number).is_spool() => return Ok(None),
        None => stores.path(number, 0),
    };
    if recovery.mark.is_none() && stores.is_retired(&directory).map_err(unreadable)? {
        return Err(PartitionError::Retired(Retirement::RolledBack));
    }
    Ok(Some(directory))
}

/// Opens a partition's store. `None` if this node has none, and is to get one from a peer.
pub(crate) fn open_group(
    recovery: &Recovery<'_>,
    opener: &Opener,
    number: u32,
    member: bool,
) -> Result<Option<Replay>, PartitionError> {
    let Some(directory) = locate_group(recovery, opener, number, member)? else { return Ok(None) };
    let released = recovery.released(opener.stores.owner(number));
    if opener.stores.id(number) == PartitionId::Pds {
        // Opening deletes the files that only an unreadable checkpoint uses, and an operator may still want them.
        check_no_wal_gap(opener.pds_meta(&directory)?.position, released)?;
    }
    let mut replay = opener.open(number, directory, None, member)?;
    replay.begun |= recovery.first_start;
    replay.check_continued(released)?;
    Ok(Some(replay))
}

/// Reads every surviving frame of these partitions once, in the log's order; returns the log's newest segment.
pub(crate) fn replay(
    recovered: &Recovered,
    replays: &mut BTreeMap<OwnerId, Result<Option<Replay>, PartitionError>>,
) -> u64 {
    let owners = BTreeSet::from_iter(replays.keys().copied());
    let read = recovered.replay(
        |owner| owners.contains(&owner),
        |frame| -> Result<(), Infallible> {
            if let Some(slot) = replays.get_mut(&frame.owner)
                && let Ok(Some(replay)) = slot
                && let Err(reason) = replay.take(frame)
            {
                *slot = Err(reason);
            }
            Ok(())
        },
    );
    if let Err(ReplayError::Read(error)) = read {
        let error = Arc::new(error);
        // The frame's owner is unknown, and what follows it was not read.
        for slot in replays.values_mut() {
            *slot = Err(PartitionError::ReadWal(Arc::clone(&error)));
        }
    }
    recovered.survivors().last().map_or(0, |frame| frame.location.segment)
}

/// Rejects a replica that must not start, and makes one that was restored from a cluster a single node's.
fn finish(
    recovery: &Recovery<'_>,
    opener: &Opener,
    mut replay: Replay,
    member: bool,
) -> Result<Replay, PartitionError> {
    replay.check_origin(recovery.node, member)?;
    if !member {
        detach_if_restored(recovery, opener, &mut replay)?;
    }
    replay.retain_earlier_entries();
    Ok(replay)
}

fn detach_if_restored(recovery: &Recovery<'_>, opener: &Opener, replay: &mut Replay) -> Result<(), PartitionError> {
    if replay.is_shared(recovery.node) || recovery.mark.is_some() && replay.machine.stores_replica_ids() {
        recovery.mark.ok_or(PartitionError::MemberFileMissing)?;
        replay.detach(recovery.node, &opener.log)?;
    }
    if recovery.mark.is_some() && opener.stores.is_retired(&replay.directory).unwrap_or(false) {
        opener.stores.reinstate(&replay.directory).map_err(PartitionError::WriteDirectory)?;
    }
    Ok(())
}
