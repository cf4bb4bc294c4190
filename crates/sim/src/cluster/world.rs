//! The event loop of the cluster simulation: the nodes, the network between them, and the invariants that hold for any
//! workload.
//!
//! A *partition* is a unit of replication: a stream group, the control group, a spool (queue log) or the PDS. A *token*
//! matches a response to its request.

use super::fault_free::FaultFree;
use super::impaired::Impairments;
use super::pds_process::PdsServers;
use super::process::{Local, Process};
use super::snapshot::Snapshot;
use super::uplink::{LinkOptions, Uplink};
use crate::detection::assert_state;
use crate::invariants::{Checked, Invariant, Violation, hold};
use crate::schedule::Schedule;
use crate::trace::Trace;
use bytes::Bytes;
use highwater_base::random::SplitMix;
use highwater_base::{GroupId, Millis, Random as _};
use highwater_cluster::ReplicaId;
use highwater_consensus::Message;
use highwater_disk::{Disk, SimDisk};
use highwater_node::api::Retirement;
use highwater_node::shard::{Answer, Export, Input, Packet, request};
use highwater_node::threadless::ThreadlessNode;
use highwater_node::{Config, GroupState};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

/// The number of Raft groups that hold streams. Their partition numbers start at 0.
pub(super) const STREAM_GROUPS: u32 = 2;
/// The partition number of the control group, which holds the topology. It follows the stream groups.
pub(super) const CONTROL_GROUP: u32 = STREAM_GROUPS;
/// The partition number of the PDS.
pub(super) const PDS: u32 = 1 << 31;
pub(super) const DATA: &str = "/data";

/// A step takes time for the messages that it reads and writes, usually at 500 MB/s.
const STEP_BYTES_PER_MS: usize = 500_000;

/// The chance at each tick that a spool's load gets its turn, which makes it take three seconds on average.
const LOAD_PERCENT: u64 = 3;

/// The true time at which a run begins. Far from zero, so that a clock can be days behind.
pub(super) const EPOCH: Millis = Millis(1_700_000_000_000);

/// The partition number of a spool. Spools are numbered from 1, and follow the control group.
pub(super) const fn spool_partition(spool: u32) -> u32 {
    CONTROL_GROUP + spool
}

pub(super) fn config() -> Config {
    let (wal_segment_bytes, wal_bytes_max, checkpoint_bytes) = (128 << 10, 1 << 20, 4 << 10);
    Config { groups: STREAM_GROUPS, wal_segment_bytes, wal_bytes_max, checkpoint_bytes, ..Config::new(DATA) }
}

fn message_bytes(packet: &Packet) -> usize {
    packet.messages().map(|(_, message)| message.len()).sum()
}

/// Simulated clients, with the checks of their responses and of the final state.
pub trait Workload {
    /// Called before any node starts.
    fn configure(&mut self, _cluster: &mut Cluster) {}

    /// Called once to set up the workload, usually after the cluster has grown to its full size.
    /// # Errors
    /// A broken invariant.
    fn begin(&mut self, _cluster: &mut Cluster) -> Checked {
        Ok(())
    }

    /// Sends a request, or does nothing.
    /// # Errors
    /// A broken invariant.
    fn act(&mut self, cluster: &mut Cluster) -> Checked;

    /// Takes a node's response.
    /// # Errors
    /// A broken invariant.
    fn response(&mut self, cluster: &mut Cluster, node: u64, token: u64, answer: Answer) -> Checked;

    /// Called after a thread of a node's PDS has run.
    /// # Errors
    /// A broken invariant.
    fn poll(&mut self, _cluster: &mut Cluster) -> Checked {
        Ok(())
    }

    /// Called after a node has started or taken a step, and all its responses are delivered. It may have crashed.
    /// # Errors
    /// A broken invariant.
    fn after_step(&mut self, _cluster: &mut Cluster) -> Checked {
        Ok(())
    }

    /// Called when a timer that the workload has set is due.
    /// # Errors
    /// A broken invariant.
    fn timer(&mut self, _cluster: &mut Cluster, _token: u64) -> Checked {
        Ok(())
    }

    /// Whether the workload's service is available. Recovery waits for this as well as for healthy partitions.
    fn is_served(&self) -> bool {
        true
    }

    /// Checks the final state of a healthy cluster.
    /// # Errors
    /// A broken invariant.
    fn finish(&mut self, cluster: &mut Cluster) -> Checked;
}

