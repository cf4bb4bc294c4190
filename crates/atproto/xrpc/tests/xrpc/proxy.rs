//! Tests the proxying of XRPC requests to other services, and the resolution of remote handles and DIDs. Every host
//! name resolves to one mock HTTPS server.

use crate::auth_server::{AuthServer, error_code};
use crate::wire::{self, Response};
use highwater_http::Network;
use highwater_http::outbound::{Outbound, Resolver, Resolving};
use highwater_pds::Account;
use highwater_pds::lifecycle::Change;
use highwater_repo::key::PublicKey;
use highwater_xrpc::jose::{ServiceExpected, parse_service};
use serde_json::{Value, json};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, mpsc};
use std::time::Duration;

const SERVICE: &str = "did:web:service.test#main";
const TIMEOUT: Duration = Duration::from_secs(20);

pub struct Fixed(pub SocketAddr);

impl Resolver for Fixed {
    fn resolve<'a>(&'a self, _: &'a str, _: u16) -> Resolving<'a> {
        Box::pin(async { Ok(vec![self.0]) })
    }
}

fn respond(stream: impl Read + Write, heads: &mpsc::Sender<String>) -> io::Result<()> {
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    while stream.read_line(&mut head)? > 2 {}
    heads.send(head.clone()).ok();
    let mut body = vec![0; field(&head, "content-length: ").parse().unwrap_or(0)];
    stream.read_exact(&mut body)?;
    let full = |status: &str, body: &str| {
        format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len())
    };
    let service = json!({ "id": "#main", "serviceEndpoint": "https://service.test/ignored?" });
    let push = json!({ "id": "#bsky_notif", "serviceEndpoint": "https://service.test" });
    let moved = |location: &str| full(&format!("301 Moved\r\nlocation: {location}"), "");
    let host = field(&head, "host: ");
    let response = match head.split([' ', '?']).nth(1).unwrap_or_default().trim_start_matches("/xrpc/com.example.") {
        "/.well-known/did.json" => {
            let (id, names) = ("did:web:service.test", ["at://wendy.pds.test"]);
            full("200 OK", &json!({ "id": id, "alsoKnownAs": names, "service": [service, push] }).to_string())
        }
        "/.well-known/atproto-did" if host == "moved.test" => moved("/old/did"),
        "/old/did" => moved("https://service.test/.well-known/atproto-did"),
        "/.well-known/atproto-did" if host == "loop.test" => moved("atproto-did"),
        "/.well-known/atproto-did" if host == "plain.test" => moved("http://service.test/.well-known/atproto-did"),
        "/xrpc/com.atproto.repo.getRecord" if head.contains("rkey=far") => full("200 OK", r#"{"value":"far"}"#),
        "/xrpc/app.bsky.notification.registerPush" | "/xrpc/app.bsky.notification.unregisterPush" => {
            full("200 OK", &String::from_utf8_lossy(&body))
        }
        path if path.starts_with("status") => {
            full(&format!("{} No\r\nretry-after: 9\r\ncontent-type: text/html", &path[6..]), "<html>")
        }
        "/.well-known/atproto-did" => full("200 OK", "\u{feff}did:web:service.test\r\n"),
        "echo" => full("200 OK\r\nset-cookie: a=b\r\natproto-repo-rev: 7", &String::from_utf8_lossy(&body)),
        "rejects" => full("400 Bad\r\ncontent-type: application/json", r#"{"error":"Theirs","message":"no"}"#),
        "redirects" => full("307 Moved\r\nlocation: /xrpc/com.example.echo", ""),
        "large" => full("200 OK", &"x".repeat(1_001)),
        "partial" => "HTTP/1.1 200 OK\r\n\r\nfirst part\n".to_owned(),
        "silent" => String::new(),
        _ => full("404 Not Found", "<html>"),
    };
    stream.get_mut().write_all(response.as_bytes())?;
    stream.read_to_end(&mut body).map(drop)
}

fn field<'a>(head: &'a str, prefix: &str) -> &'a str {
    head.lines().find_map(|line| line.strip_prefix(prefix)).unwrap_or_default()
}

struct Fixture {
    home: AuthServer,
    account: Account,
    token: String,
    /// The requests that reached the other server.
    heads: mpsc::Receiver<String>,
}

