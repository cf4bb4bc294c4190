//! Request body limits, timeouts and draining.

use crate::floods::{read_status, unread_response};
use crate::hooked::{Hooked, Stage};
use crate::real::eventually;
use crate::test_node::TestNode;
use crate::wire::{RawResponse, Server, request};
use highwater_http::HttpOptions;
use highwater_node::Unavailable;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

const PATH: &str = "/v1/stream/a";
const TEXT: (&str, &str) = ("content-type", "text/plain");

/// Sends the whole body before reading the response, as simple clients do.
fn push(stream: &mut TcpStream, headers: &[(&str, &str)], body: &[u8]) -> Result<RawResponse, String> {
    let bytes = request("POST", PATH, headers, body);
    stream.write_all(&bytes).map_err(|error| format!("while sending: {error}"))?;
    RawResponse::try_read(stream, "POST")
}

/// Regression: an early rejection reached such a client as a reset, which it treated as an unknown outcome and retried
/// forever.
#[test]
fn client_that_sends_first_still_sees_the_rejection() {
    let node = Hooked::around(TestNode::large());
    let server = Server::start(node.clone());
    let body = vec![b'x'; 8 << 20];
    node.fail(Stage::Route, Unavailable::NoLeader { group: 0 });
    let mut stream = server.connect();
    for round in 0..3 {
        let answer = push(&mut stream, &[TEXT], &body).expect("an error response, not a reset");
        assert_eq!(answer.status_and_code(), (503, "NO_LEADER".to_owned()), "round {round} on one connection");
    }
    for (headers, code) in [
        (&[("host", "example.com")][..], "MISDIRECTED_REQUEST"),
        (&[("origin", "https://example.com")], "FORBIDDEN"),
        (&[("producer-id", "w")], "INVALID_PRODUCER"),
    ] {
        let answer = push(&mut stream, headers, &body).expect("an error response, not a reset");
        assert_eq!(answer.code(), code);
    }
}

#[test]
fn oversized_body_is_rejected_early_and_drained() {
    let options = HttpOptions { request_bytes_max: 1 << 20, ..HttpOptions::default() };
    let server = Server::with(TestNode::new(), options);
    server.request("PUT", PATH, &[TEXT], b"");
    let mut stream = server.connect();
    for bytes in [(1 << 20) + 1, 40 << 20] {
        let answer = push(&mut stream, &[TEXT], &vec![0; bytes]).expect("an error response, not a reset");
        assert_eq!(answer.status_and_code(), (413, "REQUEST_TOO_LARGE".to_owned()));
        assert_eq!(answer.header("ursula-max-request-bytes"), Some("1048576"));
    }
    assert_eq!(
        push(&mut stream, &[TEXT], &vec![0; 1 << 20]).map(|answer| answer.status),
        Ok(204),
        "a body of exactly the limit should be accepted"
    );
}

#[test]
fn chunked_body_is_limited_as_it_arrives() {
    let options = HttpOptions { request_bytes_max: 100_000, ..HttpOptions::default() };
    let server = Server::with(TestNode::new(), options);
    server.request("PUT", PATH, &[TEXT], b"");
    let chunk = [format!("{:x}\r\n", 10_000).as_bytes(), &[b'y'; 10_000][..], b"\r\n"].concat();
    let mut stream = server.connect();
    for (chunks, status) in [(10, 204), (11, 413), (10, 204)] {
        let head = request("POST", PATH, &[TEXT, ("transfer-encoding", "chunked")], b"");
        stream.write_all(&[&head[..], &chunk.repeat(chunks), b"0\r\n\r\n"].concat()).expect("all is taken");
        let answer = RawResponse::try_read(&mut stream, "POST").expect("an answer, not a reset");
        assert_eq!(answer.status, status, "{chunks} chunks: {answer:?}");
    }
    assert_eq!(server.request("HEAD", PATH, &[], b"").next(), 200_000);
}

#[test]
fn truncated_body_has_no_effect() {
    let node = Hooked::new();
    let server = Server::start(node.clone());
    server.request("PUT", PATH, &[TEXT], b"");
    node.seen();
    let mut stream = server.connect();
    stream.write_all(&request("POST", PATH, &[TEXT, ("content-length", "10")], b"half")).expect("it is taken");
    stream.shutdown(Shutdown::Write).expect("our side ends");
    let answer = RawResponse::try_read(&mut stream, "POST");
    assert!(answer.is_err() || answer.is_ok_and(|answer| answer.code() == "BODY_UNREADABLE"));
    assert!(!node.seen().contains(&Stage::Write));

    let mut stream = server.connect();
    let head = request("POST", PATH, &[TEXT, ("transfer-encoding", "chunked")], b"");
    stream.write_all(&[&head[..], b"zz\r\nnot a chunk\r\n"].concat()).expect("it is taken");
    let answer = RawResponse::read(&mut stream, "POST");
    assert_eq!(answer.status_and_code(), (400, "BODY_UNREADABLE".to_owned()));
    assert!(!node.seen().contains(&Stage::Write));
}

