//! Reads as server-sent events.

use crate::events::Events;
use crate::hooked::{Hooked, Stage};
use crate::test_node::TestNode;
use crate::wire::Server;
use highwater_node::Unavailable;
use std::time::{Duration, Instant};

const PATH: &str = "/v1/stream/a";
const TEXT: (&str, &str) = ("content-type", "text/plain");
const CLOSES: (&str, &str) = ("stream-closed", "true");

fn open(server: &Server, query: &str) -> Events {
    Events::open(server, &format!("{PATH}?live=sse&{query}"), &[])
}

/// Waits until the given number of readers wait at the tail.
fn until(node: &TestNode, count: usize) {
    let start = Instant::now();
    while node.waiting() != count {
        assert!(start.elapsed() < Duration::from_secs(5), "{} readers wait", node.waiting());
        std::thread::sleep(Duration::from_millis(2));
    }
}

#[test]
fn sse_response_has_the_right_headers() {
    let server = Server::start(TestNode::new());
    let incarnation = server.request("PUT", PATH, &[TEXT], b"abc").header("stream-incarnation").map(str::to_owned);
    let head = open(&server, "offset=0").head;
    assert_eq!(head.header("content-type"), Some("text/event-stream"));
    assert!(head.header("cache-control").is_some_and(|value| value.contains("no-cache")));
    assert_eq!(head.header("content-length"), None);
    assert_eq!(head.header("transfer-encoding"), Some("chunked"));
    assert_eq!(head.header("x-content-type-options"), Some("nosniff"));
    assert_eq!(head.header("access-control-allow-origin"), Some("*"));
    assert_eq!(head.header("stream-incarnation"), incarnation.as_deref());
    assert_eq!(head.header("stream-sse-data-encoding"), None);
    assert_eq!(head.header("etag"), None);
}

#[test]
fn rejection_comes_before_any_event() {
    let node = Hooked::new();
    let server = Server::start(node.clone());
    let ask = |query: &str| server.request("GET", &format!("{PATH}?live=sse{query}"), &[], b"");
    assert_eq!(ask("&offset=0").status_and_code(), (404, "STREAM_NOT_FOUND".to_owned()));
    server.request("PUT", PATH, &[TEXT], b"abc");
    assert_eq!(ask("").status_and_code(), (400, "INVALID_QUERY".to_owned()));
    assert_eq!(ask("&offset=x").status_and_code(), (400, "INVALID_OFFSET".to_owned()));
    assert_eq!(ask("&offset=9").status_and_code(), (416, "OFFSET_OUT_OF_RANGE".to_owned()));
    node.fail(Stage::Read, Unavailable::LiveReadsExhausted);
    assert_eq!(ask("&offset=0").status_and_code(), (429, "LIVE_READS_EXHAUSTED".to_owned()));
}

#[test]
fn existing_and_new_data_are_delivered() {
    let node = TestNode::new();
    let server = Server::start(node.clone());
    server.request("PUT", PATH, &[TEXT], b"line1");
    let mut events = open(&server, "offset=-1");
    let (data, control) = events.pair();
    assert_eq!((data.as_str(), control.control_fields()), ("line1", (5, true, false)));
    let cursor = |control: &crate::events::Event| control.control()["streamCursor"].as_str().map(str::to_owned);
    assert!(cursor(&control).is_some_and(|cursor| cursor.bytes().all(|byte| byte.is_ascii_digit())));
    for (body, next) in [("two\n", 9), (" three", 15)] {
        until(&node, 1);
        server.request("POST", PATH, &[TEXT], body.as_bytes());
        let (data, control) = events.pair();
        assert_eq!((data.as_str(), control.control_fields()), (body, (next, true, false)));
    }
    until(&node, 1);
    server.request("POST", PATH, &[CLOSES], b"");
    let last = events.rest();
    assert_eq!(last.iter().map(crate::events::Event::control_fields).collect::<Vec<_>>(), [(15, true, true)]);
    assert_eq!(cursor(&last[0]), None, "no reconnect follows");
}

#[test]
fn empty_stream_sends_one_control_event() {
    let node = TestNode::new();
    let server = Server::start(node.clone());
    server.request("PUT", PATH, &[TEXT], b"");
    for query in ["offset=-1", "offset=0", "offset=now"] {
        let mut events = open(&server, query);
        assert_eq!(events.next().expect("an event").control_fields(), (0, true, false), "{query}");
        until(&node, 1);
        drop(events);
        until(&node, 0);
    }
    server.request("POST", PATH, &[TEXT], b"abc");
    assert_eq!(open(&server, "offset=now").next().expect("an event").control_fields(), (3, true, false));
    server.request("POST", PATH, &[CLOSES], b"");
    for query in ["offset=now", "offset=3"] {
        let controls: Vec<_> = open(&server, query).rest().iter().map(crate::events::Event::control_fields).collect();
        assert_eq!(controls, [(3, true, true)], "{query}");
    }
}

