//! The responses to writes, and their effects.

use crate::test_node::TestNode;
use crate::wire::{RawResponse, Server, digest};
use std::collections::BTreeSet;

const PATH: &str = "/v1/stream/a/b/c";
const TEXT: (&str, &str) = ("content-type", "text/plain");

#[test]
fn a_stream_is_created_once_and_found_again() {
    let server = Server::start(TestNode::new());
    let new = server.request("PUT", PATH, &[("content-type", "TEXT/Plain")], b"first");
    assert_eq!(new.status, 201);
    assert_eq!(new.header("content-type"), Some("text/plain"));
    assert_eq!(new.header("location"), Some("http://localhost:4437/v1/stream/a/b/c"));
    assert_eq!(new.next(), 5);
    let again = server.request("PUT", PATH, &[TEXT], b"ignored");
    assert_eq!((again.status, again.next()), (200, 5));
    assert_eq!(again.header("stream-incarnation"), new.header("stream-incarnation"));
    for other in [("content-type", "text/html"), ("stream-closed", "true")] {
        let conflict = server.request("PUT", PATH, &[TEXT, other][usize::from(other.0 == "content-type")..], b"");
        assert_eq!(conflict.status_and_code(), (409, "STREAM_ALREADY_EXISTS_CONFLICT".to_owned()), "{other:?}");
    }
    let octets = server.request("PUT", "/v1/stream/o", &[], b"");
    assert_eq!(octets.header("content-type"), Some("application/octet-stream"));
    let closed = server.request("PUT", "/v1/stream/closed", &[TEXT, ("stream-closed", "TRUE")], b"all");
    assert_eq!((closed.status, closed.header("stream-closed")), (201, Some("true")));
}

#[test]
fn recreated_stream_has_a_new_incarnation() {
    let server = Server::start(TestNode::new());
    let first = server.request("PUT", PATH, &[TEXT], b"");
    let incarnation = first.header("stream-incarnation").expect("an incarnation ID");
    assert_eq!(server.request("DELETE", PATH, &[("stream-incarnation", "7")], b"").status, 412);
    assert_eq!(server.request("DELETE", PATH, &[("stream-incarnation", incarnation)], b"").status, 204);
    assert_eq!(server.request("DELETE", PATH, &[], b"").status_and_code(), (404, "STREAM_NOT_FOUND".to_owned()));
    let gone = server.request("PUT", PATH, &[TEXT, ("stream-incarnation", incarnation)], b"");
    assert_eq!(gone.status_and_code(), (412, "INCARNATION_MISMATCH".to_owned()));
    assert_eq!(gone.header("stream-incarnation"), None, "there is no stream");
    let second = server.request("PUT", PATH, &[TEXT], b"");
    assert_eq!(second.status, 201);
    assert_ne!(second.header("stream-incarnation"), Some(incarnation));
}

/// An unsupported setting must not be ignored, or the stream would start without what its writer intended.
#[test]
fn invalid_settings_create_nothing() {
    let server = Server::start(TestNode::new());
    for (setting, status, code) in [
        (("stream-forked-from", "/v1/stream/x"), 404, "STREAM_NOT_FOUND"),
        (("stream-fork-offset", "0"), 400, "INVALID_HEADER"),
        (("stream-fork-sub-offset", "0"), 400, "INVALID_HEADER"),
    ] {
        assert_eq!(
            server.request("PUT", PATH, &[setting], b"").status_and_code(),
            (status, code.to_owned()),
            "{setting:?}"
        );
    }
    let producer = server.request("PUT", PATH, &[TEXT, ("producer-id", "w")], b"");
    assert_eq!(producer.status_and_code(), (400, "INVALID_PRODUCER".to_owned()));
    assert_eq!(server.request("HEAD", PATH, &[], b"").status, 404);
}

#[test]
fn sub_resources_have_their_own_methods_and_are_not_streams() {
    let server = Server::start(TestNode::new());
    server.request("PUT", "/v1/stream/a", &[TEXT], b"x");
    for (method, tail, expected, allow) in [
        ("GET", "snapshot", (405, "UNSUPPORTED"), ""),
        ("POST", "snapshot", (405, "UNSUPPORTED"), ""),
        ("DELETE", "snapshot", (405, "UNSUPPORTED"), ""),
        ("PUT", "snapshot", (400, "INVALID_STREAM_ID"), "-"),
        ("PUT", "snapshot/parts", (400, "INVALID_STREAM_ID"), "-"),
        ("PUT", "snapshot/1/parts", (400, "INVALID_STREAM_ID"), "-"),
        ("PUT", "incarnation/7/x", (400, "INVALID_STREAM_ID"), "-"),
        ("POST", "snapshot/1", (405, "METHOD_NOT_ALLOWED"), "PUT, GET, HEAD"),
        ("DELETE", "snapshot/1", (405, "METHOD_NOT_ALLOWED"), "PUT, GET, HEAD"),
        ("DELETE", "snapshot/1/parts", (405, "METHOD_NOT_ALLOWED"), "POST"),
        ("GET", "snapshot/parts", (405, "METHOD_NOT_ALLOWED"), "DELETE"),
        ("DELETE", "retention/1", (405, "METHOD_NOT_ALLOWED"), "PUT"),
        ("DELETE", "incarnation/7/chunk/1", (405, "METHOD_NOT_ALLOWED"), "GET, HEAD"),
    ] {
        let answer = server.request(method, &format!("/v1/stream/a/{tail}"), &[TEXT], b"");
        assert_eq!(answer.status_and_code(), (expected.0, expected.1.to_owned()), "{method} {tail}");
        assert_eq!(
            answer.headers.iter().find(|(name, _)| name == "allow").map_or("-", |(_, v)| v.trim()),
            allow,
            "{tail}"
        );
    }
}

