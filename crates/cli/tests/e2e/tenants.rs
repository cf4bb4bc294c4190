//! Tests plans, SQS credentials and the escaping of tenant-supplied text, through the command line.

use crate::fixture::{Server, folder, highwater, wait_for};
use crate::lab::Lab;
use serde_json::{Value, json};

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn limits_and_credentials_hold_through_every_node() {
    let folder = folder();
    let mut lab = Lab::start(folder.path());
    lab.key = Some(lab.run(1, &["key", "create", "--scopes", "admin"]).ok().trim().to_owned());
    let json = |lab: &Lab, node, line: &str| lab.run(node, &Vec::from_iter(line.split(' ').chain(["--json"]))).json();
    wait_for("the protocol version", || (json(&lab, 1, "cluster status")["protocol"] == 10).then_some(()));
    json(&lab, 1, "plan create small --replicas 2 --queues-max 2 --streams-max 1 --spools-max none");
    json(&lab, 2, "account create team --plan small --bucket team");
    let key = json(&lab, 3, "key create --scopes manage,create,read --account team");
    for node in 1..=3 {
        let plan = json(&lab, node, "plan set small --dedup-keys-max default");
        let limits = ["replicas", "queues_max", "spools_max", "dedup_keys_max"].map(|limit| plan[limit].clone());
        assert_eq!(limits, [json!(2), json!(2), Value::Null, json!(200_000)]);
        let credential = json(&lab, node, &format!("key sqs {}", key["id"].as_str().expect("an ID")));
        let listed = lab.run(node, &["key", "list"]).ok();
        let is_listed = |field: &str| listed.contains(credential[field].as_str().expect(field));
        assert!(is_listed("sqs_access_key_id") && !is_listed("sqs_secret_access_key"), "{listed}");
    }

    lab.key = key["key"].as_str().map(str::to_owned);
    std::thread::scope(|scope| {
        for (number, node) in (1..=3).cycle().take(6).enumerate() {
            let lab = &lab;
            scope.spawn(move || lab.run(node, &["queue", "create", &format!("q{number}")]));
        }
    });
    lab.run(1, &["stream", "create", &lab.stream(1, "team/a")]).ok();
    lab.run(2, &["stream", "create", &lab.stream(2, "team/b")]).fails(1, &["streams_max"]);
    let usage = json(&lab, 3, "account usage team");
    assert_eq!(usage["resources"][0], json!({"name": "streams", "used": 1, "limit": 1}));
    assert_eq!(usage["resources"][1], json!({"name": "queues", "used": 2, "limit": 2}));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_stopped_subscription_is_reported_and_its_text_is_escaped() {
    let folder = folder();
    let server = Server::start(folder.path());
    let url = format!("http://127.0.0.1:{}", server.port);
    let run = |arguments: &[&str]| highwater(arguments.iter().copied().chain(["--url", &url]));
    highwater(["stream", "create", &server.url("wakes"), "--content-type", "application/json"]).ok();
    let create = ["subscription", "create", "billing", "--pattern", "a/*", "--wake-stream", "wakes", "--description"];
    let shown = run(&[&create[..], &["x\x1b[31m\nstatus forged"]].concat()).ok();
    assert!(shown.contains(r"x\u001b[31m\nstatus forged"), "{shown}");

    // The subscription was created in open mode (no authentication), which the first API key ends.
    let key = run(&["key", "create", "--scopes", "admin"]).ok();
    wait_for("the log line", || server.log().contains("subscription_failed").then_some(()));
    run(&["status", "--key", key.trim()]).fails(5, &["the subscription billing is stopped"]);
}
