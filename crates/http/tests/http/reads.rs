//! HEAD, catch-up reads, long-polls, and what caches may keep of them.

use crate::hooked::{Hooked, Stage};
use crate::real::eventually;
use crate::test_node::TestNode;
use crate::wire::{Server, request};
use highwater_node::Unavailable;
use std::io::Write;
use std::time::{Duration, Instant};
use ursula_headers::head::{ServerIdentity, StreamHead};

const PATH: &str = "/v1/stream/a";
const TEXT: (&str, &str) = ("content-type", "text/plain");
const CACHEABLE: &str = "public, no-cache";

fn get(server: &Server, query: &str, headers: &[(&str, &str)]) -> crate::wire::RawResponse {
    server.request("GET", &format!("{PATH}?{query}"), headers, b"")
}

#[test]
fn every_head_identifies_the_server() {
    let node = Hooked::new();
    let server = Server::start(node.clone());
    server.request("PUT", PATH, &[TEXT], b"abc");
    for (path, headers, status) in [
        (PATH, &[][..], 200),
        ("/v1/stream/none", &[], 404),
        ("/v1/stream/a//b", &[], 400),
        ("/v1/stream", &[], 400),
        (PATH, &[("stream-incarnation", "x")], 400),
        (PATH, &[("stream-incarnation", "7")], 412),
        ("/v1/stream/a/snapshot", &[], 405),
        ("/v1/stream/a/snapshot/3", &[], 404),
    ] {
        let answer = server.request("HEAD", path, headers, b"");
        assert_eq!(answer.status, status, "{path}");
        let identity = ServerIdentity::parse(answer.pairs()).expect(path).expect(path);
        assert_eq!((identity.protocol, identity.cluster_id.as_str()), (11, node.cluster_id()), "{path}");
        assert_eq!(answer.header("cache-control"), Some("no-store"), "{path}");
    }
    node.fail(Stage::Head, Unavailable::NoLeader { group: 0 });
    let down = server.request("HEAD", PATH, &[], b"");
    assert_eq!(down.status, 503);
    assert!(ServerIdentity::parse(down.pairs()).is_ok_and(|identity| identity.is_some()));
}

#[test]
fn head_matches_the_published_parser() {
    let server = Server::start(TestNode::new());
    let created = server.request("PUT", PATH, &[TEXT, ("stream-closed", "true")], b"abc");
    let answer = server.request("HEAD", PATH, &[], b"");
    let head = StreamHead::parse(answer.pairs()).expect("a head");
    assert_eq!((head.next_offset().get(), head.retained_offset().get(), head.closed()), (3, 0, true));
    assert_eq!(Some(head.incarnation().to_string().as_str()), created.header("stream-incarnation"));
    assert_eq!(head.max_request_bytes(), 33_554_432);
    assert_eq!(answer.header("content-type"), Some("text/plain"));
}

#[test]
fn read_reports_next_offset_and_up_to_date() {
    let server = Server::start(TestNode::new());
    server.request("PUT", PATH, &[TEXT], b"0123456789");
    for (query, body, next, up_to_date) in [
        ("", "0123456789", 10, true),
        ("offset=-1", "0123456789", 10, true),
        ("offset=4", "456789", 10, true),
        ("offset=00000000000000000004&max_bytes=3", "456", 7, false),
        ("offset=10", "", 10, true),
        ("offset=now", "", 10, true),
        ("offset=0&max_bytes=10&unknown=1", "0123456789", 10, true),
        ("offset=4&consistency=leader", "456789", 10, true),
    ] {
        let answer = get(&server, query, &[]);
        assert_eq!((answer.status, answer.text().as_str(), answer.next()), (200, body, next), "{query}");
        assert_eq!(answer.header("stream-up-to-date"), up_to_date.then_some("true"), "{query}");
        assert_eq!(answer.header("content-type"), Some("text/plain"), "{query}");
        assert_eq!(answer.header("stream-closed"), None, "{query}");
        assert!(answer.header("stream-incarnation").is_some(), "{query}");
    }
    server.request("POST", PATH, &[("stream-closed", "true")], b"");
    assert_eq!(
        get(&server, "offset=0&max_bytes=3", &[]).header("stream-closed"),
        None,
        "a partial read should not report the stream as closed"
    );
    assert_eq!(get(&server, "offset=0", &[]).header("stream-closed"), Some("true"));
    assert_eq!(get(&server, "offset=now", &[]).header("stream-closed"), Some("true"));
}

