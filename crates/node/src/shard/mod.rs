//! The shard core: the state machine that runs all partitions of a node, without threads. A partition is one replicated
//! log: a stream group, the control group, a spool of queues, or the PDS.
//!
//! One event-loop iteration (a turn) calls [`ShardCore::step`] for each input, then [`ShardCore::turn`] once. The
//! driver performs the outputs. The running core writes no files, reads no clock and draws no entropy, so a simulator
//! can drive it deterministically from a seed.

mod aggregates;
mod backpressure;
mod batch;
mod bulk;
mod checkpoints;
mod cluster;
mod compaction;
mod divergence;
mod health;
mod history;
mod identity;
mod invariants;
mod large_entries;
pub(crate) mod pds;
mod position;
mod readiness;
mod rebuild;
mod recover;
mod requests;
mod salvage;
mod scrub;
mod staging;
mod status;

pub use crate::api::config::frame_bytes_max;
pub use crate::api::queue::QueueLocated;
pub use crate::api::snapshot::{ObjectLocated, SnapshotAnswer, SnapshotQuery, SnapshotQueryKind};
pub use crate::replication::staging::StagingMessage;
pub use crate::runtime::answer::{Answer, ReadLocated};
pub use crate::runtime::input::{Input, Now, Output, Packet, Routes, Token};
pub use crate::runtime::job::{Export, Job, JobDone, OpenExport};
pub use crate::runtime::load::Load;
pub use crate::runtime::proposal::{Proposal, WriteTarget};
pub use crate::runtime::request;

pub(crate) use invariants::CheckedUpTo;
pub use recover::{Recovery, bootstrap};
pub(crate) use recover::{begin_group, open_group, replay};
pub(crate) use salvage::{checkpoint_spools, salvage_spools};
pub(crate) use status::awaits_snapshot;

use crate::api::{ClockState, GroupState, Unavailable};
use crate::data_dir::restore_marker::Mark;
use crate::replication::staging::{StagedWrites, StoredPayloads};
use crate::runtime::error::PartitionError;
use crate::runtime::partition::Partition;
use crate::runtime::replay::Opener;
use crate::runtime::service::{Context, Pending};
use crate::runtime::unloaded::UnloadedSpool;
use crate::services::Slot;
use aggregates::Aggregates;
use highwater_base::limits;
use highwater_cluster::PartitionId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Bytes of the largest record that a service proposes by itself: a path, and numbers.
const INTERNAL_RECORD_BYTES_MAX: u64 = limits::PATH_BYTES_MAX as u64 + 128;

/// A shard's limits.
#[derive(Debug, Clone)]
pub struct ShardOptions {
    /// Bytes of one log segment.
    pub wal_segment_bytes: u64,
    /// Bytes of the whole log.
    pub wal_bytes_max: u64,
    /// WAL bytes written since the last checkpoints that trigger the next one.
    pub checkpoint_bytes: u64,
    /// Bytes proposed and not yet applied.
    pub uncommitted_bytes_max: u64,
    /// Readers that may wait at one time.
    pub live_reads_max: usize,
    /// Bytes per second that compaction copies out of mostly dead data files; 0 disables it.
    pub compaction_bytes_per_second: u64,
}

/// The state while the WAL has no space for the batch in flight.
#[derive(Clone, Copy)]
struct WalFull {
    since_tick: u64,
    /// The batch was submitted again, and the result is pending.
    resubmitted: bool,
}

