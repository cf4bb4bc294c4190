//! Background jobs that load, fetch, install and remove replicas, so that this disk work does not block the shard's
//! event loop.
//!
//! Before a job replaces or removes a replica that may hold writes which exist nowhere else, it saves a copy for the
//! operator (see `Keep`).

pub use super::fetch::Export;

use super::fetch::{self, Transfer};
use super::meta::Meta;
use super::replay::{Opener, Replay};
use super::stores::divergent_name;
use super::unloaded::UnloadedSpool;
use crate::data_dir::pds_run;
use highwater_base::{GroupId, NodeId, OwnerId};
use highwater_cluster::{Lineage, PartitionId, ReplicaId, Spool};
use highwater_consensus::{Base, ConfState, HardState};
use highwater_store::Pin;
use std::io;
use std::sync::Arc;

/// Opens a fresh checkpoint of a partition on a node.
pub type OpenExport<'a> = &'a mut dyn FnMut(u64, GroupId) -> io::Result<Box<dyn Export>>;

#[derive(Debug, Clone)]
pub(crate) enum Task {
    /// Load a spool that this node had at its start.
    Load(Arc<UnloadedSpool>),
    /// Copy a node's checkpoint into a new directory.
    Fetch {
        from: u64,
        generation: u64,
    },
    /// Make that directory the partition's.
    Install {
        generation: u64,
        meta: Box<Meta>,
        keep: Keep,
    },
    /// Make the store in the PDS directory, or an empty one, the only replica of a new group.
    Adopt {
        replica: ReplicaId,
        lineage: Lineage,
        run: u64,
    },
    /// Delete a fetched directory that is not needed after all.
    Discard,
    Retire {
        keep: Keep,
    },
    Remove {
        keep: Keep,
    },
}

/// What is copied before a replica is replaced or removed. It goes into `divergent/`, unless it is of the PDS.
#[derive(Debug, Clone)]
pub(crate) enum Keep {
    Nothing,
    /// This checkpoint, under this name.
    Checkpoint(Arc<Pin>, String),
    /// The closed store of this spool, if it may hold writes that an election discarded.
    IfDropped(Box<Spool>),
    /// The closed store of the PDS, if a restore has replaced its lineage.
    IfReplaced {
        current: Lineage,
        /// Reads the lineage from the machine's bytes in a checkpoint.
        lineage_of: fn(&[u8]) -> Option<Lineage>,
    },
}

pub(crate) enum Outcome {
    Fetched(Box<Meta>),
    Installed(Box<Replay>),
    Done,
}

/// Disk work for one partition. A partition has one job at a time.
pub struct Job {
    pub(crate) opener: Arc<Opener>,
    pub(crate) number: u32,
    pub(crate) task: Task,
}

/// The result of a [`Job`].
pub struct JobDone {
    pub(crate) number: u32,
    pub(crate) result: io::Result<Outcome>,
}

impl std::fmt::Debug for JobDone {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JobDone").field("number", &self.number).finish_non_exhaustive()
    }
}

impl Job {
    /// Does the work. `forget` durably drops an owner's WAL frames, and says whether it could.
    pub fn run(self, export: OpenExport<'_>, forget: &mut dyn FnMut(OwnerId) -> bool) -> Box<JobDone> {
        Box::new(JobDone { number: self.number, result: self.perform(export, forget) })
    }

    fn perform(&self, export: OpenExport<'_>, forget: &mut dyn FnMut(OwnerId) -> bool) -> io::Result<Outcome> {
        let stores = &self.opener.stores;
        let number = self.number;
        let mut forget =
            || forget(stores.owner(number)).then_some(()).ok_or_else(|| io::Error::other("cannot write the WAL state"));
        let remove_stale_generations = || stores.remove_others(number, stores.current(number)?.as_deref());
        match &self.task {
            Task::Load(spool) => {
                let replay = spool.load(&self.opener).map_err(io::Error::other)?;
                return Ok(Outcome::Installed(Box::new(replay)));
            }
            Task::Fetch { from, generation } => {
                let fetched = fetch::fetch(&self.opener, number, *generation, &mut || export(*from, GroupId(number)));
                if fetched.is_err() {
                    drop(remove_stale_generations());
                }
                return fetched.map(|meta| Outcome::Fetched(Box::new(meta)));
            }
            Task::Install { generation, meta, keep } => {
                self.keep(keep)?;
                self.keep_foreign_pds(*generation)?;
                let path = stores.path(number, *generation);
                let replay =
                    self.opener.open(number, path.clone(), Some(Meta::clone(meta)), true).map_err(io::Error::other)?;
                stores.mark_complete(&path)?;
                forget()?;
                stores.activate(&path)?;
                // If this fails, the next start deletes the old directories.
                drop(remove_stale_generations());
                return Ok(Outcome::Installed(Box::new(replay)));
            }
            Task::Adopt { replica, lineage, run } => {
                // Drop the WAL frames first, because they may belong to another store.
                forget()?;
                return self.adopt(*replica, *lineage, *run).map(|replay| Outcome::Installed(Box::new(replay)));
            }
            Task::Discard => remove_stale_generations()?,
            Task::Retire { keep } => {
                self.keep(keep)?;
                stores.retire(number)?;
            }
            Task::Remove { keep } => {
                self.keep(keep)?;
                self.keep_foreign_pds(0)?;
                remove_stale_generations()?;
                stores.retire(number)?;
                forget()?;
                stores.remove_others(number, None)?;
            }
        }
        Ok(Outcome::Done)
    }

