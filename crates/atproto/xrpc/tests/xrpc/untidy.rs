//! Tests requests that are not quite tidy, and that the reference PDS accepts.

use crate::network::Network;
use crate::server::{COLLECTION, Server};
use crate::wire;
use serde_json::json;
use std::io::Write as _;

#[test]
fn empty_parameters_are_absent() {
    let network = Network::start();
    let home = network.server();
    let alice = home.sign_up("alice");
    crate::migration::put(&home, &alice, "one", &json!({}));
    network.contents().view = (String::new(), 200, json!({ "labels": [] }));
    for request in [
        "repo.getRecord?rkey=one&cid=",
        "repo.getRecord?rkey=&rkey=one&unknown=100%",
        "repo.listRecords?limit=&reverse=&cursor=",
        "server.getServiceAuth?aud=did:web:a.test&lxm=&exp=0",
        "label.queryLabels?uriPatterns=*",
    ] {
        home.call(&format!("com.atproto.{request}&repo={}&collection={COLLECTION}", alice.did), &alice.token, None)
            .ok();
    }
}

#[test]
fn body_may_be_compressed_and_cut_inside_an_emoji() {
    let server = Server::with(|options| options.json_bytes_max = 100_000, |_| ());
    let did = server.account().did;
    let put = |text: &str| {
        let mut body = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        write!(body, r#"{{"repo":"{did}","collection":"{COLLECTION}","rkey":"a","record":{{"text":"{text}"}}}}"#)
            .expect("gzip");
        let token = format!("Bearer {did}");
        let headers = [("authorization", &*token), ("content-type", "application/json"), ("content-encoding", "gzip")];
        wire::request_once(
            server.address,
            "POST",
            "/xrpc/com.atproto.repo.putRecord",
            &headers,
            Some(&body.finish().expect("gzip")),
        )
    };
    put(r"\ud83d\ud83d\ude00\uDE00 \\ud83d \ud83d").ok();
    let stored = server.query("com.atproto.repo.getRecord", &format!("repo={did}&collection={COLLECTION}&rkey=a")).ok();
    assert_eq!(stored["value"]["text"], "\u{fffd}😀\u{fffd} \\ud83d \u{fffd}");
    assert_eq!(put(&"x".repeat(100_000)).status, 413);
}

#[test]
fn advisory_lexicons_reject_only_on_request() {
    let server = Server::start();
    let account = server.account();
    let now = "2026-01-01T00:00:00Z";
    for (collection, valid) in [
        ("site.standard.document", json!({ "site": "https://blog.test", "title": "A", "publishedAt": now })),
        ("app.bsky.graph.referencelistoptout", json!({ "subject": "at://a.test", "createdAt": now })),
    ] {
        for (record, validate, expected) in [
            (&valid, Some(true), "valid"),
            (&valid, None, "valid"),
            (&json!({}), Some(true), "InvalidRequest"),
            (&json!({}), None, "unknown"),
        ] {
            let input = json!({ "repo": account.did.as_str(), "collection": collection, "record": record, "validate": validate });
            let body = server.write(&account, "createRecord", &input).json();
            assert_eq!(body.get("error").unwrap_or(&body["validationStatus"]), expected, "{input}");
        }
    }
}
