//! Decides which replicas this node loads, fetches, installs and removes.
//!
//! A replica that only lags keeps its ID and its vote. One that is new, corrupt or rolled back gets a new ID, which the
//! leader adds as a learner. Old files are deleted only after a verified snapshot has replaced them.

use super::{Job, JobDone, Now, Output, Partition, ShardCore, Slot, Token};
use crate::api::{GroupState, Retirement, Unavailable};
use crate::runtime::job::{Keep, Outcome, Task};
use crate::runtime::meta::Meta;
use crate::runtime::replay::Replay;
use crate::services::pds::machine::PdsState;
use highwater_base::random::SplitMix;
use highwater_base::{Backoff, GroupId, NodeId, Random as _};
use highwater_cluster::{Lineage, PartitionId, ReplicaId};
use highwater_consensus::{Base, HardState};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Spools loaded and snapshots fetched at a time. That leaves a thread for the short jobs.
const LONG_JOBS_MAX: usize = 2;

/// Milliseconds for which corruption is reported before a rebuild, so that two corrupt replicas take turns.
const CORRUPT_MS_MIN: u64 = 2_000;

/// The first and the longest pause before a task is repeated.
const PAUSE_MS: Backoff = Backoff { min: 500, max: 30_000 };

pub(super) struct Rebuilds {
    /// Each partition's next task, which waits until nothing uses its old files.
    queued: BTreeMap<u32, Task>,
    running: BTreeMap<u32, Task>,
    backoff: BTreeMap<u32, Pause>,
    generation: u64,
    random: SplitMix,
}

/// The pause after a failed task.
struct Pause {
    until: u64,
    pause_ms: u64,
}

impl Rebuilds {
    pub fn new(generation: u64, seed: u64) -> Self {
        Self {
            queued: BTreeMap::new(),
            running: BTreeMap::new(),
            backoff: BTreeMap::new(),
            generation,
            random: SplitMix::new(seed),
        }
    }

    pub fn is_busy_with(&self, number: u32) -> bool {
        self.queued.contains_key(&number) || self.running.contains_key(&number)
    }

    fn may_begin_long_job(&self) -> bool {
        self.running.values().filter(|task| matches!(task, Task::Load(_) | Task::Fetch { .. })).count() < LONG_JOBS_MAX
    }

    fn pause(&mut self, number: u32, pause_ms: u64, now: Now) {
        self.backoff.insert(number, Pause { until: now.monotonic + pause_ms, pause_ms });
    }
}

/// Logs that these groups did not open, and what follows from it.
pub(super) fn log_damaged(groups: &str, reason: &str, is_member: bool) {
    let next =
        if is_member { "are rebuilt from other nodes" } else { "reject requests. See docs/operations/corruption.md" };
    tracing::error!(event = "group_damaged", group = %groups, reason, "these groups failed recovery checks and {next}");
}

impl<T: Token> ShardCore<T> {
    /// Permanently takes a rolled-back replica (one with less data than it acknowledged earlier) out of its group.
    pub(super) fn retire(&mut self, number: u32, out: &mut Vec<Output<T>>) {
        if self.running(number).is_some_and(|partition| partition.leaving.is_some()) {
            return;
        }
        if self.rebuilds.queued.is_empty() {
            tracing::error!(
                event = "replica_rolled_back",
                "this node has less data than it confirmed earlier: its disk was restored or cloned. The affected replicas are rebuilt from other nodes"
            );
        }
        if self.id_of(number).is_spool() {
            // It may turn out to be the spool's last replica.
            self.begin_leaving(number, Retirement::RolledBack, None);
        } else {
            self.close_for(number, Task::Retire { keep: Keep::Nothing }, Some(Retirement::RolledBack), out);
        }
    }

    /// Why this node's replica of a partition is retired, if it is.
    #[must_use]
    pub fn retirement(&self, number: u32) -> Option<Retirement> {
        if let Some(Slot::Down(_, retirement)) = self.slots.get(&number) { *retirement } else { None }
    }

    pub(super) fn close_for(
        &mut self,
        number: u32,
        task: Task,
        retirement: Option<Retirement>,
        out: &mut Vec<Output<T>>,
    ) {
        self.abandon(number, &Unavailable::NoLeader { group: number }, out);
        self.slots.insert(number, Slot::closed(retirement));
        self.rebuilds.queued.insert(number, task);
        out.extend([Output::Reader(GroupId(number), None), Output::Abandon(self.opener.stores.owner(number))]);
    }

