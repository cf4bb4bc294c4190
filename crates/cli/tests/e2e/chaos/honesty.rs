//! Compares each node's status with what its clients experience, during faults that last and after them.

use super::clients::{Clients, TEXT};
use crate::fixture::{folder, highwater, text};
use crate::lab::Lab;
use crate::shim::Injected;
use serde_json::{Value, json};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

/// How long requests may fail, or succeed, before status must agree.
const DELAY: Duration = Duration::from_secs(15);

const JSON: (&str, &str) = ("Content-Type", "application/json");

/// Each spool has a queue of its name.
const SPOOLS: [(&str, u64, u64); 3] = [("usual", 3, 1), ("strict", 3, 2), ("solo", 1, 0)];

/// The kinds of request, by their scope in problems.
const SCOPES: [&str; 4] = ["streams", "spool usual", "spool strict", "spool solo"];

/// What one node's clients saw during `DELAY`.
struct Experience {
    node: usize,
    /// The scopes whose requests all failed.
    failing: Vec<&'static str>,
    has_any_failed: bool,
}

fn probe(clients: &Clients, node: usize, scope: &str) -> bool {
    let response = match scope.strip_prefix("spool ") {
        Some(queue) => {
            let headers = [JSON, ("Prefer", "wait=2")];
            clients.send(node - 1, "POST", &format!("/v1/queues/{queue}/messages"), &headers, r#"{"body":"m"}"#)
        }
        None => clients.send(node - 1, "POST", "/v1/stream/a/probe", &[TEXT], "x"),
    };
    response.ok()
}

fn observe(clients: &Clients, nodes: &[usize]) -> Vec<Experience> {
    let results = |node: usize, scope: &str| {
        let (began, mut results) = (Instant::now(), Vec::new());
        while began.elapsed() < DELAY {
            results.push(probe(clients, node, scope));
            sleep(Duration::from_millis(500));
        }
        results
    };
    scope(|threads| {
        let running =
            Vec::from_iter(nodes.iter().map(|node| SCOPES.map(|scope| threads.spawn(move || results(*node, scope)))));
        let mut experiences = Vec::new();
        for (node, probes) in nodes.iter().zip(running) {
            let results = probes.map(|probe| probe.join().expect("a probe"));
            let failing = SCOPES.into_iter().zip(&results).filter(|(_, results)| !results.contains(&true));
            let failing = failing.map(|(scope, _)| scope).collect();
            experiences.push(Experience { node: *node, failing, has_any_failed: results.concat().contains(&false) });
        }
        experiences
    })
}

/// The problems that a node lists, without notices.
fn faults(clients: &Clients, node: usize) -> Vec<Value> {
    let listed = clients.send(node - 1, "GET", "/v1/admin/problems", &[], "").json();
    let details = listed["details"].as_array().unwrap_or_else(|| panic!("node {node} answers {listed}"));
    details.iter().filter(|problem| problem["severity"] != "notice").cloned().collect()
}

fn check_fault_is_named(clients: &Clients, fault: &str, nodes: &[usize]) {
    for Experience { node, failing, .. } in observe(clients, nodes) {
        let faults = faults(clients, node);
        println!(
            "{fault}: node {node} fails {failing:?}, and lists {:?}",
            Vec::from_iter(faults.iter().map(|p| p["code"].to_string()))
        );
        assert!(!faults.is_empty(), "{fault}: node {node} lists no problem");
        for scope in failing {
            let scopes = [json!(scope), json!("cluster"), json!(format!("node {node}"))];
            let is_named =
                faults.iter().any(|problem| problem["severity"] == "outage" && scopes.contains(&problem["scope"]));
            assert!(is_named, "{fault}: requests to {scope} fail through node {node}, which lists {faults:#?}");
        }
    }
}

fn check_nothing_is_named(lab: &Lab, clients: &Clients) {
    lab.healthy();
    // A leadership that returns to its node can fail a request.
    let is_calm = (0..4).any(|_| observe(clients, &[1, 2, 3]).iter().all(|experience| !experience.has_any_failed));
    assert!(is_calm, "requests keep failing in a healthy cluster");
    for node in 1..=3 {
        assert_eq!(faults(clients, node), Vec::<Value>::new(), "everything works through node {node}");
    }
}

/// Destroys a node's disk, and checks that exactly the predicted spools lose their messages.
fn check_prediction(lab: &Lab, clients: &Clients, node: usize) {
    let status = clients.send(node % 3, "GET", "/v1/admin/cluster", &[], "").json();
    let losses = status["nodes"][node - 1]["if_lost"].as_array().expect("a list");
    let stored = |queue: &str| {
        clients.send(node % 3, "GET", &format!("/v1/queues/{queue}/stats"), &[], "").json()["ready"].as_u64()
    };
    let before = SPOOLS.map(|(name, ..)| stored(name));
    lab.act("wipe", node as u64);
    lab.act("start", node as u64);
    sleep(DELAY);
    for ((name, ..), before) in SPOOLS.into_iter().zip(before) {
        let is_predicted =
            losses.iter().any(|loss| loss["scope"] == format!("spool {name}") && loss["effect"] == "data_lost");
        assert_eq!(
            before.is_some() && stored(name) == before,
            !is_predicted,
            "spool {name} after the loss of node {node}: {losses:?}"
        );
    }
}

/// Takes five minutes, so only `cargo xtask chaos` runs it.
pub fn status_agrees_with_clients() {
    let folder = folder();
    let lab = Lab::with_shim(folder.path());
    let clients = &Clients::new(&lab.urls);
    clients.send_until_ok(0, "PUT", "/v1/stream/a/probe", &[TEXT], "");
    for (name, replicas, sync) in SPOOLS {
        let spool = json!({ "name": name, "numReplicas": replicas, "numSync": sync });
        clients.send_until_ok(0, "POST", "/v1/spools", &[JSON], &spool.to_string());
        clients.send_until_ok(0, "PUT", &format!("/v1/queues/{name}"), &[JSON], &json!({ "spool": name }).to_string());
    }
    check_nothing_is_named(&lab, clients);
    let solo = clients.send(0, "GET", "/v1/spools/solo", &[], "").json()["primary"].as_u64().expect("a primary");
    let [next, last] = [solo % 3 + 1, (solo + 1) % 3 + 1];

    lab.act("kill", solo);
    check_fault_is_named(clients, "one node down", &[next as usize, last as usize]);
    lab.act("kill", next);
    check_fault_is_named(clients, "two nodes down", &[last as usize]);
    lab.act("start", solo);
    lab.act("start", next);
    check_nothing_is_named(&lab, clients);

    lab.act("cut", next);
    check_fault_is_named(clients, "partition", &[1, 2, 3]);
    lab.act("heal", next);
    lab.healthy();
    highwater(["lab", "cut", &next.to_string(), "--to", &solo.to_string(), "--dir", text(&lab.dir)]).ok();
    check_fault_is_named(clients, "one-way link", &[1, 2, 3]);
    lab.act("heal", next);
    lab.healthy();
    let stall = Injected::stalled_disk(&lab.data(solo));
    check_fault_is_named(clients, "stalled disk", &[1, 2, 3]);
    drop(stall);
    check_nothing_is_named(&lab, clients);

    check_prediction(&lab, clients, next as usize);
    lab.healthy();
    check_prediction(&lab, clients, solo as usize);
}