#[test]
fn connection_is_reusable_after_sse() {
    let server = Server::start(TestNode::new());
    server.request("PUT", PATH, &[TEXT, CLOSES], b"abc");
    let mut events = open(&server, "offset=0");
    assert_eq!(events.rest().len(), 2);
    std::io::Write::write_all(&mut events.stream, &crate::wire::request("HEAD", PATH, &[], b"")).expect("taken");
    assert_eq!(crate::wire::RawResponse::read(&mut events.stream, "HEAD").status, 200);
}

/// On another server, data that arrived with the close was lost for readers.
#[test]
fn last_data_always_precedes_the_close() {
    let server = Server::start(TestNode::new());
    for delay_ms in [0, 0, 1, 2, 3, 5, 8, 13, 21, 34, 55, 89] {
        server.request("PUT", PATH, &[TEXT], b"first");
        let mut events = open(&server, "offset=-1");
        std::thread::sleep(Duration::from_millis(delay_ms));
        server.request("POST", PATH, &[TEXT, CLOSES], b"last");
        let all = events.rest();
        let data: String = all.iter().filter(|event| event.kind == "data").map(|event| event.data.as_str()).collect();
        assert_eq!(data, "firstlast", "after {delay_ms} ms");
        assert_eq!(all.last().map(crate::events::Event::control_fields), Some((9, true, true)));
        let ends = all.iter().filter(|event| event.kind == "control" && event.control_fields().2).count();
        assert_eq!(ends, 1);
        server.request("DELETE", PATH, &[], b"");
    }
}

#[test]
fn binary_data_is_base64_and_control_events_are_not() {
    let server = Server::start(TestNode::new());
    for kind in ["application/octet-stream", "image/png", "application/x-protobuf"] {
        server.request("PUT", PATH, &[("content-type", kind), CLOSES], &[0, 1, 0xff, 0xfe]);
        let mut events = open(&server, "offset=0");
        assert_eq!(events.head.header("stream-sse-data-encoding"), Some("base64"), "{kind}");
        let (data, control) = events.pair();
        assert_eq!((data.as_str(), control.control_fields()), ("AAH//g==", (4, true, true)));
        server.request("DELETE", PATH, &[], b"");
    }
}

/// Lines of a payload must never become fields or events of their own.
#[test]
fn a_payload_that_looks_like_events_stays_a_payload() {
    let server = Server::start(TestNode::new());
    let payload = "a\r\n\r\nevent: control\r\ndata: {\"injected\":true}\r\rid: 7\n\nretry: 1\n:";
    server.request("PUT", PATH, &[TEXT, CLOSES], payload.as_bytes());
    let events = open(&server, "offset=0").rest();
    assert_eq!(events.len(), 2, "{events:?}");
    assert_eq!(events[0].data, payload.replace("\r\n", "\n").replace('\r', "\n"));
}

#[test]
fn long_stream_is_sent_in_chunks_with_offsets() {
    let server = Server::start(TestNode::large());
    let body: Vec<u8> = (0..3_000_000u32).map(|at| b'a' + (at % 23) as u8).collect();
    server.request("PUT", PATH, &[TEXT, CLOSES], &body);
    let mut events = open(&server, "offset=7");
    let (mut read, mut next) = (String::new(), 0);
    while next < 3_000_000 {
        let (data, control) = events.pair();
        read.push_str(&data);
        let (offset, up_to_date, closed) = control.control_fields();
        assert_eq!(offset as usize, 7 + read.len());
        assert_eq!(
            (up_to_date, closed),
            (offset == 3_000_000, offset == 3_000_000),
            "only the last control event should be up to date and closed"
        );
        next = offset;
    }
    assert_eq!(read.as_bytes(), &body[7..]);
    assert_eq!(events.next(), None);
}

/// Regression: a chunk that ended inside a character produced two broken ones. A client that reconnects in between must
/// not lose it either.
#[test]
fn split_character_is_sent_once_complete() {
    let node = TestNode::new();
    let server = Server::start(node.clone());
    server.request("PUT", PATH, &[TEXT], b"");
    let mut events = open(&server, "offset=0");
    assert_eq!(events.next().expect("an event").control_fields(), (0, true, false));
    let euro = "\u{20ac}".as_bytes();
    server.request("POST", PATH, &[TEXT], &[b"a", &euro[..1]].concat());
    let (data, control) = events.pair();
    assert_eq!(
        (data.as_str(), control.control_fields()),
        ("a", (1, true, false)),
        "the offset is in front of the character"
    );
    until(&node, 1);
    server.request("POST", PATH, &[TEXT], &euro[1..2]);
    until(&node, 1);
    server.request("POST", PATH, &[TEXT], &[&euro[2..], b"b"].concat());
    let (data, control) = events.pair();
    assert_eq!((data.as_str(), control.control_fields()), ("\u{20ac}b", (5, true, false)));
    let (data, _) = open(&server, "offset=1").pair();
    assert_eq!(data, "\u{20ac}b", "resumed");
}

