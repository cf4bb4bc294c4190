//! Tests the HTTP API on a real disk.

use crate::events::Events;
use crate::inventory::{Driver, check};
use crate::test_node::SkippingClock;
use crate::wire::Server;
use highwater_base::Clock;
use highwater_client::{Append, Client, From, Key, Options, Read, Stream, StreamUrl, Written};
use highwater_disk::{OsDisk, SystemClock, SystemRandom};
use highwater_node::{Config, Node};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use ursula_headers::write_outcome::inventory::row;

const PATH: &str = "/v1/stream/app/db";
const TEXT: (&str, &str) = ("content-type", "text/plain");

/// Opens a node with a log small enough for a test, and waits until it serves.
pub fn open(data: &Path) -> (Node, Server) {
    open_with(Config { groups: 2, wal_segment_bytes: 8 << 20, wal_bytes_max: 64 << 20, ..Config::new(data) })
}

fn open_with(config: Config) -> (Node, Server) {
    open_with_clock(config, Arc::new(SystemClock::new()))
}

fn open_with_clock(config: Config, clock: Arc<dyn Clock>) -> (Node, Server) {
    let node = Node::open(config, Arc::new(OsDisk::new()), clock, Box::new(SystemRandom)).expect("the node opens");
    let server = Server::start(node.handle());
    let start = Instant::now();
    while server.request("GET", "/readyz", &[], b"").status != 200 {
        assert!(start.elapsed() < Duration::from_secs(10), "the node never served");
        std::thread::sleep(Duration::from_millis(20));
    }
    (node, server)
}

#[test]
fn real_node_matches_the_inventory() {
    let folder = tempfile::tempdir().expect("a folder");
    let (node, mut server) = open(folder.path());
    let mut driven = 0;
    for id in Driver::rows() {
        let answer = Driver { server: &server }.drive(id).expect(id);
        check(row(id).expect("a published row"), &answer);
        server.request("DELETE", PATH, &[], b"");
        driven += 1;
    }
    assert!(driven >= 18, "{driven} rows");
    server.stop();
    node.shutdown().expect("a clean end");
}

#[test]
fn acknowledged_writes_survive_a_restart() {
    let folder = tempfile::tempdir().expect("a folder");
    let (node, mut server) = open(folder.path());
    let created = server.request("PUT", PATH, &[TEXT], b"first ");
    let incarnation = created.header("stream-incarnation").expect("an incarnation ID").to_owned();
    assert_eq!(server.request("POST", PATH, &[TEXT], b"second").status, 204);
    let before = server.request("HEAD", PATH, &[], b"");
    server.stop();
    node.shutdown().expect("a clean end");

    let (node, mut server) = open(folder.path());
    let after = server.request("HEAD", PATH, &[], b"");
    for name in ["stream-incarnation", "stream-next-offset", "ursula-cluster-id", "content-type"] {
        assert_eq!(before.header(name), after.header(name), "{name}");
    }
    assert_eq!(after.header("stream-incarnation"), Some(incarnation.as_str()));
    for query in ["", "?consistency=leader"] {
        assert_eq!(server.request("GET", &format!("{PATH}{query}"), &[], b"").text(), "first second");
    }
    server.stop();
    node.shutdown().expect("a clean end");
}

/// Another server stored producer state apart from the data, and after a crash applied a retry twice or rejected it.
#[test]
fn a_keyed_write_is_recognised_after_a_restart() {
    let folder = tempfile::tempdir().expect("a folder");
    let body = vec![b'k'; 100_000];
    let (node, mut server) = open(folder.path());
    let driver = Driver { server: &server };
    let incarnation = driver.create();
    let claim = driver.keyed(&incarnation, 3, 0, b"claim");
    let written = driver.keyed(&incarnation, 3, 1, &body);
    assert_eq!((claim.status, written.status), (200, 200));
    server.stop();
    node.shutdown().expect("a clean end");

    let (node, mut server) = open(folder.path());
    let driver = Driver { server: &server };
    let repeat = driver.keyed(&incarnation, 3, 1, &body);
    assert_eq!(repeat.status, 204);
    for name in ["stream-offset", "stream-next-offset", "producer-epoch", "producer-seq"] {
        assert_eq!(repeat.header(name), written.header(name), "{name}");
    }
    assert_eq!(driver.keyed(&incarnation, 3, 1, b"other").status_and_code(), (403, "PRODUCER_KEY_CONFLICT".to_owned()));
    assert_eq!(driver.keyed(&incarnation, 3, 2, b"next").next(), written.next() + 4);
    server.stop();
    node.shutdown().expect("a clean end");
}

