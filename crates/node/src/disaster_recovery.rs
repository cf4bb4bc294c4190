//! Recovers from the loss of a majority by turning one stopped member into a single node.
//!
//! For each partition (a stream group, the control group, a spool or the PDS), it takes the intact replica with the
//! most recent log among the *survivors*: the data directories that remain.
//!
//! The other survivors' replicas are copied, never changed. The member file is removed last, so an interrupted recovery
//! can be repeated.

use crate::api::config::Config;
use crate::data_dir::cluster_file::ClusterFile;
use crate::data_dir::member::{self, Member};
use crate::data_dir::restore_marker::{self, Mark};
use crate::data_dir::rotation;
use crate::open::{OpenError, finish_snapshot_installs, log_options};
use crate::runtime::error::PartitionError;
use crate::runtime::meta::Meta;
use crate::runtime::replay::{Opener, Replay};
use crate::runtime::stores::{DIVERGENT, Stores, divergent_name};
use crate::services::control::ControlState;
use crate::services::pds::machine::PdsState;
use crate::services::streams::StreamState;
use crate::shard::{Recovery, open_group, replay};
use highwater_base::planted::{Bug, active};
use highwater_base::{NodeId, Random};
use highwater_cluster::history::History;
use highwater_cluster::spool::Spools;
use highwater_cluster::{Change, Lineage, PartitionId, ReplicaId, SpoolChange};
use highwater_consensus::Base;
use highwater_disk::{Disk, File};
use highwater_queue::{Handled, Machine, Request, Response};
use highwater_store::ScrubCursor;
use highwater_wal::{Log, LogReader, Recovered, Rollback};
use serde::Serialize;
use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Where a partition comes from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "source", rename_all = "snake_case")]
pub enum Source {
    /// The intact replica with the most recent log among the survivors.
    Replica {
        /// Its node.
        node: u64,
        /// Its last entry.
        index: u64,
    },
    /// No survivor has a usable replica. It starts empty.
    Empty,
    /// No survivor has an intact replica. The best one is kept, and rejects requests for what is corrupt.
    Corrupt {
        /// What is wrong with it.
        reason: String,
    },
}

/// What a recovery does with one partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Choice {
    /// The partition's name in `store/`.
    pub name: String,
    /// Where it comes from.
    #[serde(flatten)]
    pub source: Source,
    /// Replicas that are not used although they may hold more.
    pub skipped: Vec<Skipped>,
}

/// A replica that may hold writes which the recovered node lacks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Skipped {
    /// Its node.
    pub node: u64,
    /// Why it is not used.
    pub reason: String,
    /// Where it is kept, relative to the recovered data directory.
    pub kept: String,
}

/// A queue that a recovered spool holds, and that the recovered control group did not list there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Relisted {
    /// Its account; empty if it has none.
    pub account: String,
    /// Its name.
    pub queue: String,
    /// The name of its spool.
    pub spool: String,
    #[serde(skip)]
    change: SpoolChange,
}

/// A recovery that has not changed any replica yet. Holds the survivors' locks.
pub struct Plan {
    /// The first becomes the single node.
    survivors: Vec<Survivor>,
    steps: Vec<Step>,
    relisted: Vec<Relisted>,
}

struct Step {
    number: u32,
    choice: Choice,
    /// The survivor whose replica is used.
    from: Option<usize>,
    /// The survivors whose replicas are in `choice.skipped`.
    kept: Vec<usize>,
    /// Whether the recovered control group lists the partition.
    listed: bool,
}

/// A replica that opens.
struct Replica {
    /// The term and index of its last entry.
    end: (u64, u64),
    /// Checksums of its committed entries.
    history: History,
    /// The first corruption in its files.
    fault: Option<String>,
    /// Whether it is of a stream group, and has no stream and no unapplied entry that could create one.
    is_empty: bool,
    /// For a spool: the stored bytes of each queue, after its whole log.
    queues: BTreeMap<String, u64>,
}

struct Survivor {
    data: PathBuf,
    cluster: ClusterFile,
    member: Member,
    opener: Opener,
    recovered: Recovered,
    /// Each replica, or why it does not open.
    replicas: BTreeMap<u32, Result<Replica, PartitionError>>,
    /// The spools that its control replica knows.
    spools: Spools,
    /// The lineage of the PDS that its control replica knows, and that of its own PDS replica.
    cluster_lineage: Lineage,
    own_lineage: Lineage,
    /// Whether that control replica shows that the cluster has never had a PDS.
    never_had_pds: bool,
    _log_and_lock: (Log, Arc<dyn File>),
}