#[test]
fn echoed_sse_cursor_gets_a_greater_one() {
    let server = Server::start(TestNode::new());
    server.request("PUT", PATH, &[TEXT], b"abc");
    let cursor = |query: &str| -> u64 {
        let control = open(&server, query).pair().1.control();
        control["streamCursor"].as_str().and_then(|text| text.parse().ok()).expect("a cursor")
    };
    let first = cursor("offset=0");
    assert!(cursor(&format!("offset=0&cursor={first}")) > first);
    assert!(cursor(&format!("offset=0&cursor={}", first + 9)) > first + 9);
}

#[test]
fn deleted_or_recreated_stream_ends_its_events() {
    let node = TestNode::new();
    let server = Server::start(node.clone());
    for again in [false, true] {
        server.request("PUT", PATH, &[TEXT], b"abc");
        let mut events = open(&server, "offset=0");
        events.pair();
        until(&node, 1);
        server.request("DELETE", PATH, &[], b"");
        if again {
            server.request("PUT", PATH, &[TEXT], b"other bytes");
        }
        assert_eq!(events.rest(), [], "no event of another stream");
        until(&node, 0);
    }
}

/// A stalled reader does not slow writers, and holds only one chunk.
#[test]
fn slow_reader_blocks_no_one_and_loses_nothing() {
    let node = TestNode::large();
    let server = Server::start(node.clone());
    server.request("PUT", PATH, &[TEXT], b"");
    let mut slow = open(&server, "offset=0");
    let mut quick = open(&server, "offset=0");
    quick.next();
    let chunk = vec![b'x'; 512 << 10];
    for count in 1..=40u64 {
        assert_eq!(server.request("POST", PATH, &[TEXT], &chunk).next(), count * (512 << 10));
        let mut next = 0;
        while next < count * (512 << 10) {
            next = quick.pair().1.control_fields().0;
        }
    }
    // Only the quick reader waits for more. The slow one still has data to take.
    until(&node, 1);
    server.request("POST", PATH, &[CLOSES], b"");
    let bytes: usize = slow.rest().iter().filter(|event| event.kind == "data").map(|event| event.data.len()).sum();
    assert_eq!(bytes, 20 << 20);
}

/// Without a shared read, each event would cost a read, an encoding and a node iteration per reader.
#[test]
fn readers_at_the_tail_share_one_read() {
    let node = Hooked::new();
    let server = Server::start(node.clone());
    server.request("PUT", PATH, &[TEXT], b"");
    let mut readers: Vec<Events> = (0..20).map(|_| open(&server, "offset=0")).collect();
    for reader in &mut readers {
        assert_eq!(reader.next().expect("an event").control_fields(), (0, true, false));
    }
    until(&node, 1);
    node.seen();
    for count in 1..=5u64 {
        server.request("POST", PATH, &[TEXT], b"news\r\n");
        for reader in &mut readers {
            let (data, control) = reader.pair();
            assert_eq!((data.as_str(), control.control_fields()), ("news\n", (count * 6, true, false)));
        }
        until(&node, 1);
    }
    let reads = node.seen().iter().filter(|stage| **stage == Stage::Read).count();
    assert!(reads <= 10, "{reads} reads for five events; expected at most two each");
    drop(readers.split_off(1));
    server.request("POST", PATH, &[TEXT, CLOSES], b"last");
    let last: Vec<_> = readers[0].rest().iter().map(|event| event.data.clone()).collect();
    assert_eq!((last.len(), last[0].as_str()), (2, "last"));
    until(&node, 0);
}

#[test]
fn fanout_ends_with_its_last_reader_and_restarts() {
    let node = TestNode::new();
    let server = Server::start(node.clone());
    server.request("PUT", PATH, &[TEXT], b"abc");
    for round in 0..3u64 {
        let mut readers: Vec<Events> = (0..3).map(|_| open(&server, "offset=now")).collect();
        for reader in &mut readers {
            reader.next().expect("an event");
        }
        until(&node, 1);
        server.request("POST", PATH, &[TEXT], b"x");
        for mut reader in readers.drain(..) {
            assert_eq!(reader.pair().1.control_fields(), (4 + round, true, false));
        }
        until(&node, 0);
    }
}