    /// Plans each partition's next task, and starts those that can run. `current` says whether the topology can be
    /// relied on.
    pub(super) fn plan_rebuilds(&mut self, current: bool, now: Now, out: &mut Vec<Output<T>>) {
        self.begin_loads(out);
        let listed = self.cluster.routes.topology.partitions(self.groups()).map(|id| self.number_of(id));
        let numbers: BTreeSet<u32> = listed.chain(self.slots.keys().copied()).collect();
        for number in numbers {
            let paused = self.rebuilds.backoff.get(&number).is_some_and(|backoff| now.monotonic < backoff.until);
            // A spool that has yet to load looks like a missing one, and must be neither replaced nor removed.
            if paused || self.rebuilds.running.contains_key(&number) || self.unloaded.contains_key(&number) {
                continue;
            }
            if !self.rebuilds.queued.contains_key(&number) {
                self.plan_rebuild(number, current, now, out);
            }
            let Some(task) = self.rebuilds.queued.get(&number).cloned() else { continue };
            if !self.is_in_use(number)
                || !matches!(task, Task::Install { .. } | Task::Adopt { .. } | Task::Remove { .. })
            {
                self.rebuilds.queued.remove(&number);
                self.begin_job(number, task, out);
            }
        }
    }

    /// Whether a checkpoint, a lookup or a WAL batch of a partition is unfinished.
    fn is_in_use(&self, number: u32) -> bool {
        let mut submitted = self.in_flight.iter().chain([&self.next]).flat_map(|batch| &batch.submitted);
        self.checkpoint_running == Some(number)
            || self.loading.contains(&number)
            || submitted.any(|(of, _)| *of == number)
    }

    fn begin_job(&mut self, number: u32, task: Task, out: &mut Vec<Output<T>>) {
        self.rebuilds.running.insert(number, task.clone());
        out.push(Output::Job(Job { opener: Arc::clone(&self.opener), number, task }));
    }

    /// Begins to load the spools that recovery has left, the smallest first.
    fn begin_loads(&mut self, out: &mut Vec<Output<T>>) {
        while self.rebuilds.may_begin_long_job() {
            let waiting = self.unloaded.values().filter(|spool| !self.rebuilds.running.contains_key(&spool.number));
            let Some(spool) = waiting.min_by_key(|spool| spool.load_bytes()).cloned() else { return };
            let owner = self.opener.stores.owner(spool.number);
            tracing::info!(event = "spool_loading", group = %owner, index_bytes = spool.index_bytes, "loading a spool");
            self.begin_job(spool.number, Task::Load(spool), out);
        }
    }

    /// How many spools have yet to load after the start.
    #[must_use]
    pub fn spools_loading(&self) -> u32 {
        self.unloaded.len() as u32
    }

    /// Whether this node must not fetch a partition, although it may be assigned to it.
    pub(super) fn is_rebuild_held(&self, number: u32) -> bool {
        self.lacks_descriptors_for(number) || number == self.pds_number() && self.pds.replaces
    }

    fn plan_rebuild(&mut self, number: u32, current: bool, now: Now, out: &mut Vec<Output<T>>) {
        if self.running(number).is_some_and(|partition| partition.leaving.is_some()) {
            return self.continue_leaving(number, out);
        }
        if self.is_rebuild_held(number) {
            return;
        }
        let node = self.cluster.node;
        let id = self.id_of(number);
        let last_spool = self.cluster.routes.topology.spools.last_number;
        match self.spool_of(number).filter(|_| current) {
            Some(spool) if spool.copies.is_empty() && spool.nodes.contains(&node) && self.running(number).is_none() => {
                return self.create_copy(number, out);
            }
            None if current && id.as_spool().is_some_and(|spool| spool <= last_spool) => {
                return self.close_for(number, Task::Remove { keep: Keep::Nothing }, None, out);
            }
            _ => {}
        }
        let Some(leader) = self.cluster.peers.leader(number).filter(|leader| leader.id.node() != node) else { return };
        let placed = id == PartitionId::Control || self.placement(number).contains(node);
        if !placed && leader.members().all(|id| id.node() != node) {
            let disputed = self.running(number).is_some_and(|partition| !partition.conflicts.is_empty());
            if current && leader.serves && self.slots.contains_key(&number) && !disputed {
                if self.holds_dropped_writes(number) {
                    self.set_aside(number);
                } else {
                    let keep = self.closed_copy(number);
                    self.close_for(number, Task::Remove { keep }, None, out);
                }
            }
            return;
        }
        let wanted = match self.running(number) {
            Some(partition) => partition.replication.needs_snapshot() || self.may_repair(partition, now),
            None => placed && leader.serves && (current || id == PartitionId::Control),
        };
        let rebuilds = &mut self.rebuilds;
        if wanted && rebuilds.may_begin_long_job() {
            rebuilds.generation += 1;
            rebuilds.queued.insert(number, Task::Fetch { from: leader.id.node(), generation: rebuilds.generation });
        }
    }

