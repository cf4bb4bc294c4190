//! Abusive clients: header and HTTP/2 frame floods, conflicting lengths, and uploads that never arrive.

use crate::test_node::TestNode;
use crate::wire::{RawResponse, Server, request};
use highwater_disk::{OsDisk, SystemClock, SystemRandom};
use highwater_http::HttpOptions;
use highwater_node::{Config, Node};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

const PATH: &str = "/v1/stream/a";
const TEXT: (&str, &str) = ("content-type", "text/plain");

/// Reads until the server closes the connection.
fn read_until_closed(stream: &mut TcpStream) -> String {
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).ok();
    String::from_utf8_lossy(&bytes).into_owned()
}

#[test]
fn header_flood_is_rejected() {
    let server = Server::start(TestNode::new());
    let many: String = (0..1_000).map(|n| format!("x-{n}: y\r\n")).collect();
    let long = format!("x-long: {}\r\n", "y".repeat(1 << 20));
    let endless = "x-endless: y\r\n".repeat(100_000);
    for (what, headers) in [("many", many), ("long", long), ("endless", endless)] {
        let mut stream = server.connect();
        let head = format!("GET {PATH} HTTP/1.1\r\nHost: localhost\r\n{headers}");
        // The server may end the connection while we still send.
        stream.write_all(head.as_bytes()).ok();
        stream.write_all(b"\r\n").ok();
        let received = read_until_closed(&mut stream);
        assert!(received.is_empty() || received.starts_with("HTTP/1.1 431 "), "{what}: {received}");
    }
    assert_eq!(server.request("GET", "/healthz", &[], b"").status, 200);
}

/// If a proxy and the server trust different lengths, an attacker can smuggle a request under another client's key.
#[test]
fn conflicting_lengths_close_the_connection() {
    let server = Server::start(TestNode::new());
    server.request("PUT", PATH, &[TEXT], b"");
    let hidden = "DELETE /v1/stream/a HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let head = "POST /v1/stream/a HTTP/1.1\r\nHost: localhost\r\nContent-Type: text/plain\r\n";
    for lengths in [
        "Content-Length: 5\r\nTransfer-Encoding: chunked\r\n",
        "Transfer-Encoding: chunked\r\nContent-Length: 5\r\n",
        "Content-Length: 5\r\nContent-Length: 6\r\n",
        "Content-Length: 5, 6\r\n",
        "Content-Length: +5\r\n",
        "Content-Length: 0x5\r\n",
        "Content-Length: 5\r\n Content-Length: 6\r\n",
        "Transfer-Encoding: chunked, identity\r\n",
        "Transfer-Encoding: identity\r\n",
        "Transfer-Encoding: xchunked\r\n",
        "Transfer-Encoding : chunked\r\n",
        "Transfer-Encoding\r\n: chunked\r\n",
    ] {
        let mut stream = server.connect();
        write!(stream, "{head}{lengths}\r\n0\r\n\r\n{hidden}").expect("it is taken");
        let received = read_until_closed(&mut stream);
        assert_eq!(received.matches("HTTP/1.1 ").count(), 1, "{lengths}: one answer and the end: {received}");
        assert_eq!(server.request("HEAD", PATH, &[], b"").status, 200, "{lengths}: the hidden request was not done");
    }
}

