//! Tests that DID documents and handles resolve by the request's `Host` header, and that the server describes itself.

use crate::server::{Server, ZONE};
use crate::wire::{self, Response};
use highwater_pds::lifecycle::Change;
use serde_json::json;

fn at(server: &Server, host: &str, path: &str) -> Response {
    wire::request_once(server.address, "GET", path, &[("host", host)], None)
}

const DOCUMENT: &str = "/.well-known/did.json";
const HANDLE: &str = "/.well-known/atproto-did";

#[test]
fn account_resolves_by_did_and_handle_host() {
    let server = Server::start();
    let account = server.account();
    let (did, handle) = (account.did.as_str(), account.handle.as_str());
    let host = did.strip_prefix("did:web:").expect("a did:web");
    let key = account.key.public.as_str();
    let expected = json!({
        "@context": ["https://www.w3.org/ns/did/v1", "https://w3id.org/security/multikey/v1"],
        "id": did,
        "alsoKnownAs": [format!("at://{handle}")],
        "verificationMethod": [{
            "id": format!("{did}#atproto"), "type": "Multikey", "controller": did, "publicKeyMultibase": key,
        }],
        "service": [{
            "id": "#atproto_pds", "type": "AtprotoPersonalDataServer", "serviceEndpoint": format!("https://{ZONE}"),
        }],
    });
    assert!(key.starts_with("zQ3"), "k256 as a Multikey: {key}");
    for spelling in [host.to_owned(), format!("{host}:443"), host.to_uppercase()] {
        assert_eq!(at(&server, &spelling, DOCUMENT).ok(), expected, "{spelling}");
    }
    let response = at(&server, handle, HANDLE);
    assert_eq!((response.status, response.body.as_slice()), (200, did.as_bytes()));
    assert!(response.header("content-type").is_some_and(|kind| kind.starts_with("text/plain")));
    for other in ["none.pds.test", "elsewhere.example", "pds.test.evil.example", ""] {
        assert_eq!(at(&server, other, DOCUMENT).error_code(), (404, "NotFound".to_owned()), "{other}");
        assert_eq!(at(&server, other, HANDLE).status, 404, "{other}");
    }
    let resolve = |handle: &str| server.query("com.atproto.identity.resolveHandle", &format!("handle={handle}"));
    assert_eq!(resolve(handle).ok(), json!({ "did": did }));
    assert_eq!(resolve(&handle.to_uppercase()).ok(), json!({ "did": did }));
    assert_eq!(resolve("nobody.pds.test").error_code(), (400, "HandleNotFound".to_owned()));
    assert_eq!(resolve("no%20handle").error_code(), (400, "InvalidRequest".to_owned()));
}

/// Relays resolve an unknown DID before accepting its events, and an erased account's events are replayed for days.
#[test]
fn erased_account_keeps_its_did_document_but_not_its_handle() {
    let server = Server::start();
    let account = server.account();
    let host = account.did.as_str().strip_prefix("did:web:").expect("a did:web");
    let before = at(&server, host, DOCUMENT).ok();
    for change in [Change::Lock, Change::Erase] {
        server.change(&account, change);
        assert_eq!(at(&server, host, DOCUMENT).ok(), before, "{change:?}");
    }
    assert_eq!(at(&server, account.handle.as_str(), HANDLE).status, 404);
    let query = format!("handle={}", account.handle);
    assert_eq!(server.query("com.atproto.identity.resolveHandle", &query).status, 400);
}

/// Relays call this before crawling, and ban a host whose `Server` header contains `atproto-relay`.
#[test]
fn describe_server_needs_no_session() {
    let server = Server::start();
    let response = server.get("/xrpc/com.atproto.server.describeServer");
    let output = response.ok();
    assert_eq!(output["did"], format!("did:web:{ZONE}"));
    assert_eq!(output["availableUserDomains"], json!([format!(".{ZONE}")]));
    assert!(!response.header("server").unwrap_or_default().contains("atproto-relay"));
    assert_eq!(at(&server, ZONE, DOCUMENT).ok()["id"], format!("did:web:{ZONE}"));
    assert!(server.get("/xrpc/_health").ok()["version"].is_string());
    for page in ["/", "/robots.txt"] {
        let response = server.get(page);
        assert!(response.status == 200 && !response.body.is_empty(), "{page}");
    }
}