impl Fixture {
    fn new(allow: &[Network], timeout: Duration) -> Self {
        let issued = rcgen::generate_simple_self_signed(
            ["service", "impostor", "moved", "loop", "plain"].map(|name| format!("{name}.test")),
        )
        .expect("a certificate");
        let mut roots = rustls::RootCertStore::empty();
        roots.add(issued.cert.der().clone()).expect("a root");
        let tls = crate::wire::tls_server(issued.cert.der().clone(), issued.signing_key.into());
        let (listener, (sender, heads)) = (TcpListener::bind("127.0.0.1:0").expect("a port"), mpsc::channel());
        let resolver = Arc::new(Fixed(listener.local_addr().expect("an address")));
        std::thread::spawn(move || {
            for tcp in listener.incoming().flatten() {
                let (tls, sender) = (rustls::ServerConnection::new(tls.clone()).expect("TLS"), sender.clone());
                std::thread::spawn(move || respond(rustls::StreamOwned::new(tls, tcp), &sender));
            }
        });
        let home = AuthServer::with_services(|services| {
            services.outbound = Outbound::with_resolver(allow.to_vec(), resolver).trusting(roots);
            services.proxy.timeout = timeout;
            services.proxy.response_bytes_max = 1_000;
        });
        let (account, token) = home.logged_in();
        Self { home, account, token, heads }
    }

    fn call(&self, service: &str, method: &str, body: Option<Value>) -> Response {
        let bearer = format!("Bearer {}", self.token);
        let headers =
            [("authorization", &*bearer), ("atproto-proxy", service), ("cookie", "secret"), ("accept-language", "nb")];
        self.home.send(method, &headers, body)
    }

    fn resolve(&self, handle: &str) -> Response {
        self.home.server.query("com.atproto.identity.resolveHandle", &format!("handle={handle}"))
    }
}

#[test]
fn a_proxied_request_carries_a_service_token_and_no_credentials() {
    let fixture = Fixture::new(&Network::LOOPBACK, TIMEOUT);
    let response = fixture.call(SERVICE, "com.example.echo?q=a%20b", Some(json!([1])));
    assert_eq!(response.ok(), json!([1]));
    assert_eq!((response.header("atproto-repo-rev"), response.header("set-cookie")), (Some("7"), None));
    let head = fixture.heads.try_iter().last().expect("a request");
    assert!(head.starts_with("POST /xrpc/com.example.echo?q=a%20b ") && head.contains("accept-language: nb"), "{head}");
    assert!(!head.contains("secret") && !head.contains("atproto-proxy") && !head.contains(&fixture.token), "{head}");
    let expected = ServiceExpected {
        audience: "did:web:service.test",
        method: "com.example.echo",
        now: fixture.home.clock.seconds(),
    };
    let token = parse_service(field(&head, "authorization: Bearer ")).expect("a service token");
    let claims =
        token.verify(&PublicKey::parse(&fixture.account.key.public).expect("a key"), &expected).expect("valid");
    assert_eq!(claims.exp, expected.now + 60);
}

#[test]
fn bodies_are_streamed_in_both_directions() {
    let fixture = Fixture::new(&Network::LOOPBACK, TIMEOUT);
    let mut stream = wire::connect(fixture.home.server.address);
    let headers = format!("host: pds.test\r\natproto-proxy: {SERVICE}\r\nauthorization: Bearer {}", fixture.token);
    write!(stream, "POST /xrpc/com.example.partial HTTP/1.1\r\n{headers}\r\ncontent-length: 2\r\n\r\na").expect("sent");
    while !fixture
        .heads
        .recv_timeout(TIMEOUT)
        .expect("the request should be forwarded before its body ends")
        .starts_with("POST")
    {}
    stream.write_all(b"b").expect("sent");
    assert!(BufReader::new(stream).lines().any(|line| line.expect("in time") == "first part"));
}

