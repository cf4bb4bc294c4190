//! Two failovers of a spool in quick succession. Random faults rarely get this timing.

use super::faults::{grow, heal, isolate};
use super::world::{Cluster, GROUPS, Workload};
use crate::invariants::Checked;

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
                cluster.cuts.clear();
                isolate(cluster, successor);
                cluster.run_for(6_000, workload)?;
                break;
            }
        }
        heal(cluster, workload)?;
    }
    workload.finish(cluster)
}
