//! A node without threads, for simulators and tests. The caller decides the order of events.
//!
//! It wraps the *core* (`ShardCore`), the state machine that runs all of a node's replicated groups, and does the disk
//! work that the core requests. A read has two steps: the core *locates* the bytes, and the caller then fetches them.

use crate::api::cluster::ClusterStatus;
use crate::api::config::Config;
use crate::api::{ColdStatus, Dismissal, ReadAnswer, ScrubStatus};
use crate::data_dir::clock_jump::ClockJump;
use crate::data_dir::copy_marker::CopyMarker;
use crate::data_dir::restore_marker::Mark;
use crate::network::required_generations;
use crate::offload_passes::{OffloadPasses, Planned};
use crate::open::{OpenError, Opened, open};
use crate::problems::{self, NodeFacts, ObjectStoreFacts, ServiceFacts};
use crate::roster::Roster;
use crate::scrub::{Faults, scrub_group};
use crate::shard::{
    Answer, CheckedUpTo, Input, Job, Load, Now, ObjectLocated, OpenExport, Output, Packet, ReadLocated, ShardCore,
    Token,
};
use bytes::Bytes;
use highwater_base::{Broken, GroupId, Millis, Random};
use highwater_cluster::Change;
use highwater_control::View;
use highwater_disk::{Disk, File};
use highwater_peer::generation::Generations;
use highwater_store::{Checkpoint, ReadError, StoreReader};
use highwater_stream::fork::Cleanup;
use highwater_wal::{Frame, Log};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;

/// One node, driven step by step on one thread.
///
/// Frames are written only in [`ThreadlessNode::sync`] and checkpoints only in [`ThreadlessNode::checkpoint`], so a
/// test controls the state at a crash.
pub struct ThreadlessNode<T> {
    cluster_id: String,
    core: ShardCore<T>,
    log: Log,
    readers: Vec<Option<StoreReader>>,
    appends: VecDeque<Vec<Frame>>,
    checkpoints: VecDeque<(GroupId, Checkpoint)>,
    loads: VecDeque<(GroupId, Load)>,
    loads_held: bool,
    checked: CheckedUpTo,
    packets: Vec<(u64, Packet)>,
    jobs: VecDeque<Job>,
    cleanups: Vec<Cleanup>,
    answers: Vec<(T, Answer)>,
    control: Option<Arc<View>>,
    failed: Option<String>,
    generation: u64,
    dismissal: Option<Dismissal>,
    /// Present once it is declared.
    roster: Option<Roster>,
    candidates: BTreeMap<u64, Vec<String>>,
    offload_passes: Option<OffloadPasses>,
    /// The monotonic time of the last offload pass.
    offloaded_at: u64,
    monotonic: u64,
    wall: Millis,
    disk: Arc<dyn Disk>,
    data: PathBuf,
    _lock: Option<Arc<dyn File>>,
}

impl<T: Token> ThreadlessNode<T> {
    /// Opens a data directory and starts its groups; they serve after the next [`Self::sync`].
    /// # Errors
    /// [`OpenError`].
    pub fn open(config: &Config, disk: &Arc<dyn Disk>, random: &mut dyn Random) -> Result<Self, OpenError> {
        Self::open_at(config, disk, random, Millis(0))
    }

    /// As [`Self::open`], with the wall clock set to `wall`.
    /// # Errors
    /// [`OpenError`].
    pub fn open_at(
        config: &Config,
        disk: &Arc<dyn Disk>,
        random: &mut dyn Random,
        wall: Millis,
    ) -> Result<Self, OpenError> {
        let opened = open(config, disk, random)?;
        let offload_passes = OffloadPasses::new(config, disk, &opened, random);
        let Opened { cluster, lock, log, core, readers, member, .. } = opened;
        let mut node = Self::start(core, log, (Arc::clone(disk), config.data.clone()), wall, readers);
        node.cluster_id = cluster.cluster_id;
        node.generation = member.map_or(0, |member| member.generation);
        node.offload_passes = offload_passes;
        node._lock = Some(lock);
        Ok(node)
    }

