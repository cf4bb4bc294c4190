//! The health model: one pure function that turns the nodes' reports into a list of problems.
//!
//! Every status command, probe, metric, log line and page shows this list. See `docs/operations/problems.md`.

mod cluster;
mod history;
mod identity;
pub mod kind;
mod limits;
mod list;
mod local;
mod loss;
mod offsite;
mod queues;

pub use cluster::{ADD_WITNESS, logs, members, spool_name};
pub(crate) use history::{ProblemChange, ProblemHistory};
pub(crate) use identity::IdentityFault;
pub use limits::SendLimit;
pub use local::{NodeFacts, ObjectStoreFacts, OverdueQueue, PdsFacts, ServiceFacts, SubscriptionFault, skew};
pub use loss::losses;

use crate::api::Problem;
use crate::api::cluster::{ClusterStatus, ZoneStatus};
use highwater_cluster::report::ReportedProblem;
use list::List;
use std::collections::BTreeMap;

/// The limit on the problems in a node's report, which it sends several times a second.
const REPORTED_MAX: usize = 16;
const REPORTED_MESSAGE_BYTES_MAX: usize = 300;

/// Lists the problems, the worst first. `node` and `services` describe the responding node. `cluster` is its view of
/// all nodes, if it could be read.
#[must_use]
pub fn assess(node: &NodeFacts, services: &ServiceFacts, cluster: Option<&ClusterStatus>) -> Vec<Problem> {
    let mut list = List::default();
    let has_majority = cluster.is_none_or(cluster::has_majority);
    if !has_majority {
        let message = "this node cannot reach a majority of the cluster, so it rejects most requests";
        list.add(&kind::NO_MAJORITY, "cluster", message);
    }
    identity::add_problems(node.id, &node.identity, node.is_unready, &mut list);
    local::add_node_problems(node, has_majority, &mut list);
    if let Some(status) = &node.offsite {
        offsite::add_problems(status, &mut list);
    }
    local::add_service_problems(node.id, services, has_majority, &mut list);
    limits::add_problems(&services.send_limits, &mut list);
    match cluster {
        Some(cluster) => cluster::add_problems(cluster, has_majority, &mut list),
        None => local::add_leaderless_groups(node, &mut list),
    }
    if !node.unjoined_peers.is_empty() {
        let message = format!("these entries of `peers` have not joined: {}", node.unjoined_peers.join(", "));
        list.add(&kind::REPLICAS_MISSING, "peers", message);
    }
    local::add_unreadiness(node, &mut list);
    list.finish()
}

/// Adds to a node's view of its cluster what follows from it: the cost of each loss, the problems, and `healthy`.
pub(crate) fn complete(status: &mut ClusterStatus, node: &NodeFacts, services: &ServiceFacts) {
    for index in 0..status.nodes.len() {
        status.nodes[index].if_lost = losses(status, &[status.nodes[index].id]);
    }
    let mut zones = BTreeMap::<String, Vec<u64>>::new();
    for member in members(status) {
        if let Some(zone) = &member.zone {
            zones.entry(zone.clone()).or_default().push(member.id);
        }
    }
    let member_count = members(status).count();
    for (name, nodes) in zones.into_iter().filter(|(_, nodes)| nodes.len() < member_count) {
        let if_lost = losses(status, &nodes);
        status.zones.push(ZoneStatus { name, nodes, if_lost });
    }
    let problems = assess(node, services, Some(status));
    status.healthy = !problems.iter().any(is_unhealthy);
    status.problems = Some(problems);
}

/// Whether a problem makes its cluster not `healthy`. Those of one tenant or one listener do not.
#[must_use]
pub fn is_unhealthy(problem: &Problem) -> bool {
    kind::find(&problem.code).is_some_and(|kind| kind.is_unhealthy)
}

/// This node's problems that the other nodes cannot derive from the rest of its report.
pub(crate) fn for_peers(node: &NodeFacts, services: &ServiceFacts) -> Vec<ReportedProblem> {
    let mut reported = Vec::new();
    for Problem { code, scope, mut message, .. } in assess(node, services, None) {
        if kind::find(&code).is_some_and(|kind| kind.is_reported) && reported.len() < REPORTED_MAX {
            message.truncate(message.floor_char_boundary(REPORTED_MESSAGE_BYTES_MAX));
            reported.push(ReportedProblem { code, scope, message });
        }
    }
    reported
}