    /// The ID of a replica that begins a group.
    fn first_replica_id(&mut self) -> ReplicaId {
        let node = self.cluster.node;
        if self.is_member() { ReplicaId::new(node, self.rebuilds.random.next_u64()) } else { ReplicaId(node) }
    }

    pub(super) fn adoption(&mut self, lineage: Lineage) -> Task {
        Task::Adopt { replica: self.first_replica_id(), lineage, run: self.rebuilds.random.next_u64() }
    }

    /// Creates an empty replica of a new spool.
    fn create_copy(&mut self, number: u32, out: &mut Vec<Output<T>>) {
        let id = self.first_replica_id();
        self.rebuilds.generation += 1;
        let generation = self.rebuilds.generation;
        let meta = Box::new(Meta::new(Base::bootstrap(NodeId(id.0)), id));
        let keep = self.closed_copy(number);
        self.close_for(number, Task::Install { generation, meta, keep }, None, out);
    }

    /// What to keep of a spool's or the PDS's files that are not open and are about to be replaced or removed.
    fn closed_copy(&self, number: u32) -> Keep {
        if number == self.pds_number() && self.running(number).is_none() {
            let current = self.cluster.routes.topology.pds;
            return Keep::IfReplaced { current, lineage_of: PdsState::stored_lineage };
        }
        match self.spool_of(number) {
            Some(spool) if self.running(number).is_none() => Keep::IfDropped(Box::new(spool.clone())),
            _ => Keep::Nothing,
        }
    }

    /// The name under which a diverged replica is kept: its spool, its last epoch, and the LSNs that the spool lacks.
    fn divergent_name(&self, partition: &Partition<T>) -> String {
        let Base { term, index, .. } = partition.replication.base();
        let spool = self.spool_of(partition.id.0);
        let later = spool.iter().flat_map(|spool| &spool.history).filter(|past| past.epoch > term);
        let common = later.map(|past| past.lsn).min().filter(|lsn| *lsn < index).unwrap_or(0);
        let name = format!("{}-epoch-{term}-lsn-{}-{index}", partition.owner, common + 1);
        let spool = spool.map(|spool| &spool.name);
        let entries = index - common;
        tracing::warn!(
            event = "divergent_tail",
            spool,
            entries,
            "this copy has writes that its spool lost; they are kept in divergent/{name}"
        );
        name
    }

    /// Whether a corrupt replica can give up its ID without costing the group its majority.
    fn may_repair(&self, partition: &Partition<T>, now: Now) -> bool {
        let peers = &self.cluster.peers;
        let number = partition.id.0;
        let own = partition.replica;
        let stays = |id: &ReplicaId| peers.live(*id, number).is_some_and(|other| !other.corrupt || *id >= own);
        partition.corrupt_since.is_some_and(|since| now.monotonic >= since + CORRUPT_MS_MIN)
            && peers.leader(number).is_some_and(|leader| {
                let spare = leader.voters.len() >= 3 || self.id_of(number).is_spool();
                leader.id != own && !leader.corrupt && spare && leader.voters.iter().all(stays)
            })
    }

