//! Keeps the shard in step with the cluster: exchanges packets with peers, publishes routes, and passes each partition
//! its placement.
//!
//! A *report* is a node's periodic status message, with the state of each of its replicas. *Routes* say which node
//! serves each partition. A *placement* is the set of nodes that should hold a partition.

use super::{Now, Output, Packet, Partition, Routes, ShardCore, Slot, Token};
use crate::replication::{ClusterView, LARGE_ENTRY_BYTES, Outgoing};
use crate::runtime::input::Envelope;
use bytes::Bytes;
use highwater_cluster::readiness::Readiness;
use highwater_cluster::report::{Grants, NodeReportV3, ReportedProblem};
use highwater_cluster::revocation::RevocationWatch;
use highwater_cluster::{
    Lineage, NodeReport, NodeState, PartitionId, Peers, Placement, Spool, Topology, lease, version,
};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Ticks between two reports when nothing changes.
const REPORT_TICKS: u64 = 3;

/// After this many quiet ticks, a node reconciles only when its report is due, which saves most of its idle CPU time.
const IDLE_TICKS: u64 = 40;

/// Milliseconds without contact to the control leader before a node rejects all keys: the longest that a revoked key
/// works on a cut-off node.
const STALE_KEYS_MS_MAX: u64 = 60_000;

#[derive(Default)]
pub(super) struct Cluster {
    pub node: u64,
    pub process: u64,
    /// This node's peer address, if it is a member.
    address: Option<String>,
    addresses: BTreeMap<u64, String>,
    pub peers: Peers,
    pub routes: Arc<Routes>,
    pub outbox: Vec<Envelope>,
    /// The report that the next packets carry.
    report: Option<Box<NodeReport>>,
    report_due: bool,
    reconcile_due: bool,
    /// Ticks for which all nodes were up, this one wrote nothing, and only the clocks in their reports changed.
    quiet_ticks: u64,
    pub leaving: bool,
    /// When the control replica was last caught up with its leader.
    current_at: Option<u64>,
    revocations: RevocationWatch,
    pub readiness: Readiness,
    /// Replicas that are kept in `divergent/`.
    pub divergent_copies: u32,
    /// The problems that only this node can see.
    pub problems: Vec<ReportedProblem>,
}

impl Cluster {
    pub fn new(node: u64, process: u64, mut addresses: BTreeMap<u64, String>) -> Self {
        let address = addresses.remove(&node);
        let topology = Arc::new(if address.is_some() { Topology::unknown() } else { Topology::default() });
        let routes = Arc::new(Routes { topology, ..Routes::default() });
        Self { node, process, address, addresses, routes, report_due: true, reconcile_due: true, ..Self::default() }
    }

    /// Something changed that other nodes should hear at once.
    pub fn changed(&mut self) {
        self.report_due = true;
        self.reconcile_due = true;
    }

    pub fn spool(&self, number: u32) -> Option<&Spool> {
        self.routes.topology.spools.by_number.get(&number).map(|spool| &**spool)
    }

    /// Whether it knows of other members, or from a current topology that there are none.
    pub fn knows_members(&self) -> bool {
        !self.addresses.is_empty() || self.current_at.is_some()
    }

    /// Whether the control replica was caught up with its leader within the last minute.
    pub fn has_current_control(&self) -> bool {
        self.current_at.is_some()
    }

    /// The other members.
    pub fn others(&self) -> impl Iterator<Item = u64> {
        self.addresses.keys().copied()
    }

    /// The peer addresses of all members, this one included.
    pub fn all_addresses(&self) -> BTreeMap<u64, String> {
        self.addresses.clone().into_iter().chain(self.address.clone().map(|own| (self.node, own))).collect()
    }

    pub fn leave(&mut self) {
        self.leaving = true;
        self.changed();
    }

    pub fn tick(&mut self, ticks: u64, now: Now) {
        self.peers.expire(now.monotonic);
        self.report_due |= ticks.is_multiple_of(REPORT_TICKS);
        let are_all_up = self.others().all(|node| self.peers.is_up(node));
        self.quiet_ticks = if are_all_up { self.quiet_ticks + 1 } else { 0 };
        self.reconcile_due |= match self.address {
            Some(_) => self.report_due || self.quiet_ticks < IDLE_TICKS,
            None => ticks.is_multiple_of(10),
        };
    }

