//! Recovery from a lost majority: makes one stopped member a single node, with the furthest replica of each partition.
//!
//! The other survivors' replicas are copied, never changed. The member file is removed last, so an interrupted recovery
//! can be repeated.

use crate::api::config::Config;
use crate::data_dir::cluster_file::ClusterFile;
use crate::data_dir::member::{self, Member};
use crate::data_dir::restore_marker::{self, Mark};
use crate::open::{OpenError, log_options, settle_stores};
use crate::runtime::meta::Meta;
use crate::runtime::replay::{Opener, Replay};
use crate::runtime::stores::{Stores, is_marker};
use crate::services::control::ControlState;
use crate::shard::{Recovery, open_group, replay};
use highwater_base::Random;
use highwater_cluster::ReplicaId;
use highwater_consensus::Base;
use highwater_disk::{Disk, File, OpenMode};
use highwater_wal::{Log, Recovered, Rollback};
use serde::Serialize;
use std::any::Any;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Where a partition comes from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "source", rename_all = "snake_case")]
pub enum Source {
    /// The furthest replica among the survivors.
    Replica {
        /// Its node.
        node: u64,
        /// Its last entry.
        index: u64,
    },
    /// No survivor has a usable replica. It starts empty.
    Empty,
    /// No other survivor has a usable replica, and this one's is corrupt. It is kept and rejects requests.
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
}

/// A recovery that has not changed any replica yet. Holds the survivors' locks.
pub struct Plan {
    /// The first becomes the single node.
    survivors: Vec<Survivor>,
    choices: Vec<(u32, Choice)>,
}