#[test]
fn range_errors_precede_the_incarnation_check() {
    let server = Server::start(TestNode::new());
    assert_eq!(get(&server, "offset=0", &[]).status_and_code(), (404, "STREAM_NOT_FOUND".to_owned()));
    let created = server.request("PUT", PATH, &[TEXT], b"abc");
    let incarnation = created.header("stream-incarnation").expect("an incarnation ID");
    let beyond = get(&server, "offset=4", &[("stream-incarnation", "7")]);
    assert_eq!((beyond.status_and_code(), beyond.next()), ((416, "OFFSET_OUT_OF_RANGE".to_owned()), 3));
    assert_eq!(beyond.header("stream-incarnation"), Some(incarnation));
    let other = get(&server, "offset=1", &[("stream-incarnation", "7")]);
    assert_eq!(other.status_and_code(), (412, "INCARNATION_MISMATCH".to_owned()));
    assert_eq!(other.header("stream-incarnation"), Some(incarnation));
    assert_eq!(server.request("PUT", &format!("{PATH}/snapshot/2"), &[TEXT], b"ab").status, 204);
    assert_eq!(server.request("PUT", &format!("{PATH}/retention/2"), &[], b"").status, 204);
    let gone = get(&server, "offset=0", &[]);
    assert_eq!((gone.status_and_code(), gone.next()), ((410, "STREAM_GONE".to_owned()), 2));
    assert_eq!(gone.header("stream-incarnation"), Some(incarnation));
}

#[test]
fn only_a_long_poll_that_names_its_incarnation_is_reused() {
    let server = Server::start(TestNode::new());
    server.request("PUT", PATH, &[TEXT], b"abc");
    let header = |query: &str, name| get(&server, query, &[]).header(name).expect("the header").to_owned();
    let cursor = header("offset=-1", "stream-cursor");
    let poll = format!("offset=1&live=long-poll&cursor={cursor}");
    assert_eq!(header(&poll, "cache-control"), "public, max-age=0, s-maxage=2");
    for other in ["offset=-1&live=long-poll", "offset=1"] {
        assert_eq!(header(&format!("{other}&cursor={cursor}"), "cache-control"), CACHEABLE);
    }
    server.request("DELETE", PATH, &[], b"");
    server.request("PUT", PATH, &[TEXT], b"xyz");
    assert_eq!(header(&poll, "cache-control"), CACHEABLE);
}

#[test]
fn only_stable_responses_are_cacheable() {
    let server = Server::start(TestNode::new());
    let created = server.request("PUT", PATH, &[TEXT], b"abc");
    let incarnation = created.header("stream-incarnation").expect("an incarnation ID").to_owned();
    for (query, headers, cache) in [
        ("offset=0", &[][..], CACHEABLE),
        ("offset=0&max_bytes=1", &[], CACHEABLE),
        ("offset=0&live=long-poll", &[], CACHEABLE),
        ("offset=3", &[], "no-store"),
        ("offset=now", &[], "no-store"),
        ("offset=0&consistency=leader", &[], "no-store"),
        ("offset=0", &[("stream-incarnation", incarnation.as_str())], "no-store"),
        ("offset=9", &[], "no-store"),
        ("offset=3&live=long-poll&timeout_ms=1", &[], "no-store"),
    ] {
        let answer = get(&server, query, headers);
        assert_eq!(answer.header("cache-control"), Some(cache), "{query} {headers:?}");
        let vary = (cache == CACHEABLE).then_some("stream-incarnation, origin");
        assert_eq!(
            answer.header("vary"),
            vary,
            "a cache must not skip a precondition, nor give one origin the response to another"
        );
    }
    assert_eq!(get(&server, "offset=now", &[]).header("etag"), None);
}

