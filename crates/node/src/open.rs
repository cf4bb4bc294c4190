//! Creates, locks and recovers a data directory.

pub use crate::data_dir::OpenError;

use crate::api::config::Config;
use crate::data_dir::clock_jump::{self, ClockJump};
use crate::data_dir::cluster_file::{self, ClusterFile};
use crate::data_dir::member::{self, Invitation, Member};
use crate::data_dir::restore_marker::{self, DirectoryIdentity, Mark};
use crate::data_dir::{forming, pds_run, rehearsal, rotation};
use crate::offload::{self, Cold};
use crate::runtime::replay::Offloading;
use crate::runtime::stores::Stores;
use crate::shard::{self, Recovery, ShardCore, ShardOptions};
use highwater_base::{NodeId, Random};
use highwater_cluster::PartitionId;
use highwater_disk::{Disk, File, OpenMode};
use highwater_store::{ColdStore, StoreReader};
use highwater_wal::{LastRun, Log, Recovered, Rollback};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// An opened directory, before anything runs.
pub struct Opened<T> {
    /// Its cluster file.
    pub cluster: ClusterFile,
    /// Held while the node runs.
    pub lock: Arc<dyn File>,
    /// The log.
    pub log: Log,
    /// The Raft groups. [`ShardCore::start`] starts them.
    pub core: ShardCore<T>,
    /// A reader for each group that passed recovery checks.
    pub readers: Vec<Option<StoreReader>>,
    /// Whether the directory appears to be a copy but has no restore marker.
    pub looks_restored: bool,
    /// Its object store, if it has one.
    pub(crate) cold: Option<Cold>,
    /// Its membership, if it belongs to a cluster.
    pub(crate) member: Option<Member>,
}

/// Names that may already exist in a new data directory.
const ALLOWED_NAMES: [&str; 12] = [
    forming::NAME,
    "lock",
    "cluster.tmp",
    "lost+found",
    // PDS files may be created first: its directory, a restore in progress, and the files that track it.
    "pds",
    "pds.restoring",
    "pds.anchor",
    "pds.known",
    "pds.known.new",
    member::NAME_PDS_LOST,
    restore_marker::NAME_IDENTITY,
    restore_marker::NAME_MARK_TEMPORARY,
];

