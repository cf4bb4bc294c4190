//! Tests that queues report the space and the limits that they use, and free what they no longer need.

use super::{Api, column};
use crate::fixture::{Server, folder, highwater, text, wait_for};
use serde_json::json;
use std::time::Duration;

/// The sum of a metric's series.
fn metric(api: &Api, name: &str) -> u64 {
    let mut response = ureq::get(format!("{}/metrics", api.url)).call().expect("metrics");
    let metrics = response.body_mut().read_to_string().expect("text");
    let series = metrics.lines().filter(|line| line.split(['{', ' ']).next() == Some(name));
    series.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).reduce(|sum, value| sum + value).expect(name)
}

/// A backup first moves everything from the WAL to the data files.
fn checkpoint(api: &Api) {
    let folder = folder();
    highwater(["backup", &api.url, text(&folder.path().join("backup"))]).ok();
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn stored_bytes_are_reported_and_dead_letters_keep_only_their_own() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    let api = Api::of(&server);
    api.call("PUT queues/q", json!({})).is(201);
    let body = |number: usize| format!("{number:04}").repeat(250);
    for first in (0..1_000).step_by(100) {
        let messages = Vec::from_iter((first..first + 100).map(|number| json!({"body": body(number)})));
        api.call("POST queues/q/messages/batch", json!({"messages": messages})).is(201);
    }
    assert!(metric(&api, "highwater_store_log_bytes") > 1_000_000);
    checkpoint(&api);
    assert!(metric(&api, "highwater_store_live_bytes") > 1_000_000);
    assert!(metric(&api, "highwater_store_bytes") > 1_000_000);
    metric(&api, "highwater_shard_longest_step_milliseconds");
    let status = highwater(["status", "--url", &api.url]).ok();
    assert!(status.lines().any(|line| line.starts_with("data files") && !line.ends_with(" 0 B")), "{status}");

    for _ in 0..10 {
        let leases = column(&api.call("POST queues/q/receive", json!({"max": 100})).is(200)["messages"], "lease");
        let mut operations = Vec::from_iter(leases.iter().map(|lease| json!({"op": "ack", "lease": lease})));
        operations[7]["op"] = "dead-letter".into();
        api.call("POST queues/q/settle", json!({"operations": operations})).is(200);
    }
    wait_for("compaction", || {
        std::thread::sleep(Duration::from_secs(1));
        checkpoint(&api);
        (metric(&api, "highwater_store_live_bytes") < 150_000).then_some(())
    });
    let survivors = Vec::from_iter((7..1_000).step_by(100).map(body));
    assert_eq!(api.bodies("q"), survivors);
    server.kill();
    let server = Server::start(folder.path());
    assert_eq!(Api::of(&server).bodies("q"), survivors);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_limit_gives_a_notice_before_it_rejects_sends() {
    let folder = folder();
    let server = Server::start(folder.path());
    let api = Api::of(&server);
    let until_problems =
        |codes: &[&str]| api.until("admin/status", |status| column(&status["problems"], "code") == codes);
    api.call("PUT queues/q", json!({"maxMessages": 5})).is(201);
    for _ in 0..4 {
        api.send("q", "job").is(201);
    }
    until_problems(&["send_limit_near"]);
    assert_eq!((metric(&api, "highwater_queue_limit_used"), metric(&api, "highwater_queue_limit")), (4, 5));
    api.send("q", "job").is(201);
    api.send("q", "job").fails(429, "queue_full");
    until_problems(&["send_limit_reached"]);
    let reached = json!([{"name": "maxMessages", "used": 5, "limit": 5, "reached": true}]);
    assert_eq!(api.get("queues/q/stats")["limits"], reached);
    api.call("POST queues/q/purge", json!({})).is(200);
    until_problems(&[]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_storage_quota_that_rejects_a_send_is_a_problem_although_smaller_ones_fit() {
    let folder = folder();
    let server = Server::start(folder.path());
    let admin = Api::of(&server).with_new_key(json!({"scopes": ["admin"]}));
    admin.call("POST plans", json!({"name": "p", "storage_bytes_max": 10_000})).is(201);
    admin.call("POST accounts", json!({"name": "a", "plan": "p", "buckets": ["a"]})).is(201);
    let tenant = admin.with_new_key(json!({"scopes": ["send", "manage"], "account": "a"}));
    tenant.call("PUT queues/q", "").is(201);
    let large = "x".repeat(6_000);
    tenant.send("q", &large).is(201);
    // Usage is counted with a delay. An append to a missing stream shows it, and stores nothing.
    let is_counted = || admin.with("content-type", "text/plain").call("POST stream/a/s", &large).status == 402;
    wait_for("the count", || is_counted().then_some(()));
    tenant.send("q", &large).fails(403, "plan_limit");
    let until_problem = |expected: bool| {
        admin.until("admin/status", |status| status["problems"].to_string().contains("send_limit_reached") == expected)
    };
    until_problem(true);
    tenant.call("POST queues/q/purge", json!({})).is(200);
    until_problem(false);
}