#[derive(Debug)]
pub(super) enum Event {
    Client,
    /// A timer of the workload, with its token.
    Timer(u64),
    Start(u64),
    /// A packet, delivered to whichever process runs on the node when it arrives.
    Packet {
        from: u64,
        to: u64,
        bytes: Bytes,
    },
    /// An event for a node and process ID. It is dropped if that process has ended.
    Local(u64, u64, Local),
}

/// The simulated cluster.
pub struct Cluster {
    pub(super) random: SplitMix,
    pub(super) trace: Trace,
    pub(super) schedule: Schedule<Event>,
    pub(super) config: Config,
    pub(super) disks: BTreeMap<u64, SimDisk>,
    pub(super) pds: PdsServers,
    pub(super) up: BTreeMap<u64, Process>,
    pub(super) links: LinkOptions,
    pub(super) sent_bytes: u64,
    pub(super) longest_step_ms: usize,
    pub(super) step_bytes_per_ms: usize,
    /// Whether each step checks the whole state of its node, which is too slow for a large one.
    pub(super) checks_state: bool,
    /// Set when the cluster has recovered, and cleared by any note or fault.
    pub(super) fault_free: Option<FaultFree>,
    /// Links, as (from, to), that drop every packet.
    pub(super) blocked_links: BTreeSet<(u64, u64)>,
    /// The percentage of packets that are lost, of those that are late, and of syncs that are slow.
    pub(super) fault_percent: u64,
    /// Nodes whose replicas may be found corrupt or rolled back.
    pub(super) tampered: BTreeSet<u64>,
    /// Nodes whose disks may have returned an error since their process started.
    pub(super) failing: BTreeSet<u64>,
    /// Nodes whose disks stay full when they start. Any other start finds free space.
    pub(super) full_disks: BTreeSet<u64>,
    /// Whether clocks have no error but that of an impairment, for a workload that checks expiry to the millisecond.
    pub(super) has_exact_clocks: bool,
    /// Whether a disk that stops at a scheduled operation means a power cut, or else a killed process.
    pub(super) disk_stop_is_power_loss: bool,
    pub(super) impairments: Impairments,
    /// Whether a packet needs a handshake, which a replaced or removed machine fails.
    pub(super) has_handshakes: bool,
    /// If present, it takes every packet with its sender and its node, for a scenario that delivers them itself.
    pub(super) unrouted: Option<Vec<(u64, u64, Packet)>>,
    pub(super) size: usize,
    /// What [`Self::draw_kind`] has yet to return, for each choice.
    pub(super) unused_kinds: BTreeMap<&'static str, Vec<u64>>,
    token: u64,
    /// The token that [`Self::call`] waits for, and its response.
    awaited: Option<(u64, Option<Answer>)>,
    leaders: BTreeMap<(u32, u64), u64>,
    /// The candidate that each replica voted for in each term.
    votes: BTreeMap<(u32, u64), BTreeMap<u64, u64>>,
}

impl Cluster {
    pub(super) fn new(seed: u64, print: bool) -> Self {
        let (mut schedule, disks) = (Schedule::default(), [(1, SimDisk::new(seed))].into());
        schedule.after(0, Event::Start(1));
        schedule.after(0, Event::Client);
        let (up, blocked_links, tampered, leaders, votes) = Default::default();
        let (random, trace, size) =
            (SplitMix::new(seed), Trace::new(print), if seed.is_multiple_of(3) { 5 } else { 3 });
        Self {
            random,
            trace,
            schedule,
            config: config(),
            disks,
            pds: PdsServers::default(),
            failing: BTreeSet::new(),
            full_disks: BTreeSet::new(),
            has_exact_clocks: false,
            disk_stop_is_power_loss: true,
            up,
            links: LinkOptions::default(),
            sent_bytes: 0,
            longest_step_ms: 0,
            step_bytes_per_ms: STEP_BYTES_PER_MS,
            checks_state: true,
            fault_free: None,
            blocked_links,
            fault_percent: 0,
            impairments: Impairments::default(),
            has_handshakes: false,
            unrouted: None,
            tampered,
            size,
            unused_kinds: BTreeMap::new(),
            token: 0,
            awaited: None,
            leaders,
            votes,
        }
    }

    pub(super) fn now(&self) -> u64 {
        self.schedule.now_ms()
    }

    pub(super) fn note(&mut self, what: &'static str, node: u64) {
        self.fault_free = None;
        self.trace.count(what);
        self.trace.note(self.now(), format_args!("{what}: {node}"));
    }

