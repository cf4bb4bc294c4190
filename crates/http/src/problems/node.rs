//! Derives problem messages for an operator from one node's status. The status is read as untyped JSON, because the
//! command line also queries older servers.

use super::skew;
use highwater_node::api::{ClockState, Impairment, NodeHealth, SKEW_MS_MAX};
use serde::Deserialize as _;
use serde_json::Value;

/// The reason given for an absent PDS when `pds.zone` is not set and no listener is local-only.
pub const NO_ZONE: &str =
    "it is not configured. Set pds.zone to host AT Protocol accounts, or pds.enabled = false to turn it off";

/// Two WAL segments: below this, queues reject sends.
const DISK_FREE_BYTES_MIN: u64 = 128 << 20;

const SUBSCRIPTIONS_SHOWN: usize = 5;
const QUEUES_SHOWN: usize = 5;

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or("-")
}

/// Lists a node's problems. `status` is the response of `/v1/admin/status`.
#[must_use]
pub fn problems(status: &Value) -> Vec<String> {
    problems_with_majority_state(status, true)
}

/// As `problems`. If the node cannot reach a majority, problems that merely follow from that are omitted.
pub(super) fn problems_with_majority_state(status: &Value, has_majority: bool) -> Vec<String> {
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
        problems.extend(health_problems(&health, has_majority));
    }
    let groups = || list(&node["groups"]).chain([&node["control"]]);
    let leaderless = groups().filter(|group| group["state"] == "no_leader").count();
    if leaderless > 0 && has_majority {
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
    problems.extend(overdue_problems(status));
    // A PDS that runs on another member, or has no zone, is absent by configuration.
    let reason = text(&pds["reason"]);
    if has_majority
        && pds["serving"] == false
        && !["the PDS runs on node", NO_ZONE].iter().any(|why| reason.contains(why))
    {
        problems.push(format!("the PDS is unavailable: {reason}"));
    }
    if let Some(why) = pds["cannot_lead"].as_str() {
        problems.push(format!("this node could not take over the PDS: {why}"));
    }
    problems
}

/// Data that outlived its expiry during an outage, and will be deleted unless it is taken.
fn overdue_problems(status: &Value) -> Vec<String> {
    let mut problems = Vec::new();
    let mut queues = list(&status["overdue_queues"]);
    for queue in queues.by_ref().take(QUEUES_SHOWN) {
        let owner = queue["account"].as_str().filter(|name| !name.is_empty());
        let owner = owner.map(|name| format!(" of account {name}")).unwrap_or_default();
        problems.push(format!(
            "the queue {}{owner} has {} messages that passed their retention during an outage. Consume them soon, or \
             pause the queue",
            text(&queue["queue"]),
            queue["messages"]
        ));
    }
    if let more @ 1.. = queues.count() {
        problems.push(format!("{more} more queues have such messages; see `overdue` in `highwater queue list --json`"));
    }
    let streams: u64 = list(&status["node"]["groups"]).filter_map(|group| group["overdue"].as_u64()).sum();
    if streams > 0 {
        problems.push(format!("{streams} streams passed their expiry during an outage, and stay for up to a day"));
    }
    problems
}

fn health_problems(health: &NodeHealth, has_majority: bool) -> Vec<String> {
    let mut problems = Vec::new();
    // A full disk has its own message.
    let is_covered =
        |impairment| impairment == Impairment::DiskFull || impairment == Impairment::Isolated && !has_majority;
    if let Some(impairment) = health.impairment.filter(|impairment| !is_covered(*impairment)) {
        problems.push(format!("this node {impairment}"));
    }
    let skew = skew(health.clock.skew_ms);
    match health.clock.state {
        ClockState::Jumped => problems.push(format!(
            "the system clock jumped and is {skew}, so deletions are held. Correct it, or run `highwater clock accept`"
        )),
        ClockState::Unconfirmed if has_majority => {
            problems.push("no majority agrees on the time, so deletions are held".to_owned())
        }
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
    use serde_json::json;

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
