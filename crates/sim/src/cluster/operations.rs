//! A cluster simulation scenario of operator actions and outages, such as replacing a node, changing its address or
//! losing a zone. After each change, the power fails and only a majority restarts at first, which must elect leaders.

use super::fault_round::random_fault_round;
use super::faults::{change_topology, grow_cluster, heal, pick_victim, provision, unhealthy};
use super::world::{CONTROL_GROUP, Cluster, DATA, PDS, STREAM_GROUPS, Workload, spool_partition};
use crate::invariants::{Checked, Invariant, hold};
use highwater_base::Random as _;
use highwater_cluster::Change;
use highwater_node::data_dir::member;
use std::collections::BTreeSet;
use std::path::Path;

/// Changes in one run.
const CHANGES: u32 = 3;

/// The least time for which the nodes of an outage stay down. The others must serve before they return.
const OUTAGE_MS: u64 = 12_000;

/// How long a replacement may take, and how often its end is checked for.
const REPLACEMENT_MS_MAX: u64 = 60_000;
const REPLACEMENT_POLL_MS: u64 = 10;

pub(super) fn operator_actions(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    let zoned = cluster.chance(20);
    if zoned {
        cluster.size = 9;
    }
    grow_cluster(cluster, workload)?;
    workload.begin(cluster)?;
    if zoned {
        lose_zone(cluster, workload)?;
    }
    for _ in 0..if zoned { 1 } else { CHANGES } {
        match cluster.draw_kind("operation", 5) {
            0 => random_fault_round(cluster, workload)?,
            1 => change_address(cluster, workload)?,
            2 | 3 if cluster.size > 3 => lose_node(cluster, workload)?,
            _ => replace(cluster, workload)?,
        }
        restart_majority(cluster, workload)?;
    }
    workload.finish(cluster)
}

/// Cuts the power as soon as a replacement is reported as complete, before a later write can store the commit index of
/// the last membership change.
pub(super) fn outage_after_replacement(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    grow_cluster(cluster, workload)?;
    workload.begin(cluster)?;
    cluster.run_between(0..1_000, workload)?;
    begin_replacement(cluster);
    let end = cluster.now() + REPLACEMENT_MS_MAX;
    while let Some(reason) = unhealthy(cluster) {
        hold(Invariant::Heals, cluster.now() < end, || reason.clone())?;
        cluster.run_for(REPLACEMENT_POLL_MS, workload)?;
    }
    restart_majority(cluster, workload)?;
    workload.finish(cluster)
}

fn begin_replacement(cluster: &mut Cluster) {
    let node = pick_victim(cluster);
    cluster.note("replaced", node);
    cluster.crash(node, true, 1);
    provision(cluster, node);
}

fn replace(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    begin_replacement(cluster);
    heal(cluster, workload)
}

/// Gives a stopped node another address. The cluster must record it.
fn change_address(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    let (node, address) = (pick_victim(cluster), format!("moved-at-{}:4439", cluster.now()));
    cluster.note("address changed", node);
    cluster.cut_power(node, 1..2_000);
    member::set_addresses(&cluster.disks[&node], Path::new(DATA), &address, &address, &[]).expect("a stopped member");
    heal(cluster, workload)?;
    // The partitions can be healthy before the change is committed.
    for _ in 0..10 {
        let mut views = cluster.up.values().map(|process| &process.threadless.core().routes().topology);
        if views.all(|topology| topology.nodes[&node].peer_address == address) {
            return Ok(());
        }
        cluster.run_for(500, workload)?;
    }
    Err(Invariant::Heals.violation(format!("node {node} is not listed at {address}")))
}