    /// The leader of a partition in the view of some node, which may be outdated.
    pub(super) fn leader(&mut self, partition: u32) -> Option<u64> {
        let views =
            self.up.values().filter_map(|process| process.threadless.core().routes().leaders.get(&partition).copied());
        self.pick(views.collect())
    }

    /// Sends a request to a node and returns its token. It may never get a response.
    pub(super) fn request(&mut self, node: u64, input: impl FnOnce(u64) -> Input<u64>) -> u64 {
        let token = self.next_token();
        let input = input(token);
        self.watch_request(&input);
        self.schedule_local(0, node, Local::Input(Box::new(input)));
        token
    }

    pub(super) fn next_token(&mut self) -> u64 {
        self.token += 1;
        self.token
    }

    /// A restore of a single node begins a new history, in which terms repeat.
    pub(super) fn forget_terms(&mut self) {
        self.leaders.clear();
    }

    /// A disk that is rolled back unnoticed has lost its later votes, and its replicas may vote in those terms again.
    pub(super) fn forget_votes(&mut self, node: u64) {
        self.votes.retain(|(_, replica), _| ReplicaId(*replica).node() != node);
    }

    /// Repeats a request to a partition's leader until `accept` takes the response.
    pub(super) fn call<R>(
        &mut self,
        workload: &mut dyn Workload,
        partition: u32,
        input: impl Fn(u64) -> Input<u64>,
        accept: impl Fn(&ThreadlessNode<u64>, Answer) -> Option<R>,
    ) -> Result<R, Violation> {
        for _ in 0..100 {
            if let Some(node) = self.leader(partition) {
                let token = self.request(node, &input);
                let response = self.await_answer(token, 2_000, workload)?.zip(self.up.get(&node));
                if let Some(result) = response.and_then(|(answer, process)| accept(&process.threadless, answer)) {
                    return Ok(result);
                }
            }
            self.run_for(200, workload)?;
        }
        Err(Invariant::Heals.violation(format!("no response to {:?}", input(0))))
    }

    pub(super) fn await_answer(
        &mut self,
        token: u64,
        timeout_ms: u64,
        workload: &mut dyn Workload,
    ) -> Checked<Option<Answer>> {
        self.awaited = Some((token, None));
        self.run_for(timeout_ms, workload)?;
        Ok(self.awaited.take().and_then(|(_, answer)| answer))
    }

    pub(super) fn schedule_local(&mut self, delay_ms: u64, node: u64, event: Local) {
        if let Some(process) = self.up.get(&node) {
            self.schedule.after(delay_ms, Event::Local(node, process.id, event));
        }
    }

    /// Kills a node's process, or cuts its power if `power`, and starts it again after `down_ms`.
    pub(super) fn crash(&mut self, node: u64, power: bool, down_ms: u64) {
        self.note(if power { "power cut" } else { "process killed" }, node);
        if self.is_loading(node) {
            self.trace.count("crash during a load");
        }
        let disk = self.disks[&node].clone();
        // First, so that dropping the process writes nothing.
        disk.stop_at(disk.operations());
        self.up.remove(&node);
        for process in self.up.values_mut() {
            process.uplink.close(node);
        }
        self.pds.running.remove(&node);
        self.failing.remove(&node);
        if power {
            disk.power_loss();
        } else {
            disk.crash_process();
            for other in Vec::from_iter(self.up.keys().copied()) {
                self.request(other, |_| Input::Disconnected(node));
            }
        }
        disk.clear_faults();
        self.schedule.after(down_ms, Event::Start(node));
    }

    fn start(&mut self, node: u64) -> Checked {
        let Some(disk) = self.disks.get(&node).filter(|_| !self.up.contains_key(&node)) else { return Ok(()) };
        let is_full = self.full_disks.contains(&node);
        if !is_full {
            disk.set_capacity(None);
        }
        let disk = Arc::new(disk.clone()) as Arc<dyn Disk>;
        let skew_ms = if self.has_exact_clocks { 0 } else { self.random.below(5_000) };
        let wall = EPOCH.plus(self.now() + skew_ms);
        let wall = Millis(wall.0.saturating_add_signed(self.impairments.clock_error(node)));
        let threadless = match ThreadlessNode::open_at(&self.config, &disk, &mut self.random, wall) {
            Ok(threadless) => threadless,
            Err(_) if self.disks[&node].stopped() || self.failing.contains(&node) || is_full => {
                self.note("start interrupted", node);
                let down_ms = if is_full { 100 } else { 10 };
                self.crash(node, self.disk_stop_is_power_loss && self.disks[&node].stopped(), down_ms);
                return Ok(());
            }
            Err(error) => return Err(Invariant::RestartAgrees.violation(format!("node {node}: {error}"))),
        };
        let id = self.random.next_u64();
        let rate = if self.has_exact_clocks { 1_000 } else { 990 + self.random.below(21) };
        let clock = (rate, self.now() * rate / 1_000);
        self.up.insert(
            node,
            Process {
                threadless,
                id,
                paused_until: 0,
                uplink: Uplink::default(),
                backlog: None,
                step_bytes: 0,
                syncing: false,
                clock,
                answers: Vec::new(),
            },
        );
        self.note("started", node);
        self.schedule_local(0, node, Local::Tick);
        self.start_pds(node);
        self.check_replicas(node)
    }

