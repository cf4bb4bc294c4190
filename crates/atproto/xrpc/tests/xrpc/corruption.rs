//! Tests that corrupt stored data is reported as a server-side failure, by both the XRPC API and the management API.

use crate::auth_server::error_code;
use crate::server::{COLLECTION, Server};
use crate::wire::{self, Response};
use highwater_host::Host;
use highwater_pds::Account;
use highwater_xrpc::operator::{self, Announcer, CrawlOutcome};
use serde_json::{Value, json};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use tempfile::TempDir;

/// Flips a bit after each occurrence of `pattern` in the store's data files, and returns the count.
fn flip_bits(store: &Path, pattern: &[u8]) -> usize {
    let mut found = 0;
    for entry in fs::read_dir(store).expect("a folder") {
        let entry = entry.expect("an entry");
        // Skip the index, because startup would recover from the previous one and the WAL.
        if !entry.file_name().to_string_lossy().starts_with("data-") {
            continue;
        }
        let mut bytes = fs::read(entry.path()).expect("a file");
        let ends = bytes.len().saturating_sub(pattern.len());
        let offsets: Vec<usize> = (0..ends).filter(|at| bytes[*at..].starts_with(pattern)).collect();
        offsets.iter().for_each(|offset| bytes[offset + pattern.len()] ^= 1);
        fs::write(entry.path(), bytes).expect("written");
        found += offsets.len();
    }
    found
}

/// Stops the server, corrupts its store after `pattern`, and starts it again.
fn restart_corrupted(server: Server, pattern: &[u8]) -> Server {
    let directory: TempDir = server.stop();
    assert!(flip_bits(&directory.path().join("pds/store"), pattern) > 0, "they are stored");
    Server::at(directory)
}

fn record(server: &Server, account: &Account, rkey: &str) -> Response {
    let query = format!("repo={}&collection={COLLECTION}&rkey={rkey}", account.did);
    server.query("com.atproto.repo.getRecord", &query)
}

/// Regression: an unreadable record was reported as a client error, so clients never retried.
#[test]
fn corrupt_block_is_a_server_error_for_one_account() {
    let server = Server::start();
    let (account, other) = (server.account(), server.account());
    server.post(&account, "one", "a text of which a bit flips");
    server.post(&other, "one", "intact");
    let server = restart_corrupted(server, b"a text of which a bit fli");
    let list = format!("repo={}&collection={COLLECTION}", account.did);
    let blocks = format!("did={}&cids={}", account.did, server.row(account.id).head.expect("a head").commit);
    for response in [
        record(&server, &account, "one"),
        server.query("com.atproto.repo.listRecords", &list),
        server.query("com.atproto.sync.getBlocks", &blocks),
        server.query("com.atproto.sync.getRepo", &format!("did={}", account.did)),
    ] {
        assert_eq!(response.error_code(), error_code(500, "InternalServerError"));
        assert!(
            response.json()["message"].as_str().is_some_and(|text| text.contains("corrupt")),
            "{}",
            response.json()
        );
    }
    assert_eq!(record(&server, &other, "one").ok()["value"]["text"], "intact");
}

#[test]
fn write_to_corrupt_tree_is_a_server_error() {
    let server = Server::start();
    let account = server.account();
    server.post(&account, "one", "text");
    let root = server.row(account.id).head.expect("a head").data;
    let server = restart_corrupted(server, &root.to_bytes());
    let head = server.row(account.id).head;
    let input = json!({ "repo": account.did.as_str(), "collection": COLLECTION, "record": { "text": "x" } });
    let responses = [
        server.write(&account, "createRecord", &input),
        record(&server, &account, "one"),
        server.query("com.atproto.repo.describeRepo", &format!("repo={}", account.did)),
    ];
    for response in responses {
        assert_eq!(response.error_code(), error_code(500, "InternalServerError"));
    }
    assert_eq!(server.row(account.id).head, head);
    // A lock reads no blocks, so it still works.
    server.change(&account, highwater_pds::lifecycle::Change::Lock);
}

struct NoRelays;

impl Announcer for NoRelays {
    fn announce(&self, _: &Host, _: bool) -> Vec<CrawlOutcome> {
        Vec::new()
    }

    fn relays(&self) -> Value {
        json!([])
    }
}

/// Calls the management API's announce route.
fn announce(server: &Server) -> Response {
    let listener = server.runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).expect("a port");
    let address: SocketAddr = listener.local_addr().expect("an address");
    let router = operator::router(Arc::clone(&server.context), Arc::new(NoRelays));
    server.runtime.spawn(async move { axum::serve(listener, router).await });
    let headers = [("content-type", "application/json")];
    wire::request_once(address, "POST", "/v1/pds/announce", &headers, Some(br#"{ "resync": true }"#))
}

/// Regression: a failed resync was reported to the operator as a success.
#[test]
fn failed_resync_names_the_account() {
    let server = Server::start();
    let (corrupt_account, intact) = (server.account(), server.account());
    let head = server.row(corrupt_account.id).head.expect("a head").commit;
    assert_eq!(announce(&server).ok()["failed"], 0);
    let server = restart_corrupted(server, &head.to_bytes());
    let output = announce(&server).ok();
    assert_eq!((&output["frames"], &output["failed"]), (&json!(2), &json!(1)), "{output}");
    assert_eq!(output["failed_listed"][0]["did"], corrupt_account.did.as_str());
    assert!(output["failed_listed"][0]["message"].as_str().is_some_and(|why| why.contains("corrupt")), "{output}");
    assert!(server.host.head(intact.id).is_ok());
}
