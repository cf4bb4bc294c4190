//! Tests the order in which a write is checked: size, headers, routing, early result, backpressure, body, and last the
//! checks against the stream's state. An *early result* is the response to a retry of an applied write, which is sent
//! without reading the body.
//!
//! Each test makes one step and all later steps fail, and checks that the response comes from that step.

use crate::hooked::{Hooked, Stage};
use crate::test_node::TestNode;
use crate::wire::{RawResponse, Server, digest, request};
use highwater_node::Unavailable;
use std::io::Write;

const PATH: &str = "/v1/stream/a";
const TEXT: (&str, &str) = ("content-type", "text/plain");

/// Makes every step of a write fail, so that a skipped step shows.
fn break_all(node: &Hooked) {
    node.fail(Stage::Route, Unavailable::NoLeader { group: 0 });
    node.fail(Stage::Early, Unavailable::ApplyStopped);
    node.fail(Stage::Admit, Unavailable::IngressBodyBytesLimit);
    node.fail(Stage::Write, Unavailable::HistoryPending);
}

/// Sends only the head. These responses need no body.
fn head_only(server: &Server, method: &str, target: &str, headers: &[(&str, &str)]) -> RawResponse {
    let mut stream = server.connect();
    stream.write_all(&request(method, target, headers, b"")).expect("the request head should be sent");
    RawResponse::read(&mut stream, method)
}

#[test]
fn size_limit_is_checked_first() {
    let node = Hooked::new();
    break_all(&node);
    let server = Server::start(node.clone());
    let malformed = [("content-length", "33554433"), ("producer-id", "w"), ("stream-incarnation", "x")];
    for (method, target) in
        [("POST", PATH), ("PUT", PATH), ("POST", "/v1/stream/a//b"), ("POST", "/v1/stream/a/snapshot")]
    {
        let answer = head_only(&server, method, target, &malformed);
        assert_eq!(answer.status_and_code(), (413, "REQUEST_TOO_LARGE".to_owned()), "{method} {target}");
        assert_eq!(answer.header("ursula-max-request-bytes"), Some("33554432"));
    }
    assert_eq!(node.seen(), []);
}

#[test]
fn malformed_head_is_rejected_before_routing() {
    let node = Hooked::new();
    break_all(&node);
    let server = Server::start(node.clone());
    for (headers, code) in [
        (&[("producer-id", "w")][..], "INVALID_PRODUCER"),
        (&[("stream-incarnation", "x")], "INVALID_HEADER"),
        (&[("stream-seq", "")], "INVALID_HEADER"),
        (&[("producer-digest", "00")], "INVALID_HEADER"),
    ] {
        let answer = head_only(&server, "POST", PATH, &[headers, &[("content-length", "100")]].concat());
        assert_eq!(answer.status_and_code(), (400, code.to_owned()), "{headers:?}");
    }
    assert_eq!(head_only(&server, "POST", "/v1/stream/a/../b", &[]).code(), "INVALID_STREAM_ID");
    assert_eq!(node.seen(), []);
}

#[test]
fn routing_precedes_early_result_and_backpressure() {
    let node = Hooked::new();
    let server = Server::start(node.clone());
    let created = server.request("PUT", PATH, &[TEXT], b"");
    let incarnation = created.header("stream-incarnation").expect("an incarnation ID").to_owned();
    let body = vec![7; 64 << 10];
    let digest = digest(&body);
    let key = [
        TEXT,
        ("producer-id", "w"),
        ("producer-epoch", "1"),
        ("producer-seq", "0"),
        ("producer-digest", &digest),
        ("stream-incarnation", &incarnation),
    ];
    assert_eq!(server.request("POST", PATH, &key, &body).status, 200);
    node.seen();

    let length = [("content-length", "65536")];
    break_all(&node);
    let early = [&key[..], &length].concat();
    assert_eq!(head_only(&server, "POST", PATH, &early).status_and_code(), (503, "NO_LEADER".to_owned()));
    assert_eq!(node.seen(), [Stage::Route]);

    node.heal();
    node.fail(Stage::Admit, Unavailable::IngressBodyBytesLimit);
    let repeat = head_only(&server, "POST", PATH, &early);
    assert_eq!(repeat.status, 204, "{repeat:?}");
    assert_eq!(repeat.header("stream-offset"), Some("00000000000000000000"));
    assert_eq!(repeat.header("highwater-durability"), Some("synced=1, of=1"));
    assert_eq!(node.seen(), [Stage::Route, Stage::Early]);

    let mut other = early.clone();
    other[4].1 = "0000000000000000000000000000000000000000000000000000000000000000";
    let conflict = head_only(&server, "POST", PATH, &other);
    assert_eq!(conflict.status_and_code(), (403, "PRODUCER_KEY_CONFLICT".to_owned()));
    assert_eq!(node.seen(), [Stage::Route, Stage::Early]);

    other[3].1 = "1";
    assert_eq!(head_only(&server, "POST", PATH, &other).code(), "INGRESS_BODY_BYTES_LIMIT_REACHED");
    assert_eq!(node.seen(), [Stage::Route, Stage::Early, Stage::Admit], "the next number needs its body");
}

