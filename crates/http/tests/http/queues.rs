//! Queue behavior that needs a raw connection, a small budget or a simulated disk.

use crate::keys::value;
use crate::wire::{RawResponse, Server, request};
use highwater_disk::watched::{Call, WatchedDisk, Watcher};
use highwater_disk::{SimDisk, SystemClock, SystemRandom};
use highwater_http::HttpOptions;
use highwater_node::{Config, Node};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant};

fn config() -> Config {
    Config {
        groups: 1,
        wal_segment_bytes: 1 << 20,
        wal_bytes_max: 64 << 20,
        checkpoint_bytes: 1 << 20,
        ..Config::new("/data")
    }
}

/// A node with the queue `q`.
fn open(disk: &SimDisk) -> (Node, Server) {
    let node = Node::open(config(), Arc::new(disk.clone()), Arc::new(SystemClock::new()), Box::new(SystemRandom))
        .expect("it opens");
    let server = Server::with(node.handle(), HttpOptions { answer_bytes_held_max: 1 << 20, ..HttpOptions::default() });
    until(|| server.request("PUT", "/v1/queues/q", &[], b"").status < 300);
    (node, server)
}

#[track_caller]
fn until(mut holds: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < Duration::from_secs(20), "timed out");
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn begin(server: &Server, action: &str, body: Value) -> TcpStream {
    let mut stream = server.connect();
    stream
        .write_all(&request("POST", &format!("/v1/queues/q/{action}"), &[], body.to_string().as_bytes()))
        .expect("sent");
    stream
}

fn post(server: &Server, action: &str, body: Value) -> RawResponse {
    RawResponse::read(&mut begin(server, action, body), "POST")
}

#[test]
fn integral_floats_count_as_integers_and_other_floats_name_their_field() {
    let (_node, server) = open(&SimDisk::new(1));
    let body = "caf\u{e9} \"1.0\"\n";
    let sent = post(&server, "messages", json!({"body": body, "delaySeconds": 0.0}));
    assert_eq!(sent.status, 201, "{}", sent.text());
    let received = value(&post(&server, "receive", json!({"max": 1.0, "waitSeconds": 5.0})));
    assert_eq!(received["messages"][0]["body"], body);

    let messages = json!([{"body": "a", "delaySeconds": 1.0}, {"body": "b", "delaySeconds": 1.5}]);
    let rejected = value(&post(&server, "messages/batch", json!({"messages": messages})));
    assert_eq!(rejected["field"], "messages[1].delaySeconds", "{rejected}");
    let detail = rejected["detail"].as_str().expect("a detail");
    assert!(detail.contains("`1.5`") && !detail.contains("column"), "{detail}");
}

#[test]
fn a_dead_long_poller_holds_no_message_and_a_live_one_gets_503_at_shutdown() {
    let (node, mut server) = open(&SimDisk::new(1));
    let parked = |count| until(|| node.handle().status().live_reads == count);
    let mut dead = begin(&server, "receive", json!({"waitSeconds": 20}));
    parked(1);
    dead.shutdown(std::net::Shutdown::Write).expect("closed");
    assert_eq!(dead.read(&mut [0]).expect("the server closes too"), 0);
    post(&server, "messages", json!({"body": "x"}));
    let receive =
        || value(&post(&server, "receive", json!({"waitSeconds": 5, "receiveId": "r"})))["messages"][0].take();
    let first = receive();
    assert!(first["attempts"] == 1 && receive()["lease"] == first["lease"], "{first}");

    parked(0);
    let mut live = begin(&server, "receive", json!({"waitSeconds": 20}));
    parked(1);
    server.stop();
    let response = RawResponse::read(&mut live, "POST");
    assert_eq!((response.status, &value(&response)["code"]), (503, &json!("draining")));
}