fn claim(server: &Server, epoch: &str, seq: &str, more: &[(&str, &str)], body: &[u8]) -> RawResponse {
    let key = [TEXT, ("producer-id", "w"), ("producer-epoch", epoch), ("producer-seq", seq)];
    server.request("POST", PATH, &[&key[..], more].concat(), body)
}

#[test]
fn receipt_has_the_same_range_on_every_retry() {
    let server = Server::start(TestNode::new());
    server.request("PUT", PATH, &[TEXT], b"0123");
    let first = claim(&server, "01", "0", &[], b"abc");
    assert_eq!(first.status, 200);
    let expected = [
        ("producer-epoch", "1"),
        ("producer-seq", "0"),
        ("stream-offset", "00000000000000000004"),
        ("stream-next-offset", "00000000000000000007"),
    ];
    for (name, value) in expected {
        assert_eq!(first.header(name), Some(value));
    }
    assert_eq!(first.header("highwater-durability"), Some("synced=1, of=1"));
    let repeat = claim(&server, "1", "0", &[], b"abc");
    assert_eq!(repeat.status, 204);
    assert_eq!(
        repeat.header("highwater-durability"),
        Some("synced=1, of=1"),
        "a retry should report the current durability"
    );
    for (name, value) in expected {
        assert_eq!(repeat.header(name), Some(value));
    }
    let takeover = claim(&server, "2", "0", &[], b"d");
    assert_eq!(takeover.header("producer-closed-epoch"), Some("1"));
    assert_eq!(takeover.header("producer-closed-seq"), Some("0"));
    let fenced = claim(&server, "1", "1", &[], b"late");
    assert_eq!(fenced.status_and_code(), (403, "PRODUCER_EPOCH_CLOSED".to_owned()));
    assert_eq!(fenced.header("producer-outcome"), Some("epoch-closed;by=claim"));
    assert_eq!(fenced.header("producer-epoch"), Some("2"));
    assert_eq!(fenced.header("highwater-durability"), None);
}

#[test]
fn keyed_close_without_body_always_gets_204() {
    let server = Server::start(TestNode::new());
    server.request("PUT", PATH, &[TEXT], b"");
    claim(&server, "1", "0", &[], b"abc");
    for _ in 0..2 {
        let close = server.request(
            "POST",
            PATH,
            &[("producer-id", "w"), ("producer-epoch", "1"), ("producer-seq", "1"), ("stream-closed", "true")],
            b"",
        );
        assert_eq!((close.status, close.header("stream-closed"), close.next()), (204, Some("true"), 3));
        assert_eq!(close.header("producer-seq"), Some("1"));
    }
    let late = claim(&server, "1", "2", &[], b"x");
    assert_eq!(late.status_and_code(), (409, "STREAM_CLOSED".to_owned()));
    assert_eq!((late.header("stream-closed"), late.next()), (Some("true"), 3));
    let again = server.request("POST", PATH, &[("stream-closed", "true")], b"");
    assert_eq!(
        (again.status, again.header("stream-closed")),
        (204, Some("true")),
        "closing a closed stream should succeed"
    );
}

#[test]
fn a_digest_is_checked_for_small_and_for_large_bodies() {
    let server = Server::start(TestNode::new());
    server.request("PUT", PATH, &[TEXT], b"");
    for (seq, length) in [("0", 10), ("1", 1 << 20)] {
        let body = vec![b'q'; length];
        let wrong = claim(&server, "1", seq, &[("producer-digest", &digest(b"other"))], &body);
        assert_eq!(wrong.status_and_code(), (400, "PRODUCER_DIGEST_MISMATCH".to_owned()));
        let right = claim(&server, "1", seq, &[("producer-digest", &digest(&body))], &body);
        assert_eq!(right.status, 200);
    }
}

/// On another server, concurrent appends to one stream got the same offset.
#[test]
fn fifty_appends_at_once_get_fifty_offsets() {
    let server = Server::start(TestNode::new());
    server.request("PUT", PATH, &[TEXT], b"");
    let ends: BTreeSet<u64> = std::thread::scope(|scope| {
        let writers: Vec<_> = (0..50)
            .map(|n| {
                let server = &server;
                scope.spawn(move || {
                    let answer = server.request("POST", PATH, &[TEXT], &vec![b'a' + n % 26; usize::from(n) + 1]);
                    assert_eq!(answer.status, 204);
                    answer.next()
                })
            })
            .collect();
        writers.into_iter().map(|writer| writer.join().expect("a writer")).collect()
    });
    assert_eq!(ends.len(), 50, "every append should get a distinct offset");
    assert_eq!(ends.last(), Some(&(1..=50).sum()));
    assert_eq!(server.request("GET", PATH, &[], b"").body.len(), (1..=50).sum::<usize>());
}
