//! Fault injection for the simulated cluster, and the steps that grow it and wait for it to recover. At most one disk
//! is lost between two healthy states.

use super::world::{CONTROL_GROUP, Cluster, DATA, Event, PDS, STREAM_GROUPS, Workload, spool_partition};
use crate::invariants::{Checked, Invariant, Violation};
use highwater_base::Random as _;
use highwater_cluster::{Change, Node, NodeState, Rejection};
use highwater_disk::SimDisk;
use highwater_disk::sim::{EIO, Operation};
use highwater_node::data_dir::member::{Invitation, Member};
use highwater_node::shard::{Answer, Input, Proposal};
use std::path::Path;

/// The disk operations that can fail, repeated to weight them.
const FALLIBLE_OPERATIONS: [Operation; 10] = [
    Operation::Write,
    Operation::Write,
    Operation::Sync,
    Operation::Sync,
    Operation::Read,
    Operation::Open,
    Operation::Reserve,
    Operation::SyncDirectory,
    Operation::Rename,
    Operation::Remove,
];

pub(super) fn node_info(node: u64) -> Node {
    Node { peer_address: format!("node{node}:4439"), ..Node::default() }
}

fn member(cluster: &Cluster) -> Member {
    let addresses = cluster.disks.keys().map(|node| (*node, node_info(*node).peer_address)).collect();
    Member { secret: [0; 32], listen: String::new(), addresses, pds_node: 1, generation: 0 }
}

/// Submits a topology change to the control group, and returns the ID in its result, such as a new node's.
pub(super) fn change_topology(
    cluster: &mut Cluster,
    workload: &mut dyn Workload,
    change: &Change,
) -> Result<u64, Violation> {
    let write = |token| Input::request(token, Proposal::topology(change));
    cluster.call(workload, CONTROL_GROUP, write, |_, answer| match answer {
        // An earlier attempt of unknown outcome created it.
        Answer::Topology(Ok(Err(Rejection::SpoolExists(spool)))) => Some(spool.into()),
        Answer::Topology(Ok(id)) => id.ok(),
        _ => None,
    })
}

/// Gives a node an empty disk.
pub(super) fn provision(cluster: &mut Cluster, node: u64) {
    provision_with_secrets(cluster, node, [0; 32], Vec::new());
}

pub(super) fn provision_with_secrets(
    cluster: &mut Cluster,
    node: u64,
    secret: [u8; 32],
    accepted_secrets: Vec<[u8; 32]>,
) {
    let disk = SimDisk::new(cluster.random.next_u64());
    cluster.disks.insert(node, disk.clone());
    let member = Member { secret, ..member(cluster) };
    // An object store accepts the nodes of one cluster only.
    let sponsor = cluster.up.values().next().filter(|_| cluster.config.cold.is_some());
    let cluster_id = sponsor.map_or("simulated", |process| process.threadless.cluster_id()).to_owned();
    let invitation = Invitation { cluster_id, node, groups: STREAM_GROUPS, member, accepted_secrets };
    highwater_node::open::join(&disk, Path::new(DATA), &invitation).expect("an empty disk");
    cluster.schedule.after(1, Event::Start(node));
}

pub(super) fn join(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    let next = cluster.disks.keys().last().map_or(1, |last| last + 1);
    let node = change_topology(cluster, workload, &Change::Join(node_info(next)))?;
    cluster.note("joined", node);
    provision(cluster, node);
    Ok(())
}

/// Runs `cluster init` on node 1.
pub(super) fn initialize(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    change_topology(cluster, workload, &Change::Init { id: 1, node: node_info(1), groups: STREAM_GROUPS })?;
    let member = member(cluster);
    member.write(&cluster.disks[&1], Path::new(DATA)).expect("a healthy disk");
    cluster.request(1, |_| Input::Member(member.addresses));
    Ok(())
}

/// Grows a single node that already has data into a cluster.
pub(super) fn grow_cluster(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    cluster.run_between(200..800, workload)?;
    initialize(cluster, workload)?;
    (1..cluster.size).try_for_each(|_| join(cluster, workload))?;
    if cluster.chance(50) {
        inject_transient_faults(cluster, workload)?;
    }
    heal(cluster, workload)
}

/// Picks the node for a fault: a leader half of the time.
pub(super) fn pick_victim(cluster: &mut Cluster) -> u64 {
    // A stream group, the control group or the first spool.
    let partition = cluster.random.below(u64::from(STREAM_GROUPS) + 2) as u32;
    // The stream groups of a PDS run are idle.
    let partition = if cluster.pds.options.is_some() && partition != CONTROL_GROUP { PDS } else { partition };
    let leader = cluster.leader(partition).filter(|node| cluster.chance(50) && cluster.disks.contains_key(node));
    leader.or_else(|| cluster.pick(cluster.disks.keys().copied().collect())).expect("a cluster has nodes")
}

pub(super) fn isolate(cluster: &mut Cluster, node: u64) {
    cluster.note("isolated", node);
    cluster.blocked_links.extend(cluster.disks.keys().flat_map(|other| [(node, *other), (*other, node)]));
}

