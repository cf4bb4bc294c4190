//! Tests forks (streams that share a source stream's bytes up to an offset), beyond what the Durable Streams
//! conformance suite checks.

use crate::keys::{TEXT, value};
use crate::real::{RealNode, eventually};
use highwater_stream::fork::{ForkId, Step};
use serde_json::json;

const FROM_A: (&str, &str) = ("stream-forked-from", "/v1/stream/a");

#[test]
fn a_fork_copies_nothing_and_outlives_retention_deletion_and_a_restart() {
    let (real, data) = (RealNode::start(), String::from_iter((0..300_000).map(|n| format!("{n} "))));
    real.send("PUT", "a", &[TEXT], &data);
    assert_eq!(real.send("PUT", "b", &[FROM_A], "own").status, 201);
    assert_eq!(real.send("PUT", "a/snapshot/1000000", &[TEXT], "state").status, 204);
    assert_eq!(real.send("PUT", "a/retention/1000000", &[], "").status, 204);
    assert_eq!(real.send("PUT", "c", &[FROM_A, ("stream-fork-offset", "5")], "").status, 410);
    assert_eq!(real.send("DELETE", "a", &[], "").status, 204);
    let real = real.restart(&[]);
    let stored: u64 = real.node.handle().status().groups.iter().map(|group| group.storage.live).sum();
    assert!(stored < data.len() as u64 * 101 / 100, "{stored}");
    assert!(real.get("b").text() == data + "own");
    assert_eq!(value(&real.get("/v1/admin/streams"))["streams"].as_array().unwrap().len(), 1);
    assert_eq!(real.send("PUT", "b", &[FROM_A], "own").status, 200, "a repeated request succeeds without the source");
    assert_eq!([0; 2].map(|_| real.send("DELETE", "b", &[], "").status), [204, 404]);
    eventually(|| real.node.handle().status().groups.iter().all(|group| group.streams == 0));
}

#[test]
fn json_forks_and_their_reads_begin_at_message_boundaries() {
    let real = RealNode::start();
    real.send("PUT", "a", &[("content-type", "application/json")], "[10,20,30]");
    assert_eq!(real.send("PUT", "b", &[FROM_A, ("stream-fork-offset", "4")], "").code(), "NOT_JSON_BOUNDARY");
    assert_eq!(real.send("PUT", "b", &[FROM_A], "{").code(), "INVALID_JSON");
    assert_eq!(real.send("PUT", "b", &[FROM_A, ("stream-fork-offset", "6")], "[40, 50]").status, 201);
    for (query, expected) in [("3", "[20,40,50]"), ("6", "[40,50]"), ("9", "[50]"), ("3&max_bytes=1", "[20]")] {
        assert_eq!(real.get(&format!("b?offset={query}")).text(), expected);
    }
    assert_eq!([5, 7].map(|offset| real.get(&format!("b?offset={offset}")).code()), ["NOT_JSON_BOUNDARY"; 2]);
}

#[test]
fn an_expired_fork_frees_its_deleted_source() {
    let real = RealNode::start();
    real.send("PUT", "a", &[TEXT], "data");
    assert_eq!(real.send("PUT", "b", &[FROM_A, ("stream-ttl", "1")], "").status, 201);
    real.send("DELETE", "a", &[], "");
    eventually(|| real.get("a").status == 404);
}

/// A hold makes the source retain the bytes that a fork shares. It is missing from a backup that copied the source
/// before the fork was created, and the fork afterwards.
#[test]
fn a_fork_without_its_hold_fails_instead_of_returning_other_bytes() {
    let real = RealNode::start();
    real.send("PUT", "a", &[TEXT], "data");
    let object = real.send("PUT", "b", &[FROM_A], "own").header("stream-incarnation").unwrap().parse().unwrap();
    real.server
        .runtime
        .block_on(real.node.handle().clean_up(vec![("a".into(), Step::Release(ForkId { path: "b".into(), object }))]));
    assert_eq!([real.get("b").code(), real.get("b?offset=4").text()], ["STORED_BYTES_DAMAGED", "own"]);
}

#[test]
fn forking_needs_read_permission_on_the_source() {
    let mut real = RealNode::start();
    real.send("PUT", "a", &[TEXT], "secret");
    real.token = real.key(json!({ "scopes": ["admin"] }));
    assert_eq!(real.send("PUT", "b", &[("stream-forked-from", "/v1/stream/__ds/subscriptions")], "").status, 400);
    let keys = [
        json!({ "scopes": ["create"] }),
        json!({ "scopes": ["create", "read"], "prefixes": ["b"] }),
        json!({ "scopes": ["create", "read"] }),
    ];
    for (key, status) in keys.map(|settings| real.key(settings)).into_iter().zip([403, 403, 201]) {
        real.token = key;
        assert_eq!(real.send("PUT", "b", &[FROM_A], "").status, status);
    }
}