impl Survivor {
    fn open(config: &Config, disk: &Arc<dyn Disk>, data: &Path, random: &mut dyn Random) -> Result<Self, OpenError> {
        let failed = |error| OpenError::Io { path: data.to_owned(), error };
        let (cluster, lock) = restore_marker::stopped(&**disk, data)?;
        let member = Member::read(&**disk, data).map_err(failed)?.ok_or_else(|| {
            OpenError::Settings(format!("{} is a single node's directory and needs no recovery", data.display()))
        })?;
        if !Log::exists(disk, &data.join("wal")).map_err(failed)? {
            return Err(OpenError::LogMissing(data.to_owned()));
        }
        if config.cold.is_none() {
            crate::offload::check_nothing_offloaded(&**disk, data)?;
        }
        let rollback = if Mark::read(&**disk, data)?.is_some() { Rollback::Accept } else { Rollback::Reject };
        let options = log_options(config, random);
        let anchor = data.join("wal.anchor");
        let groups = cluster.groups;
        let open_log = || Log::open_anchored(Arc::clone(disk), &data.join("wal"), options.clone(), &anchor, rollback);
        let stores = Stores { disk: Arc::clone(disk), root: data.join("store"), groups };
        finish_snapshot_installs(&stores, &mut open_log()?.0, false).map_err(failed)?;
        let (log, recovered) = open_log()?;
        let cold = config.cold.as_ref().map(|cold| cold.store.clone());
        let recovery = Recovery {
            disk: Arc::clone(disk),
            directory: &stores.root,
            node: cluster.node,
            groups,
            recovered: &recovered,
            first_start: false,
            store: highwater_store::Options { cold, ..config.store.clone() },
            // A replica that must not vote still holds data.
            mark: Some(Mark { nonce: 0 }),
            hot_metadata_bytes: config.hot_metadata_bytes,
            offloading: None,
        };
        let opener = recovery.opener(&log.reader());
        let numbers = Vec::from_iter(stores.list().map_err(failed)?.into_iter().map(|(number, _)| number));
        let open = |number: &u32| (stores.owner(*number), open_group(&recovery, &opener, *number, true));
        let mut replays: BTreeMap<_, _> = numbers.iter().map(open).collect();
        replay(&recovered, &mut replays);
        let mut replicas = BTreeMap::new();
        let mut spools = Spools::default();
        let mut cluster_lineage = Lineage::NONE;
        let mut own_lineage = Lineage::NONE;
        let mut never_had_pds = false;
        for number in numbers {
            let Some(found) = replays.remove(&stores.owner(number)).and_then(Result::transpose) else { continue };
            let replica = found.and_then(|mut replay| {
                let mut replica = Replica::check(&replay, &opener.log)?;
                // The recovery applies the whole log. The stored commit index usually lags behind the latest spools.
                if stores.id(number) == PartitionId::Control && !active(Bug::RecoverOmitsSpools) {
                    replay.apply_all()?;
                }
                if stores.id(number).is_spool() {
                    replay.apply_all()?;
                    replica.queues = queue_sizes(&mut replay);
                }
                if let Some(control) = (&*replay.machine as &dyn Any).downcast_ref::<ControlState>() {
                    spools = control.topology.spools.clone();
                    cluster_lineage = control.topology.pds;
                    never_had_pds = control.topology.never_had_pds();
                }
                if stores.id(number) == PartitionId::Pds {
                    replay.apply_all()?;
                }
                if let Some(pds) = (&*replay.machine as &dyn Any).downcast_ref::<PdsState>() {
                    own_lineage = pds.group.lineage;
                }
                Ok(replica)
            });
            replicas.insert(number, replica);
        }
        Ok(Self {
            data: data.to_owned(),
            cluster,
            member,
            opener,
            recovered,
            replicas,
            spools,
            cluster_lineage,
            own_lineage,
            never_had_pds,
            _log_and_lock: (log, lock),
        })
    }

    fn replica(&self, number: u32) -> Option<&Replica> {
        self.replicas.get(&number)?.as_ref().ok()
    }

    /// Copies a replica for the operator, in place of what an interrupted recovery left there.
    fn keep(&self, number: u32, path: &Path, progress: &mut dyn FnMut(u64, u64)) -> io::Result<()> {
        let disk = &*self.opener.stores.disk;
        if self.opener.stores.current(number)?.is_none() {
            return Ok(());
        }
        for name in disk.list(path).unwrap_or_default() {
            disk.remove(&path.join(name))?;
        }
        self.copy_to(number, path, self.cluster.node, &[], progress)
    }

