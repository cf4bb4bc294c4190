//! Tests JSON streams: appends are split into messages, and reads return whole messages as one array.

use crate::events::Events;
use crate::real::eventually;
use crate::test_node::TestNode;
use crate::wire::{RawResponse, Server};

const PATH: &str = "/v1/stream/a";
const JSON: (&str, &str) = ("content-type", "application/json");
const CLOSES: (&str, &str) = ("stream-closed", "true");

fn get(server: &Server, query: &str) -> RawResponse {
    server.request("GET", &format!("{PATH}?{query}"), &[], b"")
}

fn post(server: &Server, body: &str) -> RawResponse {
    server.request("POST", PATH, &[JSON], body.as_bytes())
}

#[test]
fn messages_are_read_as_one_array() {
    let server = Server::start(TestNode::new());
    assert_eq!(server.request("PUT", PATH, &[JSON], b" [ 1 , {\"a\" : [ ] } ] ").status, 201);
    for (body, next) in [("\"x y\"", 17), ("[[2,3], 4.50]", 28), ("{ }", 31)] {
        let answer = post(&server, body);
        assert_eq!((answer.status, answer.next()), (204, next), "{body}");
    }
    let all = get(&server, "offset=-1");
    assert_eq!((all.text().as_str(), all.next()), ("[1,{\"a\":[]},\"x y\",[2,3],4.50,{}]", 31));
    assert_eq!(all.header("content-type"), Some("application/json"));
    assert_eq!(all.header("content-length"), Some("32"));
    assert_eq!(get(&server, "offset=11").text(), "[\"x y\",[2,3],4.50,{}]");
}

#[test]
fn a_type_with_parameters_is_json_too() {
    let server = Server::start(TestNode::new());
    server.request("PUT", PATH, &[("content-type", "Application/JSON; charset=utf-8")], b"");
    assert_eq!(post(&server, "[1]").status, 204, "parameters are ignored without an incarnation ID or digest");
    let answer = get(&server, "offset=-1");
    assert_eq!(
        (answer.text().as_str(), answer.header("content-type")),
        ("[1]", Some("application/json; charset=utf-8"))
    );
}

#[test]
fn body_without_messages_is_rejected() {
    let server = Server::start(TestNode::new());
    assert_eq!(server.request("PUT", PATH, &[JSON], b"{").status_and_code(), (400, "INVALID_JSON".to_owned()));
    assert_eq!(server.request("HEAD", PATH, &[], b"").status, 404);
    assert_eq!(server.request("PUT", PATH, &[JSON], b"[]").status, 201, "an empty stream");
    for (body, code) in [("[]", "EMPTY_APPEND"), ("", "EMPTY_APPEND"), (" ", "INVALID_JSON"), ("[1,]", "INVALID_JSON")]
    {
        for closes in [false, true] {
            let headers = if closes { &[JSON, CLOSES][..] } else { &[JSON] };
            if body.is_empty() && closes {
                continue;
            }
            assert_eq!(
                server.request("POST", PATH, headers, body.as_bytes()).status_and_code(),
                (400, code.to_owned()),
                "{body:?}"
            );
        }
    }
    let head = server.request("HEAD", PATH, &[], b"");
    assert_eq!((head.next(), head.header("stream-closed")), (0, None));
    let reported = post(&server, "[1, nul]").text();
    assert!(reported.contains("at byte 4"), "{reported}");
}

/// A body error is reported only for a write that would otherwise apply.
#[test]
fn json_is_checked_after_content_type_and_closure() {
    let server = Server::start(TestNode::new());
    server.request("PUT", PATH, &[("content-type", "text/plain")], b"");
    assert_eq!(post(&server, "[").status_and_code(), (409, "CONTENT_TYPE_MISMATCH".to_owned()));
    server.request("DELETE", PATH, &[], b"");
    server.request("PUT", PATH, &[JSON], b"");
    assert_eq!(
        server.request("POST", PATH, &[("content-type", "text/plain")], b"[").status_and_code(),
        (409, "CONTENT_TYPE_MISMATCH".to_owned())
    );
    server.request("POST", PATH, &[CLOSES], b"");
    for headers in [&[JSON][..], &[JSON, CLOSES]] {
        assert_eq!(server.request("POST", PATH, headers, b"[").status_and_code(), (409, "STREAM_CLOSED".to_owned()));
        assert_eq!(server.request("POST", PATH, headers, b"[]").status_and_code(), (409, "STREAM_CLOSED".to_owned()));
    }
    assert_eq!(server.request("POST", PATH, &[CLOSES], b"").status, 204);
}