    pub fn note_activity(&mut self) {
        self.quiet_ticks = 0;
    }

    /// Notes a packet of any node, this one included, and says whether to process its messages.
    fn admit(&mut self, node: u64, process: u64, report: Option<NodeReport>, now: Now) -> bool {
        let is_repeat = |report: &NodeReport| self.peers.get(node).is_some_and(|peer| report.repeats(&peer.report));
        if !report.as_ref().is_none_or(is_repeat) {
            self.note_activity();
        }
        self.peers.admit(node, process, report, now.monotonic)
    }

    /// Sends each node what was collected for it.
    pub fn flush<T>(&mut self, out: &mut Vec<Output<T>>) {
        let report = self.report.take();
        let is_routine = self.quiet_ticks > 1;
        for node in self.addresses.keys() {
            let messages = self.outbox.extract_if(.., |envelope| envelope.to.node() == *node).collect();
            let packet = Packet { process: self.process, report: report.clone(), messages, is_routine };
            if packet.report.is_some() || !packet.messages.is_empty() {
                out.push(Output::Send(*node, packet));
            }
        }
        self.outbox.clear();
    }

    /// Counts a node as down once it is replaced. Its last report would otherwise bring its old address back.
    fn disconnect_replaced(&mut self, topology: &Topology) {
        let previous = &self.routes.topology;
        for (id, generation) in &topology.v7.generations {
            let is_replaced = previous.nodes.contains_key(id) && previous.v7.generations.get(id) < Some(generation);
            if is_replaced && *id != self.node {
                self.peers.disconnect(*id);
            }
        }
    }

    /// Updates the peer addresses. A running node's own report takes precedence, because the roster has reached it.
    /// The topology may be older than the member file, so it overrides a known address only when it changes that
    /// address.
    fn learn_addresses(&mut self, topology: &Topology) {
        for (id, node) in topology.members() {
            let previous = self.routes.topology.nodes.get(&id);
            let has_moved = previous.is_some_and(|previous| previous.peer_address != node.peer_address);
            if has_moved || !self.addresses.contains_key(&id) {
                self.addresses.insert(id, node.peer_address.clone());
            }
        }
        for (id, peer) in self.peers.up() {
            self.addresses.insert(id, peer.report.peer_address.clone());
        }
        let removed = |id: &u64| topology.nodes.get(id).is_some_and(|node| node.state == NodeState::Removed);
        self.addresses.retain(|id, _| *id != self.node && !removed(id));
    }

    /// Whether a partition has a serving leader, and this node's replica, if it has one, knows all that is committed.
    fn is_caught_up(&self, number: u32) -> bool {
        let Some(leader) = self.peers.leader(number).filter(|leader| leader.serves) else { return false };
        self.peers.replica(self.node, number).is_none_or(|own| own.commit >= leader.commit)
    }

    /// Whether this node has a control replica, and that has applied everything that its leader reports as committed.
    pub fn is_control_current(&self, control: u32) -> bool {
        let has_applied = self.peers.leader(control).is_some_and(|leader| self.routes.control_applied >= leader.commit);
        has_applied && self.peers.replica(self.node, control).is_some() && self.is_caught_up(control)
    }
}

/// A partition's outgoing messages, each with its tail. They are dropped without a `wire_number`, the number by which
/// peers know it.
pub(super) fn take_envelopes<T>(
    partition: &mut Partition<T>,
    wire_number: Option<u32>,
) -> impl Iterator<Item = (Envelope, Bytes)> {
    let from = partition.replica;
    let messages = partition.replication.take_messages().into_iter();
    messages.filter_map(move |Outgoing { to, message, tail, is_append, has_entries }| {
        let flow = is_append.then_some(wire_number?.into());
        Some((
            Envelope { partition: wire_number?, from, to, message: message.into(), flow, has_data: has_entries },
            tail,
        ))
    })
}