/// Opens a data directory, or initializes an empty one.
/// # Errors
/// [`OpenError`].
pub fn open<T: shard::Token>(
    config: &Config,
    disk: &Arc<dyn Disk>,
    random: &mut dyn Random,
) -> Result<Opened<T>, OpenError> {
    check_settings(config)?;
    let data = &config.data;
    let io = |path: &Path| {
        let path = path.to_owned();
        move |error| OpenError::Io { path, error }
    };
    disk.create_directory(data).map_err(io(data))?;
    if let Some(parent) = data.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        disk.sync_directory(parent).map_err(io(parent))?;
    }
    let lock_path = data.join("lock");
    let lock = disk.open(&lock_path, OpenMode::Create).map_err(io(&lock_path))?;
    if !lock.try_lock().map_err(io(&lock_path))? {
        return Err(OpenError::InUse(data.clone()));
    }
    let mut cluster = match ClusterFile::read(disk.as_ref(), data)? {
        Some(cluster) => cluster,
        None => {
            offload::check_unclaimed(config)?;
            initialize(config, disk.as_ref(), random)?
        }
    };
    let log_path = data.join("wal");
    let store_path = data.join("store");
    if cluster.bootstrapped && !Log::exists(disk, &log_path).map_err(io(&log_path))? {
        return Err(OpenError::LogMissing(data.clone()));
    }
    disk.create_directory(&log_path).map_err(io(&log_path))?;
    disk.create_directory(&store_path).map_err(io(&store_path))?;
    disk.sync_directory(data).map_err(io(data))?;
    let mark = Mark::read(disk.as_ref(), data)?;
    let looks_restored = DirectoryIdentity::check(disk.as_ref(), data).map_err(io(data))? == DirectoryIdentity::Other;
    let member = Member::read(disk.as_ref(), data).map_err(io(&data.join(member::NAME)))?;
    if rehearsal::enter(disk.as_ref(), data).map_err(io(data))? && member.is_some() {
        let why = "a cluster member's directory cannot be a rehearsal; use `highwater restore --rehearsal`";
        return Err(OpenError::Settings(why.to_owned()));
    }
    match member {
        None => report_restore(data, mark, looks_restored),
        Some(_) if looks_restored && mark.is_none() => {
            return Err(OpenError::Settings(format!(
                "{} is a copy of a cluster member's directory and must not vote as that member. Run `highwater mark-restored` \
                 to rebuild it from the other nodes, or `highwater mark-restored --moved` if it was moved while stopped",
                data.display()
            )));
        }
        Some(_) => {}
    }
    let cold = offload::open(config, disk, &cluster, mark, random)?;
    let rollback = if mark.is_some() { Rollback::Accept } else { Rollback::Reject };
    let options = log_options(config, random);
    let open_log =
        || Log::open_anchored(Arc::clone(disk), &log_path, options.clone(), &data.join("wal.anchor"), rollback);
    let (mut log, mut recovered) = open_log()?;
    let stores = Stores { disk: Arc::clone(disk), root: store_path.clone(), groups: cluster.groups };
    // A restored cluster member must not begin a new history for the whole cluster. Its stores are retired (kept on
    // disk, but not opened as replicas), and it is rebuilt from the other nodes.
    let retire = member.is_some() && mark.is_some();
    if finish_snapshot_installs(&stores, &mut log, retire).map_err(io(&store_path))? {
        drop(log);
        drop(recovered);
        let (reopened_log, recovered_again) = open_log()?;
        log = reopened_log;
        recovered = recovered_again;
    }
    let first_start = !cluster.bootstrapped;
    if first_start {
        if member.is_none() {
            shard::bootstrap(&mut log, &recovered, cluster.node, cluster.groups).map_err(OpenError::Bootstrap)?;
        }
        cluster.bootstrapped = true;
        cluster.write(disk.as_ref(), data).map_err(io(&data.join(cluster_file::NAME)))?;
    }
    report(&cluster, &recovered);
    let mut recovery = Recovery {
        disk: Arc::clone(disk),
        directory: &store_path,
        node: cluster.node,
        groups: cluster.groups,
        recovered: &recovered,
        first_start,
        store: highwater_store::Options {
            cold: cold.as_ref().map(|cold| ColdStore(Arc::clone(&cold.tier) as _)),
            ..config.store.clone()
        },
        mark,
        hot_metadata_bytes: config.hot_metadata_bytes,
        offloading: cold.as_ref().zip(config.cold.as_ref()).map(|(cold, options)| Offloading {
            generation: cold.generation,
            local_bytes_max: options.local_bytes_max,
            nonce: random.next_u64(),
        }),
    };
    if member.is_some() {
        shard::salvage_spools(&recovery, &log.reader());
    }
    if retire {
        shard::checkpoint_spools(&recovery, &log.reader());
        Mark::remove(disk.as_ref(), data).map_err(io(data))?;
        recovery.mark = None;
    }
    let addresses = member.as_ref().map(|member| member.addresses.clone()).unwrap_or_default();
    let jump = ClockJump::read(disk.as_ref(), data).map_err(io(&data.join(clock_jump::NAME)))?;
    let (mut core, readers) = ShardCore::recover_member(
        shard_options(config),
        &recovery,
        addresses,
        config.spool_preload_bytes_max,
        &log.reader(),
        random,
    );
    core.set_health_inputs(jump, config.spool_copies_max);
    renew_pds_run(&core, &stores, random);
    if member.is_some() && disk.exists(&stores.pds_directory().join(pds_run::NAME_REPLACE)).unwrap_or(false) {
        core.hold_pds_for_replacement();
    }
    Ok(Opened { cluster, lock, log, core, readers, looks_restored, cold, member })
}