/// A retry is recognised by the digest of the body as sent, not as stored.
#[test]
fn retry_is_recognised_by_the_bytes_sent() {
    let server = Server::start(TestNode::new());
    let incarnation =
        server.request("PUT", PATH, &[JSON], b"").header("stream-incarnation").map(str::to_owned).expect("an ID");
    let write = |seq: &str, body: &str| {
        let digest = crate::wire::digest(body.as_bytes());
        let key = [("producer-id", "w"), ("producer-epoch", "1"), ("producer-seq", seq)];
        let rest = [("producer-digest", digest.as_str()), ("stream-incarnation", incarnation.as_str()), JSON];
        server.request("POST", PATH, &[&key[..], &rest].concat(), body.as_bytes())
    };
    let written = write("0", "[ 1, 2 ]");
    assert_eq!((written.status, written.next()), (200, 4));
    let repeat = write("0", "[ 1, 2 ]");
    assert_eq!((repeat.status, repeat.next()), (204, 4));
    assert_eq!(write("0", "[1,2]").status_and_code(), (403, "PRODUCER_KEY_CONFLICT".to_owned()));
    assert_eq!(write("1", "[").status_and_code(), (400, "INVALID_JSON".to_owned()));
    assert_eq!(write("1", "3").next(), 6, "a rejection appends no record");
}

#[test]
fn read_at_the_tail_returns_an_empty_array_or_204() {
    let server = Server::start(TestNode::new());
    server.request("PUT", PATH, &[JSON], b"[1]");
    for query in ["offset=now", "offset=2"] {
        let answer = get(&server, query);
        assert_eq!((answer.status, answer.text().as_str(), answer.next()), (200, "[]", 2), "{query}");
        assert_eq!(answer.header("cache-control"), Some("no-store"), "{query}");
    }
    let nothing = get(&server, "offset=2&live=long-poll&timeout_ms=1");
    assert_eq!((nothing.status, nothing.body.len()), (204, 0));
}

#[test]
fn read_must_start_at_a_message_boundary() {
    let server = Server::start(TestNode::new());
    server.request("PUT", PATH, &[JSON], b"[11,{\"a\":2},\"\\n\"]");
    let stored = "11\n{\"a\":2}\n\"\\n\"\n";
    for offset in 0..=stored.len() {
        for live in ["", "&live=long-poll&timeout_ms=1", "&live=sse"] {
            let boundary = offset == 0 || stored.as_bytes()[offset - 1] == b'\n';
            let query = format!("offset={offset}{live}");
            if !boundary {
                assert_eq!(get(&server, &query).status_and_code(), (400, "NOT_JSON_BOUNDARY".to_owned()), "{query}");
            } else if !live.contains("sse") {
                assert!(matches!(get(&server, &query).status, 200 | 204), "{query}");
            }
        }
    }
}

#[test]
fn response_ends_at_a_message_boundary() {
    let server = Server::start(TestNode::new());
    let long = format!("\"{}\"", "x".repeat(20));
    server.request("PUT", PATH, &[JSON], format!("[1,22,{long},4]").as_bytes());
    for (offset, bytes_max, text, next) in [
        (0, 1, "[1]".to_owned(), 2),
        (0, 4, "[1]".to_owned(), 2),
        (0, 5, "[1,22]".to_owned(), 5),
        (2, 1, "[22]".to_owned(), 5),
        (5, 1, format!("[{long}]"), 28),
        (5, 24, format!("[{long}]"), 28),
        (5, 25, format!("[{long},4]"), 30),
    ] {
        let answer = get(&server, &format!("offset={offset}&max_bytes={bytes_max}"));
        assert_eq!((answer.text(), answer.next()), (text, next), "{offset} {bytes_max}");
        assert_eq!(answer.header("stream-up-to-date").is_some(), next == 30, "{offset} {bytes_max}");
    }
}