#[test]
fn client_parses_every_server_response() {
    let folder = tempfile::tempdir().expect("a folder");
    let (node, mut server) = open(folder.path());
    let client = Arc::new(Client::new(Options::default()).expect("a client"));
    let url = StreamUrl::parse(&format!("http://{}{PATH}", server.address)).expect("a URL");
    let stream = Stream::new(client, url);
    let (_, gone) = stream.head();
    assert!(gone.identity.is_some(), "a missing stream should still report the server's identity: {gone:?}");

    let (_, created) = stream.create("text/plain", None, false);
    let Some(Written::Incarnation(incarnation)) = created.done() else { panic!("not created") };
    let body = vec![b'c'; 3 << 20];
    let key = |seq| Some(Key { id: "w".to_owned(), epoch: 1, seq });
    let append =
        |body, key| Append { body, content_type: "text/plain", incarnation: Some(incarnation), key, close: false };
    for (seq, body) in [(0, &b"claim"[..]), (1, &body)] {
        for repeat in [false, true] {
            let (_, answer) = stream.append(&append(body, key(seq)));
            let Some(Written::Receipt(receipt)) = answer.clone().done() else {
                panic!("no receipt of {seq}: {answer:?}")
            };
            assert_eq!((receipt.seq, receipt.repeat, receipt.incarnation), (seq, repeat, incarnation));
        }
    }
    let request =
        Read { from: From::Start, bytes_max: None, leader: true, incarnation: Some(incarnation), wait_ms: None };
    let chunk = stream.read(&request).1.done().expect("a chunk");
    assert_eq!((chunk.body.len(), chunk.up_to_date, chunk.closed), (body.len() + 5, true, false));
    let head = stream.head().1.answer.done().expect("a head");
    assert_eq!((head.incarnation, head.next), (incarnation, chunk.next));
    assert_eq!(stream.delete(Some(incarnation)).1.done(), Some(Written::Holds));
    server.stop();
    node.shutdown().expect("a clean end");
}

#[test]
fn concurrent_appends_are_contiguous() {
    let folder = tempfile::tempdir().expect("a folder");
    let (node, mut server) = open(folder.path());
    server.request("PUT", PATH, &[TEXT], b"");
    let mut ends: Vec<u64> = std::thread::scope(|scope| {
        let writers: Vec<_> = (1..=50)
            .map(|n| {
                let server = &server;
                scope.spawn(move || server.request("POST", PATH, &[TEXT], &vec![b'x'; n]).next())
            })
            .collect();
        writers.into_iter().map(|writer| writer.join().expect("a writer")).collect()
    });
    ends.sort_unstable();
    ends.dedup();
    assert_eq!((ends.len(), ends.last()), (50, Some(&1275)));
    server.stop();
    node.shutdown().expect("a clean end");
}

#[test]
fn long_poll_sees_an_append_and_a_close() {
    let folder = tempfile::tempdir().expect("a folder");
    let (node, mut server) = open(folder.path());
    server.request("PUT", PATH, &[TEXT], b"");
    for (headers, body, status) in [(&[TEXT][..], &b"news"[..], 200), (&[("stream-closed", "true")], b"", 204)] {
        let offset = server.request("HEAD", PATH, &[], b"").next();
        let answer = std::thread::scope(|scope| {
            let server = &server;
            let target = format!("{PATH}?offset={offset}&live=long-poll&timeout_ms=9000");
            let waiting = scope.spawn(move || server.request("GET", &target, &[], b""));
            std::thread::sleep(Duration::from_millis(100));
            server.request("POST", PATH, headers, body);
            waiting.join().expect("a reader")
        });
        assert_eq!((answer.status, answer.body.as_slice()), (status, body));
    }
    let start = Instant::now();
    let end = server.request("GET", &format!("{PATH}?offset=4&live=long-poll&timeout_ms=9000"), &[], b"");
    assert_eq!((end.status, end.header("stream-closed")), (204, Some("true")));
    assert!(start.elapsed() < Duration::from_secs(5), "a long poll at the end of a closed stream should not wait");
    server.stop();
    node.shutdown().expect("a clean end");
}