#[test]
fn a_full_disk_rejects_sends_while_receives_and_acks_free_it() {
    let disk = SimDisk::new(1);
    disk.set_capacity(Some(12 << 20));
    let (node, mut server) = open(&disk);
    let send = |server: &Server| post(server, "messages", json!({"body": "x".repeat(50_000)})).status;
    let mut statuses = Vec::new();
    until(|| {
        statuses.push(send(&server));
        statuses.ends_with(&[507; 120])
    });
    statuses.retain(|status| *status != 507);
    assert!(statuses.len() > 10 && statuses.iter().all(|status| *status == 201), "{statuses:?}");
    let consume = |server: &Server| {
        let lease = value(&post(server, "receive", json!({})))["messages"][0]["lease"].take();
        let acked = post(server, "ack", json!({"lease": lease}));
        assert_eq!(acked.status, 204, "{}", acked.text());
    };
    consume(&server);
    server.stop();
    node.shutdown().expect("it stops");

    let (_node, server) = open(&disk);
    (1..statuses.len()).for_each(|_| consume(&server));
    assert_eq!(value(&post(&server, "receive", json!({}))), json!({"messages": []}));
    until(|| send(&server) == 201);
}

#[test]
fn a_receive_over_the_response_budget_gets_503_and_leases_nothing() {
    let (_node, server) = open(&SimDisk::new(1));
    // JSON takes six bytes for each, so five of them exceed what socket buffers hold.
    (0..6).for_each(|_| assert_eq!(post(&server, "messages", json!({"body": "\0".repeat(500_000)})).status, 201));
    let unread = begin(&server, "receive", json!({"max": 5}));
    unread.peek(&mut [0]).expect("the response begins");
    assert_eq!(value(&post(&server, "receive", json!({})))["code"], "overloaded");
    drop(unread);
    until(|| value(&post(&server, "receive", json!({})))["messages"][0]["attempts"] == 1);
}

#[test]
fn the_reference_lists_every_error_code_and_an_oversized_send_is_rejected_unread() {
    let (_node, server) = open(&SimDisk::new(1));
    let document = value(&server.request("GET", "/openapi.json", &[], b""));
    for code in document["components"]["schemas"]["ErrorCode"]["enum"].as_array().expect("codes") {
        let page = include_str!("../../../../docs/reference/queues.md");
        assert!(page.contains(&code.to_string().replace('"', "`")), "{code}");
    }
    assert_eq!(server.request("POST", "/v1/queues/q/messages", &[("content-length", "9000000")], b"").status, 413);
}

/// Holds the reads of every spool's files until it is set.
struct SpoolGate(AtomicBool);

impl Watcher for SpoolGate {
    fn before(&self, call: Call, path: &Path, _: u64) {
        if call == Call::Read && path.to_string_lossy().starts_with("/data/store/s") {
            until(|| self.0.load(SeqCst));
        }
    }
}

#[test]
fn errors_of_a_loading_spool_do_not_blame_the_control_group() {
    let disk = SimDisk::new(1);
    let (node, mut server) = open(&disk);
    assert_eq!(post(&server, "messages", json!({"body": "x"})).status, 201);
    assert_eq!(
        server.request("POST", "/v1/spools", &[], br#"{"name": "other", "numReplicas": 1, "numSync": 0}"#).status,
        201
    );
    until(|| server.request("PUT", "/v1/queues/r", &[], br#"{"spool": "other"}"#).status < 300);
    assert_eq!(server.request("DELETE", "/v1/queues/r", &[], b"").status, 204);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let backup = runtime.block_on(node.handle().begin_backup(false)).expect("the spools write checkpoints");
    node.handle().end_backup(&backup.id);
    server.stop();
    node.shutdown().expect("it stops");

    let gate = Arc::new(SpoolGate(AtomicBool::new(false)));
    let config = Config { spool_preload_bytes_max: Some(0), ..config() };
    let disk = Arc::new(WatchedDisk::new(disk, gate.clone()));
    let node = Node::open(config, disk, Arc::new(SystemClock::new()), Box::new(SystemRandom)).expect("it opens");
    let server = Server::start(node.handle());
    until(|| server.request("GET", "/v1/limits", &[], b"").status == 200);
    let mut sending = begin(&server, "messages", json!({"body": "y"}));
    let deleted = value(&server.request("DELETE", "/v1/spools/other", &[], b""));
    let sent = value(&RawResponse::read(&mut sending, "POST"));
    gate.0.store(true, SeqCst);
    assert_eq!(deleted["code"], "no_primary", "{deleted}");
    assert!(sent["code"] == "no_primary" && sent["detail"].to_string().contains("still loading"), "{sent}");
    until(|| post(&server, "receive", json!({})).text().contains(r#""body":"x""#));
}
