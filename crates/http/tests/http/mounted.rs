//! Tests the routes that a PDS mounts on the node's listeners, using a stub PDS: access rules, errors and upgrades.

use crate::keys::{secret, value};
use crate::test_node::TestNode;
use crate::wire::{Server, request};
use axum::Router;
use axum::extract::{ConnectInfo, Request};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use highwater_http::mount::{Mounted, Number, Routers, StatusSource};
use highwater_http::{Closing, HttpOptions, ListenerPolicy, Services};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

struct Page;

impl StatusSource for Page {
    fn status(&self) -> Value {
        json!({ "accounts": 3 })
    }

    fn numbers(&self) -> Vec<Number> {
        vec![Number { name: "highwater_pds_accounts", kind: "gauge", help: "Accounts.", value: 3 }]
    }
}

/// An upgraded socket that echoes its input until shutdown.
async fn echo(mut request: Request, closing: Closing) -> Response {
    let upgrade = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        let mut io = TokioIo::new(upgrade.await.expect("it is upgraded"));
        let mut bytes = [0; 64];
        loop {
            let count = tokio::select! {
                () = closing.wait() => break,
                count = io.read(&mut bytes) => count.unwrap_or(0),
            };
            if count == 0 {
                break;
            }
            io.write_all(&bytes[..count]).await.expect("the peer reads");
        }
        io.write_all(b"bye").await.expect("the peer reads");
    });
    let headers = [(header::UPGRADE, "echo"), (header::CONNECTION, "upgrade")];
    (StatusCode::SWITCHING_PROTOCOLS, headers).into_response()
}

fn routers(closing: Closing) -> Routers {
    let whoami = async |ConnectInfo(client): ConnectInfo<SocketAddr>| client.ip().to_string();
    let xrpc = Router::new()
        .route("/xrpc/whoami", get(whoami))
        .route("/xrpc/write", post(async |body: String| body))
        .route("/xrpc/socket", get(move |request| echo(request, closing.clone())))
        .route("/.well-known/did.json", get(async || "document"));
    Routers { xrpc, operator: Router::new().route("/v1/pds/accounts", get(async || "accounts")) }
}

/// A server with the stub PDS. `broken` makes the PDS unavailable, and gives the reason.
fn server(policy: ListenerPolicy, broken: Option<&str>) -> Server {
    let node = TestNode::new();
    let server = highwater_http::Server::new(node.handle.clone(), HttpOptions::default());
    let routers = broken.map_or_else(|| Ok(routers(server.closing())), |why| Err(why.to_owned()));
    let mounted = Mounted { routers, told: Arc::new(Page) };
    Server::from_server(server.beside(mounted), policy, None).keeping(node)
}

