//! Merges a node's own problem messages with those of its cluster, without duplicates.

use super::{cluster, node};
use highwater_node::api::Impairment;
use highwater_node::handle::cluster::ClusterStatus;
use serde_json::Value;

const NO_MAJORITY: &str = "this node cannot reach a majority of the cluster, so it rejects most requests";

/// Whether the reporting node reaches a majority of the control group's voters, as far as it knows.
pub(crate) fn has_majority(status: &ClusterStatus) -> bool {
    let own = status.nodes.iter().find(|node| node.id == status.node_id);
    let is_isolated = own.is_some_and(|node| node.impairment == Some(Impairment::Isolated));
    let voters = &status.control.voters;
    let up = status.nodes.iter().filter(|node| node.up && voters.contains(&node.id)).count();
    !is_isolated && (voters.is_empty() || up * 2 > voters.len())
}

/// Returns the problems and the warnings. `own` is the response of `/v1/admin/status`.
pub(crate) fn describe(own: &Value, mut status: ClusterStatus) -> (Vec<String>, Vec<String>) {
    let has_majority = has_majority(&status);
    let down = Vec::from_iter(cluster::members(&status).filter(|node| !node.up).map(|node| node.id));
    for node in &mut status.nodes {
        node.unheard.retain(|other| !down.contains(other));
    }
    let warnings = cluster::warnings_of_others(status.clone());
    let mut problems = node::problems_with_majority_state(own, has_majority);
    if has_majority {
        // The node's own problems include its impairment.
        for node in status.nodes.iter_mut().filter(|node| node.id == status.node_id) {
            node.impairment = None;
        }
        problems.extend(cluster::problems(&status));
    } else {
        problems.insert(0, NO_MAJORITY.to_owned());
        problems.extend(down.iter().map(|id| format!("node {id} is down")));
    }
    (problems, warnings)
}