#[test]
fn reader_with_future_cursor_shares_data_and_keeps_it() {
    let node = TestNode::new();
    let server = Server::start(node.clone());
    server.request("PUT", PATH, &[TEXT], b"");
    let cursor = |event: &crate::events::Event| -> u64 {
        event.control()["streamCursor"].as_str().and_then(|text| text.parse().ok()).expect("a cursor")
    };
    let mut present = open(&server, "offset=0");
    let now = cursor(&present.next().expect("an event"));
    let mut future = open(&server, &format!("offset=0&cursor={}", now + 1_000));
    assert!(cursor(&future.next().expect("an event")) > now + 1_000);
    until(&node, 1);
    server.request("POST", PATH, &[TEXT], b"abc");
    let (data, control) = present.pair();
    assert_eq!(
        (data.as_str(), control.control_fields(), cursor(&control) < now + 1_000),
        ("abc", (3, true, false), true)
    );
    let (data, control) = future.pair();
    assert_eq!(
        (data.as_str(), control.control_fields(), cursor(&control) > now + 1_000),
        ("abc", (3, true, false), true)
    );
}

#[test]
fn readers_with_different_encoder_states_get_their_own_events() {
    let node = TestNode::new();
    let server = Server::start(node.clone());
    server.request("PUT", PATH, &[TEXT], b"line\r");
    // One reader has seen the carriage return, and the other starts after it.
    let mut saw = open(&server, "offset=0");
    assert_eq!(saw.pair().0, "line\n");
    let mut begins = open(&server, "offset=5");
    begins.next().expect("an event");
    until(&node, 2);
    server.request("POST", PATH, &[TEXT], b"\nmore");
    assert_eq!(saw.pair().0, "more", "the line feed belongs to the line that it ended");
    assert_eq!(begins.pair().0, "\nmore");
    // From here on, both get the same events.
    until(&node, 1);
    server.request("POST", PATH, &[TEXT], b"!");
    assert_eq!((saw.pair().0, begins.pair().0), ("!".to_owned(), "!".to_owned()));
}

#[test]
fn reader_with_small_chunks_does_not_affect_others() {
    let node = TestNode::new();
    let server = Server::start(node.clone());
    server.request("PUT", PATH, &[TEXT], b"");
    let mut large = open(&server, "offset=0");
    let mut small = open(&server, "offset=0&max_bytes=2");
    large.next().expect("an event");
    small.next().expect("an event");
    until(&node, 2);
    server.request("POST", PATH, &[TEXT], b"abcde");
    assert_eq!(large.pair().0, "abcde");
    assert_eq!([small.pair(), small.pair(), small.pair()].map(|(data, _)| data), ["ab", "cd", "e"]);
}

#[test]
fn failed_read_ends_all_responses_and_allows_reconnects() {
    let node = Hooked::new();
    let server = Server::start(node.clone());
    server.request("PUT", PATH, &[TEXT], b"");
    let mut readers: Vec<Events> = (0..3).map(|_| open(&server, "offset=0")).collect();
    readers.iter_mut().for_each(|reader| drop(reader.next()));
    until(&node, 1);
    node.fail(Stage::Read, Unavailable::NoLeader { group: 0 });
    server.request("POST", PATH, &[TEXT], b"abc");
    for reader in &mut readers {
        assert_eq!(reader.rest(), []);
    }
    node.heal();
    let mut again = open(&server, "offset=0");
    assert_eq!(again.pair().0, "abc");
    until(&node, 1);
    server.request("POST", PATH, &[TEXT], b"d");
    assert_eq!(again.pair().0, "d");
}

#[test]
fn sse_clients_are_limited() {
    let options = highwater_http::HttpOptions { event_readers_max: 2, ..Default::default() };
    let server = Server::with(TestNode::new(), options);
    server.request("PUT", PATH, &[TEXT], b"abc");
    let mut readers = [open(&server, "offset=0"), open(&server, "offset=0")];
    readers.iter_mut().for_each(|reader| drop(reader.pair()));
    let refused = server.request("GET", &format!("{PATH}?live=sse&offset=0"), &[], b"");
    assert_eq!(refused.status_and_code(), (429, "LIVE_READS_EXHAUSTED".to_owned()));
    let metrics = server.request("GET", "/metrics", &[], b"").text();
    assert!(metrics.contains("highwater_event_readers 2"), "{metrics}");
    drop(readers);
    let start = Instant::now();
    while server.request("GET", "/metrics", &[], b"").text().contains("highwater_event_readers 2") {
        assert!(start.elapsed() < Duration::from_secs(5));
    }
    assert_eq!(open(&server, "offset=0").pair().0, "abc");
}
