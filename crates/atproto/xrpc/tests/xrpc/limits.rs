//! Tests request body limits, rate limits and CORS. The *body budget* is the memory that all request bodies share.

use crate::server::{COLLECTION, Server};
use crate::wire::{self, Response};
use serde_json::json;
use std::io::{Read, Write};

fn send(server: &Server, headers: &[(&str, &str)], body: &[u8]) -> Response {
    wire::request_once(server.address, "POST", "/xrpc/com.atproto.repo.createRecord", headers, Some(body))
}

#[test]
fn invalid_body_is_rejected_with_a_reason() {
    let server = Server::start();
    let account = server.account();
    let authorization = format!("Bearer {}", account.did);
    let with = |kind: &'static str| [("authorization", authorization.as_str()), ("content-type", kind)];
    let json = with("application/json");
    let good = json!({ "repo": account.did.as_str(), "collection": COLLECTION, "record": { "text": "x" } }).to_string();
    let deep =
        format!(r#"{{"repo":"x","collection":"{COLLECTION}","record":{}1{}}}"#, "[".repeat(5_000), "]".repeat(5_000));
    for body in
        ["", "{", "null", "[]", "{\"repo\":1}", "\u{fffd}", &deep, &format!("{good}x"), "{\"repo\":\"\\ud800\"}"]
    {
        assert_eq!(
            send(&server, &json, body.as_bytes()).error_code(),
            (400, "InvalidRequest".to_owned()),
            "{body:.40}"
        );
    }
    assert_eq!(send(&server, &json, &[0xff, 0xfe]).error_code().0, 400);
    assert_eq!(
        send(&server, &with("text/plain"), good.as_bytes()).error_code(),
        (415, "UnsupportedMediaType".to_owned())
    );
    let compressed = [json.as_slice(), &[("content-encoding", "compress")]].concat();
    assert_eq!(send(&server, &compressed, good.as_bytes()).error_code().0, 415);
    assert_eq!(send(&server, &with("application/json; charset=utf-8"), good.as_bytes()).status, 200);
    let query = "/xrpc/com.atproto.sync.getRepo?did=%zz";
    assert_eq!(server.get(query).error_code(), (400, "InvalidRequest".to_owned()));
}

#[test]
fn oversized_and_slow_bodies_are_rejected() {
    let server = Server::with(
        |options| {
            options.json_bytes_max = 10_000;
            options.body_idle_ms_max = 100;
        },
        |_| (),
    );
    let account = server.account();
    let authorization = format!("Bearer {}", account.did);
    let head = [("authorization", authorization.as_str()), ("content-type", "application/json")];
    assert_eq!(send(&server, &head, &vec![b' '; 10_001]).error_code(), (413, "PayloadTooLarge".to_owned()));
    let mut slow = wire::connect(server.address);
    let request = format!(
        "POST /xrpc/com.atproto.repo.createRecord HTTP/1.1\r\nhost: pds.test\r\nauthorization: {authorization}\r\n\
         content-type: application/json\r\ncontent-length: 100\r\nconnection: close\r\n\r\n{{"
    );
    slow.write_all(request.as_bytes()).expect("taken");
    let mut response = String::new();
    slow.read_to_string(&mut response).expect("a response");
    assert!(response.starts_with("HTTP/1.1 408 ") && response.contains("RequestTimeout"), "{response}");
}

/// Regression: five requests that declared large bodies and sent nothing used the whole budget and blocked logins.
#[test]
fn declared_length_reserves_no_memory() {
    let server = Server::with(|options| options.bodies_bytes_max = 2 * options.json_bytes_max, |_| ());
    let account = server.account();
    let begun: Vec<_> = (0..6)
        .map(|_| {
            let mut stream = wire::connect(server.address);
            let head = format!(
                "POST /xrpc/com.atproto.repo.createRecord HTTP/1.1\r\nhost: pds.test\r\nexpect: 100-continue\r\n\
                 authorization: Bearer {}\r\ncontent-type: application/json\r\ntransfer-encoding: chunked\r\n\r\n",
                account.did
            );
            stream.write_all(head.as_bytes()).expect("taken");
            let mut interim = [0; 12];
            stream.read_exact(&mut interim).expect("a response");
            assert_eq!(&interim, b"HTTP/1.1 100");
            stream
        })
        .collect();
    server.post(&server.account(), "one", "x");
    server.post(&account, "one", "x");
    drop(begun);
}

/// One client gets at most half of the body budget.
#[test]
fn one_account_cannot_use_the_whole_body_budget() {
    let server = Server::with(|options| options.bodies_bytes_max = 1 << 20, |_| ());
    let (greedy, other) = (server.account(), server.account());
    let text = "x".repeat(700_000);
    let record = json!({ "$type": COLLECTION, "text": text });
    let input = json!({ "repo": greedy.did.as_str(), "collection": COLLECTION, "record": record });
    let refused = server.write(&greedy, "createRecord", &input);
    assert_eq!(refused.error_code(), (429, "RateLimitExceeded".to_owned()));
    server.post(&greedy, "one", "x");
    server.post(&other, "one", &"x".repeat(300_000));
}

#[test]
fn rate_limited_response_says_when_to_retry() {
    let server = Server::with(
        |options| {
            options.rates.enabled = true;
            options.rates.requests_per_5_min = 8;
            options.rates.points_per_hour = 7;
        },
        |_| (),
    );
    let account = server.account();
    let header_number =
        |response: &Response, name: &str| response.header(name).and_then(|value| value.parse::<u64>().ok());
    let health = server.get("/xrpc/_health");
    assert_eq!(
        (header_number(&health, "ratelimit-limit"), header_number(&health, "ratelimit-remaining")),
        (Some(8), Some(7))
    );
    assert_eq!(health.header("ratelimit-policy"), Some("8;w=300"));
    server.post(&account, "one", "x");
    server.post(&account, "two", "x");
    let create = json!({ "repo": account.did.as_str(), "collection": COLLECTION, "record": { "text": "x" } });
    let refused = server.write(&account, "createRecord", &create);
    assert_eq!(refused.error_code(), (429, "RateLimitExceeded".to_owned()));
    assert_eq!(
        (header_number(&refused, "ratelimit-limit"), header_number(&refused, "ratelimit-remaining")),
        (Some(7), Some(1))
    );
    assert!(header_number(&refused, "retry-after").is_some_and(|seconds| (1..=3_600).contains(&seconds)));
    let delete = json!({ "repo": account.did.as_str(), "collection": COLLECTION, "rkey": "one" });
    let deleted = server.write(&account, "deleteRecord", &delete);
    assert_eq!((deleted.status, header_number(&deleted, "ratelimit-remaining")), (200, Some(0)), "one point was left");
    let statuses: Vec<u16> = (0..4).map(|_| server.get("/xrpc/_health").status).collect();
    assert_eq!(statuses, [200, 200, 200, 429]);
    assert!(
        server.get("/xrpc/_health").header("access-control-allow-origin") == Some("*"),
        "the response has CORS headers too"
    );
}

#[test]
fn cors_allows_any_origin() {
    let server = Server::start();
    let headers = [("origin", "https://app.example"), ("access-control-request-headers", "authorization, x-own")];
    let preflight =
        wire::request_once(server.address, "OPTIONS", "/xrpc/com.atproto.repo.createRecord", &headers, None);
    assert_eq!(preflight.status, 204);
    assert_eq!(preflight.header("access-control-allow-headers"), Some("authorization, x-own"));
    assert_eq!(preflight.header("access-control-allow-origin"), Some("*"));
    for path in ["/xrpc/_health", "/xrpc/none.such.method", "/.well-known/did.json"] {
        let response = server.get(path);
        assert_eq!(response.header("access-control-allow-origin"), Some("*"), "{path}");
        let exposed = response.header("access-control-expose-headers").expect("a list");
        assert!(["DPoP-Nonce", "WWW-Authenticate", "RateLimit-Reset"].iter().all(|name| exposed.contains(name)));
        assert!(!response.header("server").unwrap_or_default().contains("atproto-relay"));
    }
}