    /// Copies a replica to `path` and, if it opens, applies its WAL records there as a single node's. A control
    /// replica also gets the `relisted` queues.
    fn copy_to(
        &self,
        number: u32,
        path: &Path,
        node: NodeId,
        relisted: &[Relisted],
        progress: &mut dyn FnMut(u64, u64),
    ) -> io::Result<()> {
        let stores = &self.opener.stores;
        stores.copy(&stores.current(number)?.ok_or(io::ErrorKind::NotFound)?, path, progress)?;
        if self.replica(number).is_none() {
            return Ok(());
        }
        let opened = self.opener.open(number, path.to_owned(), None, false);
        let mut replays = [(stores.owner(number), opened.map(Some))].into();
        replay(&self.recovered, &mut replays);
        for replica in replays.into_values().filter_map(Result::transpose) {
            let mut replica = replica.map_err(io::Error::other)?;
            replica.apply_all().map_err(io::Error::other)?;
            if let Some(control) = (&mut *replica.machine as &mut dyn Any).downcast_mut::<ControlState>() {
                let topology = Arc::make_mut(&mut control.topology);
                for Relisted { queue, change, .. } in relisted {
                    // A limit on queues must not stop a recovery.
                    if let Err(error) = topology.apply(Change::Spool(change.clone())) {
                        tracing::warn!(event = "queue_not_relisted", queue, %error, "cannot list a recovered queue");
                    }
                }
            }
            replica.detach(node, &self.opener.log).map_err(io::Error::other)?;
        }
        Ok(())
    }
}

impl Replica {
    /// Reads and verifies every block of a replica.
    fn check(replay: &Replay, wal: &LogReader) -> Result<Self, PartitionError> {
        let Replay { store, log, journal, begun, .. } = replay;
        if !begun {
            return Err(PartitionError::MissingCheckpoint);
        }
        let reader = store.reader(wal.clone());
        let mut faults = Vec::new();
        reader.scrub_index(&store.plan_index_scrub(), &mut |_| true, &mut faults);
        let mut cursor = Some(ScrubCursor::default());
        while let Some(from) = cursor.filter(|_| faults.is_empty()) {
            cursor = reader.scrub(&store.plan_scrub(from, 8 << 20), &mut |_| true, &mut faults).next;
        }
        let streams = (&*replay.machine as &dyn Any).downcast_ref::<StreamState>();
        let is_applied = log.last() == log.base().index;
        Ok(Self {
            is_empty: streams.is_some_and(|streams| streams.machine.streams() == 0) && is_applied,
            end: (log.term(log.last()).unwrap_or(log.base().term), log.last()),
            history: journal.history.clone(),
            fault: faults.first().map(|fault| format!("{}: {}", fault.path.display(), fault.what)),
            queues: BTreeMap::new(),
        })
    }
}

/// The stored bytes of each queue in a spool's replica.
fn queue_sizes(replay: &mut Replay) -> BTreeMap<String, u64> {
    let machine = (&mut *replay.machine as &mut dyn Any).downcast_mut::<Machine>();
    match machine.map(|machine| machine.request("", Request::List)) {
        Some(Ok(Handled::Respond(Response::Queues(queues)))) => {
            queues.into_iter().map(|queue| (queue.name, queue.bytes)).collect()
        }
        _ => BTreeMap::new(),
    }
}

/// Finds the queues whose creation or move is in a surviving spool, but reached only lost replicas of the control group.
fn find_unlisted(survivors: &[Survivor], spools: &Spools, groups: u32) -> Vec<Relisted> {
    let queues_in = |spool: u32| {
        best_replica(survivors, PartitionId::Spool(spool).number(groups)).map(|(_, replica)| &replica.queues)
    };
    let mut largest = BTreeMap::<(&str, &str), (u64, Relisted)>::new();
    for (number, spool) in spools.active() {
        for (queue, &bytes) in queues_in(number).into_iter().flatten() {
            let listed = spools.of_queue(&spool.account, queue);
            let is_reachable = listed.and_then(queues_in).is_some_and(|queues| queues.contains_key(queue));
            // An interrupted creation can leave an empty queue of the same name in another spool.
            let key = (spool.account.as_str(), queue.as_str());
            if is_reachable || largest.get(&key).is_some_and(|(other, _)| *other >= bytes) {
                continue;
            }
            let account = spool.account.clone();
            let change =
                SpoolChange::Bind { account: account.clone(), queue: queue.clone(), from: listed, to: Some(number) };
            largest.insert(key, (bytes, Relisted { account, queue: queue.clone(), spool: spool.name.clone(), change }));
        }
    }
    largest.into_values().map(|(_, relisted)| relisted).collect()
}