/// All groups of a node. `T` is the reply handle.
pub struct ShardCore<T> {
    options: ShardOptions,
    opener: Arc<Opener>,
    /// The partitions on this node, by [`PartitionId::number`].
    slots: BTreeMap<u32, Slot<T>>,
    cluster: cluster::Cluster,
    rebuilds: rebuild::Rebuilds,
    /// The spools that jobs have yet to load after the start. Their slots are closed meanwhile.
    unloaded: BTreeMap<u32, Arc<UnloadedSpool>>,
    health_state: health::HealthState,
    pds: pds::LocalPds,
    staged: StagedWrites<staging::Write<T>>,
    stored_payloads: StoredPayloads,
    large_entries: large_entries::LargeEntries,
    /// Partitions with an index lookup in flight.
    loading: BTreeSet<u32>,
    /// Groups that have something to do in this turn.
    dirty: BTreeSet<u32>,
    /// Frames for the next batch.
    next: Pending,
    /// The batch being written. Only one is in flight, so that a full WAL cannot leave a gap before a later, durable
    /// batch.
    in_flight: Option<Pending>,
    /// The tick at which that batch was submitted.
    in_flight_since: u64,
    /// Set if the batch in flight found no space. It is resubmitted whenever space may have been freed.
    full: Option<WalFull>,
    /// The file space left in the WAL, if the disk cannot hold another segment.
    wal_free_bytes: Option<u64>,
    /// Bytes that queues may store until the disk's free space is measured again. Checkpoints are delayed only
    /// while it is large.
    send_budget: u64,
    /// The disk is nearly full, so a spool should reclaim the space of its settled messages.
    reclaim_due: bool,
    /// The partitions whose next checkpoint frees deleted data, and should not wait for more writes.
    freeing_due: Vec<u32>,
    segment_newest: u64,
    checkpoint_running: Option<u32>,
    compaction: compaction::CompactionThrottle,
    bulk: bulk::Bulk,
    uncommitted_bytes: u64,
    aggregates: Aggregates,
    ticks: u64,
    /// An input has arrived since the last turn that should not wait for the batch in flight.
    turn_due: bool,
    failed: Option<String>,
    /// The restore marker, until every group has recorded its new history.
    mark: Option<Mark>,
    /// Whether it was logged that the marker cannot be removed.
    marker_kept_logged: bool,
    /// Whether any group's availability may have changed since the last check.
    rejections_changed: bool,
}

impl<T: Token> ShardCore<T> {
    /// Starts every group: a lone voter leads as soon as its first entry is durable.
    pub fn start(&mut self, now: Now, out: &mut Vec<Output<T>>) {
        self.start_clock(now);
        for (number, slot) in &self.slots {
            // A full WAL drops the frames of an abandoned owner, and a spool that is loading needs them.
            if slot.running().is_none() && !self.unloaded.contains_key(number) {
                out.push(Output::Abandon(self.id_of(*number).owner()));
            }
            self.dirty.insert(*number);
        }
        self.turn(now, out);
    }

    /// Takes one input. Its outputs may be produced now or by [`Self::turn`].
    pub fn step(&mut self, system: Now, input: Input<T>, out: &mut Vec<Output<T>>) {
        if matches!(input, Input::Tick) {
            self.update_clock(system);
        }
        let now = self.cluster_time(system);
        let turn_was_due = self.turn_due;
        self.turn_due |= !input.is_write() && !matches!(input, Input::LogRoom(_));
        if matches!(input, Input::Checkpointed { .. } | Input::Failed(_) | Input::Tick) {
            self.aggregates.invalidate_all();
        }
        match input {
            Input::Request { token, request } => self.request(token, request, now, out),
            Input::AdoptPds(lineage) => self.adopt_pds(lineage, out),
            Input::HostsPds(hosts) => self.pds.hosts = Some(hosts),
            Input::CancelPdsReplacement => self.pds.replaces = false,
            Input::Appended(result) => self.appended(result, now, out),
            Input::Checkpointed { group, result } => self.checkpointed(group.0, result, now, out),
            Input::Loaded { group, result, took_us } => self.loaded(group.0, result, took_us, now, out),
            Input::LogRoom(free_bytes) => {
                if free_bytes.is_some() {
                    self.aggregates.invalidate_all();
                }
                self.wal_free_bytes = free_bytes;
            }
            Input::Failed(reason) => self.fail(reason, out),
            Input::Tick => self.tick(now, out),
            Input::Peer(from, packet) => self.receive(from, packet, now, out),
            Input::Disconnected(node) => self.disconnected(node),
            Input::Member(addresses) => self.become_member(addresses),
            Input::DivergentCopies(count) => self.cluster.divergent_copies = count,
            Input::Problems(problems) => {
                self.cluster.problems = problems;
                self.cluster.changed();
            }
            Input::Leave => self.cluster.leave(),
            Input::Corrupt(group, file) => {
                if let Some(partition) = self.running_mut(group.0).filter(|partition| partition.corrupt_since.is_none())
                    && (file.starts_with(&partition.directory) || partition.store.has_object(&file))
                {
                    partition.corrupt_since = Some(now.monotonic);
                }
            }
            Input::JobDone(done) => self.job_done(*done, now, out),
            Input::AcceptClock => self.accept_clock(system),
            released @ (Input::Write { .. }
            | Input::Head { .. }
            | Input::Read { .. }
            | Input::Early { .. }
            | Input::Snapshot { .. }
            | Input::Locate { .. }
            | Input::Pin { .. }
            | Input::Export { .. }
            | Input::Queue { .. }
            | Input::Pds { .. }) => {
                self.turn_due = turn_was_due;
                self.step(system, released.into_request(), out);
            }
        }
    }