impl<T: Token> ShardCore<T> {
    /// Whether this node belongs to a cluster.
    #[must_use]
    pub fn is_member(&self) -> bool {
        self.cluster.address.is_some()
    }

    /// Where requests go.
    #[must_use]
    pub fn routes(&self) -> &Arc<Routes> {
        &self.cluster.routes
    }

    pub(crate) fn own_node(&self) -> u64 {
        self.cluster.node
    }

    /// The last control entry applied here that could take a permission away, or 0 if none is known.
    pub(crate) fn last_revocation(&self) -> u64 {
        match self.slots.get(&self.control_number()) {
            Some(Slot::Control(control)) => control.state.last_revocation,
            _ => 0,
        }
    }

    /// What each node last reported, this one included.
    #[must_use]
    pub fn peers(&self) -> &Peers {
        &self.cluster.peers
    }

    /// The nodes that should hold a partition.
    #[must_use]
    pub fn placement(&self, number: u32) -> Placement {
        if self.is_member() {
            self.cluster.routes.topology.placement(self.id_of(number))
        } else {
            Placement { voters: vec![self.cluster.node], learners: Vec::new() }
        }
    }

    /// The number by which peers know this node's replica of a partition, if they may know it.
    pub(super) fn wire_number(&self, number: u32) -> Option<u32> {
        if number == self.pds_number() { self.shared_pds().map(Lineage::wire_number) } else { Some(number) }
    }

    /// The record of the spool that a partition is, if it is one.
    pub(super) fn spool_of(&self, number: u32) -> Option<&Spool> {
        self.cluster.spool(self.id_of(number).as_spool()?)
    }

    pub(super) fn become_member(&mut self, mut addresses: BTreeMap<u64, String>) {
        self.cluster.address = addresses.remove(&self.cluster.node);
        self.cluster.addresses = addresses;
        for partition in self.slots.values_mut().filter_map(Slot::running_mut) {
            partition.journal.retains = true;
        }
        self.cluster.changed();
    }

    pub(super) fn receive(&mut self, from: u64, packet: Packet, now: Now, out: &mut Vec<Output<T>>) {
        let Packet { process, mut report, messages, .. } = packet;
        if let Some(report) = &mut report {
            self.localize_report(report);
        }
        let cluster = &mut self.cluster;
        if from == cluster.node || cluster.address.is_none() {
            return;
        }
        let was_up = cluster.peers.is_up(from);
        let reported = report.is_some();
        let rolled_back = report.as_ref().map(|report| report.rolled_back.clone()).unwrap_or_default();
        let admitted = cluster.admit(from, process, report.map(|report| *report), now);
        if !admitted {
            return;
        }
        let has_news = reported && cluster.quiet_ticks < IDLE_TICKS;
        cluster.reconcile_due |= has_news || !was_up;
        cluster.report_due |= !was_up;
        for (process, number, id) in rolled_back {
            if process == self.cluster.process && self.running(number).is_some_and(|partition| partition.replica == id)
            {
                self.retire(number, out);
            }
        }
        if reported {
            self.compare_histories(from);
        }
        let lineage = self.shared_pds().unwrap_or(Lineage::NONE);
        for envelope in messages {
            if envelope.message.len() >= LARGE_ENTRY_BYTES {
                self.large_entries.note_moving(self.ticks);
            }
            let Some(envelope) = self.unstage((from, process), envelope, now) else { continue };
            let Envelope { partition, from: sender, to, message, .. } = envelope;
            let Some(number) = lineage.local_number(partition) else { continue };
            // A replica counts only after a report has shown that it was not rolled back.
            let known = sender.node() == from && self.cluster.peers.live(sender, number).is_some();
            let has_space = self.follower_has_space(message.len() as u64);
            let is_turn_taken = self.large_entries.is_taken(from, number, self.ticks);
            let Some(partition) = self.running_mut(number).filter(|partition| known && partition.replica == to) else {
                continue;
            };
            if partition.leaving.is_some() || partition.conflicts.contains(&sender) {
                continue;
            }
            partition.replication.hold_large_catch_up(is_turn_taken);
            let stepped = partition.replication.step(sender, message, has_space);
            let is_sending = partition.replication.is_sending_large(sender);
            self.large_entries.update(from, number, is_sending, self.ticks);
            if stepped.is_err() {
                self.retire(number, out);
            }
            self.dirty.insert(number);
        }
    }