#[test]
fn upstream_faults_and_limits_become_xrpc_errors() {
    let fixture = Fixture::new(&Network::LOOPBACK, TIMEOUT);
    assert_eq!(fixture.call(SERVICE, "com.example.rejects", None).error_code(), error_code(400, "Theirs"));
    for method in ["com.example.redirects", "com.example.large"] {
        assert_eq!(fixture.call(SERVICE, method, None).error_code(), error_code(502, "UpstreamFailure"), "{method}");
    }
    assert_eq!(
        fixture.call(SERVICE, "com.example.echo", Some("x".repeat(1_000).into())).error_code(),
        error_code(413, "PayloadTooLarge")
    );
    let feed = fixture.call(SERVICE, "app.bsky.feed.getFeed?feed=at://a.test/app.bsky.feed.generator/a", None);
    assert_eq!(feed.error_code(), error_code(400, "UnknownFeed"));
    for service in
        ["service.test", "service.test#other", "impostor.test#main", "uncertified.test#main", "service.test:path#main"]
    {
        let response = fixture.call(&format!("did:web:{service}"), "com.example.echo", None);
        assert_eq!(response.error_code(), error_code(400, "InvalidRequest"), "{service}");
    }
    assert!(fixture.heads.try_iter().all(|head| !head.contains("echo")));
    let short_timeout = Fixture::new(&Network::LOOPBACK, Duration::from_millis(100));
    assert_eq!(
        short_timeout.call(SERVICE, "com.example.silent", None).error_code(),
        error_code(504, "UpstreamTimeout")
    );
}

#[test]
fn nothing_is_proxied_without_permission() {
    let mut fixture = Fixture::new(&Network::LOOPBACK, TIMEOUT);
    assert_eq!(
        fixture.home.send("com.example.echo", &[("atproto-proxy", SERVICE)], None).error_code(),
        error_code(401, "AuthMissing")
    );
    assert_eq!(
        fixture.call(SERVICE, "com.atproto.server.unknownMethod", None).error_code(),
        error_code(400, "InvalidToken")
    );
    assert_eq!(fixture.call(SERVICE, "com.example.a%2F..%2Fb", None).status, 501);
    assert_eq!(fixture.call(SERVICE, "com.atproto.server.getSession", None).ok()["did"], fixture.account.did.as_str());
    fixture.token = fixture.home.app_token(&fixture.account, &fixture.token);
    let chat = fixture.call(SERVICE, "Chat.Bsky.convo.getLog", None);
    assert_eq!(chat.error_code(), error_code(400, "InvalidToken"));
    assert!(chat.json()["message"].to_string().contains("Bad token method"));
    fixture.home.change(&fixture.account, Change::Lock);
    assert_eq!(fixture.call(SERVICE, "com.example.echo", None).error_code(), error_code(401, "AccountTakedown"));
    assert_eq!(fixture.heads.try_iter().count(), 0);
}

#[test]
fn deactivated_account_can_export_its_chats() {
    let fixture = Fixture::new(&Network::LOOPBACK, TIMEOUT);
    fixture.home.change(&fixture.account, Change::Deactivate);
    fixture.call(SERVICE, "chat.bsky.actor.exportAccountData", None);
    assert!(fixture.heads.try_iter().any(|head| head.contains("exportAccountData") && head.contains("Bearer ")));
}

#[test]
fn handle_of_a_foreign_did_web_is_correct_only_if_its_document_names_it() {
    let fixture = Fixture::new(&Network::LOOPBACK, TIMEOUT);
    let (host, did) = (&fixture.home.server.host, "did:web:service.test");
    let flags = highwater_pds::StatusFlags { activated: true, ..Default::default() };
    let account = highwater_host::takeover::Inherited {
        did: did.parse().expect("a DID"),
        handle: "wendy.pds.test".parse().expect("a handle"),
        key: None,
        created: host.now(),
        flags,
        credentials: Default::default(),
    };
    host.reveal(host.inherit_account(account).expect("created"), flags, Vec::new()).expect("revealed");
    let describe = || fixture.home.server.query("com.atproto.repo.describeRepo", &format!("repo={did}")).ok();
    let rename = |handle: &str| {
        fixture.home.admin("com.atproto.admin.updateAccountHandle", Some(json!({ "did": did, "handle": handle })))
    };
    assert_eq!(describe()["handleIsCorrect"], true);
    let bare = rename("wanda").json();
    assert_eq!(bare["message"], "invalid handle: it needs a domain, as in wanda.pds.test");
    rename("wanda.pds.test").ok_empty();
    assert_eq!(describe()["handleIsCorrect"], false);
    assert_eq!(describe()["didDoc"]["alsoKnownAs"], json!(["at://wendy.pds.test"]));
}

