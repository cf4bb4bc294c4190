//! A cluster simulation scenario in which an orchestrator restarts each node or replaces its disk, and goes on as soon
//! as all nodes are ready.

use super::fault_round::random_fault_round;
use super::faults::{grow_cluster, heal, provision};
use super::honesty::problems;
use super::world::{CONTROL_GROUP, Cluster, Workload};
use crate::invariants::{Checked, Invariant, hold};

const WAIT_MS_MAX: u64 = 90_000;
const POLL_MS: u64 = 10;

/// Long enough for a node to lose its readiness, if another node's failure could cause that.
const DOWN_MS: u64 = 6_000;

pub(super) fn rolling_replacement(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    grow_cluster(cluster, workload)?;
    workload.begin(cluster)?;
    heal(cluster, workload)?;
    cut_one_link(cluster, workload)?;
    random_fault_round(cluster, workload)?;
    for node in Vec::from_iter(cluster.disks.keys().copied()) {
        await_ready(cluster, workload)?;
        cluster.crash(node, false, DOWN_MS + 200);
        let end = cluster.now() + DOWN_MS;
        while cluster.now() < end {
            cluster.run_for(100, workload)?;
            let unready = unready(cluster);
            hold(Invariant::MajorityServes, unready == [node], || format!("without {node}, {unready:?} are unready"))?;
        }
        for (other, process) in &cluster.up {
            let leaders = &process.threadless.core().routes().leaders;
            hold(Invariant::MajorityServes, (0..=CONTROL_GROUP).all(|group| leaders.contains_key(&group)), || {
                format!("all were ready, but without node {node}, node {other} has only the leaders {leaders:?}")
            })?;
        }
        if cluster.chance(70) {
            cluster.note("disk wiped", node);
            provision(cluster, node);
        }
    }
    heal(cluster, workload)?;
    workload.finish(cluster)
}

/// Both ends of a cut link run, so neither may tell the operator to start the other.
fn cut_one_link(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    cluster.blocked_links.extend([(2, 3), (3, 2)]);
    cluster.run_for(DOWN_MS + 2_000, workload)?;
    for node in [2, 3] {
        let listed = problems(cluster, node);
        let has = |code| listed.iter().any(|problem| problem.code == code);
        hold(Invariant::StatusIsHonest, has("link_broken") && !has("node_down"), || format!("{node}: {listed:#?}"))?;
    }
    heal(cluster, workload)
}

pub(super) fn unready(cluster: &Cluster) -> Vec<u64> {
    let is_ready = |node: &u64| cluster.up.get(node).is_some_and(|process| process.threadless.core().ready());
    cluster.disks.keys().copied().filter(|node| !is_ready(node)).collect()
}

fn await_ready(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    let end = cluster.now() + WAIT_MS_MAX;
    while let Some(node) = unready(cluster).first() {
        hold(Invariant::Heals, cluster.now() < end, || format!("node {node} does not become ready"))?;
        cluster.run_for(POLL_MS, workload)?;
    }
    Ok(())
}
