//! Sequences of faults around the leader of one partition. Each step waits for the cluster's reaction to the last, which
//! reaches states that independent faults rarely do.

use super::faults::{isolate, provision};
use super::world::{CONTROL_GROUP, Cluster, Workload};
use crate::invariants::Checked;

/// Longer than an asynchronous spool waits for its primary.
const ELECTION_MS_MAX: u64 = 10_000;

/// Runs until a node other than `old` takes itself for the leader.
fn await_successor(
    cluster: &mut Cluster,
    workload: &mut dyn Workload,
    partition: u32,
    old: u64,
) -> Checked<Option<u64>> {
    let end = cluster.now() + ELECTION_MS_MAX;
    while cluster.now() < end {
        cluster.run_for(20, workload)?;
        for (node, process) in cluster.up.iter().filter(|(node, _)| **node != old) {
            if process.threadless.core().routes().leaders.get(&partition) == Some(node) {
                return Ok(Some(*node));
            }
        }
    }
    Ok(None)
}

/// A follower is wiped while another lags, so it held one of only two copies of the latest writes. Often the leader,
/// which has the other, is then cut off.
pub(super) fn wipe_beside_lagging(cluster: &mut Cluster, workload: &mut dyn Workload, partition: u32) -> Checked {
    let (leader, followers) = cluster.replicas(partition);
    let (wiped, others) = followers.split_first().expect("a replicated partition");
    cluster.blocked_links.extend(others.first().map(|lagging| (leader, *lagging)));
    cluster.run_between(600..1_400, workload)?;
    wipe(cluster, *wiped);
    if cluster.chance(90) {
        isolate(cluster, leader);
        cluster.run_between(4_000..7_000, workload)?;
    }
    Ok(())
}

pub(super) fn wipe(cluster: &mut Cluster, node: u64) {
    cluster.note("disk wiped", node);
    cluster.crash(node, true, 1);
    provision(cluster, node);
}

/// A leader is cut off with an uncommitted tail. It returns when its successor fails after only a few writes, so the
/// longest log is then not the newest.
pub(super) fn two_quick_failovers(cluster: &mut Cluster, workload: &mut dyn Workload, partition: u32) -> Checked {
    let (old, _) = cluster.replicas(partition);
    isolate(cluster, old);
    let Some(successor) = await_successor(cluster, workload, partition, old)? else { return Ok(()) };
    // After the longer time, the successor may have compacted its log.
    let serving_ms = if cluster.chance(80) { 300..900 } else { 900..8_000 };
    cluster.run_between(serving_ms, workload)?;
    cluster.blocked_links.clear();
    isolate(cluster, successor);
    cluster.run_between(3_000..6_000, workload)
}

/// A leader is deposed without learning of it, and then reaches one follower again.
pub(super) fn deposed_unaware(cluster: &mut Cluster, workload: &mut dyn Workload, partition: u32) -> Checked {
    let (old, followers) = cluster.replicas(partition);
    let control = cluster.leader(CONTROL_GROUP).unwrap_or(old);
    // The control leader and the successor would announce the election. A follower that lags does not win it.
    let Some(follower) = followers.into_iter().find(|node| *node != control).filter(|_| cluster.chance(85)) else {
        cluster.blocked_links.extend([(control, old), (old, control)]);
        return cluster.run_between(2_000..5_000, workload);
    };
    cluster.blocked_links.insert((old, follower));
    cluster.run_between(200..600, workload)?;
    isolate(cluster, old);
    await_successor(cluster, workload, partition, old)?;
    cluster.run_between(0..200, workload)?;
    cluster.note("deposed leader reaches a follower", follower);
    cluster.blocked_links.retain(|link| ![(old, follower), (follower, old)].contains(link));
    cluster.run_between(1_000..2_500, workload)
}

/// A leader's process is paused for longer than an election takes, and resumes with requests waiting.
pub(super) fn pause_leader(cluster: &mut Cluster, workload: &mut dyn Workload, partition: u32) -> Checked {
    let (leader, _) = cluster.replicas(partition);
    let (now, pause_ms) = (cluster.now(), cluster.between(3_000..7_000));
    if let Some(process) = cluster.up.get_mut(&leader) {
        process.paused_until = now + pause_ms;
        cluster.note("paused", leader);
    }
    cluster.run_for(pause_ms + 100, workload)
}
