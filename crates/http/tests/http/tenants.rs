//! Tests that an account (a tenant) cannot exceed the limits of its plan, on a real node.

use crate::keys::{TEXT, value};
use crate::real::{RealNode, eventually};
use crate::wire::{RawResponse, request};
use serde_json::{Value, json};
use std::io::Write as _;

/// A server with the account `team` on a plan with these limits. Returns it with the account's key, and an admin key.
pub fn team(mut limits: Value) -> (RealNode, Option<String>) {
    let mut real = RealNode::start();
    let admin = real.key(json!({ "scopes": ["admin"] }));
    real.token = admin.clone();
    limits["name"] = "small".into();
    assert_eq!(real.send("POST", "/v1/plans", &[], limits).status, 201);
    let account = json!({ "name": "team", "plan": "small", "buckets": ["team"] });
    assert_eq!(real.send("POST", "/v1/accounts", &[], account).status, 201);
    let scopes = ["read", "append", "create", "delete", "send", "receive", "manage"];
    real.token = real.key(json!({ "scopes": scopes, "account": "team" }));
    (real, admin)
}

pub fn send_as(real: &RealNode, token: &Option<String>, method: &str, path: &str, body: Value) -> RawResponse {
    let bearer = format!("Bearer {}", token.as_deref().expect("a token"));
    real.server.request(method, path, &[("authorization", &bearer)], body.to_string().as_bytes())
}

pub fn set_plan(real: &RealNode, admin: &Option<String>, limits: Value) -> Value {
    value(&send_as(real, admin, "PATCH", "/v1/plans/small", limits))
}

pub fn used(real: &RealNode, name: &str) -> Value {
    let usage = value(&real.get("/v1/usage"));
    usage["resources"].as_array().expect("a list").iter().find(|found| found["name"] == name).expect(name)["used"]
        .clone()
}

/// Sends 12 requests before reading any response. Returns how many got 201; the others must get `refused`.
fn created_at_once(real: &RealNode, method: &str, refused: u16, nth: impl Fn(usize) -> (String, Value)) -> usize {
    let bearer = format!("Bearer {}", real.token.as_deref().expect("a key"));
    let mut connections = Vec::new();
    for (path, body) in (0..12).map(nth) {
        let mut connection = real.server.connect();
        let sent = request(method, &path, &[("authorization", &bearer)], body.to_string().as_bytes());
        connection.write_all(&sent).expect("sent");
        connections.push(connection);
    }
    let statuses =
        Vec::from_iter(connections.iter_mut().map(|connection| RawResponse::read(connection, method).status));
    assert!(statuses.iter().all(|status| [201, refused].contains(status)), "{statuses:?}");
    statuses.iter().filter(|status| **status == 201).count()
}

#[test]
fn concurrent_requests_create_no_more_queues_or_spools_than_the_plan_allows() {
    let (real, admin) = team(json!({ "queues_max": 3, "spools_max": 3 }));
    let spool = |n| ("/v1/spools".to_owned(), json!({ "name": format!("s{n}"), "numReplicas": 1, "numSync": 0 }));
    assert_eq!(created_at_once(&real, "POST", 403, spool), 2, "the default spool is the third");
    assert_eq!(real.send("PUT", "/v1/queues/first", &[], "{}").status, 201);
    assert_eq!(created_at_once(&real, "PUT", 403, |n| (format!("/v1/queues/q{n}"), json!({}))), 2);
    assert_eq!([used(&real, "queues"), used(&real, "spools")], [3, 3]);
    assert_eq!(send_as(&real, &admin, "PUT", "/v1/queues/other", json!({})).status, 201);

    set_plan(&real, &admin, json!({ "queues_max": 0 }));
    let real = real.restart(&[]);
    eventually(|| real.send("PUT", "/v1/queues/first", &[], "{}").status == 200);
    assert_eq!(value(&real.send("PUT", "/v1/queues/more", &[], "{}"))["code"], "plan_limit");
    assert_eq!(set_plan(&real, &admin, json!({ "queues_max": "default" }))["queues_max"], 1_000);
    assert_eq!(set_plan(&real, &admin, json!({ "queues_max": null }))["queues_max"], Value::Null);
    assert_eq!(real.send("PUT", "/v1/queues/more", &[], "{}").status, 201);
}