    /// Processes the inputs so far: confirms reads, submits frames to the WAL, applies entries, replies, and begins a
    /// checkpoint.
    pub fn turn(&mut self, system: Now, out: &mut Vec<Output<T>>) {
        // A starting node must know its peers' clocks before it can win an election, which takes less than a tick.
        if self.health_state.clock.state() == ClockState::Unconfirmed {
            self.update_clock(system);
        }
        let now = self.cluster_time(system);
        self.turn_due = false;
        self.propose_staged(now, out);
        self.refresh_aggregates();
        if self.deadline().is_some_and(|deadline| deadline <= now.monotonic) {
            let due = |slot: &Slot<T>| {
                slot.service().and_then(|service| service.waiting().1).is_some_and(|at| at <= now.monotonic)
            };
            self.dirty.extend(self.slots.iter().filter(|(_, slot)| due(slot)).map(|(number, _)| number));
        }
        self.turn_groups(now, out);
        while self.reconcile(now, out) {
            self.turn_groups(now, out);
        }
        self.remove_restore_marker_if_done(out);
        self.submit(out);
        if self.aggregates.take_checkpoint_due() {
            self.begin_checkpoint(now, out);
        }
        self.refresh_aggregates();
    }

    /// Whether the next turn can wait for the batch in flight. It can if only writes have arrived, since they form the
    /// next batch.
    #[must_use]
    pub fn turn_may_wait(&self) -> bool {
        self.in_flight.is_some() && !self.turn_due
    }

    fn turn_groups(&mut self, now: Now, out: &mut Vec<Output<T>>) {
        self.refresh_aggregates();
        let mut waiters_left = self.options.live_reads_max.saturating_sub(self.live_reads());
        while self.failed.is_none()
            && let Some(number) = self.dirty.pop_first()
        {
            if let Err(error) = self.turn_group(number, now, &mut waiters_left, out) {
                self.stop(number, error.to_string(), out);
            }
        }
    }

    fn turn_group(
        &mut self,
        number: u32,
        now: Now,
        waiters_left: &mut usize,
        out: &mut Vec<Output<T>>,
    ) -> Result<(), PartitionError> {
        let may_write = self.may_write_internal_record();
        let may_free = self.may_free_space();
        let is_member = self.is_member();
        let protocol = self.routes().topology.version();
        let wire_number = self.wire_number(number);
        let control = self.id_of(number) == PartitionId::Control;
        let service = self.slots.get_mut(&number).and_then(Slot::service_mut);
        let Some(service) = service.filter(|service| service.partition().is_running()) else { return Ok(()) };
        let applied = |partition: &Partition<T>| control.then(|| partition.replication.status().applied);
        let waiting = service.waiting();
        let applied_before = applied(service.partition());
        let outputs = out.len();
        let uncommitted = &mut self.uncommitted_bytes;
        let may_expire = self.health_state.clock.may_expire();
        let mut cx =
            Context { now, uncommitted, waiters_left, may_write, may_free, may_expire, is_member, protocol, out };
        let changed = service.turn(&mut self.next, &mut cx)?;
        if changed || waiting != service.waiting() {
            self.aggregates.invalidate();
        }
        self.rejections_changed |= changed;
        if out[outputs..].iter().any(|output| matches!(output, Output::Load(..))) {
            self.loading.insert(number);
        }
        let partition = service.partition_mut();
        if changed || applied(partition) != applied_before {
            self.cluster.changed();
        }
        for (envelope, tail) in cluster::take_envelopes(partition, wire_number) {
            self.staged.pass(envelope, &tail, &mut self.cluster.outbox);
        }
        if partition.replication.has_ready() {
            self.dirty.insert(number);
        }
        Ok(())
    }