/// An SSE data event that holds no message can stall a client.
#[test]
fn events_hold_complete_arrays_and_never_an_empty_one() {
    let server = Server::start(TestNode::new());
    server.request("PUT", PATH, &[JSON], b"[]");
    let mut events = Events::open(&server, &format!("{PATH}?live=sse&offset=-1"), &[]);
    assert_eq!(events.head.header("stream-sse-data-encoding"), None);
    assert_eq!(events.next().expect("an event").control_fields(), (0, true, false));
    post(&server, "[1, {\"a\": \"line\\r\\nline\"}]");
    let (data, control) = events.pair();
    assert_eq!((data.as_str(), control.control_fields()), ("[1,{\"a\":\"line\\r\\nline\"}]", (23, true, false)));
    assert_eq!(post(&server, "[]").status, 400);
    server.request("POST", PATH, &[JSON, CLOSES], b"null");
    let (data, control) = events.pair();
    assert_eq!((data.as_str(), control.control_fields()), ("[null]", (28, true, true)));
    assert_eq!(events.next(), None);
}

#[test]
fn a_long_poll_of_json_gives_an_array() {
    let node = TestNode::new();
    let server = Server::start(node.clone());
    server.request("PUT", PATH, &[JSON], b"");
    let answer = std::thread::scope(|scope| {
        let waiting = scope.spawn(|| get(&server, "offset=now&live=long-poll&timeout_ms=9000"));
        eventually(|| node.waiting() == 1);
        post(&server, "{\"a\" : 1}");
        waiting.join().expect("a reader")
    });
    assert_eq!((answer.status, answer.text().as_str(), answer.next()), (200, "[{\"a\":1}]", 8));
    assert!(answer.header("stream-cursor").is_some());
}

#[test]
fn large_body_is_split_and_read_in_several_responses() {
    let server = Server::start(TestNode::large());
    server.request("PUT", PATH, &[JSON], b"");
    let message = format!("{{\"text\":\"{}\"}}", "y".repeat(1_000_000));
    let body = format!("[{}]", [message.as_str(); 12].join(" ,\n "));
    assert_eq!(post(&server, &body).status, 204);
    let (mut count, mut offset) = (0, 0);
    while count < 12 {
        let answer = get(&server, &format!("offset={offset}"));
        let messages: Vec<serde_json::Value> = serde_json::from_slice(&answer.body).expect("a whole array");
        assert!(!messages.is_empty() && answer.body.len() <= 8 << 20);
        assert!(messages.iter().all(|message| message["text"].as_str().is_some_and(|text| text.len() == 1_000_000)));
        count += messages.len();
        offset = answer.next();
    }
}

/// A snapshot or retention offset inside a message would leave half a message readable.
#[test]
fn snapshots_and_retention_need_a_message_boundary() {
    let server = Server::start(TestNode::new());
    server.request("PUT", PATH, &[JSON], b"[11,22,33]");
    let put = |part: &str, offset: u64| {
        server.request("PUT", &format!("{PATH}/{part}/{offset}"), &[JSON], b"the state").status_and_code()
    };
    for (part, done) in [("snapshot", 204), ("retention", 204)] {
        for inside in [1, 2, 4, 5, 8] {
            assert_eq!(put(part, inside), (400, "NOT_JSON_BOUNDARY".to_owned()), "{part} {inside}");
        }
        assert_eq!(put(part, 6).0, done, "{part}");
    }
    assert_eq!(get(&server, "offset=-1").status, 410);
    assert_eq!(get(&server, "offset=6").text(), "[33]");
}
