//! A cluster simulation scenario with faults that leave a node running: a wrong clock, a stalled, slow or nearly full
//! disk, and links that work one way.
//!
//! Each *episode* injects two faults. After ten seconds, every partition with enough healthy replicas must be led by
//! one of them.

use super::faults::{self, heal, pick_victim};
use super::world::{CONTROL_GROUP, Cluster, DATA, EPOCH, PDS, STREAM_GROUPS, Workload};
use crate::invariants::{Checked, Invariant, hold};
use highwater_base::Random as _;
use highwater_cluster::Change;
use highwater_cluster::clock::SKEW_MS_MAX;
use highwater_disk::Disk as _;
use highwater_node::shard::ShardCore;
use std::collections::BTreeSet;

const EPISODES: u32 = 4;
const HANDOVER_MS: u64 = 10_000;

/// How much longer the control group takes to replace a leader whose disk has stalled than one that is silent.
const STALL_DETECTION_MS: u64 = 3_000;

/// Longer than the retention of messages, the dedup window and the lifetime of streams in the workloads.
const JUMP_MS: i64 = 5 * 86_400_000;

/// A little less than two WAL segments, the free space that a node needs to accept queue messages.
const NEARLY_FULL_BYTES: u64 = 250 << 10;

/// The nodes that an episode's faults have impaired.
#[derive(Default)]
pub(super) struct Affected {
    nodes: BTreeSet<u64>,
    /// The ends of one-way links. They still store and vote.
    link_ends: BTreeSet<u64>,
}

/// Which partitions to check.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Partitions {
    All,
    /// All except spools with `numSync = 0`, which wait for a lost primary before they give up its latest writes.
    Synchronous,
}

pub(super) fn impaired_nodes(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    cluster.size = cluster.pick(vec![3, 3, 3, 5, 5, 9]).unwrap_or(3);
    faults::grow_cluster(cluster, workload)?;
    if cluster.size == 9 {
        cluster.trace.count("nine nodes in three zones");
        for node in 1..=9 {
            faults::change_topology(cluster, workload, &Change::SetZone(node, format!("zone-{}", node % 3)))?;
        }
        heal(cluster, workload)?;
    }
    workload.begin(cluster)?;
    slow_disk(cluster, workload)?;
    // Report a clock violation last, so that data deleted by a wrong clock is reported as data loss.
    let mut time = Ok(());
    for _ in 0..EPISODES {
        episode(cluster, workload)?;
        time = time.and(check_time(cluster));
        cluster.impairments.stalled.clear();
        heal(cluster, workload)?;
    }
    faults::cut_all_power(cluster, workload)?;
    workload.finish(cluster)?;
    time.and(check_time(cluster))
}

/// Checks that a slow but working disk causes no election.
fn slow_disk(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    let node = pick_victim(cluster);
    cluster.run_for(2_000, workload)?;
    // Skip the check unless every leader is on its preferred node, because moving it there also changes the term.
    let settled = cluster.up.values().all(|process| {
        let core = process.threadless.core();
        // The PDS has no preferred node.
        let mut preferring = partitions(core).filter(|number| *number != PDS);
        preferring.all(|number| core.routes().leaders.get(&number) == core.placement(number).voters.first())
    });
    if !settled {
        return Ok(());
    }
    let terms = |cluster: &Cluster| {
        let core = cluster.up[&node].threadless.core();
        Vec::from_iter(partitions(core).map(|number| core.partition_status(number).term))
    };
    let before = terms(cluster);
    cluster.note("disk slow", node);
    cluster.impairments.slow = Some(node);
    cluster.run_between(HANDOVER_MS - 2_000..HANDOVER_MS + 2_000, workload)?;
    cluster.impairments.slow = None;
    let after = terms(cluster);
    hold(Invariant::LeadershipIsStable, after == before, || format!("terms went from {before:?} to {after:?}"))?;
    heal(cluster, workload)
}

