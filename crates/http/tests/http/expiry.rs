//! Stream expiry.

use crate::real::eventually;
use crate::test_node::TestNode;
use crate::wire::Server;

const PATH: &str = "/v1/stream/a";
const TEXT: (&str, &str) = ("content-type", "text/plain");

#[test]
fn ttl_is_echoed_and_compared_on_create() {
    let server = Server::start(TestNode::new());
    let create =
        |headers: &[(&str, &str)]| server.request("PUT", PATH, &[&[TEXT], headers].concat(), b"").status_and_code();
    assert_eq!(create(&[("stream-ttl", "3600")]).0, 201);
    let head = server.request("HEAD", PATH, &[], b"");
    assert_eq!((head.header("stream-ttl"), head.header("stream-expires-at")), (Some("3600"), None));
    assert_eq!(create(&[("stream-ttl", "3600")]).0, 200);
    let conflict = (409, "STREAM_ALREADY_EXISTS_CONFLICT".to_owned());
    for other in [&[][..], &[("stream-ttl", "3601")], &[("stream-expires-at", "2999-01-01T00:00:00Z")]] {
        assert_eq!(create(other), conflict, "{other:?}");
    }
}

#[test]
fn expiry_time_is_reported_in_utc_and_matches_any_zone() {
    let server = Server::start(TestNode::new());
    let create = |at: &str| server.request("PUT", PATH, &[TEXT, ("stream-expires-at", at)], b"").status;
    assert_eq!(create("2999-01-01T01:30:00.5+01:30"), 201);
    let head = server.request("HEAD", PATH, &[], b"");
    assert_eq!((head.header("stream-ttl"), head.header("stream-expires-at")), (None, Some("2999-01-01T00:00:00.500Z")));
    assert_eq!(create("2998-12-31T23:00:00.500-01:00"), 200);
    assert_eq!(create("2999-01-01T00:00:00Z"), 409);
}

#[test]
fn invalid_expiry_creates_nothing() {
    let server = Server::start(TestNode::new());
    for headers in [
        &[("stream-ttl", "01")][..],
        &[("stream-ttl", "1e3")],
        &[("stream-ttl", "")],
        &[("stream-expires-at", "tomorrow")],
        &[("stream-ttl", "60"), ("stream-expires-at", "2999-01-01T00:00:00Z")],
        &[("stream-ttl", "60"), ("stream-ttl", "60")],
    ] {
        let answer = server.request("PUT", PATH, &[&[TEXT], headers].concat(), b"");
        assert_eq!(answer.status_and_code(), (400, "INVALID_HEADER".to_owned()), "{headers:?}");
        assert_eq!(server.request("HEAD", PATH, &[], b"").status, 404, "{headers:?}");
    }
}

#[test]
fn expired_stream_is_invisible() {
    let server = Server::start(TestNode::new());
    let first = server.request("PUT", PATH, &[TEXT, ("stream-ttl", "1")], b"old");
    assert_eq!(first.status, 201);
    eventually(|| server.request("HEAD", PATH, &[], b"").status == 404);
    for method in ["HEAD", "GET", "DELETE"] {
        assert_eq!(server.request(method, PATH, &[], b"").status, 404, "{method}");
    }
    assert_eq!(server.request("POST", PATH, &[TEXT], b"x").status_and_code(), (404, "STREAM_NOT_FOUND".to_owned()));
    let again = server.request("PUT", PATH, &[TEXT], b"new");
    assert_eq!((again.status, again.next()), (201, 3));
    assert_ne!(first.header("stream-incarnation"), again.header("stream-incarnation"));
    assert_eq!(server.request("GET", PATH, &[], b"").text(), "new");
}
