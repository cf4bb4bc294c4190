//! Tests retention policies, with forks, subscriptions, quotas and pauses.

use crate::keys::{KeyedServer, PATH, TEXT, value};
use crate::real::{RealNode, eventually};
use crate::tenants::team;
use highwater_stream::owner::DATABASE_CONTENT_TYPE;
use serde_json::{Value, json};
use std::time::Duration;

const JSON: (&str, &str) = ("content-type", "application/json");

fn set(real: &RealNode, path: &str, policy: Value) -> u16 {
    real.send("PUT", &format!("{path}/retention/policy"), &[], policy).status
}

#[test]
fn size_limit_keeps_whole_messages_and_the_data_of_forks() {
    let real = RealNode::start();
    real.send("PUT", "a/log", &[JSON], Value::from_iter(100..600));
    real.send("PUT", "a/fork", &[("stream-forked-from", "/v1/stream/a/log")], "");
    assert_eq!(set(&real, "a/log", json!({ "max_bytes": 40 })), 200);
    assert_eq!(value(&real.get("a/log?offset=-1")), Value::from_iter(590..600));
    assert_eq!(real.get("a/log?offset=0").status, 410);
    let real = real.restart(&[]);
    eventually(|| real.get("a/log/retention/policy").status == 200);
    for number in 600..620 {
        assert_eq!(real.send("POST", "a/log", &[JSON], number).status, 204);
    }
    assert_eq!(value(&real.get("a/fork")), Value::from_iter(100..600));
    assert_eq!(set(&real, "a/log", json!({})), 200);
    real.send("POST", "a/log", &[JSON], 620);
    assert_eq!(real.send("DELETE", "a/fork", &[], "").status, 204);
    let real = real.restart(&[]);
    eventually(|| value(&real.get("a/log")) == Value::from_iter(610..=620));
}

#[test]
fn database_and_invalid_policies_are_rejected() {
    let real = RealNode::start();
    real.send("PUT", "a/db", &[("content-type", DATABASE_CONTENT_TYPE)], "");
    real.send("PUT", "a/log", &[TEXT], "data");
    assert_eq!(["a/db", "a/absent"].map(|path| set(&real, path, json!({ "max_bytes": 1 }))), [409, 404]);
    for policy in [json!({ "max_bytes": 0 }), json!({ "max_age_s": -1 }), json!({ "max_age": 5 })] {
        assert_eq!(set(&real, "a/log", policy), 400);
    }
    assert_eq!(set(&real, "a/log", json!({ "max_bytes": u64::MAX, "max_age_s": u64::MAX })), 200);
    assert_eq!(real.get("a/log").text(), "data");
}

#[test]
fn policy_frees_a_full_quota() {
    let (mut real, admin) = team(json!({ "storage_bytes_max": 1_000 }));
    real.token = admin;
    real.send("PUT", "team/log", &[TEXT], "line\n");
    // It must not keep what follows it.
    assert_eq!(real.send("PUT", "team/fork", &[("stream-forked-from", "/v1/stream/team/log")], "").status, 201);
    real.send("POST", "team/log", &[TEXT], "line\n".repeat(199));
    eventually(|| real.send("POST", "team/log", &[TEXT], "line\n").status == 402);
    assert_eq!(set(&real, "team/log", json!({ "max_bytes": 10 })), 200);
    assert_eq!(real.get("team/log").text(), "line\nline\n");
    eventually(|| real.send("POST", "team/log", &[TEXT], "line\n").status == 204);
    assert_eq!(real.get("team/fork").text(), "line\n");
}

#[test]
fn lagging_subscription_continues_at_the_oldest_data() {
    let real = RealNode::start();
    real.send("PUT", "wakes", &[JSON], "");
    real.send("PUT", "a/log", &[JSON], "");
    let settings = json!({ "type": "pull-wake", "streams": ["a/log"], "wake_stream": "wakes" });
    assert_eq!(real.send("PUT", "__ds/subscriptions/s", &[], settings).status, 201);
    set(&real, "a/log", json!({ "max_bytes": 4 }));
    for number in 1..=5 {
        real.send("POST", "a/log", &[JSON], number);
    }
    let wake = value(&real.send("POST", "__ds/subscriptions/s/claim", &[], json!({ "worker": "w" })));
    let offset = wake["streams"][0]["acked_offset"].as_str().expect("an offset");
    assert_eq!(value(&real.get(&format!("a/log?offset={offset}"))), json!([4, 5]));
    eventually(|| real.get("/metrics").text().contains("highwater_subscription_skipped_bytes_total 6\n"));
}

#[test]
fn pauses_do_not_age_data() {
    let keyed = KeyedServer::start();
    let policy = format!("{PATH}/retention/policy");
    keyed.request(&keyed.admin, "PUT", PATH, &[TEXT], b"data");
    assert_eq!(keyed.manage("PUT", &policy, &json!({ "max_age_s": 3_600 })).status, 200);
    keyed.node.advance_clock(86_400_000);
    std::thread::sleep(Duration::from_millis(400));
    // Even the cap on one tick is longer than this.
    assert_eq!(value(&keyed.manage("PUT", &policy, &json!({ "max_age_s": 100 })))["retained_offset"], 0);
    keyed.manage("PUT", &policy, &json!({ "max_age_s": 1 }));
    eventually(|| keyed.manage("GET", PATH, &Value::Null).text().is_empty());
}