    fn adopt(&self, replica: ReplicaId, lineage: Lineage, run: u64) -> io::Result<Replay> {
        let stores = &self.opener.stores;
        let path = stores.current(self.number)?.unwrap_or_else(|| stores.path(self.number, 0));
        highwater_disk::create_directory_durably(&*stores.disk, &path)?;
        let stored = self.opener.pds_meta(&path).map_err(io::Error::other)?;
        let (index, term) = (stored.base.index.max(1), stored.base.term);
        let hard_state = HardState { term, vote: 0, commit: index };
        let base = Base { index, term, hard_state, conf_state: ConfState::lone(NodeId(replica.0)) };
        let meta = Meta { machine: stored.machine, ..Meta::new(base, replica) };
        let mut replay = self.opener.open(self.number, path.clone(), Some(meta), false).map_err(io::Error::other)?;
        replay.machine.adopt(lineage);
        replay.write_checkpoint(&self.opener.log).map_err(io::Error::other)?;
        pds_run::renew(&*stores.disk, &path, stores.home(), run)?;
        if stores.is_retired(&path)? {
            stores.reinstate(&path)?;
        }
        Ok(replay)
    }

    /// Saves a store that an operator put into the PDS directory, before the cluster's PDS replaces it.
    fn keep_foreign_pds(&self, generation: u64) -> io::Result<()> {
        let stores = &self.opener.stores;
        if stores.id(self.number) != PartitionId::Pds {
            return Ok(());
        }
        let Some(path) = stores.current(self.number)? else { return Ok(()) };
        if stores.is_own_pds(&path).unwrap_or(false) {
            return Ok(());
        }
        let kept = stores.pds_directory().join(format!("replaced-{generation}"));
        tracing::warn!(event = "pds_store_replaced", kept = %kept.display(), "the PDS directory held data that is not the cluster's PDS");
        stores.copy(&path, &kept, &mut |_, _| {})
    }

    fn keep(&self, keep: &Keep) -> io::Result<()> {
        match keep {
            Keep::Nothing => Ok(()),
            Keep::Checkpoint(pin, name) => self.keep_checkpoint(pin, name),
            Keep::IfDropped(spool) => self.keep_if_dropped(spool),
            Keep::IfReplaced { current, lineage_of } => self.keep_if_replaced(*current, *lineage_of),
        }
    }

    /// Keeps this node's replica from before a restore of the PDS, which may be newer than the backup.
    fn keep_if_replaced(&self, current: Lineage, lineage_of: fn(&[u8]) -> Option<Lineage>) -> io::Result<()> {
        let stores = &self.opener.stores;
        let Some(path) = stores.current(self.number)? else { return Ok(()) };
        // `keep_foreign_pds` keeps the others.
        if !stores.is_own_pds(&path).unwrap_or(false) {
            return Ok(());
        }
        let stored = self.opener.pds_meta(&path).ok().and_then(|meta| lineage_of(&meta.machine));
        let Some(lineage) = stored.filter(|lineage| *lineage != current) else { return Ok(()) };
        // Generations start again once a node has no replica, so they could name an earlier copy.
        let kept = stores.pds_directory().join(format!("replaced-{}", lineage.wire_number()));
        stores.copy(&path, &kept, &mut |_, _| {})?;
        tracing::warn!(
            event = "pds_store_replaced",
            kept = %kept.display(),
            "kept this node's replica from before the restore of the PDS; delete it once you have checked the restore"
        );
        Ok(())
    }

    fn keep_checkpoint(&self, pin: &Pin, name: &str) -> io::Result<()> {
        let stores = &self.opener.stores;
        let path = stores.divergent(name);
        highwater_disk::create_directory_durably(&*stores.disk, &path)?;
        Transfer::new(&self.opener, self.number, &path, None)?.copy(pin)?;
        stores.disk.sync_directory(&path)
    }

    fn keep_if_dropped(&self, spool: &Spool) -> io::Result<()> {
        let stores = &self.opener.stores;
        let owner = self.opener.stores.owner(self.number);
        let Some(path) = stores.current(self.number)? else { return Ok(()) };
        let index = highwater_store::verify(Arc::clone(&stores.disk), &path, owner, &mut |_| false).ok();
        let base = index.and_then(|index| Meta::decode(index.meta).ok()).map(|meta| meta.base);
        let end = base.as_ref().map(|base| (base.term, base.index));
        let lost_commits = base.is_some_and(|base| spool.dropped_committed(base.term, base.hard_state.commit));
        // Files that cannot be read may hold anything.
        let (epoch, lsn) = end.unwrap_or((0, u64::MAX));
        let restarts_empty = spool.rewound && spool.copies.is_empty();
        let has_lost_writes = lsn > 1 && (restarts_empty || lost_commits || spool.may_have_dropped(epoch, lsn));
        // A replica stores its whole log before it is retired. Any other was closed by a fault, and its log may go on.
        let is_whole = end.is_some() && stores.is_retired(&path)?;
        let may_have_had_more = !is_whole && spool.may_have_dropped(epoch, u64::MAX);
        if !has_lost_writes && !may_have_had_more {
            return Ok(());
        }
        let name = divergent_name(owner, epoch, end.map_or(0, |(_, lsn)| lsn));
        stores.copy(&path, &stores.divergent(&name), &mut |_, _| {})?;
        let message = if is_whole {
            "this copy has writes that its spool lost; they are kept"
        } else {
            "this copy is corrupt and may have had writes that its spool lost; those before the corruption are kept"
        };
        tracing::warn!(event = "divergent_tail", spool = spool.name, "{message} in divergent/{name}");
        Ok(())
    }
}