/// Regression: declaring large bodies and sending nothing blocked all other writes.
#[test]
fn declared_length_reserves_no_memory() {
    let folder = tempfile::tempdir().expect("a folder");
    let config = Config {
        groups: 1,
        wal_segment_bytes: 64 << 20,
        wal_bytes_max: 256 << 20,
        ingress_bytes_max: 16 << 20,
        ..Config::new(folder.path())
    };
    let node = Node::open(config, Arc::new(OsDisk::new()), Arc::new(SystemClock::new()), Box::new(SystemRandom))
        .expect("the node opens");
    let mut server = Server::start(node.handle());
    server.request("PUT", PATH, &[TEXT], b"");
    let announce = |length: u32, sent: &[u8]| {
        let mut stream = server.connect();
        let length = length.to_string();
        stream.write_all(&request("POST", PATH, &[TEXT, ("content-length", &length)], sent)).expect("it is taken");
        stream
    };
    let announced: Vec<_> = (0..20).map(|_| announce(32 << 20, b"nothing")).collect();
    std::thread::sleep(Duration::from_millis(200));
    assert_eq!(
        server.request("POST", PATH, &[TEXT], &vec![b'x'; 4 << 20]).status,
        204,
        "other clients should still be able to write"
    );
    // Received bytes do count: together with the started uploads, 13 of 16 MiB are in use.
    let held: Vec<_> = (0..2).map(|_| announce(8 << 20, &vec![b'y'; 4 << 20])).collect();
    let start = Instant::now();
    while node.handle().status().ingress_bytes < 13 << 20 {
        assert!(start.elapsed() < Duration::from_secs(20), "{:?}", node.handle().status().ingress_bytes);
        std::thread::sleep(Duration::from_millis(5));
    }
    let answer = server.request("POST", PATH, &[TEXT], &vec![b'x'; 4 << 20]);
    assert_eq!(answer.status_and_code(), (503, "INGRESS_BODY_BYTES_LIMIT_REACHED".to_owned()));
    drop((announced, held));
    server.stop();
    node.shutdown().expect("a clean end");
}

#[test]
fn large_bodies_take_turns_within_a_small_budget() {
    let folder = tempfile::tempdir().expect("a folder");
    let config =
        Config { groups: 1, ingress_bytes_max: 16 << 20, read_room_wait_ms_max: 60_000, ..Config::new(folder.path()) };
    let node = Node::open(config, Arc::new(OsDisk::new()), Arc::new(SystemClock::new()), Box::new(SystemRandom))
        .expect("the node opens");
    let mut server = Server::start(node.handle());
    server.request("PUT", PATH, &[TEXT], b"");
    let body = vec![b'x'; 4 << 20];
    std::thread::scope(|scope| {
        for _ in 0..10 {
            scope.spawn(|| assert_eq!(server.request("POST", PATH, &[TEXT], &body).status, 204));
        }
    });
    let whole_budget = node.handle().admit(16 << 20).expect("nothing else is held");
    assert_eq!(server.request("POST", PATH, &[TEXT], b"small").status, 204);
    drop(whole_budget);
    server.stop();
    node.shutdown().expect("a clean end");
}

/// One frame of HTTP/2.
pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("it is short").to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub const HEADERS: u8 = 1;
pub const RST_STREAM: u8 = 3;
pub const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const CONTINUATION: u8 = 9;

/// A header field as HPACK's literal without indexing.
pub fn literal(name: &str, value: &str) -> Vec<u8> {
    let length = |text: &str| vec![u8::try_from(text.len()).expect("below 127")];
    [vec![0], length(name), name.as_bytes().to_vec(), length(value), value.as_bytes().to_vec()].concat()
}

/// The HPACK-encoded `GET` of a long poll with a 60 s timeout.
fn get() -> Vec<u8> {
    let path = format!("{PATH}?offset=0&live=long-poll&timeout_ms=60000");
    [literal(":method", "GET"), literal(":scheme", "http"), literal(":authority", "localhost"), literal(":path", &path)]
        .concat()
}

/// The types of the frames received until the connection closes or goes quiet.
pub fn kinds(stream: &mut TcpStream) -> Vec<u8> {
    read_kinds(stream, Duration::from_millis(700), &[])
}

/// The types of the frames received up to the first of the `awaited` types, or until the connection closes.
pub fn kinds_until(stream: &mut TcpStream, awaited: &[u8]) -> Vec<u8> {
    read_kinds(stream, Duration::from_secs(10), awaited)
}

