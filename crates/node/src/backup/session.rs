//! Takes a backup from a running node.
//!
//! Every group writes a checkpoint, whose files stay pinned until the backup ends. The node keeps serving and defers
//! deleting those files. An idle backup expires.

pub use crate::api::backup::{BackupError, BackupFile, BackupPlan, IDLE_MS_MAX};

use super::CHUNK_BYTES;
use super::order::{PinOrder, Step};
use super::unused_spool;
use crate::api::backup::{AbsentGroup, LISTING, PREFIX, Provider};
use crate::api::{GroupState, Unavailable};
use crate::data_dir::cluster_file::{self, ClusterFile};
use crate::data_dir::rehearsal;
use crate::handle::Handle;
use crate::shard::Export;
use crate::threads::Shared;
use crate::threads::backups::{PdsSnapshot, Session};
use bytes::Bytes;
use highwater_base::{Digest, Lock as _, NodeId};
use highwater_cluster::PartitionId;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

/// Limit on concurrent backups, because each keeps deleted data on disk.
const BACKUPS_MAX: usize = 4;

/// The checkpoints of a backup, by group.
#[derive(Default)]
struct Checkpoints {
    pins: BTreeMap<String, Box<dyn Export>>,
    absent: Vec<AbsentGroup>,
    may_lack_jobs: bool,
}

impl Handle {
    /// Sets where backups get their PDS files. Only the first call has an effect.
    pub fn back_up_pds_with(&self, provider: Provider) {
        self.shared().backups.pds.get_or_init(|| provider);
    }

    /// Begins a backup by pinning a checkpoint of every group, which contains every write acknowledged so far. With
    /// `except_damaged`, corrupt, stopped or leaderless groups are omitted and listed in the plan.
    /// # Errors
    /// [`BackupError`]. No backup was started.
    /// # Panics
    /// If a bug has left a group out without listing it.
    pub async fn begin_backup(&self, except_damaged: bool) -> Result<BackupPlan, BackupError> {
        let shared = Arc::clone(self.shared());
        shared.backups.expire(shared.clock.monotonic());
        if shared.backups.count() >= BACKUPS_MAX as u64 {
            return Err(BackupError::TooMany);
        }
        let began_ms = shared.clock.wall().0;
        let groups = self.groups();
        let Checkpoints { pins, mut absent, may_lack_jobs } = self.pin_all(except_damaged).await?;
        for name in PartitionId::permanent(groups).map(|id| id.owner().to_string()) {
            let is_omitted = absent.iter().any(|absent| absent.group == name);
            assert!(pins.contains_key(&name) != is_omitted, "a backup either holds {name} or lists it as omitted");
        }
        assert!(except_damaged || absent.is_empty(), "a backup omits a group only on request");
        absent.sort_by(|a, b| a.group.cmp(&b.group));
        let cluster_id = rehearsal::backup_id(&shared.identity.cluster_id);
        let cluster = cluster_file_of(&shared, &cluster_id)?;
        let used_at = Mutex::new(shared.clock.monotonic());
        let session = Session { cluster, pins, pds: OnceLock::new(), except_damaged, used_at };
        let draw = shared.random.locked().next_u64();
        let id = format!("{draw:016x}");
        let plan = BackupPlan {
            id: id.clone(),
            cluster_id,
            node: shared.identity.node_id,
            groups,
            began_ms,
            absent,
            may_lack_jobs,
            files: session.files(),
        };
        let bytes: u64 = plan.files.iter().map(|file| file.bytes).sum();
        tracing::info!(id, bytes, files = plan.files.len(), "backup started");
        shared.backups.all().insert(id, Arc::new(session));
        self.watch_backups();
        Ok(plan)
    }

    async fn pin_all(&self, except_damaged: bool) -> Result<Checkpoints, BackupError> {
        let clock = &self.shared().clock;
        let mut order = PinOrder::new(self.groups(), clock.monotonic());
        let mut checkpoints = Checkpoints::default();
        loop {
            match order.next(&self.routes().topology, clock.monotonic())? {
                Step::Begin => checkpoints = Checkpoints::default(),
                Step::Pin(id) => self.pin_partition(id, except_damaged, &mut checkpoints).await?,
                Step::Done => return Ok(checkpoints),
                Step::TooSlow { may_repeat } => {
                    checkpoints.may_lack_jobs = self.may_have_outbox_sources().await;
                    if !checkpoints.may_lack_jobs {
                        return Ok(checkpoints);
                    }
                    if !may_repeat {
                        tracing::warn!(event = "backup_may_lack_jobs", "a backup's checkpoints are too far apart");
                        return Ok(checkpoints);
                    }
                    tracing::info!("a backup's checkpoints are too far apart; taking them again");
                }
            }
        }
    }

    /// Whether an outbox has sent to any queue. A spool that does not respond may have such a queue.
    pub(crate) async fn may_have_outbox_sources(&self) -> bool {
        let spools = BTreeSet::from_iter(self.routes().topology.spools.active().map(|(spool, _)| spool));
        let described = self.describe_queues(spools.clone()).await;
        described.len() < spools.len() || described.values().flat_map(BTreeMap::values).any(|queue| queue.sources > 0)
    }