/// Whether two members share a secret. During a rotation, each accepts several.
fn same_cluster(disk: &dyn Disk, one: (&Path, &Member), other: (&Path, &Member)) -> bool {
    let accepts = |data, secret| rotation::load(disk, data).is_ok_and(|accepted| accepted.contains(secret));
    one.1.secret == other.1.secret || accepts(one.0, &other.1.secret) || accepts(other.0, &one.1.secret)
}

/// The survivor with the best replica of a partition: intact before corrupt, then the most recent log.
fn best_replica(survivors: &[Survivor], number: u32) -> Option<(usize, &Replica)> {
    // In reverse, so that the first survivor wins a tie and nothing needs copying.
    let replicas = survivors.iter().enumerate().rev().filter_map(|(at, one)| Some((at, one.replica(number)?)));
    replicas.max_by_key(|(_, replica)| (replica.fault.is_none(), replica.end))
}

impl Step {
    fn new(survivors: &[Survivor], number: u32, listed: bool) -> Self {
        let own = &survivors[0];
        let best = best_replica(survivors, number).filter(|_| listed);
        let owner = own.opener.stores.owner(number);
        let (source, from) = match (best, own.replicas.get(&number).filter(|_| listed)) {
            (Some((at, Replica { fault: Some(reason), .. })), _) => {
                (Source::Corrupt { reason: reason.clone() }, Some(at))
            }
            (Some((at, best)), _) => {
                (Source::Replica { node: survivors[at].cluster.node.0, index: best.end.1 }, Some(at))
            }
            (None, Some(Err(reason))) => (Source::Corrupt { reason: reason.to_string() }, Some(0)),
            (None, _) => (Source::Empty, None),
        };
        let mut skipped = Vec::new();
        let mut kept = Vec::new();
        for (at, survivor) in survivors.iter().enumerate().filter(|(at, _)| Some(*at) != from) {
            let reason = match (survivor.replicas.get(&number), best) {
                (None, _) => continue,
                (Some(Err(reason)), _) => reason.to_string(),
                (Some(Ok(replica)), None) if replica.end.1 == 1 => continue,
                (Some(Ok(_)), None) => "the recovered control group does not list this spool".to_owned(),
                (Some(Ok(replica)), Some((_, best))) => match &replica.fault {
                    Some(fault) if replica.end > best.end || best.fault.is_some() => fault.clone(),
                    _ if replica.is_empty => continue,
                    _ if best.history.contradicts(&replica.history.summary()) => "its history differs".to_owned(),
                    _ => continue,
                },
            };
            let node = survivor.cluster.node.0;
            let (term, index) = survivor.replica(number).map_or((0, 0), |replica| replica.end);
            let name = divergent_name(owner, term, index);
            skipped.push(Skipped { node, reason, kept: format!("{DIVERGENT}/{name}-node-{node}") });
            kept.push(at);
        }
        Self { number, choice: Choice { name: owner.to_string(), source, skipped }, from, kept, listed }
    }
}

