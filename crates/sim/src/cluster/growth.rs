//! A cluster simulation scenario in which a single node grows into a cluster, under faults and while clients keep
//! running. Its default spool (queue log) must gain replicas without losing messages.
//!
//! `numSync` is the number of replicas, besides the primary, that must store a write before it is acknowledged.

use super::faults::{
    change_topology, cut_all_power, heal, initialize, inject_transient_faults, isolate, node_info, provision,
};
use super::world::{Cluster, Workload, spool_partition};
use crate::invariants::{Checked, Invariant, hold};
use highwater_base::Random as _;
use highwater_cluster::Change;
use std::ops::Range;

const DEFAULT_SPOOL: u32 = 1;
const USER_SPOOL: u32 = 2;

/// Longer than an asynchronous spool waits for its primary.
const OUTAGE_MS: Range<u64> = 10_000..14_000;

pub(super) fn grow_default_spool(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    cluster.run_for(500, workload)?;
    workload.begin(cluster)?;
    cluster.run_between(500..3_500, workload)?;
    initialize(cluster, workload)?;
    let nodes = Vec::from_iter(1..=cluster.size as u64);
    for node in &nodes[1..] {
        change_topology(cluster, workload, &Change::Join(node_info(*node)))?;
    }
    for node in cluster.shuffled(&nodes[1..]) {
        let pause_ms = cluster.random.below(2) * cluster.random.below(3_000);
        cluster.run_for(pause_ms, workload)?;
        provision(cluster, *node);
    }
    interrupt(cluster, workload, 1)?;
    check_replication(cluster, DEFAULT_SPOOL, 3, 1)?;
    if cluster.size == 5 {
        // As for an account whose plan has five replicas.
        change_topology(cluster, workload, &Change::GrowSpool { number: DEFAULT_SPOOL, replicas: 5, running: nodes })?;
        interrupt(cluster, workload, 3)?;
        check_replication(cluster, DEFAULT_SPOOL, 5, 3)?;
    }
    check_replication(cluster, USER_SPOOL, 1, 0)?;
    cut_all_power(cluster, workload)?;
    workload.finish(cluster)
}

/// Injects faults while the spool gains replicas and its `numSync` rises to `sync`, and then lets the cluster heal.
fn interrupt(cluster: &mut Cluster, workload: &mut dyn Workload, sync: usize) -> Checked {
    if cluster.chance(30) {
        cluster.trace.count("random faults during growth");
        inject_transient_faults(cluster, workload)?;
        return heal(cluster, workload);
    }
    // Lost and late packets make the new replicas lag.
    cluster.fault_percent = 20;
    let at_raise = cluster.chance(50);
    for _ in 0..1_000 {
        cluster.run_for(10, workload)?;
        let mut topologies = cluster.up.values().map(|process| &process.threadless.core().routes().topology);
        let is_due = topologies.any(|topology| {
            let Some(spool) = topology.spools.by_number.get(&DEFAULT_SPOOL) else { return false };
            spool.sync == sync || !at_raise && spool.copies.len() > sync
        });
        if is_due {
            break;
        }
    }
    if let Some(primary) = cluster.leader(spool_partition(DEFAULT_SPOOL)) {
        cluster.trace.count(if at_raise { "primary lost as numSync rose" } else { "primary lost before numSync rose" });
        cluster.fault_percent = 0;
        let outage_ms = cluster.between(OUTAGE_MS);
        if cluster.chance(50) {
            isolate(cluster, primary);
        } else {
            cluster.crash(primary, true, outage_ms);
        }
        cluster.run_for(outage_ms, workload)?;
    }
    heal(cluster, workload)
}

fn check_replication(cluster: &Cluster, number: u32, replicas: usize, sync: usize) -> Checked {
    for process in cluster.up.values() {
        let spool = &process.threadless.core().routes().topology.spools.by_number[&number];
        let is_expected = spool.replicas == replicas && spool.copies.len() == replicas && spool.sync == sync;
        hold(Invariant::Heals, is_expected, || format!("expected {replicas} and {sync}: {spool:?}"))?;
    }
    Ok(())
}