    /// Starts a recovered core.
    pub(crate) fn start(
        core: ShardCore<T>,
        log: Log,
        (disk, data): (Arc<dyn Disk>, PathBuf),
        wall: Millis,
        readers: Vec<Option<StoreReader>>,
    ) -> Self {
        let mut node = Self {
            cluster_id: String::new(),
            core,
            log,
            readers,
            appends: VecDeque::new(),
            checkpoints: VecDeque::new(),
            loads: VecDeque::new(),
            loads_held: false,
            checked: CheckedUpTo::new(),
            packets: Vec::new(),
            jobs: VecDeque::new(),
            cleanups: Vec::new(),
            answers: Vec::new(),
            control: None,
            failed: None,
            generation: 0,
            dismissal: None,
            roster: None,
            candidates: BTreeMap::new(),
            offload_passes: None,
            offloaded_at: 0,
            monotonic: 0,
            wall,
            disk,
            data,
            _lock: None,
        };
        let mut out = Vec::new();
        node.core.start(node.now(), &mut out);
        node.handle_outputs(out);
        node
    }

    fn facts(&self) -> NodeFacts {
        let core = &self.core;
        let groups = core.status().into_iter().chain([core.control_status()]);
        NodeFacts {
            id: core.own_node(),
            is_member: core.is_member(),
            is_unready: !core.ready(),
            partitions_behind: core.partitions_behind(),
            spools_loading: core.spools_loading(),
            failed: self.failed.clone(),
            dismissal: self.dismissal,
            identity: self.roster.as_ref().map(Roster::faults).unwrap_or_default(),
            needs_recovery: core.needs_recovery(),
            object_store: self.object_store_status().as_ref().map(ObjectStoreFacts::of).unwrap_or_default(),
            health: Some(core.health()),
            groups: groups.map(|group| (group.id, group.state)).collect(),
            ..NodeFacts::default()
        }
    }

    /// The cluster as this node sees it, with its problems.
    #[must_use]
    pub fn cluster_status(&self) -> ClusterStatus {
        let mut status = self.core.cluster_view(self.cluster_id.clone(), Default::default());
        problems::complete(&mut status, &self.facts(), &ServiceFacts::default());
        status
    }

    /// Puts the problems that only this node can see into its reports.
    pub fn report_problems(&mut self) {
        self.turn([Input::Problems(problems::for_peers(&self.facts(), &ServiceFacts::default()))]);
    }

    /// Makes both nodes' checks of a connection between them, and returns whether it is accepted.
    pub fn handshake(&mut self, other: &mut Self) -> bool {
        let is_accepted = other.accepts(self);
        self.accepts(other) && is_accepted
    }

    fn accepts(&mut self, other: &Self) -> bool {
        let [ours, theirs] = [&*self, other].map(|node| Generations {
            own: node.generation,
            required: required_generations(&node.core.routes().topology),
        });
        let dismissed = |dismissal| self.dismissal = Some(dismissal);
        ours.check_against(self.core.own_node(), &theirs, other.core.own_node(), dismissed).is_ok()
    }

    /// Gives it a roster with this list of peers, which may be empty. Only the first call has an effect.
    pub fn declare(&mut self, peers: BTreeSet<String>) {
        if self.roster.is_none() {
            let marker = CopyMarker::read(&*self.disk, &self.data).unwrap_or_default();
            self.roster = Some(Roster::new(self.core.own_node(), self.core.process(), peers, marker));
        }
    }

    /// Updates a declared node's roster, and returns the moves to propose to the control group.
    pub fn review_roster(&mut self) -> Vec<Change> {
        let Some(roster) = &mut self.roster else { return Vec::new() };
        let plan = self.core.review_roster(roster, self.monotonic);
        self.candidates = plan.candidates;
        plan.moves
    }

    /// Where it looks for a member, as of the last review.
    #[must_use]
    pub fn candidates(&self, node: u64) -> Vec<String> {
        self.candidates.get(&node).cloned().unwrap_or_default()
    }