fn episode(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    let mut affected = Affected::default();
    let routes = cluster.up.values().map(|process| process.threadless.core().routes());
    let control_leaders = Vec::from_iter(routes.filter_map(|routes| routes.leaders.get(&CONTROL_GROUP).copied()));
    for _ in 0..2 {
        inject(cluster, &mut affected);
    }
    cluster.run_for(300, workload)?;
    // A stalled disk can be detected only when the node has a write pending.
    let idle = |node: &u64| cluster.up.get(node).is_none_or(|process| process.threadless.appends_waiting() == 0);
    let noticeable = !cluster.impairments.stalled.iter().any(idle);
    cluster.run_for(HANDOVER_MS - 300, workload)?;
    if noticeable {
        // The control leader times a spool's wait for its lost primary, so a stalled control leader lengthens the wait.
        let is_control_stalled = control_leaders.iter().any(|node| cluster.impairments.stalled.contains(node));
        let has_second_fault = affected.nodes.len() > 1;
        if is_control_stalled && has_second_fault && check_handover(cluster, &affected, Partitions::All).is_err() {
            check_handover(cluster, &affected, Partitions::Synchronous)?;
            cluster.run_for(STALL_DETECTION_MS, workload)?;
        }
        check_handover(cluster, &affected, Partitions::All)?;
    }
    let longer_ms = cluster.random.below(5_000);
    cluster.run_for(longer_ms, workload)
}

pub(super) fn inject(cluster: &mut Cluster, affected: &mut Affected) {
    let partition = cluster.busy_partition();
    let node = cluster.leader(partition).filter(|_| cluster.chance(50)).unwrap_or_else(|| pick_victim(cluster));
    let others = Vec::from_iter(cluster.disks.keys().copied().filter(|other| *other != node));
    match cluster.draw_kind("impairment", 10) {
        0..=2 if cluster.impairments.wrong_clock.is_none() => {
            let leader = cluster.leader(partition).unwrap_or(node);
            // A racing clock gains minutes, and queues keep their messages for days.
            if partition > CONTROL_GROUP && cluster.chance(70) {
                return set_wrong_clock(cluster, leader, JUMP_MS);
            }
            cluster.note("clock races", leader);
            cluster.impairments.wrong_clock = Some((leader, 0));
            cluster.impairments.races_until = cluster.now() + cluster.between(5_000..HANDOVER_MS);
            return;
        }
        0..=2 => {
            let error = if cluster.chance(70) { JUMP_MS } else { -JUMP_MS };
            return set_wrong_clock(cluster, node, error);
        }
        3 => {
            let other = cluster.pick(others).expect("a cluster has several nodes");
            cluster.note("one-way link", node * 100 + other);
            cluster.blocked_links.insert((node, other));
            return affected.link_ends.extend([node, other]);
        }
        4 | 5 => {
            cluster.note("disk stalled", node);
            cluster.impairments.stalled.insert(node);
        }
        6 => {
            cluster.note("disk nearly full", node);
            let disk = &cluster.disks[&node];
            disk.set_capacity(Some(disk.used_bytes() + NEARLY_FULL_BYTES / 2));
        }
        7 => {
            cluster.note("hears nothing", node);
            cluster.blocked_links.extend(others.iter().map(|other| (*other, node)));
        }
        8 => {
            cluster.note("is not heard", node);
            cluster.blocked_links.extend(others.iter().map(|other| (node, *other)));
        }
        _ => {
            let down_ms = cluster.random.below(2 * HANDOVER_MS);
            cluster.crash(node, true, down_ms);
        }
    }
    affected.nodes.insert(node);
}

/// Only one node's clock is ever wrong in a run, because two wrong clocks of three are a majority.
fn set_wrong_clock(cluster: &mut Cluster, node: u64, error: i64) {
    let (node, before) = cluster.impairments.wrong_clock.unwrap_or((node, 0));
    let (what, error) = match error {
        _ if error == before => ("clock corrected", 0),
        1.. => ("clock ahead", error),
        _ => ("clock behind", error),
    };
    cluster.note(what, node);
    cluster.impairments.wrong_clock = Some((node, error));
    if let Some(process) = cluster.up.get_mut(&node) {
        process.threadless.jump_clock(error - before);
    }
}