fn read_kinds(stream: &mut TcpStream, timeout: Duration, awaited: &[u8]) -> Vec<u8> {
    stream.set_read_timeout(Some(timeout)).expect("a timeout");
    let mut kinds = Vec::new();
    let mut head = [0; 9];
    while stream.read_exact(&mut head).is_ok() {
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        if stream.read_exact(&mut payload).is_err() {
            break;
        }
        kinds.push(head[3]);
        if awaited.contains(&head[3]) {
            break;
        }
    }
    kinds
}

pub fn http2(server: &Server) -> TcpStream {
    let mut stream = server.connect();
    stream.write_all(&[PREFACE, &frame(SETTINGS, 0, 0, &[])].concat()).expect("it is taken");
    stream
}

/// Opening and immediately resetting requests is free for a client, and has exhausted other servers.
#[test]
fn rapid_reset_flood_is_contained() {
    let node = TestNode::new();
    let server = Server::start(node.clone());
    server.request("PUT", PATH, &[TEXT], b"");
    let mut stream = http2(&server);
    let flood: Vec<u8> = (0..20_000_u32)
        .flat_map(|n| {
            let id = 2 * n + 1;
            [frame(HEADERS, 5, id, &get()), frame(RST_STREAM, 0, id, &8_u32.to_be_bytes())].concat()
        })
        .collect();
    stream.write_all(&flood).ok();
    let ended = kinds(&mut stream).contains(&GOAWAY);
    let start = Instant::now();
    assert_eq!(server.request("GET", "/healthz", &[], b"").status, 200, "others are served");
    assert!(start.elapsed() < Duration::from_secs(5));
    while node.waiting() > 0 {
        assert!(start.elapsed() < Duration::from_secs(10), "{} cancelled requests are still waiting", node.waiting());
        std::thread::sleep(Duration::from_millis(20));
    }
    println!("the connection was ended: {ended}");
}

#[test]
fn http2_concurrent_requests_are_limited() {
    let node = TestNode::new();
    let server = Server::with(node.clone(), HttpOptions { http2_requests_max: 8, ..HttpOptions::default() });
    server.request("PUT", PATH, &[TEXT], b"");
    let mut stream = http2(&server);
    assert!(kinds_until(&mut stream, &[SETTINGS]).contains(&SETTINGS), "the limit is announced");
    stream.write_all(&frame(SETTINGS, 1, 0, &[])).expect("it is taken");
    let many: Vec<u8> = (0..100_u32).flat_map(|n| frame(HEADERS, 5, 2 * n + 1, &get())).collect();
    stream.write_all(&many).ok();
    let refused = [kinds_until(&mut stream, &[RST_STREAM, GOAWAY]), kinds(&mut stream)].concat();
    assert!(refused.contains(&RST_STREAM) || refused.contains(&GOAWAY), "{refused:?}");
    assert!(node.waiting() <= 8, "{} wait", node.waiting());
}

#[test]
fn endless_frames_close_the_connection() {
    let server = Server::start(TestNode::new());
    let header = literal("x-flood", &"y".repeat(100));
    let continued: Vec<u8> = (0..10_000).flat_map(|_| frame(CONTINUATION, 0, 1, &header)).collect();
    let pings: Vec<u8> = (0..100_000).flat_map(|_| frame(PING, 0, 0, &[0; 8])).collect();
    let settings: Vec<u8> = (0..100_000).flat_map(|_| frame(SETTINGS, 0, 0, &[])).collect();
    for (what, flood) in [
        ("continuations", [frame(HEADERS, 1, 1, &get()), continued].concat()),
        ("pings", pings),
        ("settings", settings),
    ] {
        let mut stream = http2(&server);
        stream.set_write_timeout(Some(Duration::from_secs(2))).expect("a timeout");
        // A flood whose responses are not read stalls, because the server stops reading.
        let taken = stream.write_all(&flood).is_ok();
        let start = Instant::now();
        assert_eq!(server.request("GET", "/healthz", &[], b"").status, 200, "{what}: others are served");
        assert!(start.elapsed() < Duration::from_secs(5), "{what}");
        println!("{what}: taken {taken}");
    }
    let mut stream = http2(&server);
    stream
        .write_all(
            &[frame(HEADERS, 1, 1, &get()), (0..10_000).flat_map(|_| frame(CONTINUATION, 0, 1, &header)).collect()]
                .concat(),
        )
        .ok();
    let received = kinds_until(&mut stream, &[GOAWAY]);
    assert!(received.contains(&GOAWAY) || stream.read(&mut [0]).is_ok_and(|n| n == 0), "{received:?}");
}