    /// As [`Self::handshake`], between declared nodes, with the one that listens at `address`.
    pub fn dial(&mut self, address: &str, other: &mut Self) -> bool {
        let is_accepted = self.handshake(other);
        let Some((ours, theirs)) = self.roster.as_mut().zip(other.roster.as_mut()) else { return false };
        if !is_accepted || ours.reach(other.core.own_node(), address, &theirs.claim()).is_err() {
            return false;
        }
        let verdict = theirs.judge(self.core.own_node(), &ours.claim(), other.monotonic);
        let before = ours.marker().cloned();
        ours.take_verdict(other.core.own_node(), &verdict);
        if ours.marker() != before.as_ref()
            && let Err(error) = CopyMarker::store(ours.marker(), &*self.disk, &self.data)
        {
            tracing::debug!(%error, "cannot update the file member.copy");
        }
        verdict.is_ok()
    }

    /// The status of its object store, if it has one.
    #[must_use]
    pub fn object_store_status(&self) -> Option<ColdStatus> {
        Some(self.offload_passes.as_ref()?.cold.status.status(self.monotonic, self.wall))
    }

    /// Runs an offload pass, if the node has an object store and a pass is due.
    pub fn offload(&mut self) {
        let Some(passes) = &mut self.offload_passes else { return };
        if self.monotonic < self.offloaded_at + passes.wait_ms() {
            return;
        }
        self.offloaded_at = self.monotonic;
        let groups = (0..).zip(&self.readers).filter_map(|(number, reader)| {
            Some(Planned { reader: reader.clone()?, plan: self.core.cold_plan(GroupId(number))? })
        });
        passes.run(groups.collect(), self.wall, &mut |_| true);
    }

    /// The cluster's identity.
    #[must_use]
    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// The core.
    #[must_use]
    pub fn core(&self) -> &ShardCore<T> {
        &self.core
    }

    /// Runs one turn (event-loop iteration) with these inputs, then the index lookups that they need, unless lookups
    /// are held.
    pub fn turn(&mut self, inputs: impl IntoIterator<Item = Input<T>>) {
        self.turn_once(inputs);
        if !self.loads_held {
            self.load();
        }
    }

    /// Checks the WAL, the core, each replica, and each state machine that has applied an entry since the last call.
    /// # Errors
    /// The first invariant that does not hold.
    pub fn check_invariants(&mut self) -> Result<(), Broken> {
        self.log.check_invariants()?;
        self.core.check_invariants(&mut self.checked)
    }

    /// Sets whether index lookups wait for [`Self::load`].
    pub fn hold_loads(&mut self, hold: bool) {
        self.loads_held = hold;
    }

    /// Runs the pending index lookups and any that follow from them. Returns how many ran.
    pub fn load(&mut self) -> usize {
        let mut done = 0;
        while let Some((group, load)) = self.loads.pop_front() {
            done += 1;
            let result = load.run();
            self.turn_once([Input::Loaded { group, result, took_us: 0 }]);
        }
        done
    }

    /// Whether an index lookup waits for [`Self::load`].
    #[must_use]
    pub fn loads_waiting(&self) -> bool {
        !self.loads.is_empty()
    }

    fn turn_once(&mut self, inputs: impl IntoIterator<Item = Input<T>>) {
        let now = self.now();
        let mut out = Vec::new();
        for input in inputs {
            self.core.step(now, input, &mut out);
        }
        self.core.turn(now, &mut out);
        self.handle_outputs(out);
    }

    /// Sets the system clock and has the node accept it; [`Self::pass`] moves it on.
    pub fn set_wall(&mut self, wall: Millis) {
        self.wall = wall;
        self.core.accept_clock(self.now());
    }

    /// Makes the system clock jump. The node notices at the next tick.
    pub fn jump_clock(&mut self, milliseconds: i64) {
        self.wall = Millis(self.wall.0.saturating_add_signed(milliseconds));
    }

    /// The cluster's time as this node knows it. Expiry uses it instead of the system clock.
    #[must_use]
    pub fn time(&self) -> Millis {
        self.core.clock().time(self.monotonic)
    }

