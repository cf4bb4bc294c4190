//! Tests the OAuth authorization server: pushed requests, consent, DPoP proofs, refresh, scopes and client metadata.

use crate::auth_server::{AuthServer, error_code};
use crate::network::{Network, Person, text};
use crate::oauth_client::{Client, ISSUER, digest, jwk, jwt, key, redirect_params, with};
use crate::wire::Response;
use highwater_http::outbound::Outbound;
use highwater_pds::lifecycle::Change;
use highwater_xrpc::Services;
use serde_json::{Value, json};
use std::io::{BufRead as _, BufReader, Write as _};
use std::sync::{Arc, Mutex};

const GENERIC: &str = "atproto transition:generic";
const CACHE_SECONDS: u64 = 600;
const SESSION: &str = "com.atproto.server.getSession";

fn home() -> (Network, AuthServer, Person) {
    let network = Network::start();
    let home = network.server();
    let alice = home.sign_up("alice");
    (network, home, alice)
}

fn error(response: &Response) -> (u16, String) {
    (response.status, text(&response.json()["error"]))
}

#[test]
fn pushed_requests_are_checked() {
    let (_network, home, _) = home();
    let client = Client::local(&home, "atproto rpc:*?aud=* repo:com.example.note");
    let client = Client { scope: "atproto".into(), ..client };
    let (_, verifier) = client.push(&Value::Null);
    for (change, name) in [
        (json!({ "code_challenge_method": "plain" }), "invalid_request"),
        (json!({ "code_challenge": null }), "invalid_request"),
        (json!({ "code_challenge": digest(&verifier) }), "invalid_request"),
        (json!({ "redirect_uri": "http://127.0.0.1:8123/other" }), "invalid_request"),
        (json!({ "redirect_uri": "https://elsewhere.test/back" }), "invalid_request"),
        (json!({ "response_type": "token" }), "unsupported_response_type"),
        (json!({ "scope": "repo:com.example.note" }), "invalid_scope"),
        (json!({ "scope": GENERIC }), "invalid_scope"),
        (json!({ "client_id": "http://localhost:8123" }), "invalid_client"),
        (json!({ "client_id": "http://app.test/client.json" }), "invalid_client"),
    ] {
        assert_eq!(error(&client.push(&change).0), error_code(400, name), "{change}");
    }
    assert_eq!(home.server.get("/oauth/authorize?client_id=http://localhost&response_type=code").status, 400);
}

#[test]
fn consent_page_guards_the_password_and_shows_client_text_as_text() {
    let (_network, home, alice) = home();
    home.sign_up("bob");
    let mut client = Client::local(&home, "atproto");
    client.id += "&x=<script>alert(1)</script>";
    let (pushed, _) = client.push(&json!({ "response_mode": "fragment" }));
    let page = client.page(&pushed);
    let own_script = concat!("<script>", include_str!("../../src/oauth/consent.js"), "</script>");
    let html = String::from_utf8_lossy(&page.body).replacen(own_script, "", 1);
    assert!(html.contains("&lt;script&gt;") && !html.contains("<script"), "{html}");
    assert!(page.header("content-security-policy").is_some_and(|policy| policy.contains("frame-ancestors 'none'")));
    let app_password =
        home.call_as(&alice, "server.createAppPassword", json!({ "name": "app" })).ok()["password"].clone();
    for (change, status) in [
        (json!({ "csrf": "forged" }), 400),
        (json!({ "password": "wrong" }), 403),
        (json!({ "password": app_password }), 403),
    ] {
        assert_eq!(client.decide(&pushed, &change).status, status, "{change}");
    }
    let denied = client.decide(&pushed, &json!({ "decision": "deny" }));
    assert!(denied.header("location").is_some_and(|location| location.contains("/back#")));
    assert_eq!(json!(redirect_params(&denied)), json!({ "error": "access_denied", "iss": ISSUER, "state": "s&1" }));
    assert_eq!(redirect_params(&client.decide(&pushed, &Value::Null))["iss"], ISSUER);
    assert_eq!(client.page(&pushed).status, 400, "it was granted");
    let hinted = client.post_with_proof("/oauth/token", &client.code(&json!({ "login_hint": "bob.pds.test" }))).ok();
    assert_ne!(hinted["sub"], alice.did);
}