impl Plan {
    /// Compares the replicas in `config.data` with those in the directories of `others`.
    /// # Errors
    /// If a directory is in use, unreadable or not of this cluster, or if no survivor has the control group.
    pub fn new(
        config: &Config,
        others: &[PathBuf],
        disk: &Arc<dyn Disk>,
        random: &mut dyn Random,
    ) -> Result<Self, OpenError> {
        let mut survivors: Vec<Survivor> = Vec::new();
        for data in [&config.data].into_iter().chain(others) {
            let reject = |why| Err(OpenError::Settings(format!("{} {why}", data.display())));
            let node = ClusterFile::read(&**disk, data)?.map(|file| file.node);
            let member = Member::read(&**disk, data);
            if let (Some(first), Ok(Some(member))) = (survivors.first(), member)
                && !same_cluster(&**disk, (&first.data, &first.member), (data, &member))
            {
                return reject("belongs to another cluster");
            }
            if survivors.iter().any(|other| Some(other.cluster.node) == node) {
                return reject("repeats a node. Give one directory per survivor");
            }
            survivors.push(Survivor::open(config, disk, data, random)?);
        }
        let groups = survivors[0].cluster.groups;
        let (control, _) = best_replica(&survivors, PartitionId::Control.number(groups)).ok_or_else(|| {
            OpenError::Settings(
                "no survivor has an intact control group, which holds the keys. Restore a backup".into(),
            )
        })?;
        let pds = PartitionId::Pds.number(groups);
        let lineage = survivors[control].cluster_lineage;
        for survivor in survivors.iter_mut().filter(|one| lineage != Lineage::NONE && one.own_lineage != lineage) {
            if let Some(replica @ Ok(_)) = survivor.replicas.get_mut(&pds) {
                *replica = Err(PartitionError::OlderLineage);
            }
        }
        let has_pds = best_replica(&survivors, pds).is_some();
        let spools = &survivors[control].spools;
        let listed = PartitionId::permanent(groups).chain(spools.active().map(|(spool, _)| PartitionId::Spool(spool)));
        let listed = BTreeSet::from_iter(listed.chain(has_pds.then_some(PartitionId::Pds)).map(|id| id.number(groups)));
        let deleted = |spool: u32| spool <= spools.last_number && !spools.by_number.contains_key(&spool);
        let held = survivors.iter().flat_map(|one| one.replicas.keys().copied());
        let unlisted = held
            .filter(|number| PartitionId::from_number(*number, groups).as_spool().is_some_and(|spool| !deleted(spool)));
        let numbers =
            BTreeSet::from_iter(listed.iter().copied().chain(unlisted.filter(|_| !active(Bug::RecoverOmitsSpools))));
        let steps = numbers.into_iter().map(|number| Step::new(&survivors, number, listed.contains(&number))).collect();
        let relisted = find_unlisted(&survivors, spools, groups);
        Ok(Self { survivors, steps, relisted })
    }

    /// The queues that the recovery lists again.
    #[must_use]
    pub fn relisted(&self) -> &[Relisted] {
        &self.relisted
    }

    /// What happens to each partition.
    pub fn choices(&self) -> impl Iterator<Item = &Choice> {
        self.steps.iter().map(|step| &step.choice)
    }

    /// The node that created the PDS, if there may have been one, no survivor has a replica, and that node is not the
    /// one being recovered.
    #[must_use]
    pub fn pds_elsewhere(&self) -> Option<u64> {
        let own = &self.survivors[0];
        let has_replica = self.steps.iter().any(|step| own.opener.stores.id(step.number) == PartitionId::Pds);
        let was_replicated = self.survivors.iter().any(|one| one.cluster_lineage != Lineage::NONE);
        let never_existed = !was_replicated && self.survivors.iter().any(|one| one.never_had_pds);
        let was_on_lost_node = was_replicated || own.member.pds_node != own.cluster.node.0;
        (!has_replica && !never_existed && was_on_lost_node).then_some(own.member.pds_node)
    }

    /// Recovers. `progress` gets the bytes copied and the total, for one partition after the other.
    /// # Errors
    /// The disk's. The directory is then still a member's, and does not vote.
    pub fn execute(self, random: &mut dyn Random, progress: &mut dyn FnMut(u64, u64)) -> io::Result<()> {
        let own = &self.survivors[0];
        let stores = &own.opener.stores;
        let node = own.cluster.node;
        let disk = &*stores.disk;
        let newest = stores.list()?.iter().map(|(_, generation)| *generation).max();
        restore_marker::write_mark(disk, &own.data, random)?;
        restore_marker::renew_identity(disk, &own.data)?;
        for Step { number, choice, from, kept, listed } in &self.steps {
            for (skipped, at) in choice.skipped.iter().zip(kept) {
                self.survivors[*at].keep(*number, &own.data.join(&skipped.kept), progress)?;
            }
            let path = stores.path(*number, newest.unwrap_or(0) + 1);
            let relists = stores.id(*number) == PartitionId::Control && !self.relisted.is_empty();
            match from {
                Some(0) if !relists => continue,
                Some(at) => self.survivors[*at].copy_to(*number, &path, node, &self.relisted, progress)?,
                // An unlisted spool's number is given out again, and must not find old data.
                None if *listed || own.replicas.contains_key(number) => {
                    let empty = Meta::new(Base::bootstrap(node), ReplicaId(node.0));
                    own.opener.open(*number, path.clone(), Some(empty), false).map_err(io::Error::other)?;
                }
                None => continue,
            }
            stores.mark_complete(&path)?;
        }
        if self.pds_elsewhere().is_some() {
            member::mark_pds_lost(disk, &own.data)?;
        }
        disk.remove(&own.data.join(member::NAME))?;
        rotation::store(disk, &own.data, &[])?;
        disk.sync_directory(&own.data)
    }
}
