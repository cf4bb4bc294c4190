//! One round of faults, drawn at random.

use super::faults::{change_topology, heal, inject_transient_faults, join, pick_victim};
use super::leader_faults::{deposed_unaware, pause_leader, two_quick_failovers, wipe, wipe_beside_lagging};
use super::world::{Cluster, DATA, Workload};
use crate::invariants::Checked;
use highwater_base::{GroupId, Random as _};
use highwater_cluster::Change;
use highwater_node::shard::Input;
use std::path::Path;

/// Injects one major fault (of a disk, the membership or a leader) and then transient ones, and waits for recovery.
pub(super) fn random_fault_round(cluster: &mut Cluster, workload: &mut dyn Workload) -> Checked {
    let node = pick_victim(cluster);
    let partition = cluster.busy_partition();
    match cluster.draw_kind("major fault", 7) {
        0 if cluster.chance(30) => wipe(cluster, node),
        0 => wipe_beside_lagging(cluster, workload, partition)?,
        1 => pause_leader(cluster, workload, partition)?,
        2 => {
            let (old, marked) = (cluster.disks[&node].fork(cluster.random.next_u64()), cluster.chance(50));
            cluster.run_between(200..3_000, workload)?;
            cluster.note(if marked { "disk restored" } else { "disk rolled back" }, node);
            cluster.tampered.insert(node);
            cluster.disks.insert(node, old.clone());
            cluster.cut_power(node, 1..500);
            if marked {
                highwater_node::data_dir::restore_marker::mark(&old, Path::new(DATA), &mut cluster.random)
                    .expect("a stopped node");
                if let Some(options) = &cluster.pds.options {
                    // As `mark-restored` does. It fails on a node that has never led the PDS, which needs no marker.
                    drop(highwater_host::mark_restored(
                        &old,
                        &options.directory,
                        cluster.random.next_u64(),
                        (None, None),
                    ));
                }
            } else {
                // Only peers that stay up can notice it.
                cluster.run_between(3_000..4_000, workload)?;
            }
        }
        3 => {
            join(cluster, workload)?;
            cluster.note("drained", node);
            change_topology(cluster, workload, &Change::Drain { id: node, force: true })?;
        }
        4 => {
            cluster.note("corruption found", node);
            let numbers =
                Vec::from_iter(cluster.up[&node].threadless.core().states().map(|(number, _)| GroupId(number)));
            for (file, _) in cluster.disks[&node].files() {
                numbers.iter().for_each(|number| _ = cluster.request(node, |_| Input::Corrupt(*number, file.clone())));
            }
        }
        5 => two_quick_failovers(cluster, workload, partition)?,
        _ => deposed_unaware(cluster, workload, partition)?,
    }
    inject_transient_faults(cluster, workload)?;
    heal(cluster, workload)
}
