//! Tests how an SSE client resumes from an event ID.

use crate::events::{Event, Events};
use crate::hooked::{Hooked, Stage};
use crate::keys::{PATH, TEXT};
use crate::test_node::TestNode;
use crate::wire::Server;
use highwater_node::Unavailable;

fn data(events: &[Event]) -> String {
    events.iter().filter(|event| event.kind == "data").map(|event| event.data.as_str()).collect()
}

#[test]
fn resuming_after_any_event_gives_exactly_the_rest() {
    let server = Server::start(TestNode::new());
    for (kind, body) in [("text/plain", "a\r\né😀\r\r\nb"), ("application/json", "[1,[2],3]"), ("image/png", "abc")]
    {
        let path = format!("/v1/stream/{kind}");
        server.request("PUT", &path, &[("content-type", kind), ("stream-closed", "true")], body.as_bytes());
        let target = format!("{path}?offset=-1&live=sse&max_bytes=1");
        let all = Events::open(&server, &target, &[]).rest();
        let (last, earlier) = all.split_last().expect("events");
        for (index, event) in earlier.iter().enumerate() {
            let by_url = Events::open(&server, &format!("{target}&last_event_id={}", event.id), &[]).rest();
            let outdated = format!("{target}&last_event_id={}", all[0].id);
            let by_header = Events::open(&server, &outdated, &[("last-event-id", &event.id)]).rest();
            for rest in [by_url, by_header] {
                assert_eq!((data(&rest), rest.last()), (data(&all[index + 1..]), Some(last)), "{event:?}");
            }
        }
        assert_eq!(server.request("GET", &target, &[("last-event-id", &last.id)], b"").status, 204);
    }
}

#[test]
fn reader_from_now_misses_nothing_and_notices_a_new_stream() {
    let server = Server::start(TestNode::new());
    server.request("PUT", PATH, &[TEXT], b"old");
    let target = format!("{PATH}?offset=now&live=sse");
    let id = Events::open(&server, &target, &[]).next().expect("a control event").id;
    server.request("POST", PATH, &[TEXT], b"new");
    assert_eq!(Events::open(&server, &target, &[("last-event-id", &id)]).pair().0, "new");
    server.request("DELETE", PATH, &[], b"");
    server.request("PUT", PATH, &[TEXT], b"another stream");
    assert_eq!(server.request("GET", &target, &[("last-event-id", &id)], b"").status, 412);
}

#[test]
fn temporary_error_does_not_end_an_event_source() {
    let node = Hooked::new();
    let server = Server::start(node.clone());
    node.fail(Stage::Read, Unavailable::GroupRestarting);
    let browser = [("accept", "text/event-stream"), ("cache-control", "no-cache")];
    let target = format!("{PATH}?offset=-1&live=sse");
    let response = server.request("GET", &target, &browser, b"");
    assert_eq!((response.status, response.text().as_str()), (200, ": status 503\nretry:1000\n"));
    assert_eq!(response.header("cache-control"), Some("no-store"));
    assert_eq!(server.request("GET", &target, &browser[..1], b"").status, 503);
    assert_eq!(server.request("GET", PATH, &browser, b"").status, 503);
}
