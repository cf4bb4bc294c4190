//! HTTP/2 keeps HTTP/1.1's guarantees: rejections reach the client, and heads are limited.

use crate::floods::{HEADERS, RST_STREAM, SETTINGS, frame, http2, kinds, kinds_until, literal};
use crate::test_node::TestNode;
use crate::wire::Server;
use axum::body::Body;
use axum::http::Request;
use highwater_http::HttpOptions;
use http_body_util::BodyExt;
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::io::Write;
use std::net::TcpStream;
use std::process::{Command, Stdio};

const PATH: &str = "/v1/stream/a";
const DATA: u8 = 0;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// The head of an append that is rejected before its body is read.
fn rejected_head() -> Vec<u8> {
    let fields = [
        (":method", "POST"),
        (":scheme", "http"),
        (":authority", "localhost"),
        (":path", PATH),
        ("content-type", "text/plain"),
        ("producer-id", "x"),
    ];
    fields.into_iter().flat_map(|(name, value)| literal(name, value)).collect()
}

/// Starts a rejected request, and returns the connection once the response has arrived.
fn start_rejected_request(server: &Server) -> (TcpStream, Vec<u8>) {
    let mut stream = http2(server);
    kinds_until(&mut stream, &[SETTINGS]);
    stream.write_all(&frame(SETTINGS, 1, 0, &[])).expect("it is taken");
    stream.write_all(&frame(HEADERS, END_HEADERS, 1, &rejected_head())).expect("it is taken");
    let received = kinds_until(&mut stream, &[DATA]);
    assert!(received.contains(&HEADERS) && received.contains(&DATA), "the error response: {received:?}");
    (stream, received)
}

/// Regression: resetting the stream during the upload hid the rejection. curl reported "stream error", and other
/// clients hung.
#[test]
fn http2_rejection_is_not_reset_during_the_upload() {
    let server = Server::start(TestNode::new());
    let (mut stream, received) = start_rejected_request(&server);
    assert!(!received.contains(&RST_STREAM), "{received:?}");
    for _ in 0..3 {
        stream.write_all(&frame(DATA, 0, 1, &[b'x'; 16_000])).expect("it is taken");
    }
    let received = kinds(&mut stream);
    assert!(!received.contains(&RST_STREAM), "more of the body: {received:?}");
    stream.write_all(&frame(DATA, END_STREAM, 1, b"end")).expect("it is taken");
    let received = kinds(&mut stream);
    assert!(!received.contains(&RST_STREAM), "all of the body: {received:?}");
}

#[test]
fn http2_drain_has_time_and_size_limits() {
    let idle = HttpOptions { drain_idle_ms_max: 50, ..HttpOptions::default() };
    let server = Server::with(TestNode::new(), idle);
    let (mut stream, received) = start_rejected_request(&server);
    let ended = received.contains(&RST_STREAM) || kinds_until(&mut stream, &[RST_STREAM]).contains(&RST_STREAM);
    assert!(ended, "nothing comes");
    // Only the size limit can end this drain in time.
    let small = HttpOptions { request_bytes_max: 10_000, drain_idle_ms_max: 60_000, ..HttpOptions::default() };
    let server = Server::with(TestNode::new(), small);
    let (mut stream, mut received) = start_rejected_request(&server);
    received.extend(kinds(&mut stream));
    assert!(!received.contains(&RST_STREAM), "{received:?}");
    stream
        .write_all(&[frame(DATA, 0, 1, &[b'x'; 16_000]), frame(DATA, 0, 1, &[b'x'; 16_000])].concat())
        .expect("taken");
    assert!(
        kinds_until(&mut stream, &[RST_STREAM]).contains(&RST_STREAM),
        "the stream should be reset after the drain limit"
    );
}

/// curl abandons a stream that is reset, whatever it received before.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs curl; `cargo xtask test` runs it")]
fn curl_sees_every_http2_rejection() {
    let version = Command::new("curl").arg("--version").output().expect("curl is installed");
    assert!(String::from_utf8_lossy(&version.stdout).contains("HTTP2"), "this test needs a curl with HTTP/2");
    let server = Server::with(TestNode::large(), HttpOptions { request_bytes_max: 4 << 20, ..HttpOptions::default() });
    let ask = |header: &str, body: &[u8]| {
        let mut curl = Command::new("curl")
            .args(["-sS", "-m", "20", "--http2-prior-knowledge", "-w", " %{http_code}", "--data-binary", "@-"])
            .args(["-H", "Content-Type: text/plain", "-H", header])
            .arg(format!("http://{}{PATH}", server.address))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("curl starts");
        // curl may exit before reading all input. Its output decides.
        curl.stdin.take().expect("a pipe").write_all(body).ok();
        let received = curl.wait_with_output().expect("curl ends");
        String::from_utf8_lossy(&[received.stdout, received.stderr].concat()).into_owned()
    };
    let over = vec![b'x'; 5 << 20];
    for round in 0..10 {
        let received = ask("Producer-Id: x", b"x");
        assert!(received.contains("INVALID_PRODUCER") && received.ends_with(" 400"), "round {round}: {received}");
        let received = ask("X-Nothing: x", &over);
        assert!(received.contains("REQUEST_TOO_LARGE") && received.ends_with(" 413"), "round {round}: {received}");
    }
}

/// Regression: the head limits applied only to HTTP/1.1.
#[test]
fn http2_header_flood_gets_an_error_body() {
    let server = Server::start(TestNode::new());
    server.runtime.block_on(async {
        let stream = tokio::net::TcpStream::connect(server.address).await.expect("the server listens");
        let (mut sender, connection) = hyper::client::conn::http2::Builder::new(TokioExecutor::new())
            .handshake(TokioIo::new(stream))
            .await
            .expect("a handshake");
        tokio::spawn(connection);
        for (count, bytes, status) in
            [(90, 10, 200), (101, 10, 431), (1_500, 1, 431), (1, 60_000, 200), (1, 70_000, 431), (4, 20_000, 431)]
        {
            let mut request = Request::builder().uri(format!("http://localhost:{}/healthz", server.address.port()));
            for n in 0..count {
                request = request.header(format!("x-{n}"), "y".repeat(bytes));
            }
            let answer = sender.send_request(request.body(Body::empty()).expect("a request")).await.expect("an answer");
            assert_eq!(answer.status().as_u16(), status, "{count} headers of {bytes} bytes");
            let body = answer.into_body().collect().await.expect("a body").to_bytes();
            let reported = String::from_utf8_lossy(&body).contains("REQUEST_HEADERS_TOO_LARGE");
            assert_eq!(reported, status == 431, "{count} headers of {bytes} bytes: {body:?}");
        }
    });
}
