//! Tests that in-flight requests end when they lose authorization.
//!
//! That happens when their API key expires, the key or account is revoked, or the bucket changes owner. Requests
//! without a key end when the server's first key is created.

use crate::keys::{KeyedServer, PATH, TEXT, secret, value};
use crate::real::eventually;
use crate::test_node::TestNode;
use crate::wire::{RawResponse, Server, request};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::time::Duration;

/// Guards against a bug seen in another product, where an SSE response continued after its key became invalid.
#[test]
fn a_live_read_ends_with_its_key() {
    type Revocation = fn(&KeyedServer, &str);
    let ends: [(&str, Revocation); 3] = [
        ("revoked", |keyed, id| {
            let revoked = keyed.manage("DELETE", &format!("/v1/keys/{id}"), &Value::Null);
            assert_eq!(revoked.status, 200);
        }),
        ("expired", |keyed, id| {
            keyed.node.advance_clock(1_000);
            let ended = json!({ "expires_ms": 1 });
            assert_eq!(keyed.manage("PATCH", &format!("/v1/keys/{id}"), &ended).status, 200);
        }),
        ("account revoked", |keyed, _| {
            assert_eq!(keyed.manage("PATCH", "/v1/accounts/a", &json!({ "revoked": true })).status, 200);
        }),
    ];
    for (what, end) in ends {
        for live in ["sse", "long-poll&timeout_ms=50000"] {
            let keyed = KeyedServer::start();
            keyed.manage("POST", "/v1/plans", &json!({ "name": "p" }));
            keyed.manage("POST", "/v1/accounts", &json!({ "name": "a", "plan": "p", "buckets": ["app"] }));
            keyed.request(&keyed.admin, "PUT", PATH, &[TEXT], b"x");
            let (id, key) = keyed.key(&json!({ "scopes": ["read"], "account": "a" }));
            let bearer = format!("Bearer {key}");
            let mut reader = keyed.server.connect();
            let target = format!("{PATH}?offset=1&live={live}");
            reader.write_all(&request("GET", &target, &[("authorization", &bearer)], b"")).expect("taken");
            eventually(|| keyed.node.waiting() == 1);
            end(&keyed, &id);
            // The socket's read timeout is 10 s, so the test fails if the server lets the live read run to its own
            // timeout.
            if live == "sse" {
                let mut events = String::new();
                while !events.ends_with("0\r\n\r\n") {
                    let mut buffer = [0; 1_024];
                    let bytes = reader.read(&mut buffer).unwrap_or_else(|error| panic!("{what} {live}: {error}"));
                    assert!(bytes > 0, "{what} {live}: cut, not ended: {events}");
                    events.push_str(&String::from_utf8_lossy(&buffer[..bytes]));
                }
                assert!(events.contains("event: control"), "{events}");
            } else {
                let answer = RawResponse::read(&mut reader, "GET");
                assert!(matches!(answer.status, 401 | 403), "{what} {live}: {answer:?}");
            }
        }
    }
}

/// Sends a request except for the last byte of its body, which the caller sends. The server asks for the body only
/// after it has checked the key, so a later 401 comes from the second check.
fn send_partial_request(
    server: &Server,
    key: Option<&str>,
    method: &str,
    target: &str,
    body: &[u8],
) -> std::net::TcpStream {
    let bearer = key.map(|key| format!("Bearer {key}"));
    let headers: Vec<_> = bearer
        .iter()
        .map(|bearer| ("authorization", bearer.as_str()))
        .chain([TEXT, ("expect", "100-continue")])
        .collect();
    let mut stream = server.connect();
    let whole = request(method, target, &headers, body);
    stream.write_all(&whole[..whole.len() - body.len()]).expect("it is taken");
    assert_eq!(RawResponse::read(&mut stream, method).status, 100, "{method} {target}");
    stream.write_all(&body[..body.len() - 1]).expect("it is taken");
    stream
}