/// A slow reader holds its response in memory, against a budget that all readers share.
#[test]
fn too_slow_reader_is_disconnected_and_releases_memory() {
    let options =
        HttpOptions { write_idle_ms_max: 600, answer_bytes_per_second_min: 64 << 20, ..HttpOptions::default() };
    let (server, mut slow) = unread_response(options);
    let start = Instant::now();
    // A kilobyte now and then; all of it would take minutes.
    while read_status(&server) != 200 {
        assert!(start.elapsed() < Duration::from_secs(10), "the memory was never released");
        slow.read_exact(&mut [0; 1_000]).ok();
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// A server, and a connection on which a response of 8 MiB has begun. That is the whole read budget.
pub fn unread_response(options: HttpOptions) -> (Server, TcpStream) {
    let server = Server::with(TestNode::with_read_budget(8 << 20, 100), options);
    server.request("PUT", PATH, &[TEXT], &vec![b'z'; 8 << 20]);
    let mut reader = server.connect();
    reader.write_all(&request("GET", PATH, &[], b"")).expect("it is taken");
    reader.peek(&mut [0]).expect("the response begins");
    (server, reader)
}

/// The status of a read. It skips the body, which a short write timeout may cut off.
pub fn read_status(server: &Server) -> u16 {
    let mut reader = server.connect();
    reader.write_all(&request("GET", PATH, &[], b"")).expect("it is taken");
    RawResponse::read(&mut reader, "HEAD").status
}

/// Regression: one key's readers at the minimum rate used the whole response budget.
#[test]
fn slow_readers_of_one_key_do_not_starve_another() {
    let server = Server::start(TestNode::with_read_budget(32 << 20, 300));
    let key = |bearer: &str| {
        let headers: &[(&str, &str)] = if bearer.is_empty() { &[] } else { &[("authorization", bearer)] };
        let created = server.request("POST", "/v1/keys", headers, br#"{"scopes":["admin","read","create"]}"#);
        let created: serde_json::Value = serde_json::from_slice(&created.body).expect("a key");
        format!("Bearer {}", created["key"].as_str().expect("its secret"))
    };
    let greedy = key("");
    let other = key(&greedy);
    server.request("PUT", PATH, &[TEXT, ("authorization", &greedy)], &vec![b'z'; 8 << 20]);
    let slow: Vec<TcpStream> = (0..6)
        .map(|_| {
            let mut reader = server.connect();
            reader.write_all(&request("GET", PATH, &[("authorization", &greedy)], b"")).expect("taken");
            reader
        })
        .collect();
    let refused = |reader: &TcpStream| {
        let mut begin = [0; 12];
        let mut reader = reader;
        reader.read_exact(&mut begin).expect("an answer");
        &begin == b"HTTP/1.1 503"
    };
    assert_eq!(slow.iter().filter(|reader| refused(reader)).count(), 5, "one response takes a quarter of the budget");
    for _ in 0..3 {
        let answer = server.request("GET", PATH, &[("authorization", &other)], b"");
        assert_eq!((answer.status, answer.body.len()), (200, 8 << 20));
    }
    drop(slow);
}