#[test]
fn lookups_reach_no_private_address_unless_it_is_allowed() {
    let fixture = Fixture::new(&[], TIMEOUT);
    for response in [fixture.resolve("service.test"), fixture.call(SERVICE, "com.example.echo", None)] {
        assert!(response.json()["message"].to_string().contains("private or reserved"), "{}", response.json());
    }
    assert_eq!(fixture.heads.try_iter().count(), 0);
}

#[test]
fn handles_and_dids_are_cached_for_ten_minutes() {
    let fixture = Fixture::new(&Network::LOOPBACK, TIMEOUT);
    for (seconds, lookups) in [(0, 2), (599, 0), (1, 2)] {
        fixture.home.clock.advance_seconds(seconds);
        assert_eq!(fixture.resolve("Service.test").ok()["did"], "did:web:service.test");
        assert_eq!(fixture.call(SERVICE, "com.example.echo", None).status, 200);
        assert_eq!(fixture.heads.try_iter().filter(|head| head.contains(".well-known")).count(), lookups);
    }
}

#[test]
fn an_error_without_json_keeps_its_status() {
    let fixture = Fixture::new(&Network::LOOPBACK, TIMEOUT);
    for (sent, status, name) in [
        (403, 403, "Forbidden"),
        (410, 410, "InvalidRequest"),
        (429, 429, "RateLimitExceeded"),
        (500, 502, "UpstreamFailure"),
        (503, 503, "UpstreamFailure"),
    ] {
        let response = fixture.call(SERVICE, &format!("com.example.status{sent}"), None);
        assert_eq!(response.error_code(), error_code(status, name));
        assert_eq!(response.header("retry-after"), Some("9"));
    }
}

#[test]
fn a_remote_record_is_read_from_the_requested_service_without_a_token() {
    let fixture = Fixture::new(&Network::LOOPBACK, TIMEOUT);
    let get = |repo: &str| {
        fixture.call(
            SERVICE,
            &format!("com.atproto.repo.getRecord?repo={repo}&collection=com.example.note&rkey=far"),
            None,
        )
    };
    assert_eq!(get("did:web:far.test").ok()["value"], "far");
    assert!(fixture.heads.try_iter().all(|head| !head.contains("authorization")));
    assert_eq!(get(fixture.account.did.as_str()).error_code(), error_code(400, "RecordNotFound"));
}

#[test]
fn a_push_token_goes_to_the_service_in_the_body() {
    let fixture = Fixture::new(&Network::LOOPBACK, TIMEOUT);
    for method in ["app.bsky.notification.registerPush", "app.bsky.notification.unregisterPush"] {
        let input = json!({ "serviceDid": "did:web:service.test", "token": "device" });
        assert_eq!(fixture.call("did:web:impostor.test#main", method, Some(input.clone())).ok(), input);
        let head = fixture.heads.try_iter().last().expect("a request");
        let token = parse_service(field(&head, "authorization: Bearer ")).expect("a service token");
        let expected = ServiceExpected { audience: "did:web:service.test", method, now: fixture.home.clock.seconds() };
        token.verify(&PublicKey::parse(&fixture.account.key.public).expect("a key"), &expected).expect("valid");
        assert_eq!(
            fixture.call(SERVICE, method, Some(json!({ "serviceDid": 1 }))).error_code(),
            error_code(400, "InvalidRequest")
        );
    }
}

#[test]
fn a_handle_follows_a_few_https_redirects() {
    let fixture = Fixture::new(&Network::LOOPBACK, TIMEOUT);
    assert_eq!(fixture.resolve("moved.test").ok()["did"], "did:web:service.test");
    for (handle, why) in [("loop.test", "more than 3 times"), ("plain.test", "other than an HTTPS URL")] {
        let message = fixture.resolve(handle).json()["message"].to_string();
        assert!(message.contains("Unable to resolve handle") && message.contains(why), "{message}");
    }
}

#[test]
fn empty_post_keeps_its_length() {
    let fixture = Fixture::new(&Network::LOOPBACK, TIMEOUT);
    let headers = [("authorization", &*format!("Bearer {}", fixture.token)), ("atproto-proxy", SERVICE)];
    crate::wire::request_once(fixture.home.server.address, "POST", "/xrpc/com.example.echo", &headers, Some(b""));
    let head = fixture.heads.try_iter().last().expect("a request");
    assert!(head.starts_with("POST") && head.contains("content-length: 0"), "{head}");
}