#[test]
fn xrpc_needs_no_key_and_pds_management_does() {
    let server = server(ListenerPolicy::default(), None);
    assert_eq!(server.request("GET", "/v1/pds/accounts", &[], b"").text(), "accounts", "open, on loopback");
    let created = server.request("POST", "/v1/keys", &[], br#"{"scopes":["admin"]}"#);
    let admin = format!("Bearer {}", secret(&created));
    let reader = server.request("POST", "/v1/keys", &[("authorization", &admin)], br#"{"scopes":["read"]}"#);
    let reader = format!("Bearer {}", secret(&reader));
    assert_eq!(server.request("GET", "/v1/pds/accounts", &[], b"").status, 401);
    assert_eq!(server.request("GET", "/v1/pds/accounts", &[("authorization", &reader)], b"").status, 403);
    assert_eq!(server.request("GET", "/v1/pds/accounts", &[("authorization", &admin)], b"").status, 200);
    // An AT Protocol token is not an API key, and is passed through.
    let token = [("authorization", "Bearer eyJ0eXAiOiJhdCtqd3QifQ.e30.AA"), ("origin", "https://example.com")];
    let answer = server.request("GET", "/xrpc/whoami", &token, b"");
    assert_eq!((answer.status, answer.text().as_str()), (200, "127.0.0.1"));
    assert_eq!(answer.header("cross-origin-resource-policy"), Some("cross-origin"));
    assert_eq!(server.request("POST", "/xrpc/write", &[], b"body").text(), "body");
    assert_eq!(server.request("GET", "/.well-known/did.json", &[], b"").text(), "document");
    assert_eq!(server.request("HEAD", "/.well-known/did.json", &[], b"").header("content-length"), Some("8"));
    let status = value(&server.request("GET", "/v1/admin/status", &[("authorization", &admin)], b""));
    assert_eq!(status["pds"]["accounts"], 3);
    let metrics = server.request("GET", "/metrics", &[("authorization", &admin)], b"").text();
    assert!(metrics.contains("\nhighwater_pds_accounts 3\n"), "{metrics}");
}

/// A server without API keys (open mode) checks `Host` for XRPC too, and rejects with an XRPC error body.
#[test]
fn open_mode_restricts_xrpc_to_this_machine() {
    let server = server(ListenerPolicy::default(), None);
    assert_eq!(server.request("GET", "/xrpc/whoami", &[("host", "7f3a9c.localhost:4437")], b"").status, 200);
    let refused = server.request("GET", "/xrpc/whoami", &[("host", "pds.example.com")], b"");
    assert_eq!((refused.status, &value(&refused)["error"]), (421, &json!("MisdirectedRequest")));
    assert!(value(&refused)["message"].as_str().is_some_and(|text| text.contains("pds.example.com")));
}

#[test]
fn unavailable_pds_gives_its_reason_and_streams_work() {
    let why = "the log is damaged at 17";
    let server = server(ListenerPolicy::default(), Some(why));
    let refused = server.request("GET", "/xrpc/whoami", &[], b"");
    assert_eq!((refused.status, &value(&refused)["error"]), (503, &json!("PdsUnavailable")));
    assert_eq!(value(&refused)["message"], "the PDS is unavailable");
    assert_eq!(
        server.request("GET", "/v1/pds/accounts", &[], b"").status_and_code(),
        (503, "PDS_UNAVAILABLE".to_owned())
    );
    let ready = server.request("GET", "/readyz", &[], b"");
    assert!(ready.status == 200 && ready.text().contains(why), "{}", ready.text());
    assert_eq!(server.request("PUT", "/v1/stream/a", &[("content-type", "text/plain")], b"x").status, 201);
    drop(server);
    let alone = ListenerPolicy { services: Services { xrpc: true, ..Services::NONE }, ..ListenerPolicy::default() };
    let server = self::server(alone, Some(why));
    let ready = server.request("GET", "/readyz", &[], b"");
    assert_eq!(ready.status, 503, "a listener that serves only the PDS should not be ready");
    assert!(!ready.text().contains(why), "the public response omits the reason");
}

/// Regression: `PdsUnavailable` was on no reference page.
#[test]
fn xrpc_errors_of_this_crate_are_documented() {
    const PAGE: &str = include_str!("../../../../docs/reference/xrpc.md");
    let (_, section) = PAGE.split_once("### Listener errors").expect("the page has the section");
    let section = section.split("\n## ").next().unwrap_or_default();
    let open = server(ListenerPolicy::default(), None);
    let none = Server::start(TestNode::new());
    let page = [("origin", "https://example.com"), ("sec-fetch-site", "cross-site"), ("content-type", "text/plain")];
    let answers = [
        server(ListenerPolicy::default(), Some("damaged")).request("GET", "/xrpc/whoami", &[], b""),
        open.request("GET", "/xrpc/whoami", &[("host", "pds.example.com")], b""),
        none.request("GET", "/xrpc/whoami", &[], b""),
        open.request("POST", "/xrpc/write", &page, b"x"),
    ];
    let mut names: Vec<String> = Vec::new();
    for answer in answers.into_iter().filter(|answer| answer.status >= 400) {
        let name = value(&answer)["error"].as_str().expect("a name").to_owned();
        let row = format!("| `{name}` | {} |", answer.status);
        assert!(section.contains(&row), "the page lacks {row}");
        names.push(name);
    }
    for name in ["PdsUnavailable", "MisdirectedRequest", "NotFound"] {
        assert!(names.iter().any(|other| other == name), "{name} was not answered: {names:?}");
    }
}

#[test]
fn server_without_a_pds_says_so() {
    let server = Server::start(TestNode::new());
    let refused = server.request("GET", "/xrpc/com.atproto.server.describeServer", &[], b"");
    assert_eq!((refused.status, &value(&refused)["error"]), (404, &json!("NotFound")));
    assert_eq!(server.request("GET", "/v1/pds/status", &[], b"").status_and_code(), (404, "NOT_FOUND".to_owned()));
    assert_eq!(value(&server.request("GET", "/v1/admin/status", &[], b""))["pds"], Value::Null);
}

/// Regression: an upgraded connection was no longer counted or awaited at shutdown.
#[test]
fn upgraded_socket_keeps_its_permit_and_ends_at_shutdown() {
    let mut server = server(ListenerPolicy::default(), None);
    let mut socket = server.connect();
    let upgrade = [("connection", "upgrade"), ("upgrade", "echo")];
    socket.write_all(&request("GET", "/xrpc/socket", &upgrade, b"")).expect("it is taken");
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        socket.read_exact(&mut byte).expect("an answer");
        head.push(byte[0]);
    }
    assert!(head.starts_with(b"HTTP/1.1 101 "), "{}", String::from_utf8_lossy(&head));
    socket.write_all(b"hello").expect("it is taken");
    let mut received = [0; 5];
    socket.read_exact(&mut received).expect("the socket should echo the bytes");
    assert_eq!(&received, b"hello");
    let open = || {
        let text = server.request("GET", "/metrics", &[("connection", "close")], b"").text();
        let line = text.lines().find_map(|line| line.strip_prefix("highwater_connections ").map(str::to_owned));
        line.and_then(|count| count.parse::<u64>().ok()).expect("a number")
    };
    assert!(open() >= 2, "the WebSocket and this request");
    server.stop();
    let mut rest = Vec::new();
    socket.read_to_end(&mut rest).expect("it ends");
    assert_eq!(rest, b"bye", "shutdown should close the socket gracefully");
}