    pub(super) fn run_for(&mut self, milliseconds: u64, workload: &mut dyn Workload) -> Checked {
        let end = self.now() + milliseconds;
        while self.now() < end && !matches!(self.awaited, Some((_, Some(_)))) {
            self.run_event(workload)?;
        }
        Ok(())
    }

    /// Advances the time to the next event, and runs it.
    pub(super) fn run_event(&mut self, workload: &mut dyn Workload) -> Checked {
        match self.schedule.take().expect("the clients' next action is always scheduled") {
            Event::Client => {
                self.schedule.after(1 + self.random.below(80), Event::Client);
                return workload.act(self);
            }
            Event::Timer(token) => return workload.timer(self, token),
            Event::Start(node) => self.start(node)?,
            Event::Packet { from, to, bytes } => {
                let packet = Packet::decode(&bytes).expect("a packet that a node encoded");
                self.step(to, Local::Input(Box::new(Input::Peer(from, packet))), workload)?;
            }
            Event::Local(node, id, event) if self.up.get(&node).is_some_and(|process| process.id == id) => {
                self.step(node, event, workload)?
            }
            Event::Local(..) => return Ok(()),
        }
        workload.after_step(self)
    }

    fn step(&mut self, node: u64, event: Local, workload: &mut dyn Workload) -> Checked {
        let now = self.now();
        let Some(process) = self.up.get_mut(&node) else { return Ok(()) };
        if process.paused_until > now {
            // Clients get to a resumed node first, while its view of the cluster is still stale.
            let is_from_peer = matches!(&event, Local::Input(input) if matches!(**input, Input::Peer(..)));
            let delay_ms = process.paused_until - now + self.random.below(5) + if is_from_peer { 3 } else { 0 };
            self.schedule_local(delay_ms, node, event);
            return Ok(());
        }
        if let Some(backlog) = process.backlog.as_mut().filter(|_| !matches!(event, Local::Continue | Local::Transmit))
        {
            backlog.push_back(event);
            return Ok(());
        }
        process.advance_to(now);
        let stalled = self.impairments.stalled.contains(&node);
        match event {
            Local::Transmit => {
                process.uplink.is_waiting = false;
                self.transmit(node);
                return Ok(());
            }
            Local::Continue => {
                let backlog = process.backlog.take().unwrap_or_default();
                return backlog.into_iter().try_for_each(|event| self.step(node, event, workload));
            }
            Local::Input(input) => {
                if let Input::Peer(_, packet) = &*input {
                    process.step_bytes += message_bytes(packet);
                }
                process.on_shard(|node| node.turn([*input]));
            }
            Local::Batch(inputs) => process.on_shard(|node| node.turn(inputs)),
            Local::Resume(token, response) => {
                self.resume(node, token, response);
                workload.poll(self)?;
            }
            Local::Sync if stalled => self.schedule_local(100, node, Local::Sync),
            Local::Sync => {
                process.syncing = false;
                process.on_shard(ThreadlessNode::sync);
            }
            Local::Tick => {
                if let Some(gain_ms) = self.impairments.race_clock(node, now) {
                    process.threadless.jump_clock(gain_ms);
                }
                process.on_shard(|node| node.turn([Input::Tick]));
                if !stalled {
                    process.threadless.measure_disk();
                    process.threadless.make_spare();
                    if process.threadless.checkpoint() > 0 {
                        self.trace.count("checkpoint");
                    }
                    process.threadless.offload();
                    self.run_job(node);
                }
                self.schedule_local(100, node, Local::Tick);
                self.check_replicas(node)?;
                self.watch_peers(node)?;
            }
        }
        self.deliver_output(node, workload)
    }

