//! Fetches, waits for and prints the status of a cluster.

use crate::exit::{self, Status};
use crate::manage::{Server, columns, text};
use crate::output;
use anyhow::{Context as _, Result};
use highwater_http::problems::cluster::{list, logs, members, problem};
use highwater_node::api::{Problem, Severity};
use highwater_node::handle::cluster::{ClusterStatus, NodeStatus};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::{Duration, Instant, UNIX_EPOCH};

pub const PATH: &str = "/v1/admin/cluster";

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

pub fn fetch(server: &Server) -> Result<ClusterStatus> {
    serde_json::from_value(server.get(PATH)?).context("the response is not a cluster status")
}

/// Polls the status until `pending` returns `None`. Until then, it returns the reason to wait, which is shown as
/// progress.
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

/// Whether a problem is an outage that `--wait` waits for. Mail and certificates do not hold up a rolling restart.
fn is_awaited_outage(problem: &Problem) -> bool {
    problem.severity == Severity::Outage
        && !["pds_email_failing", "certificate_invalid"].contains(&problem.code.as_str())
}

/// Waits until the cluster is healthy and every replica of a group or spool has applied what was committed by then.
/// Under load the lag itself never reaches zero.
pub fn wait_caught_up(server: &Server, timeout: Duration) -> Result<ClusterStatus> {
    let mut targets = BTreeMap::new();
    wait(server, timeout, |status| {
        let outage = || list(status).into_iter().find(is_awaited_outage).map(|outage| outage.message);
        problem(status).or_else(outage).or_else(|| {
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

pub fn print(status: &ClusterStatus, json: bool) -> Result<()> {
    if json {
        return output::json(status);
    }
    let view = if status.clustered { format!("as seen by node {}", status.node_id) } else { "a single node".into() };
    let voters = status.groups.iter().map(|group| group.voters.len()).min().unwrap_or(0);
    let tolerance = if voters < 3 { " (three are needed to survive the loss of a node)" } else { "" };
    let outages = Vec::from_iter(list(status).into_iter().filter(is_awaited_outage));
    output::table(&[
        ("cluster", format!("{} ({view})", status.cluster_id)),
        ("health", headline(status.healthy, &outages).to_owned()),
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
        ("PDS", describe_pds(status)),
    ])?;
    let row = |node: &NodeStatus| {
        vec![
            node.id.to_string(),
            text(&json!(node.info.state)) + if node.info.witness { " witness" } else { "" },
            if node.up {
                "yes"
            } else if status.is_heard_only_by_others(node) {
                "no link"
            } else {
                "no"
            }
            .to_owned(),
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
    print_problems(&list(status));
    Ok(())
}

/// The state in one word.
pub fn headline(is_healthy: bool, problems: &[Problem]) -> &'static str {
    if problems.iter().any(|problem| problem.severity == Severity::Outage) {
        "outage"
    } else if is_healthy {
        "healthy"
    } else {
        "degraded"
    }
}

/// Prints each problem with its code, its age and the next command.
pub fn print_problems(problems: &[Problem]) {
    for Problem { code, severity, since_ms, message, command, .. } in problems {
        let since = since_ms.map(|ms| humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms)));
        let since = since.map(|time| format!(", since {time}")).unwrap_or_default();
        println!("\n{}: {message}\n  {code}{since}; next: {command}", severity.name());
    }
}

fn describe_pds(status: &ClusterStatus) -> String {
    let Some(pds) = &status.pds else {
        return format!("on node {} only, if it is enabled there; not replicated yet", status.pds_node);
    };
    let nodes = Vec::from_iter(pds.voters.iter().map(u64::to_string)).join(", ");
    match pds.leader {
        Some(leader) if pds.healthy => format!("on nodes {nodes}; node {leader} leads"),
        Some(leader) => format!("on nodes {nodes}; node {leader} leads; NOT fully replicated"),
        None => "NO LEADER".to_owned(),
    }
}