#[test]
fn streams_and_forks_count_against_the_owner_of_their_bucket() {
    let (real, admin) = team(json!({ "streams_max": 3 }));
    assert_eq!(real.send("PUT", "team/first", &[TEXT], "").status, 201);
    let created = created_at_once(&real, "PUT", 409, |n| (format!("/v1/stream/team/{n}"), json!([])));
    // A stream whose create is still in flight can briefly count twice, so some of the quota may be left.
    let later = (0..3).filter(|n| real.send("PUT", &format!("team/later{n}"), &[TEXT], "").status == 201).count();
    assert_eq!((created + later, used(&real, "streams")), (2, json!(3)));
    assert_eq!(send_as(&real, &admin, "PUT", "/v1/stream/team/x", json!([])).code(), "LIMIT_REACHED");
    assert_eq!(
        real.send("PUT", "team/fork", &[("stream-forked-from", "/v1/stream/team/first")], "").code(),
        "LIMIT_REACHED"
    );
    assert_eq!(real.send("PUT", "team/first", &[TEXT], "").status, 200);
    assert_eq!(real.send("DELETE", "team/first", &[], "").status, 204);
    assert_eq!(real.send("PUT", "team/again", &[TEXT], "").status, 201);
}

#[test]
fn queue_limits_apply_across_the_account() {
    let (real, _) = team(json!({ "messages_max": 5, "dedup_keys_max": 3, "schedules_max": 1 }));
    for queue in ["/v1/queues/a", "/v1/queues/b"] {
        assert_eq!(real.send("PUT", queue, &[], json!({ "dedupWindowSeconds": 600 })).status, 201);
    }
    let keyed =
        |n: usize| (format!("/v1/queues/{}/messages", ["a", "b"][n % 2]), json!({ "body": "", "key": n.to_string() }));
    let at_once = created_at_once(&real, "POST", 403, keyed);
    let later = (20..24).map(keyed).filter(|(path, body)| real.send("POST", path, &[], body).status == 201).count();
    assert_eq!((at_once + later, used(&real, "dedup_keys")), (3, json!(3)));
    let send = || real.send("POST", "/v1/queues/a/messages", &[], json!({ "body": "" })).status;
    assert_eq!([send(), send(), send()], [201, 201, 403]);
    assert!(real.send("POST", "/v1/queues/a/purge", &[], "{}").status < 300);
    assert_eq!(send(), 201);

    let yearly = json!({ "cron": "0 0 1 1 *", "body": "" });
    let schedule = |queue| real.send("PUT", &format!("/v1/queues/{queue}/schedules/s"), &[], &yearly).status;
    assert_eq!([schedule("a"), schedule("b"), schedule("a")], [201, 403, 200]);
}

#[test]
fn a_reader_counts_as_an_open_request_until_it_leaves() {
    let (real, admin) = team(json!({}));
    real.send("PUT", "team/a", &[TEXT], "data");
    let bearer = format!("Bearer {}", real.token.as_deref().expect("a key"));
    let mut reader = real.server.connect();
    reader
        .write_all(&request("GET", "/v1/stream/team/a?offset=-1&live=sse", &[("authorization", &bearer)], b""))
        .expect("sent");
    reader.peek(&mut [0]).expect("the response begins");
    set_plan(&real, &admin, json!({ "open_requests_max": 1 }));
    assert_eq!(real.get("team/a").code(), "RATE_LIMITED");
    drop(reader);
    eventually(|| real.get("team/a").status == 200);
}

#[test]
fn the_secret_of_an_sqs_credential_is_shown_once_and_survives_a_restart() {
    let (mut real, admin) = team(json!({}));
    let key = format!("/v1/keys/{}", &real.token.as_deref().expect("a key")[3..15]);
    let create = |real: &RealNode| real.send("POST", &format!("{key}/sqs"), &[], "");
    assert_eq!(create(&real).status, 403);
    real.token = admin;
    let (first, second) = (value(&create(&real)), value(&create(&real)));
    let [id, secret] = ["sqs_access_key_id", "sqs_secret_access_key"].map(|field| second[field].as_str().expect(field));
    assert!(first["sqs_access_key_id"] != id && first["sqs_secret_access_key"] != secret);
    let real = real.restart(&[]);
    eventually(|| real.get("/v1/keys").text().contains(id));
    assert!(!real.get("/v1/keys").text().contains(secret));
    let view = real.node.handle().control_view().borrow().clone().expect("current");
    assert_eq!(view.sqs_secret(id).map(|(secret, _)| secret), Some(secret));
}