    fn is_loading(&self, node: u64) -> bool {
        self.up.get(&node).is_some_and(|process| process.threadless.core().spools_loading() > 0)
    }

    /// Runs a job at once and reports it later, so that the cluster moves on in between.
    fn run_job(&mut self, node: u64) {
        // A load runs late instead, so that it reads a WAL that the other partitions have written and released.
        if self.is_loading(node) && !self.chance(LOAD_PERCENT) {
            return;
        }
        let Some(mut process) = self.up.remove(&node) else { return };
        let (corrupt, reported) = std::sync::mpsc::channel();
        let mut transfer_ms = 0;
        let done = process.threadless.run_job(&mut |from, group| {
            let source = self
                .up
                .get_mut(&from)
                .filter(|_| !self.blocked_links.contains(&(from, node)))
                .ok_or(io::ErrorKind::NotConnected)?;
            source.threadless.turn([Input::request(0, request::Export { group })]);
            source.threadless.checkpoint();
            let (mut pins, others): (Vec<_>, Vec<_>) =
                source.threadless.answers().into_iter().partition(|(token, _)| *token == 0);
            source.answers.extend(others);
            let Some((_, Answer::Pin(Ok(pin)))) = pins.pop() else { return Err(io::ErrorKind::TimedOut.into()) };
            self.note("snapshot fetched", node);
            transfer_ms += self.send_snapshot(from, node, pin.list().iter().map(|(_, bytes)| bytes).sum());
            Ok(Box::new(Snapshot { pin: Box::new(pin), from, corrupt: corrupt.clone() }) as Box<dyn Export>)
        });
        self.up.insert(node, process);
        for source in reported.try_iter() {
            scrub(self, source);
        }
        if let Some(done) = done {
            let delay_ms = transfer_ms + self.delay(30, 1_000);
            self.schedule_local(delay_ms, node, Local::Input(Box::new(done)));
        }
    }

    pub(super) fn delay(&mut self, usual_ms: u64, slow_ms: u64) -> u64 {
        let limit = if self.chance(self.fault_percent) { slow_ms } else { usual_ms };
        1 + self.random.below(limit)
    }

    /// Crashes a node if its disk has stopped, or if a disk error has made its WAL fail.
    pub(super) fn crash_if_failed(&mut self, node: u64) {
        let Some(process) = self.up.get(&node) else { return };
        if self.disks[&node].stopped() {
            self.trace.count("crash in a disk operation");
            // A single node's runs are short.
            let down_ms = self.between(1..if self.size == 1 { 20 } else { 600 });
            self.crash(node, self.disk_stop_is_power_loss, down_ms);
        } else if self.failing.contains(&node) && process.threadless.failed().is_some() {
            self.note("WAL failed", node);
            self.crash(node, false, 10);
        }
    }

    /// Sends the packets and responses of a node's last step, unless it has crashed in that step.
    fn deliver_output(&mut self, node: u64, workload: &mut dyn Workload) -> Checked {
        self.crash_if_failed(node);
        let Some(process) = self.up.get_mut(&node) else { return Ok(()) };
        hold(Invariant::Heals, process.threadless.failed().is_none(), || {
            format!("node {node}: {:?}", process.threadless.failed())
        })?;
        if self.checks_state {
            assert_state(process.threadless.check_invariants())?;
        }
        let (packets, mut voted) = (process.threadless.packets(), false);
        let answers = Vec::from_iter(process.answers.drain(..).chain(process.threadless.answers()));
        let sent_bytes: usize = packets.iter().map(|(_, packet)| message_bytes(packet)).sum();
        let step_ms = (std::mem::take(&mut process.step_bytes) + sent_bytes) / self.step_bytes_per_ms;
        self.longest_step_ms = self.longest_step_ms.max(step_ms);
        if step_ms > 0 {
            process.backlog.get_or_insert_default();
            self.schedule.after(step_ms as u64, Event::Local(node, process.id, Local::Continue));
        }
        if process.threadless.appends_waiting() > 0 && !std::mem::replace(&mut process.syncing, true) {
            let delay_ms =
                if self.impairments.slow == Some(node) { self.delay(2_500, 2_500) } else { self.delay(8, 400) };
            self.schedule_local(delay_ms, node, Local::Sync);
        }
        for (to, packet) in packets {
            for (group, bytes) in packet.messages().filter(|(group, _)| *group <= CONTROL_GROUP || *group >= PDS) {
                let message = Message::decode(bytes.clone()).expect("a message that a node encoded");
                voted |= self.check_vote(group, &message)?;
                self.watch_message(group, &message)?;
            }
            let is_missed = self.impairments.misses_control == Some(to)
                && packet.messages().any(|(group, _)| group == CONTROL_GROUP);
            let lost = is_missed || !self.connect(node, to) || self.chance(self.fault_percent);
            for _ in 0..if lost { 0 } else { 1 + u32::from(self.chance(self.fault_percent / 2)) } {
                self.send(node, to, packet.clone());
            }
        }
        for (token, answer) in answers {
            self.watch_response(token)?;
            match &mut self.awaited {
                Some((awaited, slot)) if *awaited == token => *slot = Some(answer),
                _ => match self.pds.waiting_for(token) {
                    Some(caller) => self.schedule_local(0, caller, Local::Resume(token, Some(Box::new(answer)))),
                    None => workload.response(self, node, token, answer)?,
                },
            }
        }
        if voted && self.chance(self.fault_percent * 2) {
            self.crash(node, true, 1);
        }
        Ok(())
    }

