//! The state of the cluster simulation: its nodes, their starts and crashes, and the requests to them.
//!
//! A *partition* is a unit of replication: a stream group, the control group, a spool (queue log) or the PDS. A *token*
//! matches a response to its request.

use super::fault_free::FaultFree;
use super::impaired::Impairments;
use super::pds_process::PdsServers;
use super::process::{Local, Process};
use super::uplink::{LinkOptions, Uplink};
use crate::invariants::{Checked, Invariant, Violation};
use crate::schedule::Schedule;
use crate::trace::Trace;
use bytes::Bytes;
use highwater_base::random::SplitMix;
use highwater_base::{GroupId, Millis, Random as _};
use highwater_cluster::ReplicaId;
use highwater_disk::{Disk, SimDisk};
use highwater_node::Config;
use highwater_node::shard::{Answer, Input, Packet};
use highwater_node::threadless::ThreadlessNode;
use std::collections::{BTreeMap, BTreeSet};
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
    pub(super) awaited: Option<(u64, Option<Answer>)>,
    pub(super) leaders: BTreeMap<(u32, u64), u64>,
    /// The candidate that each replica voted for in each term.
    pub(super) votes: BTreeMap<(u32, u64), BTreeMap<u64, u64>>,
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

    pub(super) fn start(&mut self, node: u64) -> Checked {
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
}

/// Scrubs a node and reports the faults to its shard, as its threads do.
pub(super) fn scrub(cluster: &mut Cluster, node: u64) {
    let faults = cluster.up.get(&node).map(|process| process.threadless.scrub().faults).unwrap_or_default();
    for fault in faults {
        cluster.note("bad block found", node);
        cluster.request(node, |_| Input::Corrupt(GroupId(fault.group), fault.file.into()));
    }
}