#[test]
fn largest_advertised_body_is_accepted() {
    let folder = tempfile::tempdir().expect("a folder");
    let (node, mut server) = open_with(Config::new(folder.path()));
    server.request("PUT", PATH, &[TEXT], b"");
    let limit =
        server.request("HEAD", PATH, &[], b"").header("ursula-max-request-bytes").and_then(|text| text.parse().ok());
    let answer = server.request("POST", PATH, &[TEXT], &vec![b'z'; limit.expect("a limit")]);
    assert_eq!(answer.status, 204, "{}", answer.text());
    let mut offset = 0;
    while offset < 32 << 20 {
        let chunk = server.request("GET", &format!("{PATH}?offset={offset}"), &[], b"");
        assert_eq!((chunk.status, chunk.body.len()), (200, 8 << 20));
        offset = chunk.next();
    }
    server.stop();
    node.shutdown().expect("a clean end");
}

/// Regression: `/readyz` returned 200 while every group had lost its index, so a load balancer kept sending requests.
#[test]
fn node_with_no_working_group_is_not_ready() {
    let folder = tempfile::tempdir().expect("a folder");
    let config =
        || Config { groups: 1, wal_segment_bytes: 8 << 20, wal_bytes_max: 64 << 20, ..Config::new(folder.path()) };
    let (node, mut server) = open_with(config());
    server.request("PUT", PATH, &[TEXT], b"bytes");
    server.stop();
    node.shutdown().expect("a clean end");
    let index = std::fs::read_dir(folder.path().join("store/g0")).expect("a store").next().expect("an index");
    std::fs::write(index.expect("a name").path(), [0x5a; 4096]).expect("writable");

    let node = Node::open(config(), Arc::new(OsDisk::new()), Arc::new(SystemClock::new()), Box::new(SystemRandom))
        .expect("the node opens");
    let mut server = Server::start(node.handle());
    assert_eq!(server.request("GET", &format!("{PATH}?offset=-1"), &[], b"").status, 503);
    let ready = server.request("GET", "/readyz", &[], b"");
    assert_eq!(ready.status, 503);
    assert!(ready.text().contains("group 0 is corrupt"), "{}", ready.text());
    assert_eq!(server.request("GET", "/healthz", &[], b"").status, 200);
    server.stop();
    node.shutdown().expect("a clean end");
}

/// On another server, closing a stream lost its last data for readers.
#[test]
fn readers_under_load_get_the_last_data_before_close() {
    let folder = tempfile::tempdir().expect("a folder");
    let (node, mut server) = open(folder.path());
    std::thread::scope(|scope| {
        for stream in 0..8 {
            let server = &server;
            scope.spawn(move || {
                for round in 0..6 {
                    let path = format!("/v1/stream/load/{stream}-{round}");
                    server.request("PUT", &path, &[TEXT], b"first");
                    let mut readers: Vec<Events> =
                        (0..3).map(|_| Events::open(server, &format!("{path}?offset=-1&live=sse"), &[])).collect();
                    let body = vec![b'z'; 1 << (round * 3)];
                    assert_eq!(server.request("POST", &path, &[TEXT, ("stream-closed", "true")], &body).status, 204);
                    for events in readers.iter_mut().map(Events::rest) {
                        let data: usize = events.iter().filter(|e| e.kind == "data").map(|e| e.data.len()).sum();
                        assert_eq!(data, 5 + body.len(), "{path}");
                        assert_eq!(events.last().map(|end| end.control_fields().2), Some(true), "{path}");
                    }
                }
            });
        }
    });
    server.stop();
    node.shutdown().expect("a clean end");
}

#[test]
fn sse_continues_through_checkpoints() {
    let folder = tempfile::tempdir().expect("a folder");
    let (node, mut server) = open_with(Config {
        groups: 1,
        wal_segment_bytes: 1 << 20,
        wal_bytes_max: 8 << 20,
        checkpoint_bytes: 1 << 20,
        ..Config::new(folder.path())
    });
    server.request("PUT", PATH, &[TEXT], b"");
    let mut events = Events::open(&server, &format!("{PATH}?offset=0&live=sse"), &[]);
    let written: String = std::thread::scope(|scope| {
        let server = &server;
        let writer = scope.spawn(move || {
            let mut written = String::new();
            for round in 0..60usize {
                let body = format!("{round}:").repeat(20_000);
                let headers = if round == 59 { &[TEXT, ("stream-closed", "true")][..] } else { &[TEXT] };
                assert_eq!(server.request("POST", PATH, headers, body.as_bytes()).status, 204);
                written.push_str(&body);
            }
            written
        });
        writer.join().expect("a writer")
    });
    let read: String = events.rest().into_iter().filter(|e| e.kind == "data").map(|e| e.data).collect();
    assert!(read == written, "{} of {} bytes", read.len(), written.len());
    server.stop();
    node.shutdown().expect("a clean end");
}