/// On another server, an ETag that ignored closure kept readers waiting forever.
#[test]
fn etag_changes_with_bytes_closure_and_incarnation() {
    let server = Server::start(TestNode::new());
    server.request("PUT", PATH, &[TEXT], b"abc");
    let tag = |query: &str| get(&server, query, &[]).header("etag").expect("a tag").to_owned();
    let open = tag("offset=0");
    let same = get(&server, "offset=0", &[("if-none-match", &open)]);
    assert_eq!((same.status, same.body.len(), same.next()), (304, 0, 3));
    assert_eq!(same.header("etag"), Some(open.as_str()));
    assert_eq!(same.header("stream-up-to-date"), Some("true"));
    assert_eq!(get(&server, "offset=0", &[("if-none-match", "\"other\"")]).status, 200);
    let part = tag("offset=0&max_bytes=2");
    assert_ne!(part, open);

    server.request("POST", PATH, &[("stream-closed", "true")], b"");
    let closed = get(&server, "offset=0", &[("if-none-match", &open)]);
    assert_eq!((closed.status, closed.header("stream-closed")), (200, Some("true")));
    assert_eq!(
        get(&server, "offset=0&max_bytes=2", &[("if-none-match", &part)]).status,
        304,
        "these bytes did not change"
    );

    let closed = tag("offset=0");
    server.request("DELETE", PATH, &[], b"");
    server.request("PUT", PATH, &[TEXT, ("stream-closed", "true")], b"xyz");
    assert_eq!(get(&server, "offset=0", &[("if-none-match", &closed)]).text(), "xyz");
}

/// A response that reached the tail must not be served from a cache after more is appended.
#[test]
fn etag_changes_when_the_tail_moves() {
    let server = Server::start(TestNode::new());
    server.request("PUT", PATH, &[TEXT], b"abc");
    let at_end = get(&server, "offset=0&max_bytes=3", &[]);
    assert_eq!(at_end.header("stream-up-to-date"), Some("true"));
    server.request("POST", PATH, &[TEXT], b"def");
    let tag = at_end.header("etag").expect("a tag");
    let later = get(&server, "offset=0&max_bytes=3", &[("if-none-match", tag)]);
    assert_eq!((later.status, later.text().as_str(), later.header("stream-up-to-date")), (200, "abc", None));
}

#[test]
fn long_poll_returns_data_waits_and_times_out() {
    let node = TestNode::new();
    let server = Server::start(node.clone());
    server.request("PUT", PATH, &[TEXT], b"abc");
    let there = get(&server, "offset=1&live=long-poll", &[]);
    assert_eq!((there.status, there.text().as_str(), there.next()), (200, "bc", 3));
    assert!(there.header("stream-cursor").is_some_and(|cursor| cursor.bytes().all(|b| b.is_ascii_digit())));

    let start = Instant::now();
    let nothing = get(&server, "offset=3&live=long-poll&timeout_ms=60", &[]);
    assert!(start.elapsed() >= Duration::from_millis(50));
    assert_eq!((nothing.status, nothing.next(), nothing.header("stream-up-to-date")), (204, 3, Some("true")));
    assert!(nothing.header("stream-cursor").is_some());

    for (offset, wants) in [("3", "def"), ("now", "ghi")] {
        let answer = std::thread::scope(|scope| {
            let query = format!("offset={offset}&live=long-poll&timeout_ms=9000");
            let server = &server;
            let waiting = scope.spawn(move || get(server, &query, &[]));
            eventually(|| node.waiting() == 1);
            server.request("POST", PATH, &[TEXT], wants.as_bytes());
            waiting.join().expect("a reader")
        });
        assert_eq!((answer.status, answer.text().as_str()), (200, wants));
        assert_eq!(answer.header("etag").is_some(), offset != "now");
    }
}

