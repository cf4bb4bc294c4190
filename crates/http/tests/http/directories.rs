//! Tests which protected directories the list of databases names.

use crate::keys::{KeyedServer, secret, value};
use crate::test_node::TestNode;
use crate::wire::Server;
use bytes::Bytes;
use highwater_base::Offset;
use highwater_http::database_format::{BranchPoint, BranchStart, DatabaseFormat, StoredDatabase};
use highwater_http::{HttpOptions, ListenerPolicy};
use serde_json::{Value, json};
use std::io;
use std::sync::Arc;

const DATABASE: &str = "application/vnd.ursula.sqlite-vfs.v2";
const STARTS: &str = "application/vnd.highwater.directory.v1";

#[derive(Debug)]
struct Unreadable;

impl DatabaseFormat for Unreadable {
    fn describe(&self, _: &StoredDatabase<'_>) -> io::Result<Value> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn branch_start(&self, _: &StoredDatabase<'_>, _: BranchPoint) -> io::Result<BranchStart> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn branch_manifest(&self, _: &StoredDatabase<'_>, _: u64) -> io::Result<(Offset, Bytes)> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

fn start() -> KeyedServer {
    let node = TestNode::new();
    let routes = highwater_http::Server::new(node.handle.clone(), HttpOptions::default());
    let server = Server::from_server(routes.with_databases(Arc::new(Unreadable)), ListenerPolicy::default(), None);
    let admin = secret(&server.request("POST", "/v1/keys", &[], br#"{"scopes":["admin"]}"#));
    let keyed = KeyedServer { node, server, admin };
    for (path, content_type) in [
        ("apps/blog/.protect", STARTS),
        ("apps/blog/inner/.protect", STARTS),
        ("apps/blog/inner/deep/a.db", DATABASE),
        ("apps/blog2/.protect", "text/plain"),
        ("apps/blog2/a.db", DATABASE),
        ("apps/empty/.protect", STARTS),
    ] {
        let target = format!("/v1/stream/{path}");
        assert_eq!(keyed.request(&keyed.admin, "PUT", &target, &[("content-type", content_type)], b"").status, 201);
    }
    keyed
}

fn list(server: &KeyedServer, key: &str, query: &str) -> Value {
    value(&server.request(key, "GET", &format!("/v1/databases?{query}"), &[], b""))
}

#[test]
fn directories_are_named_on_request() {
    let server = start();
    assert_eq!(list(&server, &server.admin, "").get("directories"), None);
    for (query, expected) in [
        ("prefix=", json!(["apps/blog", "apps/blog/inner", "apps/empty"])),
        ("prefix=apps/blog/inner/d", json!(["apps/blog", "apps/blog/inner"])),
        ("prefix=apps/blog2", json!([])),
        ("path=apps/empty", json!(["apps/empty"])),
        ("path=apps/blog/inner/deep/a.db", json!(["apps/blog", "apps/blog/inner"])),
    ] {
        let page = list(&server, &server.admin, &format!("directories=true&{query}"));
        assert_eq!(page["directories"], expected, "{query}");
    }
}

#[test]
fn directories_outside_the_prefix_of_a_key_are_hidden() {
    let server = start();
    let (_, key) = server.key(&json!({ "scopes": ["read"], "prefixes": ["apps/blog/inner"] }));
    for query in ["directories=true", "directories=true&path=apps/blog/inner/deep/a.db"] {
        assert_eq!(list(&server, &key, query)["directories"], json!(["apps/blog/inner"]), "{query}");
    }
}