#[test]
fn oversized_message_is_returned_whole_and_alone() {
    let folder = tempfile::tempdir().expect("a folder");
    let (node, mut server) = open_with(Config { groups: 1, ..Config::new(folder.path()) });
    let json = ("content-type", "application/json");
    server.request("PUT", PATH, &[json], b"[1]");
    let long = format!("\"{}\"", "m".repeat((17 << 20) - 3));
    assert_eq!(server.request("POST", PATH, &[json], long.as_bytes()).status, 204);
    assert_eq!(server.request("POST", PATH, &[json], b"[2,3]").next(), 2 + (17 << 20) + 4);
    let mut offset = 0;
    for (text, up_to_date) in [("[1]".to_owned(), false), (format!("[{long}]"), false), ("[2,3]".to_owned(), true)] {
        let answer = server.request("GET", &format!("{PATH}?offset={offset}"), &[], b"");
        assert!(answer.text() == text, "at {offset}: {} bytes", answer.body.len());
        assert_eq!(answer.header("stream-up-to-date").is_some(), up_to_date, "at {offset}");
        offset = answer.next();
    }
    for inside in [1, 3, 9 << 20, (17 << 20) + 1] {
        let answer = server.request("GET", &format!("{PATH}?offset={inside}"), &[], b"");
        assert_eq!(answer.status_and_code(), (400, "NOT_JSON_BOUNDARY".to_owned()), "{inside}");
    }
    server.stop();
    node.shutdown().expect("a clean end");
}

/// Takes small steps with a write after each, because one long step would be a pause, which expires nothing.
fn pass_140_seconds(clock: &SkippingClock, server: &Server) {
    for _ in 0..70 {
        let skipped_ms = clock.skipped_ms.fetch_add(2_000, Ordering::SeqCst);
        assert_eq!(server.request("PUT", &format!("/v1/stream/step/{skipped_ms}"), &[TEXT], b"").status, 201);
    }
}

/// Another server expired a stream that had just been closed or read at its end.
#[test]
fn every_request_but_head_restarts_the_ttl() {
    let folder = tempfile::tempdir().expect("a folder");
    let clock = Arc::new(SkippingClock::default());
    let config =
        Config { groups: 1, wal_segment_bytes: 8 << 20, wal_bytes_max: 64 << 20, ..Config::new(folder.path()) };
    let (node, mut server) = open_with_clock(config, clock.clone());
    let key = [("producer-id", "w"), ("producer-epoch", "0"), ("producer-seq", "0")];
    let closes = ("stream-closed", "true");
    type Touch<'a> = (&'a str, &'a str, Vec<(&'a str, &'a str)>, bool);
    let touches: [Touch<'_>; 7] = [
        ("head", "HEAD", vec![], false),
        ("read", "GET", vec![], true),
        ("now", "GET", vec![], true),
        ("poll", "GET", vec![], true),
        ("append", "POST", vec![TEXT], true),
        ("close", "POST", vec![closes], true),
        ("keyed", "POST", [&key[..], &[closes]].concat(), true),
    ];
    let path = |name: &str| format!("/v1/stream/window/{name}");
    for (name, ..) in &touches {
        assert_eq!(server.request("PUT", &path(name), &[TEXT, ("stream-ttl", "200")], b"").status, 201);
    }
    pass_140_seconds(&clock, &server);
    for (name, method, headers, _) in &touches {
        let query = match *name {
            "now" => "?offset=now",
            "poll" => "?offset=0&live=long-poll&timeout_ms=1",
            _ => "",
        };
        let body = if *name == "append" { &b"x"[..] } else { b"" };
        let touched = server.request(method, &format!("{}{query}", path(name)), headers, body);
        assert!(touched.status < 300, "{name}: {touched:?}");
    }
    // A read renews the TTL in the background, but the later writes to the same group are applied after that. This skip
    // passes the original deadline, including its slack of an eighth of the TTL.
    pass_140_seconds(&clock, &server);
    for (name, _, _, renews) in &touches {
        let status = server.request("HEAD", &path(name), &[], b"").status;
        assert_eq!(status, if *renews { 200 } else { 404 }, "{name}");
    }
    server.stop();
    node.shutdown().expect("a clean end");
}
