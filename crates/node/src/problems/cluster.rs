//! The problems that a node finds in its view of the cluster: of other nodes, of groups, spools and zones.

use super::kind;
use super::list::{List, for_account, node_scope, of_account};
use super::local::skew;
use crate::api::cluster::{ClusterStatus, NodeStatus, PartitionStatus, ReplicaStatus, SpoolSummary};
use crate::api::{Impairment, LossEffect, SKEW_MS_MAX};
use highwater_base::planted::{Bug, active};
use highwater_cluster::NodeState;
use std::collections::BTreeSet;

/// The command that adds a witness, on a third machine.
pub const ADD_WITNESS: &str = "highwater cluster join --witness --url MEMBER_URL --data DIR --peer-address ADDRESS";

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
    of_account(&format!("spool {}", spool.name), &spool.account)
}

/// The nodes that have not been removed.
pub fn members(status: &ClusterStatus) -> impl Iterator<Item = &NodeStatus> {
    status.nodes.iter().filter(|node| node.info.state != NodeState::Removed)
}

/// The Raft groups of one service.
pub(super) struct Service<'a> {
    pub scope: &'static str,
    pub title: &'static str,
    pub groups: &'a [PartitionStatus],
}

pub(super) fn services(status: &ClusterStatus) -> [Service<'_>; 3] {
    [
        Service { scope: "streams", title: "Streams", groups: &status.groups },
        Service { scope: "control", title: "Keys and elections", groups: std::slice::from_ref(&status.control) },
        Service { scope: "pds", title: "PDS", groups: status.pds.as_slice() },
    ]
}

/// Whether the responding node reaches a majority of the control group's voters, as far as it knows.
pub(super) fn has_majority(status: &ClusterStatus) -> bool {
    let own = status.nodes.iter().find(|node| node.id == status.node_id);
    let is_isolated = own.is_some_and(|node| node.impairment == Some(Impairment::Isolated));
    let voters = &status.control.voters;
    let up = status.nodes.iter().filter(|node| node.up && voters.contains(&node.id)).count();
    !is_isolated && (voters.is_empty() || up * 2 > voters.len())
}

/// Without a majority, problems that merely follow from that are left out.
pub(super) fn add_problems(status: &ClusterStatus, has_majority: bool, list: &mut List) {
    for node in members(status) {
        add_node_problems(status, node, has_majority, list);
    }
    if !has_majority {
        return;
    }
    for service in services(status) {
        add_group_problems(status, &service, list);
    }
    if status.pds_pending {
        list.add(&kind::REPLICAS_MISSING, "pds", "the PDS is not replicated yet");
    }
    if status.pds_failed {
        let message = format!("node {} cannot open the PDS; run `highwater status` there", status.pds_node);
        list.add(&kind::PDS_FAILED, "pds", message);
    }
    // A spool has no copies until its first queue is created.
    for spool in status.spools.iter().filter(|spool| spool.epoch > 0) {
        add_spool_problems(status, spool, list);
    }
    add_replica_problems(status, list);
    add_zone_risks(status, list);
    if status.needs_witness() {
        let message = "while either of the two nodes is down, the control group has no majority, and replicated spools \
                       reject sends and receives, whatever their numSync. Add a witness on a third machine";
        list.add(&kind::WITNESS_NEEDED, "control", message);
    }
}

fn add_node_problems(status: &ClusterStatus, node: &NodeStatus, has_majority: bool, list: &mut List) {
    let NodeStatus { id, info, .. } = node;
    let scope = node_scope(*id);
    let look_there = format!("highwater status {}", if info.url.is_empty() { "NODE_URL" } else { &info.url });
    if status.is_heard_only_by_others(node) {
        let own = status.node_id;
        let message = format!("node {own} does not hear node {id}, which runs and reaches other nodes");
        list.add(&kind::LINK_BROKEN, format!("link from node {id} to node {own}"), message);
    } else if !node.up && holds_replicas(status, *id) {
        list.add(&kind::NODE_DOWN, &scope, format!("node {id} is down"));
    }
    if node.absent {
        let message = format!("node {id} is absent, and other nodes take its replicas. Start, replace or drain it");
        list.add(&kind::NODE_ABSENT, &scope, message);
    } else if !node.up && !holds_replicas(status, *id) {
        list.add(&kind::NODE_ABSENT, &scope, format!("node {id} is down. Start, replace or drain it"));
    }
    if let Some(why) = &node.drain_blocked {
        list.add(&kind::DRAIN_BLOCKED, &scope, format!("the drain of node {id} cannot finish: {why}"));
    }
    if node.divergent_copies > 0 {
        let message = format!("node {id} keeps lost writes in divergent/; see docs/operations/divergence.md");
        list.add(&kind::LOST_WRITES_KEPT, &scope, message);
    }
    if let Some(skew_ms) = node.clock_skew_ms.filter(|skew_ms| skew_ms.unsigned_abs() > SKEW_MS_MAX)
        && !list.has(|problem| problem.code == kind::CLOCK_JUMPED.code && problem.scope == scope)
    {
        list.add(&kind::CLOCK_SKEWED, &scope, format!("the system clock of node {id} is {}", skew(skew_ms)));
    }
    if let Some(impairment) = node.impairment {
        if has_majority {
            list.add_with_command(&kind::NODE_IMPAIRED, &scope, format!("node {id} {impairment}"), &look_there);
        }
        for other in members(status).filter(|other| other.up && node.unheard.contains(&other.id)) {
            let link = format!("link from node {} to node {id}", other.id);
            list.add(&kind::LINK_BROKEN, link, format!("node {id} does not hear node {}", other.id));
        }
    }
    for reported in node.reported.iter().filter(|_| *id != status.node_id) {
        // A kind that a newer release has added shows on that release's nodes.
        if let Some(kind) = kind::find(&reported.code) {
            list.add_with_command(kind, &reported.scope, format!("node {id}: {}", reported.message), &look_there);
        }
    }
}