/// Writes a new run ID to the PDS store and next to the WAL, so that an older copy of the PDS directory is detected.
pub(crate) fn renew_pds_run<T: shard::Token>(core: &ShardCore<T>, stores: &Stores, random: &mut dyn Random) {
    if core.pds_replica().is_none() {
        return;
    }
    let run = random.next_u64();
    let renew = |store: PathBuf| pds_run::renew(&*stores.disk, &store, stores.home(), run);
    // On a full disk the last run ID stays valid.
    if let Err(error) =
        stores.current(PartitionId::Pds.number(stores.groups)).and_then(|store| store.map_or(Ok(()), renew))
    {
        tracing::warn!(event = "pds_run_not_written", %error, "cannot record this start in the PDS directory");
    }
}

/// Finishes snapshot installations that a crash interrupted. Returns whether the WAL changed.
///
/// With `retire`, also marks each store as retired, except a PDS store that does not belong to this node's WAL.
pub(crate) fn finish_snapshot_installs(stores: &Stores, log: &mut Log, retire: bool) -> io::Result<bool> {
    let mut changed = false;
    for (number, generation) in stores.list()? {
        if generation > 0 {
            let current = stores.current(number)?;
            if let Some(path) = &current {
                // After a process crash, the store's marker file may be only in the page cache.
                stores.disk.sync_directory(path)?;
                if stores.is_complete(path)? {
                    log.forget(stores.owner(number)).map_err(io::Error::other)?;
                    stores.activate(path)?;
                    changed = true;
                }
            }
            stores.remove_others(number, current.as_deref())?;
        }
        let is_foreign_pds = stores.id(number) == PartitionId::Pds
            && !stores.is_own_pds(&stores.path(number, generation)).unwrap_or(false);
        if retire && !is_foreign_pds {
            stores.retire(number)?;
        }
    }
    Ok(changed)
}

/// Creates `data` if it is missing, and checks that it can become a data directory.
/// # Errors
/// `NotEmpty`, or an I/O error.
pub fn check_joinable(disk: &dyn Disk, data: &Path) -> Result<(), OpenError> {
    let names = highwater_disk::create_directory_durably(disk, data).and_then(|()| disk.list(data));
    let names = names.map_err(|error| OpenError::Io { path: data.to_owned(), error })?;
    let other =
        names.into_iter().find(|name| !ALLOWED_NAMES.contains(&name.as_str()) && !name.starts_with(member::NAME));
    other.map_or(Ok(()), |name| Err(OpenError::NotEmpty { directory: data.to_owned(), name }))
}

/// Initializes an empty directory for a new cluster member. A server started on it fetches its replicas from the
/// cluster.
/// # Errors
/// As [`check_joinable`].
pub fn join(disk: &dyn Disk, data: &Path, invitation: &Invitation) -> Result<(), OpenError> {
    check_joinable(disk, data)?;
    store_invitation(disk, data, invitation.clone(), invitation.member.pds_node == invitation.node)
}

/// The cluster file comes last, because a directory without one counts as empty.
pub(crate) fn store_invitation(
    disk: &dyn Disk,
    data: &Path,
    invitation: Invitation,
    has_lost_pds: bool,
) -> Result<(), OpenError> {
    let Invitation { cluster_id, node, groups, member, accepted_secrets } = invitation;
    rotation::store(disk, data, &accepted_secrets).map_err(|error| OpenError::Io { path: data.to_owned(), error })?;
    let cluster = ClusterFile { cluster_id, node: NodeId(node), groups, bootstrapped: false };
    let marked = if has_lost_pds { member::mark_pds_lost(disk, data) } else { Ok(()) };
    let written = marked.and_then(|()| member.write(disk, data)).and_then(|()| cluster.write(disk, data));
    written.map_err(|error| OpenError::Io { path: data.to_owned(), error })
}