    /// Tells the core how much of the disk is free.
    pub fn measure_disk(&mut self) {
        self.core.set_disk_free(self.disk.free_bytes(&self.data).unwrap_or(u64::MAX));
    }

    /// Moves the clocks without a tick, as between two ticks or while the process is paused.
    pub fn advance(&mut self, milliseconds: u64) {
        self.monotonic += milliseconds;
        self.wall = self.wall.plus(milliseconds);
    }

    /// Advances both clocks in steps of 100 ms, with a tick after each. A remainder is ignored.
    pub fn pass(&mut self, milliseconds: u64) {
        for _ in 0..milliseconds / 100 {
            self.monotonic += 100;
            self.wall = self.wall.plus(100);
            self.turn([Input::Tick]);
        }
    }

    /// Appends and syncs batches until none is pending. A batch that finds the WAL full stays pending.
    pub fn sync(&mut self) {
        while let Some(frames) = self.appends.pop_front() {
            let appended = self.log.append(&frames);
            let result = appended.and_then(|locations| match self.log.sync() {
                Ok(()) => Ok(locations),
                Err(poisoned) => Err(poisoned.into()),
            });
            self.turn([Input::Appended(result)]);
        }
    }

    /// Preallocates the next WAL segment, as the WAL thread does, and reports the free space to the core.
    pub fn make_spare(&mut self) {
        self.log.retry_space();
        if let Some(job) = self.log.prepare()
            && let Err(error) = self.log.take_spare(job.run())
        {
            tracing::debug!(%error, "cannot preallocate a WAL segment");
        }
        self.turn([Input::LogRoom(self.log.free_bytes())]);
    }

    /// Batches that wait for [`Self::sync`].
    #[must_use]
    pub fn appends_waiting(&self) -> usize {
        self.appends.len()
    }

    /// Runs the checkpoints that wait, and what they lead to; returns how many succeeded.
    pub fn checkpoint(&mut self) -> usize {
        let mut succeeded = 0;
        while let Some((group, checkpoint)) = self.checkpoints.pop_front() {
            let result = checkpoint.run(&self.log.reader());
            succeeded += usize::from(result.is_ok());
            self.turn([Input::Checkpointed { group, result }]);
        }
        succeeded
    }

    /// The next checkpoint, for a caller that runs it elsewhere.
    pub(crate) fn take_checkpoint(&mut self) -> Option<(GroupId, Checkpoint)> {
        self.checkpoints.pop_front()
    }

    pub(crate) fn log(&self) -> &Log {
        &self.log
    }

    /// Fork cleanup steps that became due since the last call.
    pub fn cleanups(&mut self) -> Vec<Cleanup> {
        std::mem::take(&mut self.cleanups)
    }

    /// Packets for other nodes since the last call.
    pub fn packets(&mut self) -> Vec<(u64, Packet)> {
        std::mem::take(&mut self.packets)
    }

    /// Runs the oldest waiting job: disk work such as fetching, installing or removing a replica. Pass its result to
    /// [`Self::turn`], now or later.
    pub fn run_job(&mut self, export: OpenExport<'_>) -> Option<Input<T>> {
        Some(Input::JobDone(self.jobs.pop_front()?.run(export, &mut |owner| self.log.forget(owner).is_ok())))
    }

    /// Answers since the last call.
    pub fn answers(&mut self) -> Vec<(T, Answer)> {
        std::mem::take(&mut self.answers)
    }

    /// What the control plane last published, once it serves.
    #[must_use]
    pub fn control(&self) -> Option<&Arc<View>> {
        self.control.as_ref()
    }

    /// Why the node stopped permanently, if it did.
    #[must_use]
    pub fn failed(&self) -> Option<&str> {
        self.failed.as_deref()
    }

    /// Bytes of the log's segments in use.
    #[must_use]
    pub fn log_bytes(&self) -> u64 {
        self.log.bytes()
    }

