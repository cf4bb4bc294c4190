//! `highwater status`: a server's state, and what needs attention.

use crate::exit::{self, Status};
use crate::manage::arguments::Target;
use crate::manage::{Server, text};
use crate::{clock, cluster, output, values};
use anyhow::Result;
use highwater_node::api::{ClockState, Impairment, NodeHealth, SKEW_MS_MAX};
use serde::Deserialize as _;
use serde_json::{Value, json};

/// Two WAL segments: below this, queues reject sends.
const DISK_FREE_BYTES_MIN: u64 = 128 << 20;

const SUBSCRIPTIONS_SHOWN: usize = 5;

pub fn run(url: Option<&str>, mut target: Target) -> Result<()> {
    target.url = url.map_or(target.url, values::url);
    let server = Server::new(&target)?;
    let status = server.get("/v1/admin/status")?;
    let (node, mut problems) = (&status["node"], problems(&status));
    problems.extend(match cluster::status::fetch(&server) {
        Ok(mut cluster) => {
            // This node's own clock is already covered.
            let own = cluster.node_id;
            cluster.nodes.iter_mut().filter(|node| node.id == own).for_each(|node| node.clock_skew_ms = None);
            Vec::from_iter(cluster::status::problem(&cluster).into_iter().chain(cluster::status::warnings(&cluster)))
        }
        Err(error) if exit::is(&error, Status::Later) => vec![format!("no cluster status: {error}")],
        // The key may have only the metrics scope.
        Err(error) => {
            eprintln!("highwater: other nodes and spools were not checked: {error}");
            Vec::new()
        }
    });
    let groups = || list(&node["groups"]);
    let sum = |field: &str| groups().filter_map(|group| group[field].as_u64()).sum::<u64>();
    let serving = groups().filter(|group| group["state"] == "serving").count();
    if target.json {
        output::json(&json!({
            "healthy": problems.is_empty(), "problems": problems, "uptime_ms": node["uptime_ms"],
            "groups": groups().count(), "groups_serving": serving, "streams": sum("streams"),
            "store_bytes": sum("store_bytes"), "wal_bytes": node["wal_bytes"], "disk_free_bytes": node["disk_free_bytes"],
            "clock_skew_ms": node["clock"]["skew_ms"],
        }))?;
    } else {
        let bytes = |field: &str| node[field].as_u64().map_or("unknown".to_owned(), output::bytes);
        let uptime = std::time::Duration::from_secs(node["uptime_ms"].as_u64().unwrap_or(0) / 1_000);
        let mut rows = vec![
            ("server", target.url.clone()),
            ("health", if problems.is_empty() { "healthy" } else { "degraded" }.to_owned()),
            ("uptime", humantime::format_duration(uptime).to_string()),
            ("groups", format!("{serving} of {} serving", groups().count())),
            ("streams", sum("streams").to_string()),
            ("data files", output::bytes(sum("store_bytes"))),
            ("WAL", bytes("wal_bytes")),
            ("disk free", bytes("disk_free_bytes")),
        ];
        rows.extend(problems.iter().map(|problem| ("problem", problem.clone())));
        output::table(&rows)?;
    }
    problems
        .first()
        .map_or(Ok(()), |first| Err(exit::with(Status::Later, format!("{} is degraded: {first}", target.url))))
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn problems(status: &Value) -> Vec<String> {
    let (node, pds) = (&status["node"], &status["pds"]);
    let conditions = [
        (status["disk_pressure"] == true, "the disk or the WAL is full, so writes are rejected"),
        (
            node["disk_free_bytes"].as_u64().is_some_and(|free| free < DISK_FREE_BYTES_MIN),
            "the disk is full or nearly full",
        ),
        (list(&node["scrub"]["faults"]).count() > 0, "stored data is corrupt; see docs/operations/corruption.md"),
        (node["looks_restored"] == true, "the data directory looks restored; see `highwater mark-restored --help`"),
        (node["object_store"]["failing_since_ms"].is_u64(), "offloading to the object store fails"),
    ];
    let mut problems = Vec::from_iter(node["failed"].as_str().map(|why| format!("the node has stopped: {why}")));
    problems.extend(conditions.iter().filter(|(holds, _)| *holds).map(|(_, problem)| (*problem).to_owned()));
    // A server of version 0.1.0 reports no health.
    if let Ok(health) = NodeHealth::deserialize(node) {
        problems.extend(health_problems(&health));
    }
    let groups = || list(&node["groups"]).chain([&node["control"]]);
    let leaderless = groups().filter(|group| group["state"] == "no_leader").count();
    if leaderless > 0 {
        problems.push(format!("this node reaches no leader of {leaderless} groups, and rejects their requests"));
    }
    for group in groups().filter(|group| group["state"] != "serving" && group["state"] != "no_leader") {
        let reason = group["reason"].as_str().map(|reason| format!(": {reason}")).unwrap_or_default();
        problems.push(format!("group {} is {}{reason}", group["id"], text(&group["state"])));
    }
    for certificate in list(&status["http"]["certificates"]) {
        if let Some("expired" | "not_yet") = certificate["state"].as_str() {
            problems.push(format!("the certificate {} is expired or not valid yet", text(&certificate["file"])));
        }
    }
    let mut failed = list(&status["subscriptions"]["problems"]);
    for subscription in failed.by_ref().take(SUBSCRIPTIONS_SHOWN) {
        let [id, state, reason] = ["id", "state", "reason"].map(|field| text(&subscription[field]));
        problems.push(format!("the subscription {id} is {}: {reason}", state.replace('_', " its ")));
    }
    if let more @ 1.. = failed.count() {
        problems.push(format!("{more} more subscriptions do not work; see `highwater subscription list`"));
    }
    // A PDS that runs on another member, or has no zone, is absent by configuration.
    let reason = text(&pds["reason"]);
    if pds["serving"] == false
        && !["the PDS runs on node", crate::serve::pds::NO_ZONE].iter().any(|why| reason.contains(why))
    {
        problems.push(format!("the PDS is unavailable: {reason}"));
    }
    problems
}

fn health_problems(health: &NodeHealth) -> Vec<String> {
    let mut problems = Vec::new();
    // A full disk has its own message.
    if let Some(impairment) = health.impairment.filter(|impairment| *impairment != Impairment::DiskFull) {
        problems.push(format!("this node {impairment}"));
    }
    let skew = clock::skew(health.clock.skew_ms);
    match health.clock.state {
        ClockState::Jumped => problems.push(format!(
            "the system clock jumped and is {skew}, so deletions are held. Correct it, or run `highwater clock accept`"
        )),
        ClockState::Unconfirmed => problems.push("no majority agrees on the time, so deletions are held".to_owned()),
        _ if health.clock.skew_ms.unsigned_abs() > SKEW_MS_MAX => {
            problems.push(format!("this node's system clock is {skew}, and is ignored"));
        }
        _ => {}
    }
    if let Some(max) = health.spool_copies_max.filter(|max| health.spool_copies >= *max) {
        problems.push(format!("the limit on open files allows {max} spools, so new ones are refused"));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_and_a_corrupt_group_are_problems_and_a_remote_pds_is_not() {
        let corrupt = json!({"id": 3, "state": "damaged", "reason": "bad checksum"});
        let found = problems(&json!({
            "disk_pressure": true,
            "node": {"disk_free_bytes": 0, "control": {"state": "serving"}, "groups": [corrupt]},
            "pds": {"serving": false, "reason": "the PDS runs on node 1"},
        }));
        assert!(found[0].contains("writes are rejected"));
        assert_eq!(found[1..], ["the disk is full or nearly full", "group 3 is damaged: bad checksum"]);
    }
}