#[test]
fn stalled_body_times_out() {
    let options = HttpOptions { body_idle_ms_max: 100, drain_idle_ms_max: 50, ..HttpOptions::default() };
    let node = Hooked::new();
    let server = Server::with(node.clone(), options);
    server.request("PUT", PATH, &[TEXT], b"");
    node.seen();
    let mut stream = server.connect();
    stream.write_all(&request("POST", PATH, &[TEXT, ("content-length", "10")], b"half")).expect("it is taken");
    let answer = RawResponse::read(&mut stream, "POST");
    assert_eq!(answer.status_and_code(), (408, "BODY_TOO_SLOW".to_owned()));
    assert_eq!(answer.header("connection"), Some("close"));
    assert_eq!(stream.read(&mut [0]).ok(), Some(0), "the connection ends");
    assert!(!node.seen().contains(&Stage::Write));
}

#[test]
fn draining_has_an_idle_timeout() {
    let options = HttpOptions { drain_idle_ms_max: 100, ..HttpOptions::default() };
    let node = Hooked::new();
    let server = Server::with(node.clone(), options);
    node.fail(Stage::Route, Unavailable::NoLeader { group: 0 });
    let mut stream = server.connect();
    stream.write_all(&request("POST", PATH, &[TEXT, ("content-length", "1000000")], b"little")).expect("it is taken");
    assert_eq!(RawResponse::read(&mut stream, "POST").status, 503, "at once, without the body");
    let start = Instant::now();
    assert_eq!(stream.read(&mut [0]).ok(), Some(0), "the connection ends");
    assert!(start.elapsed() < Duration::from_secs(3));
}

#[test]
fn expect_continue_gets_100_or_the_final_response() {
    let node = Hooked::new();
    let server = Server::start(node.clone());
    server.request("PUT", PATH, &[TEXT], b"");
    let head = request("POST", PATH, &[TEXT, ("expect", "100-continue"), ("content-length", "5")], b"");

    let mut stream = server.connect();
    stream.write_all(&head).expect("it is taken");
    assert_eq!(RawResponse::read(&mut stream, "POST").status, 100);
    stream.write_all(b"hello").expect("it is taken");
    assert_eq!(RawResponse::read(&mut stream, "POST").status, 204);

    node.fail(Stage::Route, Unavailable::NoLeader { group: 0 });
    let mut stream = server.connect();
    stream.write_all(&head).expect("it is taken");
    let rejection = RawResponse::read(&mut stream, "POST");
    assert_eq!(rejection.status, 503, "no 100 Continue for a body that will not be read");
    assert_eq!(
        rejection.header("connection"),
        Some("close"),
        "the connection should close, as the body may still arrive"
    );
}

#[test]
fn silent_connection_is_closed() {
    let options = HttpOptions { head_ms_max: 100, ..HttpOptions::default() };
    let server = Server::with(TestNode::new(), options);
    for opening in [&b""[..], b"P", b"PRI * HT", b"GET /healthz HTTP/1.1\r\nHost: local"] {
        let mut stream = server.connect();
        stream.write_all(opening).expect("it is taken");
        let mut rest = Vec::new();
        let start = Instant::now();
        stream.read_to_end(&mut rest).ok();
        assert!(start.elapsed() < Duration::from_secs(5), "{opening:?}");
    }
}

#[test]
fn connections_beyond_the_limit_are_closed() {
    let options = HttpOptions { connections_max: 1, ..HttpOptions::default() };
    let server = Server::with(TestNode::new(), options);
    let mut first = server.connect();
    first.write_all(&request("GET", "/healthz", &[], b"")).expect("it is taken");
    assert_eq!(RawResponse::read(&mut first, "GET").status, 200);
    let mut second = server.connect();
    assert_eq!(std::io::Read::read(&mut second, &mut [0]).expect("closed, not left waiting"), 0);
    first.write_all(&request("GET", "/healthz", &[], b"")).expect("it is taken");
    assert_eq!(RawResponse::read(&mut first, "GET").status, 200);
}

#[test]
fn stalled_reader_releases_its_memory() {
    let options = |write_idle_ms_max| HttpOptions { write_idle_ms_max, ..HttpOptions::default() };
    // Until its timeout, the reader holds the whole budget.
    let (server, stalled) = unread_response(options(60_000));
    let refused = server.request("GET", PATH, &[], b"");
    assert_eq!(refused.status_and_code(), (503, "LIVE_READ_BACKPRESSURE".to_owned()));
    drop(stalled);
    eventually(|| server.request("GET", PATH, &[], b"").body.len() == 8 << 20);

    let (server, _stalled) = unread_response(options(100));
    let start = Instant::now();
    while read_status(&server) != 200 {
        assert!(start.elapsed() < Duration::from_secs(10), "the memory was never released");
    }
}