pub(super) fn inject_transient_faults(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    cluster.fault_percent = [0, 2, 10, 20][cluster.random.below(4) as usize];
    for _ in 0..2 + cluster.random.below(5) {
        let (node, other, duration_ms) = (pick_victim(cluster), pick_victim(cluster), cluster.random.below(6_000));
        let (disk, now) = (cluster.disks[&node].clone(), cluster.now());
        match (cluster.random.below(11), cluster.up.get_mut(&node)) {
            (0, _) => cluster.crash(node, true, duration_ms),
            (1, _) => cluster.crash(node, false, duration_ms / 4),
            (2, Some(_)) => disk.stop_at(disk.operations() + cluster.random.below(60)),
            (3, Some(process)) => {
                process.paused_until = now + duration_ms;
                cluster.note("paused", node);
            }
            (4 | 5, _) => {
                cluster.blocked_links.clear();
                isolate(cluster, node);
            }
            (6 | 7, _) => {
                cluster.note("one-way partition", node * 100 + other);
                cluster.blocked_links.insert((node, other));
            }
            (8, Some(_)) => {
                cluster.note("disk full", node);
                disk.set_capacity(Some(disk.used_bytes()));
            }
            _ => cluster.blocked_links.clear(),
        }
        let calm_ms = cluster.random.below(3_000);
        cluster.run_for(calm_ms, workload)?;
    }
    Ok(())
}

/// One of a node's next disk operations fails. Only one, because two failed reads would be a lost sector.
pub(super) fn fail_disk(cluster: &mut Cluster, node: u64) {
    let operation = FALLIBLE_OPERATIONS[cluster.random.below(FALLIBLE_OPERATIONS.len() as u64) as usize];
    let disk = &cluster.disks[&node];
    if !disk.stopped() {
        disk.clear_faults();
        disk.fail(operation, "", cluster.random.below(20), 1, EIO);
        cluster.failing.insert(node);
    }
}

/// Stops a node's PDS and closes its WAL, and starts it again.
pub(super) fn shut_down(cluster: &mut Cluster, workload: &mut dyn Workload, node: u64) -> Checked {
    for _ in 0..50 {
        let Some(server) = cluster.pds.running.get(&node).filter(|server| !server.has_stopped()) else { break };
        server.begin_shutdown();
        cluster.wake_writer(node);
        cluster.run_for(20, workload)?;
    }
    if let Some(mut process) = cluster.up.remove(&node) {
        cluster.note("shut down", node);
        process.threadless.sync();
        // A failed shutdown shows at the next start.
        drop(process.threadless.close());
    }
    cluster.crash(node, false, 10);
    Ok(())
}

pub(super) fn cut_all_power(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    for node in cluster.shuffled_nodes() {
        cluster.cut_power(node, 1..1_500);
    }
    heal(cluster, workload)
}

pub(super) fn end_faults(cluster: &mut Cluster) {
    cluster.note("faults end", 0);
    cluster.fault_percent = 0;
    cluster.blocked_links = Default::default();
    cluster.impairments.misses_control = None;
    cluster.full_disks.clear();
    for (node, disk) in cluster.disks.clone() {
        if disk.stopped() || cluster.failing.contains(&node) {
            cluster.crash(node, true, 1);
        }
        disk.clear_faults();
        disk.set_capacity(None);
    }
}

/// Ends all faults. The cluster must become healthy by itself.
pub(super) fn heal(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    end_faults(cluster);
    let (mut healthy, mut why) = (0, String::new());
    for _ in 0..200 {
        cluster.run_for(400, workload)?;
        let nodes = cluster.up.values().flat_map(|process| &process.threadless.core().routes().topology.nodes);
        for node in Vec::from_iter(nodes.filter(|(_, node)| node.state == NodeState::Removed).map(|(id, _)| *id)) {
            cluster.up.remove(&node);
            cluster.pds.running.remove(&node);
            cluster.disks.remove(&node);
        }
        match unhealthy(cluster).or_else(|| (!workload.is_served()).then(|| "the clients are not served".to_owned())) {
            Some(reason) => (healthy, why) = (0, reason),
            None if healthy == 1 => {
                cluster.tampered.clear();
                cluster.fault_free.get_or_insert_default();
                return Ok(());
            }
            None => healthy += 1,
        }
    }
    Err(Invariant::Heals.violation(why))
}

/// Why the cluster is not healthy, if it is not.
pub(super) fn unhealthy(cluster: &Cluster) -> Option<String> {
    let problem = cluster.up.iter().find_map(|(node, process)| {
        let core = process.threadless.core();
        // After a quick restart, the last report of the old process still looks healthy until it expires.
        for (other, peer) in core.peers().up() {
            let own_view = cluster.up.get(&other).and_then(|process| process.threadless.core().peers().get(other));
            if own_view.is_some_and(|current| current.process != peer.process) {
                return Some(format!("node {node} has not noticed that node {other} restarted"));
            }
        }
        let topology = &core.routes().topology;
        let spools = &topology.spools;
        if let Some((_, spool)) = spools.active().find(|(number, _)| topology.is_growing(*number, topology.replicas()))
        {
            return Some(format!("node {node}: still growing: {spool:?}"));
        }
        let numbers = (0..=CONTROL_GROUP).chain(spools.active().map(|(spool, _)| spool_partition(spool)));
        let needs_pds = cluster.pds.options.is_some() && cluster.size > 1;
        if needs_pds && !topology.replicates_pds() {
            return Some(format!("node {node}: the PDS is not replicated"));
        }
        let mut statuses = numbers.chain(needs_pds.then_some(PDS)).map(|number| core.partition_status(number));
        let status =
            statuses.find(|status| !status.healthy || status.replicas.iter().any(|replica| replica.lag > 20))?;
        let reports = Vec::from_iter(cluster.disks.keys().map(|node| core.peers().replica(*node, status.id)));
        Some(format!("node {node}: {status:?}\n{reports:?}\n{spools:?}"))
    });
    let running = cluster.up.values().filter(|process| process.paused_until < cluster.now()).count();
    problem
        .or_else(|| (running != cluster.size || cluster.disks.len() != running).then(|| format!("{running} nodes run")))
}
