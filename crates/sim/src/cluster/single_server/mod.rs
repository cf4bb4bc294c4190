//! A single server under faults, with stream clients, administrators, and SQLite processes that replicate to it.
//!
//! With one node, the oracle (the model of the expected state) can inspect every stream after each step, so its checks
//! are stricter than those of the replicated scenarios. `swarm` is the run's random configuration.

mod exchange;
mod faults;
mod final_checks;
mod network;
mod objects;
mod server;
mod workload;

use super::world::{Cluster, Workload as _};
use crate::invariants::Checked;
use workload::SingleServer;

/// Runs the seed's number of events under the faults that it enables, and then the final checks.
pub(super) fn random_faults(cluster: &mut Cluster, workload: &mut SingleServer) -> Checked {
    workload.begin(cluster)?;
    for _ in 0..workload.swarm.steps {
        cluster.run_event(workload)?;
        workload.maybe_inject_focus(cluster)?;
    }
    workload.finish(cluster)
}
