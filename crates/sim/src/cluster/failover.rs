//! Scripted failovers of a spool (a replicated queue log), with timings that random faults rarely produce.

use super::faults::{change, grow, heal, isolate};
use super::world::{Cluster, GROUPS, Workload};
use crate::invariants::{Checked, Invariant, hold};
use highwater_cluster::{Change, SpoolChange};

/// The first spool's partition.
const PARTITION: u32 = GROUPS + 1;

/// A primary is cut off with a long unconfirmed tail. It returns when its successor fails after only a few writes, so the
/// longest log is then not the newest.
pub(super) fn phases(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    grow(cluster, workload)?;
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
    const ASYNCHRONOUS: u32 = GROUPS + 2;
    grow(cluster, workload)?;
    workload.begin(cluster)?;
    for (hears, is_heard) in [(false, true), (true, false), (false, false)] {
        // The hardest case: the control group must elect a leader first.
        if let Some(node) = cluster.leader(GROUPS)
            && cluster.up[&node].threadless.core().placement(ASYNCHRONOUS).contains(node)
            && cluster.chance(70)
        {
            change(cluster, workload, &Change::Spool(SpoolChange::HandOver(ASYNCHRONOUS - GROUPS, node)))?;
        }
        cluster.run_for(6_000, workload)?;
        let Some(old) = cluster.leader(ASYNCHRONOUS) else { continue };
        if cluster.leader(GROUPS) == Some(old) {
            cluster.trace.count("the primary led the control group");
        }
        let others = Vec::from_iter(cluster.disks.keys().copied().filter(|node| *node != old));
        for other in &others {
            if !hears {
                cluster.blocked_links.insert((*other, old));
            }
            if !is_heard {
                cluster.blocked_links.insert((old, *other));
            }
        }
        cluster.run_for(10_000, workload)?;
        let primary = cluster.up[&others[0]].threadless.core().routes().leaders.get(&ASYNCHRONOUS).copied();
        hold(Invariant::ImpairedNodeFailsOver, primary.is_some_and(|node| node != old), || {
            format!("node {old} (hears: {hears}, is heard: {is_heard}) was followed by {primary:?}")
        })?;
        heal(cluster, workload)?;
    }
    workload.finish(cluster)
}
