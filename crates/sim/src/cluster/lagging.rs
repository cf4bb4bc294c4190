//! The scenario in which one node after another stops hearing from the control leader, and still reaches the others.

use crate::cluster::faults::{cut_all_power, grow_cluster, heal, inject_transient_faults};
use crate::cluster::routing::UNLEASED_SPOOL;
use crate::cluster::world::{CONTROL_GROUP, Cluster, Workload, spool_partition};
use crate::invariants::Checked;
use highwater_base::Random as _;

const ROUNDS: u32 = 5;

pub(super) fn lagging_nodes(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    grow_cluster(cluster, workload)?;
    workload.begin(cluster)?;
    for _ in 0..ROUNDS {
        cluster.run_between(500..3_000, workload)?;
        let leader = cluster.leader(CONTROL_GROUP).unwrap_or(1);
        let followers = Vec::from_iter(cluster.disks.keys().copied().filter(|node| *node != leader));
        // That spool's node keeps serving and moving its queues while it lags.
        let unleased =
            cluster.leader(spool_partition(UNLEASED_SPOOL)).filter(|node| *node != leader && cluster.chance(60));
        let node = unleased.or_else(|| cluster.pick(followers)).expect("a cluster has several nodes");
        cluster.note("lags behind the control group", node);
        if cluster.chance(70) {
            cluster.impairments.misses_control = Some(node);
        } else {
            cluster.blocked_links.insert((leader, node));
        }
        let lag_ms = 2_000 + cluster.random.below(8_000);
        cluster.run_for(lag_ms, workload)?;
        if cluster.chance(40) {
            inject_transient_faults(cluster, workload)?;
        }
        heal(cluster, workload)?;
    }
    cut_all_power(cluster, workload)?;
    workload.finish(cluster)
}
