//! Fetches, waits for and prints the status of a cluster.

use crate::exit::{self, Status};
use crate::manage::{Server, columns, text};
use crate::{clock, output};
use anyhow::{Context as _, Result};
use highwater_node::api::SKEW_MS_MAX;
use highwater_node::cluster::{ClusterStatus, NodeState, NodeStatus, ReplicaStatus, SpoolSummary};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

pub const PATH: &str = "/v1/admin/cluster";

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

pub fn fetch(server: &Server) -> Result<ClusterStatus> {
    serde_json::from_value(server.get(PATH)?).context("the response is not a cluster status")
}

/// Polls until `pending` names nothing more to wait for, and shows what it names as progress.
pub fn wait(
    server: &Server,
    timeout: Duration,
    mut pending: impl FnMut(&ClusterStatus) -> Option<String>,
) -> Result<ClusterStatus> {
    let began = Instant::now();
    let mut shown = Instant::now();
    loop {
        let reason = match fetch(server).map(|status| (pending(&status), status)) {
            Ok((None, status)) => return Ok(status),
            Ok((Some(reason), _)) => reason,
            Err(error) if exit::is(&error, Status::Later) => error.to_string(),
            Err(error) => return Err(error),
        };
        if began.elapsed() >= timeout {
            return Err(exit::with(Status::Later, format!("timed out after {} s: {reason}", timeout.as_secs())));
        }
        if shown.elapsed() >= PROGRESS_INTERVAL {
            eprintln!("waiting: {reason}");
            shown = Instant::now();
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Waits until the cluster is healthy and every replica and spool copy has applied what was committed by then. Under load
/// the lag itself never reaches zero.
pub fn wait_caught_up(server: &Server, timeout: Duration) -> Result<ClusterStatus> {
    let mut targets = BTreeMap::new();
    wait(server, timeout, |status| {
        problem(status).or_else(|| {
            if targets.is_empty() {
                targets = logs(status).map(|(name, commit, _)| (name, commit)).collect();
            }
            logs(status).find_map(|(name, commit, replicas)| {
                // A spool's commit index falls when an election accepts loss.
                let target = commit.min(*targets.get(&name)?);
                let behind = replicas.iter().find(|replica| commit < target + replica.lag)?;
                Some(format!("node {} is {} entries behind in {name}", behind.node, behind.lag))
            })
        })
    })
}

/// The name, commit index and replicas of every group and spool.
fn logs(status: &ClusterStatus) -> impl Iterator<Item = (String, u64, &[ReplicaStatus])> {
    let groups = status.groups.iter().chain([&status.control]);
    let groups = groups.map(|group| (format!("group {}", group.id), group.commit, &group.replicas[..]));
    groups.chain(status.spools.iter().map(|spool| (spool_name(spool), spool.commit, &spool.replicas[..])))
}

fn spool_name(spool: &SpoolSummary) -> String {
    let account = if spool.account.is_empty() { String::new() } else { format!(" of account {}", spool.account) };
    format!("spool {}{account}", spool.name)
}

fn members(status: &ClusterStatus) -> impl Iterator<Item = &NodeStatus> {
    status.nodes.iter().filter(|node| node.info.state != NodeState::Removed)
}

/// Why the cluster is not healthy.
pub fn problem(status: &ClusterStatus) -> Option<String> {
    let groups = || status.groups.iter().chain([&status.control]);
    let counts = [
        ("groups without a leader", groups().filter(|group| group.leader.is_none()).count()),
        ("groups with missing, stale or moving replicas", groups().filter(|group| !group.healthy).count()),
        (
            "spools without a primary, or with missing or stale copies",
            status.spools.iter().filter(|spool| !spool.healthy && !spool.growing).count(),
        ),
        ("spools that are still short of copies", status.spools.iter().filter(|spool| spool.growing).count()),
        (
            "diverged replicas",
            logs(status).flat_map(|(.., replicas)| replicas).filter(|replica| replica.diverged).count(),
        ),
        ("corrupt replicas", groups().flat_map(|group| &group.replicas).filter(|replica| replica.corrupt).count()),
    ];
    let counts = counts.iter().filter(|(_, count)| *count > 0).map(|(what, count)| format!("{what}: {count}"));
    let down = members(status).filter(|node| !node.up).map(|node| format!("node {} is down", node.id));
    let impaired = members(status).filter_map(|node| Some(format!("node {} {}", node.id, node.impairment?)));
    let stale = logs(status).flat_map(|(.., replicas)| replicas).filter(|replica| replica.up && replica.stale);
    let stale = BTreeSet::from_iter(stale.map(|replica| replica.node)).into_iter();
    let stale = stale.map(|node| format!("node {node} is {} entries behind", status.lag(node)));
    (!status.healthy).then(|| Vec::from_iter(down.chain(impaired).chain(stale).chain(counts)).join("; "))
}

/// What needs an operator, even if the cluster is healthy.
pub fn warnings(status: &ClusterStatus) -> Vec<String> {
    let mut warnings = Vec::new();
    for node in members(status) {
        if let Some(skew_ms) = node.clock_skew_ms.filter(|skew_ms| skew_ms.unsigned_abs() > SKEW_MS_MAX) {
            warnings.push(format!("the system clock of node {} is {}", node.id, clock::skew(skew_ms)));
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

pub fn print(status: &ClusterStatus, json: bool) -> Result<()> {
    if json {
        return output::json(status);
    }
    let view = if status.clustered { format!("as seen by node {}", status.node_id) } else { "a single node".into() };
    let voters = status.groups.iter().map(|group| group.voters.len()).min().unwrap_or(0);
    let tolerance = if voters < 3 { " (three are needed to survive the loss of a node)" } else { "" };
    output::table(&[
        ("cluster", format!("{} ({view})", status.cluster_id)),
        ("health", problem(status).unwrap_or_else(|| "healthy".into())),
        ("protocol", status.protocol.to_string()),
        ("groups", status.groups.len().to_string()),
        ("voters", format!("{voters} per group{tolerance}")),
        (
            "replace after",
            status.replace_after_s.map_or("never".to_owned(), |seconds| {
                humantime::format_duration(Duration::from_secs(seconds)).to_string()
            }),
        ),
        ("spools", status.spools.len().to_string()),
        ("PDS", format!("on node {} only; not replicated", status.pds_node)),
    ])?;
    let row = |node: &NodeStatus| {
        vec![
            node.id.to_string(),
            text(&json!(node.info.state)) + if node.info.witness { " witness" } else { "" },
            if node.up { "yes" } else { "no" }.to_owned(),
            node.zone.clone().unwrap_or_else(|| "-".to_owned()),
            status.groups.iter().filter(|group| group.leader == Some(node.id)).count().to_string(),
            status.replicas(node.id).count().to_string(),
            status.lag(node.id).to_string(),
            node.info.peer_address.clone(),
            node.info.url.clone(),
        ]
    };
    println!();
    let heading = ["NODE", "STATE", "UP", "ZONE", "LEADS", "REPLICAS", "LAG", "PEER", "URL"];
    columns(&heading, &Vec::from_iter(members(status).map(row)))?;
    for error in members(status).filter_map(|node| node.error.as_ref()) {
        println!("{error}");
    }
    for warning in warnings(status) {
        println!("{warning}");
    }
    for spool in &status.spools {
        let name = spool_name(spool);
        if spool.growing {
            println!(
                "{name} is short of copies, and may not survive the loss of a node yet; see `highwater spool show`"
            );
        } else if !spool.healthy {
            println!("{name} lacks a primary or a current copy; see `highwater spool show`");
        } else if status.clustered
            && let [node] = spool.copies[..]
        {
            println!("{name} is not replicated: its only copy is on node {node}");
        }
    }
    Ok(())
}