#[test]
fn a_long_poll_at_a_closed_end_does_not_wait() {
    let node = TestNode::new();
    let server = Server::start(node.clone());
    server.request("PUT", PATH, &[TEXT], b"abc");
    let waited = std::thread::scope(|scope| {
        let waiting = scope.spawn(|| get(&server, "offset=3&live=long-poll&timeout_ms=9000", &[]));
        eventually(|| node.waiting() == 1);
        server.request("POST", PATH, &[("stream-closed", "true")], b"");
        waiting.join().expect("a reader")
    });
    for answer in [waited, get(&server, "offset=now&live=long-poll&timeout_ms=9000", &[])] {
        assert_eq!((answer.status, answer.next()), (204, 3));
        assert_eq!((answer.header("stream-closed"), answer.header("stream-up-to-date")), (Some("true"), Some("true")));
        assert_eq!(answer.header("stream-cursor"), None, "no further poll follows");
    }
    let data = get(&server, "offset=0&live=long-poll", &[]);
    assert_eq!((data.status, data.header("stream-closed")), (200, Some("true")));
}

#[test]
fn long_poll_notices_deletion_and_recreation() {
    let node = TestNode::new();
    let server = Server::start(node.clone());
    for (again, expected) in [(false, (404, "STREAM_NOT_FOUND")), (true, (412, "INCARNATION_MISMATCH"))] {
        server.request("PUT", PATH, &[TEXT], b"abc");
        let answer = std::thread::scope(|scope| {
            let waiting = scope.spawn(|| get(&server, "offset=3&live=long-poll&timeout_ms=9000", &[]));
            eventually(|| node.waiting() == 1);
            if again {
                server.request("DELETE", PATH, &[], b"");
                server.request("PUT", PATH, &[TEXT], b"abc");
            } else {
                server.request("DELETE", PATH, &[], b"");
            }
            waiting.join().expect("a reader")
        });
        let either = again && answer.status_and_code() == (404, "STREAM_NOT_FOUND".to_owned());
        assert!(either || answer.status_and_code() == (expected.0, expected.1.to_owned()), "{answer:?}");
    }
}

/// A disconnected reader must not hold its slot until the timeout.
#[test]
fn long_poll_ends_when_the_client_disconnects() {
    let node = TestNode::new();
    let server = Server::start(node.clone());
    server.request("PUT", PATH, &[TEXT], b"");
    let mut reader = server.connect();
    reader
        .write_all(&request("GET", &format!("{PATH}?offset=0&live=long-poll&timeout_ms=60000"), &[], b""))
        .expect("taken");
    eventually(|| node.waiting() == 1);
    drop(reader);
    eventually(|| node.waiting() == 0);
}

#[test]
fn echoed_cursor_gets_a_greater_one() {
    let server = Server::start(TestNode::new());
    server.request("PUT", PATH, &[TEXT], b"abc");
    let cursor = |query: &str| -> u64 {
        get(&server, query, &[]).header("stream-cursor").and_then(|text| text.parse().ok()).expect("a cursor")
    };
    let first = cursor("offset=0&live=long-poll");
    assert!(cursor(&format!("offset=0&live=long-poll&cursor={first}")) > first);
    assert!(cursor(&format!("offset=3&live=long-poll&timeout_ms=1&cursor={}", first + 9)) > first + 9);
}

#[test]
fn excess_live_readers_get_retry_after() {
    let node = Hooked::new();
    let server = Server::start(node.clone());
    node.fail(Stage::Read, Unavailable::LiveReadsExhausted);
    let answer = get(&server, "offset=now&live=long-poll", &[]);
    assert_eq!(answer.status_and_code(), (429, "LIVE_READS_EXHAUSTED".to_owned()));
    assert_eq!(answer.header("retry-after"), Some("1"));
}