#[test]
fn code_is_bound_and_its_reuse_ends_the_session() {
    let (_network, home, alice) = home();
    let client = Client::local(&home, GENERIC);
    let request = client.code(&Value::Null);
    assert_eq!(error(&client.form("/oauth/token", &[], &request)), error_code(400, "invalid_dpop_proof"));
    let mut proof = client.proof("POST", "/oauth/token", None);
    proof["claims"]["nonce"] = Value::Null;
    let without_nonce = client.form("/oauth/token", &[("dpop", &jwt(&client.dpop, &proof))], &request);
    assert_eq!(error(&without_nonce), error_code(400, "use_dpop_nonce"));
    for change in [
        json!({ "code_verifier": "v".repeat(50) }),
        json!({ "client_id": "http://localhost" }),
        json!({ "redirect_uri": "http://127.0.0.1/" }),
    ] {
        assert_eq!(
            error(&client.post_with_proof("/oauth/token", &with(request.clone(), &change))),
            error_code(400, "invalid_grant"),
            "{change}"
        );
    }
    let tokens = client.post_with_proof("/oauth/token", &request).ok();
    assert_eq!(json!([tokens["sub"], tokens["scope"], tokens["token_type"]]), json!([alice.did, GENERIC, "DPoP"]));
    client.session(&tokens).ok();
    assert_eq!(error(&client.post_with_proof("/oauth/token", &request)), error_code(400, "invalid_grant"));
    assert_eq!(client.session(&tokens).error_code(), error_code(401, "invalid_token"));
    let bound = client.code(&json!({ "dpop_jkt": digest("another key") }));
    assert_eq!(error(&client.post_with_proof("/oauth/token", &bound)), error_code(400, "invalid_grant"));
    let late = client.code(&Value::Null);
    home.clock.advance_seconds(300);
    assert_eq!(error(&client.post_with_proof("/oauth/token", &late)), error_code(400, "invalid_grant"));
}

