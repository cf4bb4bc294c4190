//! Derives problem and warning messages for an operator from a cluster's status. A spool is a replicated set of queues.

use super::skew;
use highwater_node::api::SKEW_MS_MAX;
use highwater_node::handle::cluster::{ClusterStatus, NodeState, NodeStatus, ReplicaStatus, SpoolSummary};
use std::collections::BTreeSet;

/// The name, commit index and replicas of every group and spool.
pub fn logs(status: &ClusterStatus) -> impl Iterator<Item = (String, u64, &[ReplicaStatus])> {
    let groups = status.groups.iter().chain([&status.control]);
    let groups = groups.map(|group| (format!("group {}", group.id), group.commit, &group.replicas[..]));
    let pds = status.pds.iter().map(|pds| ("the PDS".to_owned(), pds.commit, &pds.replicas[..]));
    let spools = status.spools.iter().map(|spool| (spool_name(spool), spool.commit, &spool.replicas[..]));
    groups.chain(pds).chain(spools)
}

/// A spool's name, with its account.
#[must_use]
pub fn spool_name(spool: &SpoolSummary) -> String {
    let account = if spool.account.is_empty() { String::new() } else { format!(" of account {}", spool.account) };
    format!("spool {}{account}", spool.name)
}

/// The nodes that have not been removed.
pub fn members(status: &ClusterStatus) -> impl Iterator<Item = &NodeStatus> {
    status.nodes.iter().filter(|node| node.info.state != NodeState::Removed)
}

/// Why the cluster is not healthy.
#[must_use]
pub fn problem(status: &ClusterStatus) -> Option<String> {
    (!status.healthy).then(|| problems(status).join("; "))
}

/// Why the cluster is not healthy, as one message per problem.
#[must_use]
pub fn problems(status: &ClusterStatus) -> Vec<String> {
    if status.healthy {
        return Vec::new();
    }
    let groups = || status.groups.iter().chain([&status.control]).chain(&status.pds);
    let replicas = || logs(status).flat_map(|(.., replicas)| replicas);
    let counts = [
        ("groups without a leader", groups().filter(|group| group.leader.is_none()).count()),
        ("groups with missing, stale or moving replicas", groups().filter(|group| !group.healthy).count()),
        (
            "spools without a primary, or with missing, stale or moving copies",
            status.spools.iter().filter(|spool| !spool.healthy && !spool.growing).count(),
        ),
        ("spools that are still short of copies", status.spools.iter().filter(|spool| spool.growing).count()),
        ("diverged replicas", replicas().filter(|replica| replica.diverged).count()),
        ("corrupt replicas", replicas().filter(|replica| replica.corrupt).count()),
    ];
    let counts = counts.iter().filter(|(_, count)| *count > 0).map(|(what, count)| format!("{what}: {count}"));
    let down = members(status).filter(|node| !node.up).map(|node| format!("node {} is down", node.id));
    let impaired = members(status).filter_map(|node| Some(format!("node {} {}", node.id, node.impairment?)));
    let stale = replicas().filter(|replica| replica.up && replica.stale);
    let stale = BTreeSet::from_iter(stale.map(|replica| replica.node)).into_iter();
    let stale = stale.map(|node| format!("node {node} is {} entries behind", status.lag(node)));
    let pds = format!("node {} cannot open the PDS; run `highwater status` there", status.pds_node);
    down.chain(impaired).chain(stale).chain(counts).chain(status.pds_failed.then_some(pds)).collect()
}

/// What needs an operator, even if the cluster is healthy.
#[must_use]
pub fn warnings(status: &ClusterStatus) -> Vec<String> {
    let mut warnings = Vec::new();
    for node in members(status) {
        if let Some(skew_ms) = node.clock_skew_ms.filter(|skew_ms| skew_ms.unsigned_abs() > SKEW_MS_MAX) {
            warnings.push(format!("the system clock of node {} is {}", node.id, skew(skew_ms)));
        }
        if let Some(why) = &node.drain_blocked {
            warnings.push(format!("the drain of node {} cannot finish: {why}", node.id));
        }
        if node.absent {
            warnings.push(format!(
                "node {} is absent, and other nodes take its replicas. Start, replace or drain it",
                node.id
            ));
        }
        if node.divergent_copies > 0 {
            warnings
                .push(format!("node {} keeps lost writes in divergent/; see docs/operations/divergence.md", node.id));
        }
        if node.impairment.is_some() {
            warnings.extend(node.unheard.iter().map(|other| format!("node {} does not hear node {other}", node.id)));
        }
    }
    warnings
}

/// As [`warnings`], but without the clock skew of the reporting node, whose own problem list already covers it.
#[must_use]
pub fn warnings_of_others(mut status: ClusterStatus) -> Vec<String> {
    for node in status.nodes.iter_mut().filter(|node| node.id == status.node_id) {
        node.clock_skew_ms = None;
    }
    warnings(&status)
}