    async fn pin_partition(
        &self,
        id: PartitionId,
        except_damaged: bool,
        into: &mut Checkpoints,
    ) -> Result<(), BackupError> {
        let number = self.number_of(id);
        let group = id.owner();
        let exported = match self.export(number).await {
            Err(why) if id.is_spool() => self.stand_in_if_unused(id, into).await.ok_or(why),
            exported => exported,
        };
        match exported {
            Ok(pin) => {
                into.pins.insert(group.to_string(), pin);
            }
            Err(why @ Unavailable::NoLeader { .. }) if except_damaged && id != PartitionId::Control => {
                into.absent.push(AbsentGroup { group: group.to_string(), why: why.to_string() });
            }
            Err(why @ (Unavailable::ApplyStopped | Unavailable::StoredBytesDamaged(_))) if except_damaged => {
                let why = self.describe_corruption(number, &why);
                tracing::warn!(event = "backup_without_group", %group, why, "backup skipped a corrupt group");
                into.absent.push(AbsentGroup { group: group.to_string(), why });
            }
            Err(why) => return Err(BackupError::Group { group, why }),
        }
        Ok(())
    }

    /// An empty store for a spool that is down, if it holds no queue.
    async fn stand_in_if_unused(&self, id: PartitionId, checkpoints: &mut Checkpoints) -> Option<Box<dyn Export>> {
        let (name, control) = checkpoints.pins.remove_entry(&PartitionId::Control.owner().to_string())?;
        let node = self.shared().identity.node_id;
        let read = tokio::task::spawn_blocking(move || (unused_spool::stand_in(&*control, id, node), control));
        let (stand_in, control) = read.await.expect("reading an index neither panics nor is cancelled");
        checkpoints.pins.insert(name, control);
        // If the control group's checkpoint cannot be read, the spool may hold queues.
        stand_in.ok().flatten()
    }

    /// The reason, from the status, why a group cannot provide a checkpoint.
    fn describe_corruption(&self, number: u32, why: &Unavailable) -> String {
        let status = self.status();
        let group = status.groups.iter().chain([&status.control]).find(|group| group.id == number);
        match group.map(|group| &group.state) {
            Some(GroupState::Damaged(reason) | GroupState::Stopped(reason)) => reason.clone(),
            _ => why.to_string(),
        }
    }

    /// Reads up to `length` bytes of a file of a backup; fewer only at its end. Blocks on the disk.
    /// # Errors
    /// `Unknown` or `Io`.
    pub fn read_backup(&self, id: &str, path: &str, offset: u64, length: u64) -> Result<Bytes, BackupError> {
        let shared = self.shared();
        let session = shared.backups.get(id, shared.clock.monotonic()).ok_or(BackupError::Unknown)?;
        if path != LISTING && !path.starts_with(PREFIX) {
            return session.read(path, offset, length);
        }
        let take_pds = || {
            let provider = shared.backups.pds.get().filter(|_| !self.is_pds_empty_at_home());
            PdsSnapshot::take(provider)
        };
        match session.pds.get_or_init(take_pds) {
            Ok(part) => part.read(path, offset, length),
            Err(why) => Err(BackupError::Io { path: path.to_owned(), error: io::Error::other(why.clone()) }),
        }
    }

    /// The digest of a file of a backup, so that one that was copied before need not be copied again. Blocks on the disk.
    /// # Errors
    /// As [`Self::read_backup`].
    pub fn digest_backup(&self, id: &str, path: &str) -> Result<Digest, BackupError> {
        let mut hasher = blake3::Hasher::new();
        let mut offset = 0;
        loop {
            let bytes = self.read_backup(id, path, offset, CHUNK_BYTES)?;
            if bytes.is_empty() {
                return Ok(Digest(*hasher.finalize().as_bytes()));
            }
            hasher.update(&bytes);
            offset += bytes.len() as u64;
        }
    }

    /// Ends a backup and returns whether it existed. Blocks while the files that it pinned are deleted.
    pub fn end_backup(&self, id: &str) -> bool {
        let session = self.shared().backups.all().remove(id);
        if session.is_some() {
            tracing::info!(id, "backup ended");
        }
        session.is_some()
    }

    /// Spawns a task that expires abandoned backups.
    fn watch_backups(&self) {
        let shared = Arc::downgrade(self.shared());
        let every = Duration::from_millis(IDLE_MS_MAX / 5);
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(every).await;
                let Some(shared) = shared.upgrade() else { return };
                let now = shared.clock.monotonic();
                let left = tokio::task::spawn_blocking(move || shared.backups.expire(now)).await;
                if !left.unwrap_or(false) {
                    return;
                }
            }
        });
    }
}

/// Gives a plan the cluster ID of a rehearsal's backup. Returns the cluster file that replaces the server's.
pub fn mark_as_rehearsal(plan: &mut BackupPlan) -> Bytes {
    plan.cluster_id = rehearsal::marked_id(&plan.cluster_id);
    let cluster_id = plan.cluster_id.clone();
    let bytes = ClusterFile { cluster_id, node: NodeId(plan.node), groups: plan.groups, bootstrapped: true }.encode();
    for file in plan.files.iter_mut().filter(|file| file.path == cluster_file::NAME) {
        file.bytes = bytes.len() as u64;
    }
    bytes.into()
}

/// The bytes of the backup's cluster file.
fn cluster_file_of(shared: &Shared, cluster_id: &str) -> Result<Bytes, BackupError> {
    let failed = |error| BackupError::Io { path: cluster_file::NAME.to_owned(), error };
    let own = ClusterFile::read(&*shared.disk, &shared.data).map_err(|error| failed(io::Error::other(error)))?;
    let own = own.ok_or_else(|| failed(io::ErrorKind::NotFound.into()))?;
    Ok(ClusterFile { cluster_id: cluster_id.to_owned(), ..own }.encode().into())
}