    /// Whether one node can send to another.
    fn connect(&mut self, from: u64, to: u64) -> bool {
        if self.blocked_links.contains(&(from, to)) {
            return false;
        }
        if !self.has_handshakes {
            return true;
        }
        let mut ends = self.up.iter_mut().filter(|(node, _)| [from, to].contains(node));
        match (ends.next(), ends.next()) {
            (Some((_, first)), Some((_, second))) => first.threadless.handshake(&mut second.threadless),
            _ => false,
        }
    }

    fn check_vote(&mut self, group: u32, message: &Message) -> Result<bool, Violation> {
        let Some(vote) = message.granted_vote().map(|term| (term, message.to().0)) else { return Ok(false) };
        let before = *self.votes.entry((group, message.from().0)).or_default().entry(vote.0).or_insert(vote.1);
        hold(Invariant::VotesAreDurable, before == vote.1, || format!("g{group}: {vote:?} after {before:?}"))?;
        Ok(true)
    }

    /// Checks a node's replicas: durable votes, one leader per term, and no unexplained corruption.
    fn check_replicas(&mut self, node: u64) -> Checked {
        let tampered = self.tampered.contains(&node) || self.failing.contains(&node) || self.disks[&node].stopped();
        let process = &self.up[&node];
        let core = process.threadless.core();
        let lineage = core.pds_replica().map(|replica| replica.machine.group.lineage);
        for (group, replica) in core.peers().get(node).iter().flat_map(|own| &own.report.replicas).filter(|_| !tampered)
        {
            // Each lineage of the PDS (its history between restores) has terms of its own.
            let group = &lineage.filter(|_| *group == PDS).map_or(*group, |lineage| lineage.wire_number());
            let voted =
                self.votes.get(&(*group, replica.id.0)).and_then(|votes| votes.keys().last().copied()).unwrap_or(0);
            hold(Invariant::VotesAreDurable, replica.term >= voted, || {
                format!("g{group}: {replica:?} had voted in term {voted}")
            })?;
            let is_only_leader =
                !replica.serves || *self.leaders.entry((*group, replica.term)).or_insert(process.id) == process.id;
            hold(Invariant::OneLeader, is_only_leader, || format!("g{group}: {replica:?} is the second of its term"))?;
        }
        for (number, state) in core.states() {
            let retirement = core.retirement(number);
            let diverged = retirement == Some(Retirement::Diverged);
            hold(Invariant::ReplicasAgree, tampered || !diverged, || {
                format!("node {node}, partition {number}: {state:?}")
            })?;
            // A replica whose removal a crash interrupted is retired too.
            let broken = retirement.is_none() && matches!(state, GroupState::Damaged(_) | GroupState::Stopped(_));
            hold(Invariant::RestartAgrees, tampered || !broken, || {
                format!("node {node}, partition {number}: {state:?}")
            })?;
        }
        Ok(())
    }
}

/// Scrubs a node and reports the faults to its shard, as its threads do.
pub(super) fn scrub(cluster: &mut Cluster, node: u64) {
    let faults = cluster.up.get(&node).map(|process| process.threadless.scrub().faults).unwrap_or_default();
    for fault in faults {
        cluster.note("bad block found", node);
        cluster.request(node, |_| Input::Corrupt(GroupId(fault.group), fault.file.into()));
    }
}