/// A node stays down. Its groups must become healthy on the others, and take it back when it returns.
fn lose_node(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    change_topology(cluster, workload, &Change::SetReplaceAfter(Some(5_000)))?;
    let node = pick_victim(cluster);
    cluster.note("node lost", node);
    cluster.cut_power(node, OUTAGE_MS + 500..OUTAGE_MS + 2_000);
    cluster.run_for(OUTAGE_MS, workload)?;
    let core = cluster.up.values().next().expect("the other nodes run").threadless.core();
    let spools = core.routes().topology.spools.active().filter(|(_, spool)| spool.replicas < cluster.size);
    let pds = core.routes().topology.replicates_pds().then_some(PDS);
    for number in (0..STREAM_GROUPS).chain(spools.map(|(spool, _)| spool_partition(spool))).chain(pds) {
        let status = core.partition_status(number);
        hold(Invariant::Heals, status.healthy, || format!("without node {node}: {status:?}"))?;
    }
    change_topology(cluster, workload, &Change::SetReplaceAfter(None))?;
    heal(cluster, workload)
}

/// Puts nine nodes into three zones. Every Raft group must then survive the loss of a whole zone.
fn lose_zone(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    let zone = |node: u64| (node - 1) / 3;
    for node in 1..=9 {
        change_topology(cluster, workload, &Change::SetZone(node, format!("zone-{}", zone(node))))?;
    }
    heal(cluster, workload)?;
    let lost = cluster.random.below(3);
    let down = BTreeSet::from_iter((1..=9).filter(|node| zone(*node) == lost));
    let mut expected = partitions_that_survive(cluster, &down);
    expected.extend(0..=CONTROL_GROUP);
    cluster.note("zone lost", lost);
    down.iter().for_each(|node| cluster.cut_power(*node, OUTAGE_MS..OUTAGE_MS + 1_000));
    await_leaders(cluster, workload, &expected, &down)?;
    heal(cluster, workload)
}

fn restart_majority(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    let mut down = BTreeSet::new();
    while down.len() < (cluster.size - 1) / 2 {
        down.insert(pick_victim(cluster));
    }
    let expected = partitions_that_survive(cluster, &down);
    cluster.note("majority restarted", 0);
    for node in Vec::from_iter(cluster.disks.keys().copied()) {
        cluster.cut_power(node, if down.contains(&node) { OUTAGE_MS..OUTAGE_MS + 1_000 } else { 1..200 });
    }
    await_leaders(cluster, workload, &expected, &down)?;
    heal(cluster, workload)
}

/// The partitions of a healthy cluster that must have a leader without the nodes in `down`.
fn partitions_that_survive(cluster: &Cluster, down: &BTreeSet<u64>) -> Vec<u32> {
    let core = cluster.up.values().next().expect("a healthy cluster").threadless.core();
    let left = |number| core.placement(number).voters.iter().filter(|node| !down.contains(node)).count();
    let has_majority = |number: &u32| left(*number) > core.placement(*number).voters.len() / 2;
    let pds = core.routes().topology.replicates_pds().then_some(PDS);
    let mut numbers = Vec::from_iter((0..=CONTROL_GROUP).chain(pds).filter(has_majority));
    for (number, spool) in core.routes().topology.spools.active() {
        if has_majority(&CONTROL_GROUP) && left(spool_partition(number)) >= spool.seals_needed() {
            numbers.push(spool_partition(number));
        }
    }
    numbers
}

fn await_leaders(
    cluster: &mut Cluster,
    workload: &mut dyn Workload,
    partitions: &[u32],
    down: &BTreeSet<u64>,
) -> Checked {
    let end = cluster.now() + OUTAGE_MS - 500;
    loop {
        cluster.run_for(200, workload)?;
        let led = |number: &&u32| {
            let mut views = cluster.up.values().map(|process| process.threadless.core().routes().leaders.get(number));
            views.all(|leader| leader.is_some_and(|node| !down.contains(node)))
        };
        match partitions.iter().find(|number| !led(number)) {
            None => return Ok(()),
            Some(number) if cluster.now() >= end => {
                return Err(
                    Invariant::MajorityServes.violation(format!("partition {number} has no leader without {down:?}"))
                );
            }
            Some(_) => {}
        }
    }
}