fn holds_replicas(status: &ClusterStatus, node: u64) -> bool {
    let mut groups = services(status).into_iter().flat_map(|service| service.groups);
    status.replicas(node).next().is_some()
        || groups.any(|group| group.placement.contains(&node))
        || status.spools.iter().any(|spool| spool.copies.contains(&node))
}

/// The leader, if this node's requests reach it.
fn reachable(status: &ClusterStatus, leader: Option<u64>) -> Option<&NodeStatus> {
    status.nodes.iter().find(|node| Some(node.id) == leader && !node.unheard.contains(&status.node_id))
}

fn add_group_problems(status: &ClusterStatus, service: &Service<'_>, list: &mut List) {
    let subject = |count: usize| match service.scope {
        "streams" => format!("{count} of {} stream groups", service.groups.len()),
        "control" => "the control group".to_owned(),
        _ => "the PDS".to_owned(),
    };
    let (mut leaderless, mut unhealthy) = (0, 0);
    for group in service.groups {
        if reachable(status, group.leader).is_none() {
            leaderless += 1;
        } else if !group.healthy {
            unhealthy += 1;
        }
    }
    if leaderless > 0 {
        let message = format!("this node reaches no leader of {}, whose requests fail", subject(leaderless));
        list.add(&kind::NO_LEADER, service.scope, message);
    }
    if unhealthy > 0 {
        let message = format!("replicas of {} are missing, stale or moving", subject(unhealthy));
        list.add(&kind::REPLICAS_MISSING, service.scope, message);
    }
}

/// A copy cannot confirm a write if its disk is full or its link to the primary is broken.
fn lacks_confirmations(status: &ClusterStatus, spool: &SpoolSummary, primary: &NodeStatus) -> bool {
    let is_blocked = |node: &&NodeStatus| {
        let is_cut_off = node.unheard.contains(&primary.id) || primary.unheard.contains(&node.id);
        spool.copies.contains(&node.id) && (is_cut_off || node.impairment == Some(Impairment::DiskFull))
    };
    let blocked = members(status).filter(is_blocked).count();
    let is_short = blocked > 0 && spool.copies.len() - blocked < spool.need_copies;
    is_short || spool.have_copies < spool.need_copies
}

fn add_spool_problems(status: &ClusterStatus, spool: &SpoolSummary, list: &mut List) {
    let name = spool_name(spool);
    let show = for_account(&format!("highwater spool show {}", spool.name), &spool.account);
    let (kind, message) = match reachable(status, spool.primary) {
        None => (kind::SPOOL_UNAVAILABLE, format!("{name} has no primary that this node reaches")),
        Some(primary) if primary.impairment == Some(Impairment::DiskFull) => {
            let message =
                format!("{name} rejects sends or is about to, because node {} is short of disk space", primary.id);
            (kind::SPOOL_UNAVAILABLE, message)
        }
        Some(primary) if lacks_confirmations(status, spool, primary) && !active(Bug::HideWaitingSpool) => {
            if !status.clustered {
                let message = format!("writes to {name} wait for a missing copy, and this restored node is alone");
                return list.add_with_command(
                    &kind::SPOOL_WAITING,
                    name,
                    message,
                    "highwater cluster accept-single-copy",
                );
            }
            (kind::SPOOL_WAITING, format!("writes to {name} wait for a missing copy"))
        }
        Some(_) if spool.growing => (
            kind::SPOOL_COPIES_MISSING,
            format!("{name} is short of copies, and may not survive the loss of a node yet"),
        ),
        Some(_) if !spool.healthy => {
            (kind::SPOOL_COPIES_MISSING, format!("copies of {name} are missing, stale or moving"))
        }
        Some(_) => {
            if let ([node], true) = (&spool.copies[..], status.clustered) {
                list.add(
                    &kind::SINGLE_COPY,
                    &name,
                    format!("{name} is not replicated: its only copy is on node {node}"),
                );
            }
            return;
        }
    };
    list.add_with_command(&kind, name, message, show);
}

fn add_replica_problems(status: &ClusterStatus, list: &mut List) {
    let mut behind = BTreeSet::new();
    for (name, _, replicas) in logs(status) {
        for ReplicaStatus { node, up, corrupt, diverged, stale, .. } in replicas {
            if *corrupt {
                let message = format!("{name} is corrupt on node {node}; see docs/operations/corruption.md");
                list.add(&kind::REPLICA_CORRUPT, format!("{name} on node {node}"), message);
            }
            if *diverged {
                let message = format!("{name} has diverged on node {node}; see docs/operations/divergence.md");
                list.add(&kind::REPLICA_DIVERGED, format!("{name} on node {node}"), message);
            }
            if *up && *stale {
                behind.insert(*node);
            }
        }
    }
    for node in behind {
        list.add(&kind::NODE_BEHIND, node_scope(node), format!("node {node} is {} entries behind", status.lag(node)));
    }
}

fn add_zone_risks(status: &ClusterStatus, list: &mut List) {
    for zone in &status.zones {
        let serious = zone.if_lost.iter().filter(|loss| loss.stops_writes || loss.effect == LossEffect::DataLost);
        let scopes = Vec::from_iter(serious.map(|loss| loss.scope.as_str()));
        if !scopes.is_empty() {
            let message = format!("the loss of zone {} would stop: {}", zone.name, scopes.join(", "));
            list.add(&kind::ZONE_RISK, format!("zone {}", zone.name), message);
        }
    }
}