struct Survivor {
    data: PathBuf,
    cluster: ClusterFile,
    member: Member,
    opener: Opener,
    recovered: Recovered,
    /// The term and index of each replica's last entry, or why it is unusable.
    replicas: BTreeMap<u32, Result<(u64, u64), String>>,
    /// The partitions of the spools that its control replica knows.
    spools: Vec<u32>,
    _held: (Log, Arc<dyn File>),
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
            crate::offload::check_none_away(&**disk, data)?;
        }
        let rollback = if Mark::read(&**disk, data)?.is_some() { Rollback::Accept } else { Rollback::Reject };
        let (options, anchor, groups) = (log_options(config, random), data.join("wal.anchor"), cluster.groups);
        let open_log = || Log::open_anchored(Arc::clone(disk), &data.join("wal"), options.clone(), &anchor, rollback);
        let stores = Stores { disk: Arc::clone(disk), root: data.join("store"), groups };
        settle_stores(&stores, &mut open_log()?.0, false).map_err(failed)?;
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
        };
        let opener = recovery.opener(&log.reader());
        let numbers = Vec::from_iter(stores.list().map_err(failed)?.into_iter().map(|(number, _)| number));
        let open = |number: &u32| (stores.owner(*number), open_group(&recovery, &opener, *number, true));
        let mut replays = numbers.iter().map(open).collect();
        replay(&recovered, &mut replays);
        let (mut replicas, mut spools) = (BTreeMap::new(), Vec::new());
        for number in numbers {
            let Some(found) = replays.remove(&stores.owner(number)).and_then(Result::transpose) else { continue };
            let end = found.and_then(|Replay { machine, log, begun, .. }| {
                if let Some(control) = (&*machine as &dyn Any).downcast_ref::<ControlState>() {
                    spools.extend(control.topology.spools.active().map(|(spool, _)| groups + spool));
                }
                let end = (log.term(log.last()).unwrap_or(log.base().term), log.last());
                begun.then_some(end).ok_or_else(|| "its checkpoint is missing".to_owned())
            });
            replicas.insert(number, end);
        }
        Ok(Self { data: data.to_owned(), cluster, member, opener, recovered, replicas, spools, _held: (log, lock) })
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
            let (node, member) = (ClusterFile::read(&**disk, data)?.map(|file| file.node), Member::read(&**disk, data));
            if let (Some(first), Ok(Some(member))) = (survivors.first(), member)
                && first.member.secret != member.secret
            {
                return reject("belongs to another cluster");
            }
            if survivors.iter().any(|other| Some(other.cluster.node) == node) {
                return reject("repeats a node. Give one directory per survivor");
            }
            survivors.push(Survivor::open(config, disk, data, random)?);
        }
        let furthest = |number| {
            // In reverse, so that a tie needs no copy.
            let ends = survivors.iter().rev().filter_map(|one| Some((one, one.replicas.get(&number)?.clone().ok()?)));
            ends.max_by_key(|(_, end)| *end)
        };
        let (own, groups) = (&survivors[0], survivors[0].cluster.groups);
        let (control, _) = furthest(groups).ok_or_else(|| {
            OpenError::Settings(
                "no survivor has an intact control group, which holds the keys. Restore a backup".into(),
            )
        })?;
        let choose = |number| {
            let source = match (furthest(number), own.replicas.get(&number)) {
                (Some((survivor, (_, index))), _) => Source::Replica { node: survivor.cluster.node.0, index },
                (None, Some(Err(reason))) => Source::Corrupt { reason: reason.clone() },
                (None, _) => Source::Empty,
            };
            (number, Choice { name: own.opener.stores.owner(number).to_string(), source })
        };
        let choices = (0..=groups).chain(control.spools.iter().copied()).map(choose).collect();
        Ok(Self { survivors, choices })
    }

    /// What happens to each partition.
    pub fn choices(&self) -> impl Iterator<Item = &Choice> {
        self.choices.iter().map(|(_, choice)| choice)
    }

    /// The node that ran the PDS, unless it is the one being recovered.
    #[must_use]
    pub fn pds_elsewhere(&self) -> Option<u64> {
        let own = &self.survivors[0];
        Some(own.member.pds_node).filter(|node| *node != own.cluster.node.0)
    }

    /// Recovers. `progress` gets the bytes copied and the total, for one partition after the other.
    /// # Errors
    /// The disk's. The directory is then still a member's, and does not vote.
    pub fn execute(self, random: &mut dyn Random, progress: &mut dyn FnMut(u64, u64)) -> io::Result<()> {
        let own = &self.survivors[0];
        let (stores, node) = (&own.opener.stores, own.cluster.node);
        let (disk, newest) = (&*stores.disk, stores.list()?.iter().map(|(_, generation)| *generation).max());
        restore_marker::write_mark(disk, &own.data, random)?;
        restore_marker::take_place(disk, &own.data)?;
        for (number, Choice { source, .. }) in &self.choices {
            let path = stores.path(*number, newest.unwrap_or(0) + 1);
            let chosen =
                |other: &&Survivor| matches!(source, Source::Replica { node, .. } if *node == other.cluster.node.0);
            if let Some(other) = self.survivors[1..].iter().find(chosen) {
                copy_store(
                    disk,
                    &other.opener.stores.current(*number)?.ok_or(io::ErrorKind::NotFound)?,
                    &path,
                    progress,
                )?;
                let opened = other.opener.open(*number, path.clone(), None, false);
                let mut replays = [(stores.owner(*number), opened.map(Some))].into();
                replay(&other.recovered, &mut replays);
                for replica in replays.into_values().filter_map(Result::transpose) {
                    replica
                        .and_then(|mut replica| replica.detach(node, &other.opener.log))
                        .map_err(io::Error::other)?;
                }
            } else if *source == Source::Empty {
                let empty = Meta::new(Base::bootstrap(node), ReplicaId(node.0));
                own.opener.open(*number, path.clone(), Some(empty), false).map_err(io::Error::other)?;
            } else {
                continue;
            }
            stores.stage(&path)?;
        }
        if self.pds_elsewhere().is_some() {
            member::mark_pds_lost(disk, &own.data)?;
        }
        disk.remove(&own.data.join(member::NAME))?;
        disk.sync_directory(&own.data)
    }
}

fn copy_store(disk: &dyn Disk, from: &Path, to: &Path, progress: &mut dyn FnMut(u64, u64)) -> io::Result<()> {
    const CHUNK_BYTES: u64 = 2 << 20;
    let names = Vec::from_iter(disk.list(from)?.into_iter().filter(|name| !is_marker(name)));
    let open = |name| disk.open(&from.join(name), OpenMode::Read);
    let (mut copied, total) = (0, names.iter().map(|name| open(name)?.length()).sum::<io::Result<u64>>()?);
    disk.create_directory(to)?;
    for name in &names {
        let (source, target) = (open(name)?, disk.open(&to.join(name), OpenMode::CreateNew)?);
        let length = source.length()?;
        for offset in (0..length).step_by(CHUNK_BYTES as usize) {
            let mut chunk = vec![0; CHUNK_BYTES.min(length - offset) as usize];
            source.read_exact_at(&mut chunk, offset)?;
            target.write_at(&chunk, offset)?;
            copied += chunk.len() as u64;
            progress(copied, total);
        }
        target.sync_all()?;
    }
    disk.sync_directory(to)
}