    pub(super) fn disconnected(&mut self, node: u64) {
        self.cluster.peers.disconnect(node);
        self.cluster.note_activity();
        self.staged.forget_nodes(|other| other == node);
        self.cluster.reconcile_due = true;
        for partition in self.slots.values_mut().filter_map(Slot::running_mut) {
            partition.replication.unreachable(node);
        }
    }

    /// Acts on what changed in the cluster. Returns whether anything had.
    pub(super) fn reconcile(&mut self, now: Now, out: &mut Vec<Output<T>>) -> bool {
        let is_due = std::mem::take(&mut self.cluster.reconcile_due);
        if !is_due || self.failed.is_some() {
            return false;
        }
        self.publish_report(now);
        self.publish_routes(out);
        let current = self.check_control(now, out);
        if current {
            self.retire_replaced_pds();
        }
        self.reconcile_partitions(current, now, out);
        self.plan_rebuilds(current, now, out);
        let number = self.control_number();
        if let Some(Slot::Control(control)) = self.slots.get_mut(&number) {
            control.run_leader_duties(&self.cluster.peers, now, &mut self.uncommitted_bytes);
            if control.partition.replication.has_ready() {
                self.dirty.insert(number);
            }
        }
        true
    }

    /// Whether this node should give up its leaderships.
    fn is_yielding(&self) -> bool {
        self.cluster.leaving || self.health_state.health.impairment.is_some()
    }

    /// Updates this node's own entry among the peers, and queues the report for the others if it is due.
    fn publish_report(&mut self, now: Now) {
        let grants = match self.slots.get(&self.control_number()) {
            Some(Slot::Control(control)) => control.granter.grants.clone(),
            _ => Grants::default(),
        };
        let partitions = self.running_partitions().filter(|partition| partition.leaving.is_none());
        let mut report = NodeReport {
            grants,
            last_revocation: self.last_revocation(),
            problems: self.cluster.problems.clone(),
            loading: self.unloaded.keys().copied().collect(),
            clock: now.monotonic,
            peer_address: self.cluster.address.clone().unwrap_or_default(),
            yielding: self.is_yielding(),
            replicas: partitions.map(|partition| (partition.id.0, partition.report())).collect(),
            rolled_back: self.cluster.peers.rolled_back(),
            v3: NodeReportV3 {
                version: version::NEWEST,
                health: Some(self.reported_health(now)),
                divergent_copies: self.cluster.divergent_copies,
            },
        };
        if let Some(replica) = report.replicas.get_mut(&self.pds_number()) {
            replica.hosts = self.pds.hosts;
        }
        if self.cluster.report_due && !self.cluster.addresses.is_empty() {
            self.cluster.report = Some(Box::new(self.report_for_peers(&report)));
        }
        let cluster = &mut self.cluster;
        cluster.report_due = false;
        cluster.admit(cluster.node, cluster.process, Some(report), now);
    }

    /// Gives each replica the cluster's state. `current` says whether the topology can be relied on.
    fn reconcile_partitions(&mut self, current: bool, now: Now, out: &mut Vec<Output<T>>) {
        let yielding = self.is_yielding();
        let process = self.cluster.process;
        let lease_end = lease::lease_end(&self.cluster.peers, process, self.cluster.routes.control_applied);
        for number in Vec::from_iter(self.running_partitions().map(|partition| partition.id.0)) {
            self.release(number, out);
            // An old topology must not undo a newer placement.
            let mut placement = if current { self.placement(number) } else { Placement::default() };
            let is_pds = number == self.pds_number();
            if is_pds {
                placement = self.pds_goal(placement);
            }
            let yielding = yielding || is_pds && self.should_transfer_pds();
            let spool_number = self.id_of(number).as_spool();
            let Some(partition) = self.slots.get_mut(&number).and_then(Slot::running_mut) else { continue };

            partition.replication.reconcile(&ClusterView {
                spool: spool_number.and_then(|spool| self.cluster.spool(spool)),
                pending_sync: spool_number.and_then(|spool| self.cluster.routes.topology.pending_sync(spool)),
                process,
                lease_end,
                partition: number,
                placement: &placement,
                peers: &self.cluster.peers,
                yielding,
                now: now.monotonic,
            });
            if partition.replication.has_ready() || partition.replication.current_term() != partition.serving {
                self.dirty.insert(number);
            }
        }
    }

