//! The shard among other nodes: packets, reports, routes, and each partition's placement.

use super::{Now, Output, Packet, Partition, Routes, ShardCore, Slot, Token};
use crate::replication::Surroundings;
use crate::runtime::input::Envelope;
use highwater_cluster::report::NodeReportV3;
use highwater_cluster::{NodeReport, NodeState, Peers, Placement, Spool, Topology, lease, version};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Ticks between two reports when nothing changes.
const REPORT_TICKS: u64 = 3;

/// A packet takes no further message once it has this many bytes.
const PACKET_BYTES: usize = 1 << 20;

/// Milliseconds without contact to the control leader before a node reports that it is not ready.
const UNREADY_MS: u64 = 3_000;

/// Milliseconds without that contact before it rejects all keys: the longest that a revoked key works on a cut-off node.
const STALE_KEYS_MS_MAX: u64 = 60_000;

/// Ticks after a start for which readiness also waits for every group.
const START_TICKS: u64 = 100;

#[derive(Default)]
pub(super) struct Cluster {
    pub node: u64,
    pub process: u64,
    /// This node's peer address, if it is a member.
    address: Option<String>,
    addresses: BTreeMap<u64, String>,
    pub peers: Peers,
    pub routes: Arc<Routes>,
    outbox: BTreeMap<u64, Vec<Envelope>>,
    /// The report that the next packets carry.
    report: Option<Box<NodeReport>>,
    report_due: bool,
    reconcile_due: bool,
    pub leaving: bool,
    /// When the control replica was last level with its leader.
    current_at: Option<u64>,
    /// When some stream group or spool last had a leader.
    led_at: u64,
    pub ready: bool,
    /// Replicas that are kept in `divergent/`.
    pub divergent_copies: u32,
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
        (self.report_due, self.reconcile_due) = (true, true);
    }

    pub fn spool(&self, number: u32) -> Option<&Spool> {
        self.routes.topology.spools.by_number.get(&number).map(|spool| &**spool)
    }

    /// Whether it knows of other members, or from a current topology that there are none.
    pub fn knows_members(&self) -> bool {
        !self.addresses.is_empty() || self.current_at.is_some()
    }

    /// The other members.
    pub fn others(&self) -> impl Iterator<Item = u64> {
        self.addresses.keys().copied()
    }

    pub fn leave(&mut self) {
        self.leaving = true;
        self.changed();
    }

    pub fn tick(&mut self, ticks: u64, now: Now) {
        self.peers.expire(now.monotonic);
        self.report_due |= ticks.is_multiple_of(REPORT_TICKS);
        self.reconcile_due |= self.address.is_some() || ticks.is_multiple_of(10);
    }

    /// Takes a partition's outgoing messages.
    pub fn collect<T>(&mut self, partition: &mut Partition<T>) {
        for (to, message) in partition.replication.take_messages() {
            let envelope = Envelope { partition: partition.id.0, from: partition.replica, to, message: message.into() };
            self.outbox.entry(to.node()).or_default().push(envelope);
        }
    }

    /// Sends each node what was collected for it.
    pub fn flush<T>(&mut self, out: &mut Vec<Output<T>>) {
        let (report, mut outbox) = (self.report.take(), std::mem::take(&mut self.outbox));
        for node in self.addresses.keys() {
            let (mut report, mut rest) = (report.clone(), outbox.remove(node).unwrap_or_default());
            while report.is_some() || !rest.is_empty() {
                let mut bytes = 0;
                let last = rest.iter().position(|envelope| {
                    bytes += envelope.message.len();
                    bytes >= PACKET_BYTES
                });
                let later = rest.split_off(last.map_or(rest.len(), |last| last + 1));
                let messages = std::mem::replace(&mut rest, later);
                out.push(Output::Send(*node, Packet { process: self.process, report: report.take(), messages }));
            }
        }
    }

    /// A running node knows its own address best. The topology may be older than the member file, so only its changes count.
    fn learn_addresses(&mut self, topology: &Topology) {
        let before = &self.routes.topology.nodes;
        let moved = |id: &u64, address: &str| before.get(id).is_some_and(|node| node.peer_address != address);
        let listed =
            topology.members().filter(|(id, node)| !self.addresses.contains_key(id) || moved(id, &node.peer_address));
        let listed = Vec::from_iter(listed.map(|(id, node)| (id, node.peer_address.clone())));
        self.addresses
            .extend(listed.into_iter().chain(self.peers.up().map(|(id, peer)| (id, peer.report.peer_address.clone()))));
        let removed = |id: &u64| topology.nodes.get(id).is_some_and(|node| node.state == NodeState::Removed);
        self.addresses.retain(|id, _| *id != self.node && !removed(id));
    }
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

    /// What each node last reported, this one included.
    #[must_use]
    pub fn peers(&self) -> &Peers {
        &self.cluster.peers
    }

    /// The nodes that should hold a partition.
    #[must_use]
    pub fn placement(&self, number: u32) -> Placement {
        let topology = &self.cluster.routes.topology;
        match number.checked_sub(self.groups()) {
            _ if !self.is_member() => Placement { voters: vec![self.cluster.node], learners: Vec::new() },
            Some(0) => topology.control_placement(),
            Some(spool) => Placement {
                voters: self.cluster.spool(spool).map(|spool| spool.nodes.clone()).unwrap_or_default(),
                learners: Vec::new(),
            },
            None => Placement {
                voters: topology.groups.get(number as usize).cloned().unwrap_or_default(),
                learners: Vec::new(),
            },
        }
    }

    pub(super) fn become_member(&mut self, mut addresses: BTreeMap<u64, String>) {
        (self.cluster.address, self.cluster.addresses) = (addresses.remove(&self.cluster.node), addresses);
        self.slots.values_mut().filter_map(Slot::running_mut).for_each(|partition| partition.journal.retains = true);
        self.cluster.changed();
    }

    pub(super) fn receive(&mut self, from: u64, packet: Packet, now: Now, out: &mut Vec<Output<T>>) {
        let (cluster, Packet { process, report, messages }) = (&mut self.cluster, packet);
        let (was_up, reported) = (cluster.peers.is_up(from), report.is_some());
        let rolled_back = report.as_ref().map(|report| report.rolled_back.clone()).unwrap_or_default();
        let foreign = from == cluster.node || cluster.address.is_none();
        if foreign || !cluster.peers.admit(from, process, report.map(|report| *report), now.monotonic) {
            return;
        }
        cluster.reconcile_due |= reported || !was_up;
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
        for Envelope { partition: number, from: sender, to, message } in messages {
            // A replica counts only after a report has shown that it was not rolled back.
            let known = sender.node() == from && self.cluster.peers.live(sender, number).is_some();
            let has_room = self.follower_has_room(message.len() as u64);
            let Some(partition) = self.running_mut(number).filter(|partition| known && partition.replica == to) else {
                continue;
            };
            if partition.leaving.is_some() || partition.conflicts.contains(&sender) {
                continue;
            }
            if partition.replication.step(sender, message, has_room).is_err() {
                self.retire(number, out);
            }
            self.dirty.insert(number);
        }
    }

    pub(super) fn disconnected(&mut self, node: u64) {
        self.cluster.peers.disconnect(node);
        self.cluster.reconcile_due = true;
        self.slots
            .values_mut()
            .filter_map(Slot::running_mut)
            .for_each(|partition| partition.replication.unreachable(node));
    }

    /// Acts on what changed in the cluster. Returns whether anything had.
    pub(super) fn reconcile(&mut self, now: Now, out: &mut Vec<Output<T>>) -> bool {
        if !std::mem::take(&mut self.cluster.reconcile_due) || self.failed.is_some() {
            return false;
        }
        let yielding = self.cluster.leaving || self.vitals.health.impairment.is_some();
        let groups = self.groups();
        let report = NodeReport {
            grants: match self.slots.get(&groups) {
                Some(Slot::Control(control)) => control.granter.grants.clone(),
                _ => Default::default(),
            },
            clock: now.monotonic,
            peer_address: self.cluster.address.clone().unwrap_or_default(),
            yielding,
            replicas: self
                .going_on()
                .filter(|partition| partition.leaving.is_none())
                .map(|partition| (partition.id.0, partition.report()))
                .collect(),
            rolled_back: self.cluster.peers.rolled_back(),
            v3: NodeReportV3 {
                version: version::NEWEST,
                health: Some(self.reported_health(now)),
                divergent_copies: self.cluster.divergent_copies,
            },
        };
        let cluster = &mut self.cluster;
        if std::mem::take(&mut cluster.report_due) && !cluster.addresses.is_empty() {
            cluster.report = Some(Box::new(report.clone()));
        }
        cluster.peers.admit(cluster.node, cluster.process, Some(report), now.monotonic);
        self.publish_routes(out);
        let current = self.check_control(now, out);
        let process = self.cluster.process;
        let lease_end = lease::lease_end(&self.cluster.peers, process, self.cluster.routes.control_applied);
        for number in Vec::from_iter(self.going_on().map(|partition| partition.id.0)) {
            self.release(number, out);
            // An old topology must not undo a newer placement.
            let placement = if current { self.placement(number) } else { Placement::default() };
            let Some(partition) = self.slots.get_mut(&number).and_then(Slot::running_mut) else { continue };
            let (peers, now) = (&self.cluster.peers, now.monotonic);
            let spool = self.cluster.spool(number.saturating_sub(groups));
            partition.replication.reconcile(&Surroundings {
                spool,
                process,
                lease_end,
                partition: number,
                placement: &placement,
                peers,
                yielding,
                now,
            });
            let due = partition.replication.has_ready() || partition.replication.current_term() != partition.serving;
            self.dirty.extend(due.then_some(number));
        }
        self.plan_rebuilds(current, now, out);
        if let Some(Slot::Control(control)) = self.slots.get_mut(&groups) {
            control.govern(&self.cluster.peers, now, &mut self.uncommitted_bytes);
            self.dirty.extend(control.partition.replication.has_ready().then_some(groups));
        }
        true
    }

    fn publish_routes(&mut self, out: &mut Vec<Output<T>>) {
        let (topology, control_applied) = match self.slots.get(&self.groups()) {
            Some(Slot::Control(control)) => {
                (Arc::clone(&control.state.topology), control.partition.replication.standing().applied)
            }
            _ => (Arc::clone(&self.cluster.routes.topology), self.cluster.routes.control_applied),
        };
        if self.is_member() {
            self.cluster.learn_addresses(&topology);
        }
        let peers = &self.cluster.peers;
        let served = peers.up().flat_map(|(_, peer)| &peer.report.replicas).filter(|(_, replica)| replica.serves);
        let leaders = served.filter_map(|(number, _)| Some((*number, peers.leader(*number)?.id.node()))).collect();
        let (up, addresses) = (peers.up().map(|(id, _)| id).collect(), self.cluster.addresses.clone());
        let routes = Routes { topology, control_applied, leaders, up, addresses };
        if routes != *self.cluster.routes {
            self.cluster.routes = Arc::new(routes);
            out.push(Output::Routes(Arc::clone(&self.cluster.routes)));
        }
    }

    /// Updates readiness and the published keys. Returns whether the control replica is level with its leader.
    fn check_control(&mut self, now: Now, out: &mut Vec<Output<T>>) -> bool {
        let (groups, cluster) = (self.groups(), &self.cluster);
        let level = |number: u32| {
            let leader = cluster.peers.leader(number).filter(|leader| leader.serves)?;
            Some(cluster.peers.replica(cluster.node, number).map(|own| own.commit >= leader.commit))
        };
        let applied =
            cluster.peers.leader(groups).is_some_and(|leader| cluster.routes.control_applied >= leader.commit);
        let current = level(groups) == Some(Some(true)) && applied;
        if !self.is_member() {
            return current;
        }
        let started = cluster.ready
            || self.ticks > START_TICKS
            || (0..groups).all(|number| level(number).is_some_and(|own| own != Some(false)));
        let cluster = &mut self.cluster;
        if current {
            cluster.current_at = Some(now.monotonic);
        } else if cluster.current_at.take_if(|at| now.monotonic > *at + STALE_KEYS_MS_MAX).is_some() {
            tracing::warn!(
                event = "keys_stale",
                "no contact with the control group for 60 s: this node serves only its status and metrics until a majority is reachable"
            );
            out.push(Output::Unpublish);
        }
        if cluster.routes.leaders.keys().any(|number| *number != groups) {
            cluster.led_at = now.monotonic;
        }
        let recent = |at: u64| now.monotonic <= at + UNREADY_MS;
        cluster.ready = started && cluster.current_at.is_some_and(recent) && recent(cluster.led_at);
        if let Some(Slot::Control(control)) = self.slots.get_mut(&groups) {
            control.set_current(cluster.current_at.is_some(), out);
        }
        current
    }

    /// Releases the WAL as far as every replica has come. At most half of it is kept for lagging ones.
    fn release(&mut self, number: u32, out: &mut Vec<Output<T>>) {
        let applied = |node| self.cluster.peers.last_known(node, number).map_or(0, |replica| replica.applied);
        let through = self.placement(number).nodes().map(applied).min().unwrap_or(0);
        let short = self.log_room.is_some() || self.full.is_some();
        let segments = if short { 1 } else { self.options.wal_bytes_max / self.options.wal_segment_bytes / 2 };
        let segment_min = (self.segment_newest + 1).saturating_sub(segments);
        if let Some(partition) = self.running_mut(number).filter(|partition| partition.journal.retains) {
            partition.journal.trim(through, segment_min);
            out.extend(partition.journal.take_release().map(|needed| Output::Release(partition.owner, needed)));
        }
    }
}