    /// Whether a service may propose a small record by itself.
    fn may_write_internal_record(&self) -> bool {
        self.pressure(INTERNAL_RECORD_BYTES_MAX, false).is_none()
    }

    /// The same for a record that frees space.
    fn may_free_space(&self) -> bool {
        self.pressure(INTERNAL_RECORD_BYTES_MAX, true).is_none()
    }

    fn tick(&mut self, now: Now, out: &mut Vec<Output<T>>) {
        self.ticks += 1;
        self.bulk.tick();
        let protocol = self.routes().topology.version();
        let is_member = self.is_member();
        let may_write = self.may_write_internal_record();
        let may_free = self.may_free_space();
        let may_expire = self.health_state.clock.may_expire();
        let uncommitted = &mut self.uncommitted_bytes;
        let mut cx = Context {
            now,
            uncommitted,
            waiters_left: &mut 0,
            may_write,
            may_free,
            may_expire,
            is_member,
            protocol,
            out,
        };
        for service in
            self.slots.values_mut().filter_map(Slot::service_mut).filter(|service| service.partition().is_running())
        {
            let due = service.tick(self.ticks, &mut cx);
            let partition = service.partition_mut();
            if self.large_entries.delays_timeouts(self.ticks) {
                partition.replication.delay_timeout();
            }
            partition.replication.tick(self.ticks);
            if due || partition.replication.has_ready() {
                self.dirty.insert(partition.id.0);
            }
        }
        self.cluster.tick(self.ticks, now);
        self.tick_staging(now);
        self.check_health(now, out);
        self.store_commit_indexes();
        self.plan_freeing();
        self.retry(out);
        self.give_up_waiting(out);
    }

    /// Responds to everything that waits for a partition.
    fn abandon(&mut self, number: u32, why: &Unavailable, out: &mut Vec<Output<T>>) {
        if let Some(service) = self.slots.get_mut(&number).and_then(Slot::service_mut) {
            service.partition_mut().abandon(why, &mut self.uncommitted_bytes, out);
            service.step_down(why, out);
        }
        self.reject_staged(number, why, out);
        self.rejections_changed = true;
        self.cluster.changed();
        self.aggregates.invalidate_all();
    }

    fn abandon_all(&mut self, why: &Unavailable, out: &mut Vec<Output<T>>) {
        for number in Vec::from_iter(self.slots.keys().copied()) {
            self.abandon(number, why, out);
        }
    }

    /// Stops a partition. Its files are kept; in a cluster it is rebuilt from its peers.
    fn stop(&mut self, number: u32, reason: String, out: &mut Vec<Output<T>>) {
        let Some(partition) = self.running_mut(number) else { return };
        tracing::error!(event = "group_stopped", group = %partition.owner, reason, "a group stopped on this node. See docs/operations/corruption.md");
        partition.state = GroupState::Stopped(reason);
        out.push(Output::Abandon(partition.owner));
        self.abandon(number, &Unavailable::ApplyStopped, out);
    }

    fn running(&self, number: u32) -> Option<&Partition<T>> {
        self.slots.get(&number)?.running()
    }

    fn running_mut(&mut self, number: u32) -> Option<&mut Partition<T>> {
        self.slots.get_mut(&number)?.running_mut()
    }

    fn running_partitions(&self) -> impl Iterator<Item = &Partition<T>> {
        self.slots.values().filter_map(Slot::running)
    }

    pub(crate) fn id_of(&self, number: u32) -> PartitionId {
        self.opener.stores.id(number)
    }

    pub(crate) fn number_of(&self, id: PartitionId) -> u32 {
        id.number(self.groups())
    }

    fn control_number(&self) -> u32 {
        self.number_of(PartitionId::Control)
    }

    /// How many groups the streams have.
    pub(crate) fn groups(&self) -> u32 {
        self.opener.stores.groups
    }

    /// Fails all pending requests at shutdown, and interrupts the jobs that load a checkpoint.
    pub fn close(&mut self, out: &mut Vec<Output<T>>) {
        self.opener.is_closing.store(true, Ordering::Relaxed);
        self.abandon_all(&Unavailable::GroupRestarting, out);
    }
}

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::WriteTarget as Place;

#[doc(hidden)]
pub use self::SnapshotQuery as SnapshotQuestion;

#[doc(hidden)]
pub use self::SnapshotQueryKind as SnapshotAbout;