fn check_settings(config: &Config) -> Result<(), OpenError> {
    let refuse = |why: &str| Err(OpenError::Settings(why.to_owned()));
    if config.groups == 0 || config.groups > cluster_file::GROUPS_MAX {
        return refuse("a cluster has 1 to 4096 groups");
    }
    // Two segments are kept free, one is being written, and one waits for its checkpoint.
    if config.wal_bytes_max < config.wal_segment_bytes.saturating_mul(4) {
        return refuse("the WAL size limit must allow at least four segments");
    }
    Ok(())
}

/// Initializes a data directory. Fails unless the directory is empty.
pub(crate) fn initialize(config: &Config, disk: &dyn Disk, random: &mut dyn Random) -> Result<ClusterFile, OpenError> {
    let data = &config.data;
    let failed = |error| OpenError::Io { path: data.clone(), error };
    let names = disk.list(data).map_err(failed)?;
    if names.iter().any(|name| name == "wal" || name == "store") {
        return Err(OpenError::NoClusterFile(data.clone()));
    }
    if let Some(name) = names.into_iter().find(|name| !ALLOWED_NAMES.contains(&name.as_str())) {
        return Err(OpenError::NotEmpty { directory: data.clone(), name });
    }
    let cluster = ClusterFile::draw(config.groups, random);
    cluster.write(disk, data).map_err(failed)?;
    tracing::info!(
        event = "directory_made",
        cluster = cluster.cluster_id,
        groups = cluster.groups,
        "created a data directory"
    );
    Ok(cluster)
}

pub(crate) fn log_options(config: &Config, random: &mut dyn Random) -> highwater_wal::Options {
    highwater_wal::Options {
        segment_bytes: config.wal_segment_bytes,
        log_bytes_max: config.wal_bytes_max,
        boot_id: config.boot_id.clone(),
        identity_new: Some(random.next_u64()),
        ..highwater_wal::Options::default()
    }
}

pub(crate) fn shard_options(config: &Config) -> ShardOptions {
    ShardOptions {
        wal_segment_bytes: config.wal_segment_bytes,
        wal_bytes_max: config.wal_bytes_max,
        checkpoint_bytes: config.checkpoint_bytes,
        uncommitted_bytes_max: config.uncommitted_bytes_effective(),
        live_reads_max: config.live_reads_max,
        compaction_bytes_per_second: config.compaction_bytes_per_second,
    }
}

/// Logs whether the directory is marked as restored, or looks restored.
fn report_restore(data: &Path, mark: Option<Mark>, looks_restored: bool) {
    let data = data.display();
    if let Some(Mark { nonce }) = mark {
        tracing::warn!(%data, nonce, "the directory was marked as restored: every stream gets a new incarnation ID");
    } else if looks_restored {
        tracing::warn!(
            %data,
            "the directory looks like a copy of the one that was last started. If it is older than what this server has \
             acknowledged, stop the server and run `highwater mark-restored`; if it was moved as a whole, \
             `highwater mark-restored --moved`"
        );
    }
}

fn report(cluster: &ClusterFile, recovered: &Recovered) {
    let cut = recovered.cut();
    match recovered.last_run() {
        LastRun::New | LastRun::Clean => {
            tracing::info!(event = "log_recovered", cluster = cluster.cluster_id, "the log was closed cleanly");
        }
        LastRun::Crashed { same_boot } => {
            tracing::info!(
                event = "log_recovered",
                cluster = cluster.cluster_id,
                same_boot,
                ?cut,
                "recovered the WAL after an unclean shutdown"
            );
        }
        LastRun::Poisoned(reason) => {
            tracing::warn!(
                event = "log_recovered",
                cluster = cluster.cluster_id,
                reason,
                ?cut,
                "recovered the WAL after a write failure"
            );
        }
    }
}