fn partitions(core: &ShardCore<u64>) -> impl Iterator<Item = u32> {
    core.routes().topology.partitions(STREAM_GROUPS).map(|id| id.number(STREAM_GROUPS))
}

/// Checks that every partition with enough unaffected replicas has a healthy leader. A leader that a fault hit must
/// have recovered, and must not be reported as impaired.
fn check_handover(cluster: &mut Cluster, affected: &Affected, checked: Partitions) -> Checked {
    let unaffected = |node: &u64| !affected.nodes.contains(node) && !affected.link_ends.contains(node);
    // The ends of a single link each form a majority with a third node.
    let one_link = affected.nodes.is_empty() && affected.link_ends.len() == 2;
    let Some((observer, process)) = cluster.up.iter().find(|(node, _)| unaffected(node)) else { return Ok(()) };
    let core = process.threadless.core();
    let spool_of = |number: u32| core.routes().topology.spools.by_number.get(&number.saturating_sub(CONTROL_GROUP));
    let has_quorum = |number: u32| {
        let nodes = core.placement(number).voters;
        let needed = match spool_of(number) {
            Some(spool) if spool.sync == 0 => 1,
            Some(spool) => spool.seals_needed().max(spool.sync + 1),
            None => nodes.len() / 2 + 1,
        };
        let able = nodes.iter().filter(|node| unaffected(node)).count();
        able >= needed || one_link && able > 0 && needed < nodes.len()
    };
    if !has_quorum(CONTROL_GROUP) {
        return Ok(());
    }
    for number in partitions(core).filter(|number| has_quorum(*number)) {
        if checked == Partitions::Synchronous && spool_of(number).is_some_and(|spool| spool.sync == 0) {
            continue;
        }
        let leader = core.routes().leaders.get(&number);
        // If one end of a broken link has another fault too, the link is no reason for the other end to step down.
        let link_matters = affected.link_ends.is_disjoint(&affected.nodes);
        let impaired = |node: &u64| {
            link_matters && affected.link_ends.contains(node)
                || core.peers().health(*node).is_none_or(|health| health.impairment.is_some())
        };
        // A node that crashed may have restarted in time to lead again.
        let moved = leader.is_some_and(|node| unaffected(node) || has_recovered(cluster, *node) && !impaired(node));
        hold(Invariant::ImpairedNodeFailsOver, moved, || {
            let reports = Vec::from_iter(
                cluster.disks.keys().map(|node| (core.peers().health(*node), core.peers().replica(*node, number))),
            );
            format!("node {observer} sees partition {number} led by {leader:?}: {reports:?}")
        })?;
    }
    cluster.trace.count("handover checked");
    Ok(())
}

/// Whether a node is free of disk faults and is not isolated. A wrong clock is ignored.
fn has_recovered(cluster: &Cluster, node: u64) -> bool {
    let full = cluster.disks[&node].free_bytes(DATA.as_ref()).is_ok_and(|free| free < NEARLY_FULL_BYTES);
    let cut =
        cluster.blocked_links.iter().filter(|(from, to)| *from == node || *to == node).count() + 1 >= cluster.size;
    !(full || cut || cluster.impairments.stalled.contains(&node))
}

/// Checks that every node that may expire data has the true time, within the allowed skew.
fn check_time(cluster: &Cluster) -> Checked {
    let now = EPOCH.plus(cluster.now());
    cluster.up.iter().filter(|(_, process)| process.threadless.core().clock().may_expire()).try_for_each(
        |(node, process)| {
            let time = process.threadless.time();
            hold(Invariant::TimeIsKept, time.0.abs_diff(now.0) <= SKEW_MS_MAX, || {
                format!("node {node} is at {time:?} at {now:?}")
            })
        },
    )
}