#[test]
fn every_part_of_a_proof_is_checked() {
    let (_network, home, _) = home();
    let client = Client::local(&home, GENERIC);
    let tokens = client.log_in();
    let token = text(&tokens["access_token"]);
    let valid = || client.proof("GET", &format!("/xrpc/{SESSION}?ignored#too"), Some(&token));
    let send = |proof: &str| home.send(SESSION, &[("authorization", &format!("DPoP {token}")), ("dpop", proof)], None);
    for (part, field, value) in [
        ("header", "typ", json!("JWT")),
        ("header", "alg", json!("none")),
        ("header", "jwk", jwk(&key(2))),
        ("claims", "htm", json!("POST")),
        ("claims", "htu", json!(format!("https://other.test/xrpc/{SESSION}"))),
        ("claims", "iat", json!(home.clock.seconds() - 3_600)),
        ("claims", "ath", json!(digest("another token"))),
        ("claims", "jti", Value::Null),
    ] {
        let mut proof = valid();
        proof[part][field] = value;
        assert_eq!(send(&jwt(&client.dpop, &proof)).error_code(), error_code(401, "invalid_dpop_proof"), "{field}");
    }
    let (first, mut second) = (jwt(&client.dpop, &valid()), valid());
    home.clock.advance_seconds(180);
    send(&first).ok();
    assert_eq!(send(&first).error_code(), error_code(401, "invalid_dpop_proof"), "a replay");
    home.clock.advance_seconds(180);
    second["claims"]["iat"] = home.clock.seconds().into();
    let stale = send(&jwt(&client.dpop, &second));
    assert_eq!(stale.error_code(), error_code(401, "use_dpop_nonce"));
    assert!(stale.header("www-authenticate").is_some_and(|value| value.starts_with(r#"DPoP error="use_dpop_nonce""#)));
    assert!(stale.header("dpop-nonce").is_some());
    assert_eq!(
        Client { dpop: key(2), ..client.clone() }.session(&tokens).error_code(),
        error_code(401, "invalid_token")
    );
    assert_eq!(home.call(SESSION, &token, None).error_code(), error_code(400, "InvalidToken"), "as a bearer token");
    home.clock.advance_seconds(540);
    assert_eq!(client.session(&tokens).error_code(), error_code(401, "invalid_token"), "after 15 minutes");
}

#[test]
fn refresh_rotates_survives_a_restart_and_reuse_revokes() {
    let (network, home, _) = home();
    let first = Client::local(&home, GENERIC).log_in();
    let second = Client::local(&home, GENERIC).refresh(&first).ok();
    let home = network.server_in(home.server.stop());
    let client = Client::local(&home, GENERIC);
    assert_eq!([client.session(&first).status, client.session(&second).status], [401, 200]);
    assert_eq!(error(&Client { dpop: key(2), ..client.clone() }.refresh(&second)), error_code(400, "invalid_grant"));
    let third = client.refresh(&second).ok();
    assert_eq!(error(&client.refresh(&first)), error_code(400, "invalid_grant"));
    assert_eq!([client.session(&third).status, client.refresh(&third).status], [401, 400]);
}

#[test]
fn sessions_end_by_revocation_password_and_age() {
    let (_network, home, alice) = home();
    let client = Client::local(&home, GENERIC);
    for kind in ["access_token", "refresh_token"] {
        let tokens = client.log_in();
        client.form("/oauth/revoke", &[], &json!({ "token": tokens[kind] })).ok();
        assert_eq!([client.session(&tokens).status, client.refresh(&tokens).status], [401, 400]);
    }
    let tokens = client.log_in();
    home.clock.advance_seconds(13 * 86_400);
    let tokens = client.refresh(&tokens).ok();
    home.clock.advance_seconds(86_400);
    assert_eq!(error(&client.refresh(&tokens)), error_code(400, "invalid_grant"), "two weeks in total");
    let (tokens, code) = (client.log_in(), client.code(&Value::Null));
    home.change(&home.row(&alice.did), Change::Lock);
    assert_eq!([client.session(&tokens).status, client.refresh(&tokens).status], [401, 503]);
    home.change(&home.row(&alice.did), Change::Lift);
    home.admin(
        "com.atproto.admin.updateAccountPassword",
        Some(json!({ "did": alice.did, "password": "a new password" })),
    )
    .ok_empty();
    assert_eq!([client.session(&tokens).status, client.post_with_proof("/oauth/token", &code).status], [401, 400]);
}

#[test]
fn each_method_needs_its_scope() {
    let (network, home, alice) = home();
    network.contents().view = (String::new(), 200, json!({}));
    let note = json!({ "repo": alice.did, "collection": "com.example.note", "rkey": "a", "record": {} });
    let write =
        |collection| json!({ "$type": "com.atproto.repo.applyWrites#create", "collection": collection, "value": {} });
    let batch = json!({ "repo": alice.did, "writes": [write("com.example.note"), write("com.example.other")] });
    let rpc = |method| format!("rpc:{method}?aud=did:web:appview.test%23bsky_appview");
    let (timeline, any) = (rpc("app.bsky.feed.getTimeline"), rpc("*"));
    let service_auth = "com.atproto.server.getServiceAuth?aud=did:web:x.test&lxm=chat.bsky.convo.listConvos";
    for (method, input, too_little, enough) in [
        (
            "com.atproto.repo.createRecord",
            note.clone(),
            "repo:com.example.other",
            "repo:com.example.note?action=create",
        ),
        ("com.atproto.repo.putRecord", note.clone(), "repo:*?action=update", "transition:generic"),
        ("com.atproto.repo.deleteRecord", note, "repo:*?action=create", "repo?collection=com.example.note"),
        ("com.atproto.repo.applyWrites", batch, "repo:com.example.note", "repo:*"),
        ("com.atproto.repo.uploadBlob", json!({}), "blob:image/*", "blob:application/json"),
        ("app.bsky.feed.getTimeline", Value::Null, "rpc:*?aud=did:web:appview.test%23other", timeline.as_str()),
        ("app.bsky.actor.getPreferences", Value::Null, timeline.as_str(), any.as_str()),
        (service_auth, Value::Null, "transition:generic", "transition:chat.bsky"),
        (
            "com.atproto.identity.updateHandle",
            json!({ "handle": "alice.pds.test" }),
            "transition:generic",
            "identity:handle",
        ),
        ("com.atproto.server.requestEmailConfirmation", json!({}), "transition:email", "account:email?action=manage"),
    ] {
        let call = |scope: &str| {
            let client = Client::local(&home, &format!("atproto {scope}"));
            client.call(&client.log_in(), method, input.clone())
        };
        assert_eq!(call(too_little).error_code(), error_code(403, "ScopeMissingError"), "{method}");
        assert_eq!(call(enough).status, 200, "{method}");
    }
    for (scope, email) in [(GENERIC, Value::Null), ("atproto transition:email", json!("alice@mail.test"))] {
        let client = Client::local(&home, scope);
        let tokens = client.log_in();
        assert_eq!(client.session(&tokens).ok()["email"], email);
        assert_eq!(client.call(&tokens, "com.atproto.server.createAppPassword", json!({ "name": "x" })).status, 403);
    }
}

/// A server for which `https://app.example.test` serves the JSON in `document`, or a redirect to it from `/moved`.
fn with_client_site(network: &Network, document: &Arc<Mutex<Value>>) -> AuthServer {
    let directory = tempfile::tempdir().expect("a directory");
    let home = AuthServer::in_directory(directory, ISSUER, client_site(network, document));
    home.sign_up("alice");
    home
}

/// Starts the client's HTTPS site and returns services that reach it. The site is down while `document` is null.
fn client_site(network: &Network, document: &Arc<Mutex<Value>>) -> Services {
    let issued = rcgen::generate_simple_self_signed(["app.example.test".to_owned()]).expect("a certificate");
    let mut roots = rustls::RootCertStore::empty();
    roots.add(issued.cert.der().clone()).expect("a root");
    let tls = crate::wire::tls_server(issued.cert.der().clone(), issued.signing_key.into());
    let (listener, document) = (std::net::TcpListener::bind("127.0.0.1:0").expect("a port"), Arc::clone(document));
    let resolver = Arc::new(crate::proxy::Fixed(listener.local_addr().expect("an address")));
    std::thread::spawn(move || {
        for tcp in listener.incoming().flatten() {
            let connection = rustls::ServerConnection::new(tls.clone()).expect("TLS");
            let (mut stream, mut head) = (BufReader::new(rustls::StreamOwned::new(connection, tcp)), String::new());
            while stream.read_line(&mut head).is_ok_and(|bytes| bytes > 2) {}
            let status = if head.contains("/moved") { "302 Found\r\nlocation: /client.json" } else { "200 OK" };
            let body = document.lock().expect("a lock").to_string();
            let status = if body == "null" { "502 Bad Gateway" } else { status };
            let response =
                format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            stream.get_mut().write_all(response.as_bytes()).and_then(|()| stream.get_mut().flush()).ok();
        }
    });
    let mut services = network.services(&[1]);
    services.outbound = Outbound::with_resolver(highwater_http::Network::LOOPBACK.to_vec(), resolver).trusting(roots);
    services
}

fn metadata(change: &Value) -> Value {
    let redirect_uris = ["https://app.example.test/back", "test.example.app:/back", "test.other:/back"];
    let metadata = json!({
        "client_id": "https://app.example.test/client.json", "redirect_uris": redirect_uris, "scope": "atproto",
        "grant_types": ["authorization_code", "refresh_token"], "dpop_bound_access_tokens": true,
    });
    with(metadata, change)
}

fn confidential(seed: u8) -> Value {
    metadata(&json!({ "token_endpoint_auth_method": "private_key_jwt", "jwks": { "keys": [jwk(&key(seed))] } }))
}

fn web_client(home: &AuthServer) -> Client<'_> {
    let (id, redirect) = ("https://app.example.test/client.json".into(), "https://app.example.test/back".into());
    Client { id, redirect, ..Client::local(home, "atproto") }
}

#[test]
fn client_metadata_is_checked() {
    let (network, document) = (Network::start(), Arc::default());
    let home = with_client_site(&network, &document);
    let (native, moved) =
        (json!({ "application_type": "native" }), json!({ "client_id": "https://app.example.test/moved" }));
    for (served, request, status) in [
        (Value::Null, Value::Null, 201),
        (json!({ "client_id": "https://app.example.test/other.json" }), Value::Null, 400),
        (json!({ "dpop_bound_access_tokens": false }), Value::Null, 400),
        (json!({ "token_endpoint_auth_method": "client_secret_basic" }), Value::Null, 400),
        (moved.clone(), moved, 400),
        (Value::Null, json!({ "redirect_uri": "test.example.app:/back" }), 400),
        (native.clone(), json!({ "redirect_uri": "test.example.app:/back" }), 201),
        (native, json!({ "redirect_uri": "test.other:/back" }), 400),
    ] {
        *document.lock().expect("a lock") = metadata(&served);
        home.clock.advance_seconds(CACHE_SECONDS);
        assert_eq!(web_client(&home).push(&request).0.status, status, "{served} {request}");
    }
}

#[test]
fn confidential_session_is_bound_to_its_key() {
    let (network, document) = (Network::start(), Arc::new(Mutex::new(confidential(3))));
    let home = with_client_site(&network, &document);
    let client = Client { secret: Some(key(3)), ..web_client(&home) };
    let (used, impostor) = (client.assertion(&Value::Null), Client { secret: Some(key(4)), ..client.clone() });
    assert_eq!(client.push(&json!({ "client_assertion": used })).0.status, 201);
    let wrong = [json!({ "aud": "https://other.test" }), json!({ "sub": "other" }), json!({ "iat": 1 })]
        .map(|change| client.assertion(&change));
    for assertion in [used, Value::Null, impostor.assertion(&Value::Null)].into_iter().chain(wrong) {
        assert_eq!(error(&client.push(&json!({ "client_assertion": assertion })).0), error_code(400, "invalid_client"));
    }
    let code = client.code(&Value::Null);
    assert_eq!(error(&web_client(&home).post_with_proof("/oauth/token", &code)), error_code(400, "invalid_client"));
    let tokens = client.post_with_proof("/oauth/token", &code).ok();
    home.clock.advance_seconds(30 * 86_400);
    assert_eq!(error(&impostor.refresh(&tokens)), error_code(400, "invalid_client"));
    let tokens = client.refresh(&tokens).ok();
    *document.lock().expect("a lock") = confidential(4);
    assert_eq!(error(&impostor.refresh(&tokens)), error_code(400, "invalid_grant"));
    assert_eq!(client.session(&tokens).status, 401);
}

// The reference PDS stores a SHA-512 thumbprint, which matched no published key, and so the first refresh ended the session.
#[test]
fn inherited_confidential_session_is_refreshed() {
    use base64::Engine as _;
    use highwater_pds::credentials::Credentials;
    use highwater_xrpc::takeover;
    use sha2::Digest as _;
    let (network, document) = (Network::start(), Arc::new(Mutex::new(confidential(3))));
    let home = with_client_site(&network, &document);
    let client = Client { secret: Some(key(3)), ..web_client(&home) };
    let members = |key: Value| format!(r#"{{"crv":"P-256","kty":"EC","x":{},"y":{}}}"#, key["x"], key["y"]);
    let jkt = base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(sha2::Sha512::digest(members(jwk(&key(3)))));
    let auth = json!({ "method": "private_key_jwt", "alg": "ES256", "kid": "one", "jkt": jkt });
    let parameters = json!({ "scope": "atproto", "dpop_jkt": digest(&members(jwk(&client.dpop))) });
    let (host, mut credentials) = (&home.server.host, Credentials::default());
    let grant = takeover::oauth_grant(&client.id, &auth, &parameters, None).expect("a grant");
    takeover::add_session(&mut credentials, "ref-1", grant, host.now());
    let flags = highwater_pds::StatusFlags { activated: true, ..Default::default() };
    let (did, handle) = ("did:web:bob.test".parse().expect("a DID"), "bob.test".parse().expect("a handle"));
    let bob = highwater_host::takeover::Inherited { did, handle, key: None, created: host.now(), flags, credentials };
    host.reveal(host.inherit_account(bob).expect("created"), flags, Vec::new()).expect("revealed");

    let old = json!({ "refresh_token": "ref-1" });
    let impostor = Client { secret: Some(key(4)), ..client.clone() };
    assert_eq!(error(&impostor.refresh(&old)), error_code(400, "invalid_client"));
    let tokens = client.refresh(&client.refresh(&old).ok()).ok();
    assert_eq!(client.session(&tokens).ok()["did"], "did:web:bob.test");
}

#[test]
fn lock_and_takedown_delay_token_requests_and_spend_nothing() {
    let (_network, home, alice) = home();
    let client = Client::local(&home, GENERIC);
    for (restrict, undo) in [(Change::Lock, Change::Lift), (Change::TakeDown, Change::Restore)] {
        let (tokens, code) = (client.log_in(), client.code(&Value::Null));
        home.change(&home.row(&alice.did), restrict);
        assert_eq!(error(&client.refresh(&tokens)), error_code(503, "temporarily_unavailable"));
        assert_eq!(error(&client.post_with_proof("/oauth/token", &code)), error_code(503, "temporarily_unavailable"));
        home.change(&home.row(&alice.did), undo);
        client.session(&client.refresh(&tokens).ok()).ok();
        client.session(&client.post_with_proof("/oauth/token", &code).ok()).ok();
    }
    // Deactivation does not block a refresh. An account that waits for the PLC directory is stored as deactivated too.
    let tokens = client.log_in();
    home.call_as(&alice, "server.deactivateAccount", json!({})).ok_empty();
    let tokens = client.refresh(&tokens).ok();
    home.change(&home.row(&alice.did), Change::Decommission);
    assert_eq!(
        error(&client.refresh(&tokens)),
        error_code(400, "invalid_grant"),
        "decommissioning should invalidate the grant"
    );
}

#[test]
fn outage_of_the_client_site_delays_token_requests_and_spends_nothing() {
    let (network, document) = (Network::start(), Arc::new(Mutex::new(confidential(3))));
    let home = with_client_site(&network, &document);
    let client = Client { secret: Some(key(3)), ..web_client(&home) };
    let tokens = client.log_in();
    // The cached metadata expires before the code does.
    home.clock.advance_seconds(CACHE_SECONDS - 60);
    let code = client.code(&Value::Null);
    home.clock.advance_seconds(60);
    for outage in [Value::Null, with(confidential(3), &json!({ "jwks": { "error": "try again" } }))] {
        *document.lock().expect("a lock") = outage;
        assert_eq!(error(&client.refresh(&tokens)), error_code(503, "temporarily_unavailable"));
        assert_eq!(error(&client.post_with_proof("/oauth/token", &code)), error_code(503, "temporarily_unavailable"));
    }
    *document.lock().expect("a lock") = confidential(3);
    client.refresh(&tokens).ok();
    client.post_with_proof("/oauth/token", &code).ok();
}

#[test]
fn used_assertions_stay_used_after_a_restart() {
    let (network, document) = (Network::start(), Arc::new(Mutex::new(confidential(3))));
    let home = with_client_site(&network, &document);
    let client = Client { secret: Some(key(3)), ..web_client(&home) };
    // The second is from a client whose clock is ahead, so it still looks new after the restart.
    let used = [Value::Null, json!({ "iat": home.clock.seconds() + 200 })].map(|change| client.assertion(&change));
    let code = client.code(&json!({ "client_assertion": used[0] }));
    let tokens = client.post_with_proof("/oauth/token", &with(code, &json!({ "client_assertion": used[1] }))).ok();

    let home = AuthServer::in_directory(home.server.stop(), ISSUER, client_site(&network, &document));
    let client = Client { secret: Some(key(3)), ..web_client(&home) };
    for assertion in used {
        let replay = json!({
            "grant_type": "refresh_token", "refresh_token": tokens["refresh_token"], "client_assertion": assertion,
        });
        assert_eq!(error(&client.post_with_proof("/oauth/token", &replay)), error_code(400, "invalid_client"));
    }
    client.refresh(&tokens).ok();
}

#[test]
fn metadata_is_cached_but_additions_apply_at_once() {
    let (network, document) = (Network::start(), Arc::new(Mutex::new(confidential(3))));
    let home = with_client_site(&network, &document);
    let publish = |metadata| *document.lock().expect("a lock") = metadata;
    let mut client = Client { secret: Some(key(3)), ..web_client(&home) };
    client.log_in();
    publish(Value::Null);
    client.refresh(&client.log_in()).ok();
    publish(confidential(4));
    client.secret = Some(key(4));
    client.log_in();
    publish(with(confidential(4), &json!({ "scope": GENERIC })));
    client.scope = GENERIC.into();
    let tokens = client.log_in();
    publish(confidential(5));
    home.clock.advance_seconds(CACHE_SECONDS);
    assert_eq!(error(&client.refresh(&tokens)), error_code(400, "invalid_grant"), "the key was withdrawn");
}
