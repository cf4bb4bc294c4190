//! Cluster simulation scenarios that cut off the primary of a spool (a replicated queue log), with timings that random
//! faults rarely produce.

use super::faults::{change_topology, grow_cluster, heal, isolate};
use super::world::{CONTROL_GROUP, Cluster, Workload, spool_partition};
use crate::invariants::{Checked, Invariant, hold};
use highwater_cluster::{Change, SpoolChange};

/// The first spool's partition.
const PARTITION: u32 = spool_partition(1);

/// A primary is cut off with a long unconfirmed tail. It returns when its successor fails after only a few writes, so the
/// longest log is then not the newest.
pub(super) fn two_quick_failovers(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    grow_cluster(cluster, workload)?;
    workload.begin(cluster)?;
    for _ in 0..2 {
        let Some(old) = cluster.leader(PARTITION) else { continue };
        isolate(cluster, old);
        for _ in 0..100 {
            cluster.run_for(100, workload)?;
            if let Some(successor) = cluster.leader(PARTITION).filter(|node| *node != old) {
                cluster.run_for(400, workload)?;
                cluster.blocked_links.clear();
                isolate(cluster, successor);
                cluster.run_for(6_000, workload)?;
                break;
            }
        }
        heal(cluster, workload)?;
    }
    workload.finish(cluster)
}

/// The primary of the asynchronous spool is cut off, in both directions or one, while it has unreplicated writes.
pub(super) fn isolated_asynchronous_primary(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    const ASYNC_SPOOL: u32 = 2;
    const ASYNC_PARTITION: u32 = spool_partition(ASYNC_SPOOL);
    grow_cluster(cluster, workload)?;
    workload.begin(cluster)?;
    for (can_receive, can_send) in [(false, true), (true, false), (false, false)] {
        // The hardest case: the control group must elect a leader first.
        if let Some(node) = cluster.leader(CONTROL_GROUP)
            && cluster.up[&node].threadless.core().placement(ASYNC_PARTITION).contains(node)
            && cluster.chance(70)
        {
            change_topology(cluster, workload, &Change::Spool(SpoolChange::HandOver(ASYNC_SPOOL, node)))?;
        }
        cluster.run_for(6_000, workload)?;
        let Some(old) = cluster.leader(ASYNC_PARTITION) else { continue };
        if cluster.leader(CONTROL_GROUP) == Some(old) {
            cluster.trace.count("the primary led the control group");
        }
        let others = Vec::from_iter(cluster.disks.keys().copied().filter(|node| *node != old));
        for other in &others {
            if !can_receive {
                cluster.blocked_links.insert((*other, old));
            }
            if !can_send {
                cluster.blocked_links.insert((old, *other));
            }
        }
        cluster.run_for(10_000, workload)?;
        let primary = cluster.up[&others[0]].threadless.core().routes().leaders.get(&ASYNC_PARTITION).copied();
        hold(Invariant::ImpairedNodeFailsOver, primary.is_some_and(|node| node != old), || {
            format!("node {old} (receives: {can_receive}, sends: {can_send}) was succeeded by {primary:?}")
        })?;
        heal(cluster, workload)?;
    }
    workload.finish(cluster)
}