    fn publish_routes(&mut self, out: &mut Vec<Output<T>>) {
        let (topology, control_applied) = match self.slots.get(&self.control_number()) {
            Some(Slot::Control(control)) => {
                (Arc::clone(&control.state.topology), control.partition.replication.status().applied)
            }
            _ => (Arc::clone(&self.cluster.routes.topology), self.cluster.routes.control_applied),
        };
        if self.is_member() {
            self.cluster.disconnect_replaced(&topology);
            self.cluster.learn_addresses(&topology);
        }
        let peers = &self.cluster.peers;
        let served = peers.up().flat_map(|(_, peer)| &peer.report.replicas).filter(|(_, replica)| replica.serves);
        let leaders: BTreeMap<u32, u64> =
            served.filter_map(|(number, _)| Some((*number, peers.leader(*number)?.id.node()))).collect();
        let spools = topology.spools.active().map(|(spool, _)| self.number_of(PartitionId::Spool(spool)));
        let unserved = spools.filter(|number| !leaders.contains_key(number));
        let last_primaries = unserved.filter_map(|number| Some((number, peers.leader(number)?.id.node()))).collect();
        let up = peers.up().map(|(id, _)| id).collect();
        let addresses = self.cluster.addresses.clone();
        let routes = Routes { topology, control_applied, leaders, last_primaries, up, addresses };
        if routes != *self.cluster.routes {
            self.cluster.routes = Arc::new(routes);
            out.push(Output::Routes(Arc::clone(&self.cluster.routes)));
        }
    }

    /// Updates readiness and the published keys. Returns whether the control replica is caught up with its leader.
    fn check_control(&mut self, now: Now, out: &mut Vec<Output<T>>) -> bool {
        let control_number = self.control_number();
        let current = self.cluster.is_control_current(control_number);
        if !self.is_member() {
            return current;
        }
        let cluster = &mut self.cluster;
        if current {
            cluster.current_at = Some(now.monotonic);
        } else if cluster.current_at.is_some_and(|at| now.monotonic > at + STALE_KEYS_MS_MAX) {
            cluster.current_at = None;
            tracing::warn!(
                event = "keys_stale",
                "no contact with the control group for 60 s: this node serves only its status and metrics until a majority is reachable"
            );
            out.push(Output::Unpublish);
        }
        let applied = cluster.routes.control_applied;
        let lacks_revocation = cluster.revocations.is_behind(&cluster.peers, applied, current, now.monotonic);
        if let Some(Slot::Control(control)) = self.slots.get_mut(&control_number) {
            control.set_lacks_revocation(lacks_revocation, out);
            control.set_current(cluster.current_at.is_some(), out);
        }
        self.update_readiness(self.cluster.current_at, now);
        current
    }

    /// Releases the WAL as far as every replica has applied it. At most half of it is kept for lagging ones.
    fn release(&mut self, number: u32, out: &mut Vec<Output<T>>) {
        let applied = |node| self.cluster.peers.last_known(node, number).map_or(0, |replica| replica.applied);
        let through = self.placement(number).nodes().map(applied).min().unwrap_or(0);
        let short = self.wal_free_bytes.is_some() || self.full.is_some();
        let segments = if short { 1 } else { self.options.wal_bytes_max / self.options.wal_segment_bytes / 2 };
        let segment_min = (self.segment_newest + 1).saturating_sub(segments);
        if let Some(partition) = self.running_mut(number).filter(|partition| partition.journal.retains) {
            partition.journal.trim(through, segment_min);
            if let Some(first_needed) = partition.journal.take_release() {
                out.push(Output::Release(partition.owner, first_needed));
            }
        }
    }
}