/// Regression: the holder of a leaked key kept a request half sent, and got a new admin key after the revocation.
#[test]
fn half_sent_request_fails_after_revocation() {
    let keyed = KeyedServer::start();
    keyed.request(&keyed.admin, "PUT", PATH, &[TEXT], b"x");
    let (id, key) = keyed.key(&json!({ "scopes": ["admin"] }));
    let snapshot = format!("{PATH}/snapshot/0");
    let requests: [(&str, &str, &[u8]); 6] = [
        ("POST", "/v1/keys", br#"{"scopes":["admin"]}"#),
        ("PATCH", &format!("/v1/keys/{id}"), br#"{"expires_ms":null}"#),
        ("POST", PATH, b"late"),
        ("PUT", "/v1/stream/app/new", b"late"),
        ("PUT", &snapshot, b"late"),
        ("POST", &format!("{snapshot}/parts"), b"late"),
    ];
    let mut begun: Vec<_> = requests
        .iter()
        .map(|(method, target, body)| send_partial_request(&keyed.server, Some(&key), method, target, body))
        .collect();
    assert_eq!(keyed.manage("DELETE", &format!("/v1/keys/{id}"), &Value::Null).status, 200);
    for (stream, (method, target, body)) in begun.iter_mut().zip(requests) {
        stream.write_all(&body[body.len() - 1..]).expect("it is taken");
        let answer = RawResponse::read(stream, method);
        assert_eq!(answer.status_and_code(), (401, "INVALID_CREDENTIAL".to_owned()), "{method} {target}");
    }
    assert_eq!(value(&keyed.manage("GET", "/v1/keys", &Value::Null))["keys"].as_array().map(Vec::len), Some(2));
    assert_eq!(keyed.request(&keyed.admin, "GET", PATH, &[], b"").text(), "x");
    assert_eq!(keyed.request(&keyed.admin, "GET", "/v1/stream/app/new", &[], b"").status, 404);
}

#[test]
fn half_sent_request_fails_once_a_key_exists() {
    let server = Server::start(TestNode::new());
    let mut thief = send_partial_request(&server, None, "POST", "/v1/keys", br#"{"scopes":["admin"]}"#);
    let mut writer = send_partial_request(&server, None, "PUT", PATH, b"late");
    secret(&server.request("POST", "/v1/keys", &[], br#"{"scopes":["admin"]}"#));
    for (stream, last, method) in [(&mut thief, b"}", "POST"), (&mut writer, b"e", "PUT")] {
        stream.write_all(last).expect("it is taken");
        assert_eq!(RawResponse::read(stream, method).status_and_code(), (401, "INVALID_CREDENTIAL".to_owned()));
    }
}

/// Regression: an event stream showed the next owner's writes, and an upload landed in the next owner's stream.
#[test]
fn requests_end_when_the_bucket_changes_owner() {
    let keyed = KeyedServer::start();
    keyed.manage("POST", "/v1/plans", &json!({ "name": "p" }));
    keyed.manage("POST", "/v1/accounts", &json!({ "name": "team", "plan": "p", "buckets": ["app"] }));
    keyed.request(&keyed.admin, "PUT", PATH, &[TEXT], b"x");
    let (_, key) = keyed.key(&json!({ "scopes": ["read", "append"], "account": "team" }));
    let bearer = format!("Bearer {key}");
    let mut live = keyed.server.connect();
    let events = format!("{PATH}?offset=now&live=sse");
    live.write_all(&request("GET", &events, &[("authorization", &bearer)], b"")).expect("it is taken");
    eventually(|| keyed.node.waiting() == 1);
    let mut upload = send_partial_request(&keyed.server, Some(&key), "POST", PATH, b"late");
    assert_eq!(keyed.manage("PATCH", "/v1/accounts/team", &json!({ "buckets": [] })).status, 200);
    keyed.request(&keyed.admin, "POST", PATH, &[TEXT], b"the next owner's");
    let mut reported = String::new();
    // The response ends with an empty chunk, and the connection stays open.
    let mut buffer = [0; 4096];
    while !reported.ends_with("0\r\n\r\n") {
        let read = live.read(&mut buffer).expect("the events end within the bound");
        reported.push_str(&String::from_utf8_lossy(&buffer[..read]));
    }
    assert!(!reported.contains("owner"), "{reported}");
    upload.write_all(b"e").expect("it is taken");
    assert_eq!(RawResponse::read(&mut upload, "POST").status_and_code(), (403, "FORBIDDEN".to_owned()));
    assert_eq!(keyed.request(&keyed.admin, "GET", PATH, &[], b"").text(), "xthe next owner's");
}

/// Regression: a slow download continued for hours after its key was revoked.
#[test]
fn long_response_is_aborted_on_revocation() {
    const BYTES: usize = 24 << 20;
    const SNAPSHOT: &str = "/v1/stream/app/db/snapshot/0";
    let keyed = KeyedServer::on(TestNode::large());
    keyed.request(&keyed.admin, "PUT", PATH, &[TEXT], &vec![b'x'; BYTES]);
    assert_eq!(keyed.request(&keyed.admin, "PUT", SNAPSHOT, &[TEXT], &vec![b's'; BYTES]).status, 204);
    let json = [("content-type", "application/json")];
    let array = format!("[{}1]", format!("\"{}\",", "x".repeat(1_021)).repeat(BYTES / 2 / 1_024));
    keyed.request(&keyed.admin, "PUT", "/v1/stream/app/json", &json, array.as_bytes());
    for target in [SNAPSHOT, PATH, "/v1/stream/app/json"] {
        let (id, key) = keyed.key(&json!({ "scopes": ["read"] }));
        let bearer = format!("Bearer {key}");
        let mut reader = keyed.server.connect();
        reader.write_all(&request("GET", target, &[("authorization", &bearer)], b"")).expect("taken");
        let mut begin = [0; 12];
        reader.read_exact(&mut begin).expect("an answer");
        assert_eq!(&begin, b"HTTP/1.1 200", "{target}");
        assert_eq!(keyed.manage("DELETE", &format!("/v1/keys/{id}"), &Value::Null).status, 200);
        let mut rest = Vec::new();
        // The connection may be reset or closed, but must end before `Content-Length` bytes arrive.
        reader.read_to_end(&mut rest).ok();
        let head = rest.windows(4).position(|at| at == b"\r\n\r\n").expect("a head");
        let length = String::from_utf8_lossy(&rest[..head]).to_lowercase();
        let length = length.split("content-length: ").nth(1).and_then(|text| text.split("\r\n").next()?.parse().ok());
        let length: usize = length.expect("a stated length");
        assert!(length >= 8 << 20, "{target}: the response must be larger than the socket buffers");
        assert!(rest.len() - head - 4 < length, "{target}: all of {length} bytes came");
    }
}

#[test]
fn a_live_read_of_an_open_server_ends_with_the_first_key() {
    let node = TestNode::new();
    let server = Server::start(node.clone());
    server.request("PUT", PATH, &[TEXT], b"");
    let mut reader = server.connect();
    let target = format!("{PATH}?offset=0&live=long-poll&timeout_ms=50000");
    reader.write_all(&request("GET", &target, &[], b"")).expect("taken");
    while node.waiting() == 0 {
        std::thread::sleep(Duration::from_millis(5));
    }
    assert_eq!(server.request("POST", "/v1/keys", &[], br#"{"scopes":["admin"]}"#).status, 201);
    assert_eq!(RawResponse::read(&mut reader, "GET").status_and_code(), (401, "INVALID_CREDENTIAL".to_owned()));
}