#[test]
fn only_large_or_waiting_conditional_writes_resolve_early() {
    let node = Hooked::new();
    let server = Server::start(node.clone());
    let incarnation =
        server.request("PUT", PATH, &[TEXT], b"").header("stream-incarnation").expect("an incarnation ID").to_owned();
    let key = [TEXT, ("producer-id", "w"), ("producer-epoch", "1"), ("producer-seq", "0")];
    let conditional = [&key[..], &[("stream-incarnation", incarnation.as_str())]].concat();
    let expects = [&conditional[..], &[("expect", "100-continue")]].concat();
    assert_eq!(server.request("POST", PATH, &conditional, b"small").status, 200);
    for (headers, length, early) in [
        (&conditional[..], 5, false),
        (&key[..], 64 << 10, false),
        (&[TEXT, ("stream-incarnation", incarnation.as_str())], 64 << 10, false),
        (&conditional[..], (64 << 10) - 1, false),
        (&conditional[..], 64 << 10, true),
        (&expects[..], 5, true),
    ] {
        node.seen();
        server.request("POST", PATH, headers, &vec![b'x'; length]);
        assert_eq!(node.seen().contains(&Stage::Early), early, "{length} {headers:?}");
    }
}

#[test]
fn backpressure_rejects_before_reading_the_body() {
    let node = Hooked::new();
    let server = Server::start(node.clone());
    server.request("PUT", PATH, &[TEXT], b"");
    for (fault, code) in [
        (Unavailable::WalDiskPressure, "WAL_DISK_PRESSURE"),
        (Unavailable::RaftUncommittedBackpressure, "RAFT_UNCOMMITTED_BACKPRESSURE"),
        (Unavailable::IngressBodyBytesLimit, "INGRESS_BODY_BYTES_LIMIT_REACHED"),
    ] {
        node.fail(Stage::Admit, fault);
        for method in ["POST", "PUT"] {
            let answer = head_only(&server, method, PATH, &[TEXT, ("content-length", "1000000")]);
            assert_eq!(answer.status_and_code(), (503, code.to_owned()));
            assert_eq!(answer.header("retry-after"), Some("1"));
        }
    }
}

#[test]
fn content_is_checked_only_if_the_write_would_apply() {
    let server = Server::start(TestNode::new());
    let wrong = "00".repeat(32);
    let key = |seq| {
        [("producer-id", "w"), ("producer-epoch", "1"), ("producer-seq", seq), ("producer-digest", wrong.as_str())]
    };
    let ask = |headers: &[(&str, &str)], body: &[u8]| server.request("POST", PATH, headers, body).status_and_code();
    assert_eq!(ask(&key("0"), b"x"), (404, "STREAM_NOT_FOUND".to_owned()));
    let created = server.request("PUT", PATH, &[TEXT], b"");
    assert_eq!(created.status, 201);
    assert_eq!(
        ask(&[&key("0")[..], &[("stream-incarnation", "7")]].concat(), b"x"),
        (412, "INCARNATION_MISMATCH".to_owned())
    );
    assert_eq!(ask(&key("3"), b"x"), (409, "PRODUCER_SEQ_CONFLICT".to_owned()));
    assert_eq!(ask(&key("0"), b"x"), (400, "PRODUCER_DIGEST_MISMATCH".to_owned()));
    assert_eq!(ask(&[], b""), (400, "EMPTY_APPEND".to_owned()));
    assert_eq!(ask(&[], b"x"), (400, "MISSING_CONTENT_TYPE".to_owned()));
    assert_eq!(ask(&[("content-type", "text/html")], b"x"), (409, "CONTENT_TYPE_MISMATCH".to_owned()));
    server.request("POST", PATH, &[("stream-closed", "true")], b"");
    assert_eq!(ask(&key("0"), b"x"), (409, "STREAM_CLOSED".to_owned()));
    assert_eq!(ask(&[("content-type", "text/html")], b"x"), (409, "STREAM_CLOSED".to_owned()));
}
