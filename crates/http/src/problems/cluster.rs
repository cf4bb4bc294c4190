//! The problems in a cluster's status, and their messages.

pub use highwater_node::problems::{logs, members, spool_name};

use super::node::messages;
use highwater_node::api::Problem;
use highwater_node::handle::cluster::ClusterStatus;
use highwater_node::problems::{NodeFacts, ServiceFacts, assess, is_unhealthy};

/// All of its problems, the worst first.
#[must_use]
pub fn list(status: &ClusterStatus) -> Vec<Problem> {
    status.problems.clone().unwrap_or_else(|| assess(&NodeFacts::default(), &ServiceFacts::default(), Some(status)))
}

/// Why the cluster is not healthy.
#[must_use]
pub fn problem(status: &ClusterStatus) -> Option<String> {
    (!status.healthy).then(|| problems(status).join("; "))
}

/// Why the cluster is not healthy, as one message per problem.
#[must_use]
pub fn problems(status: &ClusterStatus) -> Vec<String> {
    messages(list(status).iter().filter(|problem| is_unhealthy(problem)))
}

/// What needs an operator, even if the cluster is healthy.
#[must_use]
pub fn warnings(status: &ClusterStatus) -> Vec<String> {
    messages(list(status).iter().filter(|problem| !is_unhealthy(problem)))
}

/// As [`warnings`], but without the clock skew of the reporting node.
#[must_use]
pub fn warnings_of_others(status: ClusterStatus) -> Vec<String> {
    let own = format!("node {}", status.node_id);
    let is_own_clock = |problem: &Problem| problem.code == "clock_skewed" && problem.scope == own;
    messages(list(&status).iter().filter(|problem| !is_unhealthy(problem) && !is_own_clock(problem)))
}