    pub(super) fn job_done(&mut self, JobDone { number, result }: JobDone, now: Now, out: &mut Vec<Output<T>>) {
        let Some(task) = self.rebuilds.running.remove(&number) else { return };
        self.unloaded.remove(&number);
        let owner = self.opener.stores.owner(number);
        let backoff = self.rebuilds.backoff.remove(&number);
        self.cluster.changed();
        self.aggregates.invalidate_all();
        match (task, result) {
            (Task::Fetch { generation, .. }, Ok(Outcome::Fetched(meta))) => {
                self.fetched(number, generation, *meta, now, out)
            }
            (Task::Adopt { .. }, Err(error)) => self.pds.adoption_error = Some(error.to_string()),
            (Task::Load(_), Ok(Outcome::Installed(replay))) => {
                tracing::info!(event = "spool_loaded", group = %owner, index = replay.log.last(), "loaded a spool");
                self.start_replica(number, *replay, out);
            }
            (Task::Load(_), Err(error)) => {
                let reason = error.to_string();
                log_damaged(&owner.to_string(), &reason, self.is_member());
                self.slots.insert(number, Slot::Down(GroupState::Damaged(reason), None));
                out.push(Output::Abandon(owner));
            }
            (_, Ok(Outcome::Installed(replay))) => {
                if number == self.pds_number() {
                    self.pds.replaces = false;
                    self.pds.adoption_error = None;
                }
                tracing::info!(event = "replica_installed", group = %owner, index = replay.log.last(), "installed a replica");
                self.start_replica(number, *replay, out);
            }
            (Task::Remove { .. }, Ok(_)) => {
                self.slots.remove(&number);
            }
            (_, Ok(_)) => {}
            (task, Err(error)) => {
                tracing::warn!(event = "replica_rebuild_failed", group = %owner, %error, "cannot rebuild or remove a replica; retrying");
                let pause_ms = PAUSE_MS.after(backoff.map_or(0, |last| last.pause_ms));
                self.rebuilds.pause(number, pause_ms, now);
                if !matches!(task, Task::Fetch { .. }) {
                    self.rebuilds.queued.entry(number).or_insert(task);
                }
            }
        }
    }

    /// Starts a replica that a job has opened.
    fn start_replica(&mut self, number: u32, mut replay: Replay, out: &mut Vec<Output<T>>) {
        replay.journal.retains = self.is_member();
        out.push(Output::Reader(GroupId(number), Some(replay.store.reader(self.opener.log.clone()))));
        let slot = Slot::start(number, self.id_of(number), replay, None, &mut self.rebuilds.random);
        self.slots.insert(number, slot.unwrap_or_else(|error| Slot::failed(&error)));
        self.dirty.insert(number);
    }

    /// Decides under which identity a fetched snapshot is installed, if at all: the replica kept running meanwhile.
    fn fetched(&mut self, number: u32, generation: u64, mut meta: Meta, now: Now, out: &mut Vec<Output<T>>) {
        if let Some(partition) = self.running(number) {
            let leaving = partition.leaving.is_some();
            let drops_writes = !leaving && self.snapshot_drops_writes(partition, &meta);
            if drops_writes {
                self.set_aside(number);
            }
            if leaving || drops_writes {
                self.rebuilds.queued.insert(number, Task::Discard);
                return;
            }
        }
        let diverged = self.running(number).filter(|partition| partition.replication.holds_lost_writes());
        let pin =
            diverged.filter(|partition| !partition.has_unsaved_tail()).and_then(|partition| partition.store.pin());
        let saved = diverged.is_none() || pin.is_some();
        let mut keep = self.closed_copy(number);
        let commit = meta.base.hard_state.commit.min(meta.base.index);
        let mut state = HardState { term: meta.base.term, vote: 0, commit };
        match self.running(number) {
            Some(partition) if saved && partition.replication.accepts_snapshot(&meta.base) => {
                keep = pin.map_or(Keep::Nothing, |pin| Keep::Checkpoint(Arc::new(pin), self.divergent_name(partition)));
                let own = partition.replication.base().hard_state;
                if own.term >= state.term {
                    state.term = own.term;
                    state.vote = own.vote;
                }
                meta.replica = partition.replica;
                meta.position = partition.journal.next;
            }
            Some(partition) if !self.may_repair(partition, now) => {
                self.rebuilds.pause(number, PAUSE_MS.min, now);
                self.rebuilds.queued.insert(number, Task::Discard);
                return;
            }
            _ => meta.replica = ReplicaId::new(self.cluster.node, self.rebuilds.random.next_u64()),
        }
        meta.base.hard_state = state;
        self.close_for(number, Task::Install { generation, meta: Box::new(meta), keep }, None, out);
    }
}