    /// Fetches the bytes of a read that was located.
    /// # Errors
    /// `Moved` if it must be located again, or else the read error.
    pub fn fetch(&self, located: ReadLocated) -> Result<ReadAnswer, ReadError> {
        let reader = self.readers.get(located.group.0 as usize).and_then(Option::as_ref);
        let fetched = located.fetch(reader);
        if let (Err(error @ ReadError::Unreachable { .. }), Some(passes)) = (&fetched, &self.offload_passes) {
            passes.cold.status.read_failed(&error.to_string(), self.monotonic);
        }
        fetched
    }

    /// Reads the messages of a queue's response.
    /// # Errors
    /// `Moved` if the request must be repeated, or else the read error.
    pub fn fetch_messages(
        &self,
        located: crate::shard::QueueLocated,
    ) -> Result<crate::handle::queues::QueueAnswer, ReadError> {
        let reader = self.readers.get(located.group.0 as usize).and_then(Option::as_ref);
        located.fetch(reader)
    }

    /// Fetches bytes of a snapshot's part that were located.
    /// # Errors
    /// `Moved` if they must be located again, or else the read error.
    pub fn fetch_object(&self, located: &ObjectLocated) -> Result<Bytes, ReadError> {
        let reader = self.readers.get(located.group.0 as usize).and_then(Option::as_ref);
        let missing = || ReadError::Log("the group's files are not open".to_owned());
        reader.ok_or_else(missing)?.read(&located.plan)
    }

    /// Scrubs all stored data, and returns the corruption found with the affected streams.
    #[must_use]
    pub fn scrub(&self) -> ScrubStatus {
        let known = Faults::new(0);
        known.began(self.monotonic);
        for (number, reader) in (0..).zip(&self.readers) {
            if let Some(reader) = reader {
                let completed = scrub_group(GroupId(number), reader, &self.core, &mut |_| true, &known);
                debug_assert!(completed.is_some(), "the core answers");
            }
        }
        known.ended(self.monotonic);
        known.status()
    }

    /// Closes the log cleanly.
    /// # Errors
    /// The WAL's failure, if it had one.
    pub fn close(self) -> Result<(), String> {
        self.log.close().map_err(|poisoned| poisoned.to_string())
    }

    fn now(&self) -> Now {
        Now { monotonic: self.monotonic, wall: self.wall }
    }

    fn handle_outputs(&mut self, out: Vec<Output<T>>) {
        for output in out {
            match output {
                Output::Answer(token, answer) => self.answers.push((token, answer)),
                Output::Append(frames) => self.appends.push_back(frames),
                Output::Publish(view) => self.control = Some(view),
                Output::Checkpoint(group, checkpoint) => self.checkpoints.push_back((group, checkpoint)),
                Output::Load(group, load) => self.loads.push_back((group, load)),
                Output::Reclaim(reclaim) => drop(reclaim),
                Output::HistoryRecorded => {
                    // A leftover restore marker has no effect at the next start.
                    if let Err(error) = Mark::remove(self.disk.as_ref(), &self.data) {
                        tracing::debug!(%error, "cannot remove the restore marker");
                    }
                }
                Output::Release(owner, first_needed) => {
                    // The next release repeats a failed one. A failed WAL reports its error at the next append.
                    if let Err(error) = self.log.release(owner, first_needed) {
                        tracing::debug!(%error, "cannot release WAL segments");
                    }
                }
                Output::Send(node, packet) => self.packets.push((node, packet)),
                Output::Job(job) => self.jobs.push_back(job),
                Output::Cleanup(steps) => self.cleanups.extend(steps),
                Output::Routes(_) => {}
                Output::ClockJump(jump) => ClockJump::store(jump, self.disk.as_ref(), &self.data),
                Output::Unpublish => self.control = None,
                Output::Reader(GroupId(number), _) if number == self.core.pds_number() => {}
                Output::Reader(GroupId(number), reader) => {
                    self.readers.resize(self.readers.len().max(number as usize + 1), None);
                    self.readers[number as usize] = reader;
                }
                Output::Abandon(owner) => self.log.abandon(owner),
                Output::Failed(reason) => self.failed = Some(reason),
            }
        }
    }
}

// Hidden aliases keep released names working.
#[doc(hidden)]
pub use self::ThreadlessNode as Solo;
