//! The problems in a node's status, and the health model's inputs.

use highwater_api::admin::Certificate;
use highwater_api::{pds_status, subscriptions};
use highwater_node::GroupState;
use highwater_node::api::{NodeHealth, Problem, Severity};
use highwater_node::handle::cluster::ClusterStatus;
use highwater_node::problems::{NodeFacts, ServiceFacts, SubscriptionFault, assess};
use serde::Deserialize as _;
use serde_json::Value;

/// The reason given for an absent PDS when `pds.zone` is not set and no listener is local-only.
pub const NO_ZONE: &str =
    "it is not configured. Set pds.zone to host AT Protocol accounts, or pds.enabled = false to turn it off";

/// Starts the reason given for a PDS on another node.
pub const RUNS_ON_NODE: &str = "the PDS runs on node";

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or("-").to_owned()
}

/// The problems in `status`, the response of `/v1/admin/status`. `cluster` is called only for an older server.
pub fn list(status: &Value, cluster: impl FnOnce() -> Option<ClusterStatus>) -> Vec<Problem> {
    Vec::deserialize(&status["problems"])
        .unwrap_or_else(|_| assess(&node_facts(status), &service_facts(status), cluster().as_ref()))
}

/// The messages of the problems that count as faults.
pub fn messages<'a>(problems: impl IntoIterator<Item = &'a Problem>) -> Vec<String> {
    let faults = problems.into_iter().filter(|problem| problem.severity != Severity::Notice);
    faults.map(|problem| problem.message.clone()).collect()
}

/// The messages of a node's problems. `status` is the response of `/v1/admin/status`.
#[must_use]
pub fn problems(status: &Value) -> Vec<String> {
    messages(&list(status, || None))
}

/// Only for servers without a list of problems, whose status no longer changes.
fn node_facts(status: &Value) -> NodeFacts {
    let node = &status["node"];
    let mut facts = NodeFacts::default();
    facts.id = node["identity"]["node_id"].as_u64().unwrap_or(1);
    facts.failed = node["failed"].as_str().map(str::to_owned);
    facts.is_disk_full = status["disk_pressure"] == true;
    facts.disk_free_bytes = node["disk_free_bytes"].as_u64();
    facts.faults = items(&node["scrub"]["faults"]).count();
    facts.looks_restored = node["looks_restored"] == true;
    facts.object_store.is_failing = node["object_store"]["failing_since_ms"].is_u64();
    facts.object_store.error = text(&node["object_store"]["last_error"]);
    facts.health = NodeHealth::deserialize(node).ok();
    for group in items(&node["groups"]).chain([&node["control"]]) {
        let state = match group["state"].as_str() {
            Some("serving") => GroupState::Serving,
            Some("no_leader") => GroupState::NoLeader,
            Some("history_pending") => GroupState::HistoryPending,
            Some("damaged") => GroupState::Damaged(text(&group["reason"])),
            Some("stopped") => GroupState::Stopped(text(&group["reason"])),
            _ => GroupState::Starting,
        };
        facts.groups.push((group["id"].as_u64().unwrap_or(0) as u32, state));
    }
    facts
}

/// The announced accounts that are not erased, or a relay's own count if that is higher.
fn relay_accounts(pds: &pds_status::Status) -> u64 {
    let counted =
        pds.accounts.by_position.iter().filter(|(position, _)| !matches!(position.as_str(), "none" | "deleted"));
    let own: u64 = counted.map(|(_, count)| count).sum();
    pds.relays.iter().map(|relay| relay.accounts.unwrap_or(0).max(own)).max().unwrap_or(0)
}

/// Reads the parts `http`, `subscriptions` and `pds` of a status.
pub(crate) fn service_facts(status: &Value) -> ServiceFacts {
    let mut facts = ServiceFacts::default();
    for certificate in Vec::<Certificate>::deserialize(&status["http"]["certificates"]).unwrap_or_default() {
        if let Some("expired" | "not_yet") = certificate.state.as_deref() {
            facts.invalid_certificates.push(certificate.file);
        }
    }
    let summary = subscriptions::Summary::deserialize(&status["subscriptions"]).unwrap_or_default();
    for subscriptions::Fault { id, state, reason, .. } in summary.problems {
        facts.subscriptions.push(SubscriptionFault { id, state: state.replace('_', " its "), reason });
    }
    if let Ok(pds) = pds_status::Status::deserialize(&status["pds"]) {
        facts.pds.relay_accounts = relay_accounts(&pds);
        facts.pds.account_limit = pds.accounts.limit;
        facts.pds.unavailable = pds.failed;
        facts.pds.write_error = pds.store.checkpoint_error.or(pds.witness.error);
        facts.pds.email_error = pds.email_error;
        facts.pds.faults = pds.scrub.faults;
        facts.pds.identity_warnings = pds.warnings;
        facts.pds.relay_problems = items(&status["pds"]["relay_problems"]).map(text).collect();
        facts.pds.relay_notices = items(&status["pds"]["relay_notices"]).map(text).collect();
        if pds.restore.is_some() {
            facts.pds.unannounced = pds.accounts.unannounced;
        }
    } else if let Ok(pds) = pds_status::NotLeading::deserialize(&status["pds"]) {
        // Servers before 0.3.0 lack the field.
        let was_expected = |why: &str| why.contains(RUNS_ON_NODE) || why.contains(NO_ZONE);
        let is_expected = status["pds"]["expected"].as_bool();
        facts.pds.unavailable = pds.reason.filter(|why| !is_expected.unwrap_or_else(|| was_expected(why)));
        facts.pds.cannot_lead = pds.cannot_lead;
    }
    facts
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
        assert_eq!(found[1..], ["the disk is full or nearly full", "group 3 is corrupt: bad checksum"]);
    }

    #[test]
    fn wording_does_not_decide_whether_an_absent_pds_is_a_problem() {
        for (reason, expected) in [("in other words", true), ("cannot open /the PDS runs on node/pds", false)] {
            let facts = service_facts(&json!({"pds": {"serving": false, "reason": reason, "expected": expected}}));
            assert_eq!(facts.pds.unavailable.is_none(), expected, "{reason}");
        }
    }
}
