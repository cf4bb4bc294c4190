//! Cluster simulation scenarios that cut off the primary of a spool (a replicated queue log), with timings that random
//! faults rarely produce.

use super::faults::{change_topology, grow_cluster, heal};
use super::leader_faults::{deposed_unaware, two_quick_failovers, wipe_beside_lagging};
use super::queues::Queues;
use super::world::{CONTROL_GROUP, Cluster, Workload, spool_partition};
use crate::invariants::{Checked, Invariant, hold};
use highwater_cluster::{Change, SpoolChange};

/// A spool that can commit without one of its copies meets each sequence of leader faults, in random order.
pub(super) fn unequal_copies(cluster: &mut Cluster, queues: &mut Queues) -> Checked {
    const SPOOL: u32 = 1;
    // The control group then keeps its majority while two of the spool's nodes fail.
    cluster.size = 5;
    grow_cluster(cluster, queues)?;
    queues.synchronous = Some((3, 1));
    queues.begin(cluster)?;
    for fault in cluster.shuffled([wipe_beside_lagging, two_quick_failovers, deposed_unaware]) {
        let (primary, followers) = cluster.replicas(spool_partition(SPOOL));
        // A primary that also leads the control group loses its lease before it has a successor.
        if cluster.leader(CONTROL_GROUP) == Some(primary) && cluster.chance(80) {
            change_topology(cluster, queues, &Change::Spool(SpoolChange::HandOver(SPOOL, followers[0])))?;
            heal(cluster, queues)?;
        }
        cluster.run_between(0..1_000, queues)?;
        fault(cluster, queues, spool_partition(SPOOL))?;
        heal(cluster, queues)?;
    }
    queues.finish(cluster)
}

/// The primary of the asynchronous spool is cut off, in both directions or one, while it has unreplicated writes.
pub(super) fn isolated_asynchronous_primary(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    const ASYNC_SPOOL: u32 = 2;
    const ASYNC_PARTITION: u32 = spool_partition(ASYNC_SPOOL);
    grow_cluster(cluster, workload)?;
    workload.begin(cluster)?;
    for (can_receive, can_send) in cluster.shuffled([(false, true), (true, false), (false, false)]) {
        // The hardest case: the control group must elect a leader first.
        if let Some(node) = cluster.leader(CONTROL_GROUP)
            && cluster.up[&node].threadless.core().placement(ASYNC_PARTITION).contains(node)
            && cluster.chance(70)
        {
            change_topology(cluster, workload, &Change::Spool(SpoolChange::HandOver(ASYNC_SPOOL, node)))?;
        }
        cluster.run_between(6_000..7_000, workload)?;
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
        cluster.run_between(0..2_000, workload)?;
        heal(cluster, workload)?;
    }
    workload.finish(cluster)
}
