//! Fetches, waits for and prints the status of a cluster.

use crate::exit::{self, Status};
use crate::manage::{Server, columns, text};
use crate::output;
use anyhow::{Context as _, Result};
use highwater_node::cluster::{ClusterStatus, NodeState, NodeStatus};
use serde_json::json;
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
    let (began, mut shown) = (Instant::now(), Instant::now());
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

/// Waits until the cluster is healthy and every replica has applied what was committed by then. Under load the lag itself
/// never reaches zero.
pub fn wait_caught_up(server: &Server, timeout: Duration) -> Result<ClusterStatus> {
    let mut targets = None;
    wait(server, timeout, |status| {
        problem(status).or_else(|| {
            let targets = targets.get_or_insert_with(|| Vec::from_iter(status.groups.iter().map(|group| group.commit)));
            let behind = status.groups.iter().zip(targets).find_map(|(group, target)| {
                group.replicas.iter().find(|replica| group.commit < *target + replica.lag)
            })?;
            Some(format!("node {} is {} entries behind", behind.node, status.lag(behind.node)))
        })
    })
}

fn members(status: &ClusterStatus) -> impl Iterator<Item = &NodeStatus> {
    status.nodes.iter().filter(|node| node.info.state != NodeState::Removed)
}

/// Why the cluster is not healthy.
pub fn problem(status: &ClusterStatus) -> Option<String> {
    let groups = || status.groups.iter().chain([&status.control]);
    let counts = [
        ("groups without a leader", groups().filter(|group| group.leader.is_none()).count()),
        ("groups with missing or moving replicas", groups().filter(|group| !group.healthy).count()),
        ("spools without a primary or a copy", status.spools.iter().filter(|spool| !spool.healthy).count()),
        ("corrupt replicas", groups().flat_map(|group| &group.replicas).filter(|replica| replica.corrupt).count()),
    ];
    let counts = counts.iter().filter(|(_, count)| *count > 0).map(|(what, count)| format!("{what}: {count}"));
    let down = members(status).filter(|node| !node.up).map(|node| format!("node {} is down", node.id));
    (!status.healthy).then(|| Vec::from_iter(down.chain(counts)).join("; "))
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
        ("spools", status.spools.len().to_string()),
        ("PDS", format!("on node {} only; not replicated", status.pds_node)),
    ])?;
    let row = |node: &NodeStatus| {
        vec![
            node.id.to_string(),
            text(&json!(node.info.state)) + if node.info.witness { " witness" } else { "" },
            if node.up { "yes" } else { "no" }.to_owned(),
            status.groups.iter().filter(|group| group.leader == Some(node.id)).count().to_string(),
            status.replicas(node.id).count().to_string(),
            status.lag(node.id).to_string(),
            node.info.peer_address.clone(),
            node.info.url.clone(),
        ]
    };
    println!();
    let heading = ["NODE", "STATE", "UP", "LEADS", "REPLICAS", "LAG", "PEER", "URL"];
    columns(&heading, &Vec::from_iter(members(status).map(row)))?;
    for error in members(status).filter_map(|node| node.error.as_ref()) {
        println!("{error}");
    }
    for spool in &status.spools {
        let account = if spool.account.is_empty() { String::new() } else { format!(" of account {}", spool.account) };
        if !spool.healthy {
            println!("spool {}{account} lacks a primary or a copy; see `highwater spool show`", spool.name);
        } else if status.clustered
            && let [node] = spool.copies[..]
        {
            println!("spool {}{account} is not replicated: its only copy is on node {node}", spool.name);
        }
    }
    Ok(())
}
