//! Tests short-lived tokens, and the removal of expired keys.

use crate::events::Events;
use crate::keys::{KeyedServer, PATH, TEXT, value};
use crate::real::eventually;
use crate::wire::RawResponse;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::Ed25519KeyPair;
use serde_json::{Value, json};

fn derive(keyed: &KeyedServer, key: &str, request: &Value) -> RawResponse {
    keyed.request(key, "POST", "/v1/tokens", &[], request.to_string().as_bytes())
}

fn token(keyed: &KeyedServer, key: &str, request: Value) -> String {
    let response = derive(keyed, key, &request);
    value(&response)["token"].as_str().unwrap_or_else(|| panic!("{}", response.text())).to_owned()
}

/// Signs as `docs/formats/token.md` says, without the server's JWT library.
fn sign(key: &str, header: Value, claims: &Value) -> String {
    let seed = ring::digest::digest(&ring::digest::SHA256, format!("highwater token 1:{key}").as_bytes());
    let message = [&header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    let signature = Ed25519KeyPair::from_seed_unchecked(seed.as_ref()).expect("a seed").sign(message.as_bytes());
    format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature))
}

#[test]
fn token_of_an_admin_key_is_limited_by_its_scopes_and_path() {
    let keyed = KeyedServer::start();
    // Each token differs, because the server delays repeated rejections of one.
    let mut lifetimes = (1_000..).step_by(100);
    let mut is_allowed = |scope: &str, (kind, path): (&str, &str), method, suffix, headers: &[(&str, &str)]| {
        let token =
            token(&keyed, &keyed.admin, json!({ kind: path, "scopes": [scope], "expires_in_s": lifetimes.next() }));
        let status = keyed.request(&token, method, &format!("{PATH}{suffix}"), headers, b"").status;
        assert_ne!(status, 401);
        status != 403
    };
    let requests = [
        ("read", "GET", ""),
        ("create", "PUT", ""),
        ("append", "POST", ""),
        ("snapshot", "PUT", "/snapshot/0"),
        ("snapshot", "PUT", "/retention/policy"),
        ("delete", "DELETE", ""),
    ];
    for (needed, method, suffix) in requests {
        for (scope, ..) in requests {
            assert_eq!(
                is_allowed(scope, ("stream", "app/db"), method, suffix, &[]),
                scope == needed,
                "{scope} {method}"
            );
        }
        assert!(is_allowed(needed, ("prefix", "app"), method, suffix, &[]));
        for beside in [("stream", "app"), ("prefix", "app/d"), ("prefix", "app/db/snapshot")] {
            assert!(!is_allowed(needed, beside, method, suffix, &[]), "{method} {beside:?}");
        }
    }
    assert!(!is_allowed("create", ("prefix", "app"), "PUT", "", &[("stream-forked-from", "/v1/stream/other")]));
}

#[test]
fn token_never_exceeds_its_key() {
    let keyed = KeyedServer::start();
    let (id, key) = keyed.key(&json!({ "scopes": ["read"], "prefixes": ["app/db"] }));
    for (request, status) in [
        (json!({ "prefix": "app/db" }), 200),
        (json!({ "prefix": "app" }), 403),
        (json!({ "stream": "app/db", "scopes": ["read", "append"] }), 403),
        (json!({ "stream": "app/db", "scopes": ["admin"] }), 400),
        (json!({ "stream": "app/db", "expires_in_s": 86_401 }), 400),
        (json!({ "stream": "app/db", "prefix": "app/db" }), 400),
        (json!({ "prefix": "" }), 400),
        (json!({}), 400),
    ] {
        assert_eq!(derive(&keyed, &key, &request).status, status, "{request}");
    }
    let exp = keyed.node.handle.wall().0 / 1_000 + 600;
    let header = |alg: &str| json!({ "alg": alg, "kid": id });
    let status = |token: &str, method, path| keyed.request(token, method, path, &[], b"").status;
    let claims = json!({ "exp": exp, "scope": "read delete", "prefix": "app" });
    let wide = sign(&key, header("EdDSA"), &claims);
    assert_eq!(
        [status(&wide, "GET", PATH), status(&wide, "DELETE", PATH), status(&wide, "GET", "/v1/stream/app/x")],
        [404, 403, 403]
    );
    for invalid in [
        sign(&keyed.admin, header("EdDSA"), &claims),
        sign(&key, header("none"), &claims),
        sign(&key, header("HS256"), &claims),
        sign(&key, header("EdDSA"), &json!({ "scope": "read", "prefix": "app" })),
        sign(&key, header("EdDSA"), &json!({ "exp": exp + 90_000, "scope": "read", "prefix": "app" })),
        wide[..=wide.rfind('.').expect("three parts")].to_owned(),
    ] {
        assert_eq!(status(&invalid, "GET", PATH), 401, "{invalid}");
    }
}

#[test]
fn only_a_read_token_is_accepted_in_a_url() {
    let keyed = KeyedServer::start();
    keyed.request(&keyed.admin, "PUT", PATH, &[TEXT], b"x");
    let reader = token(&keyed, &keyed.admin, json!({ "stream": "app/db" }));
    let writer = token(&keyed, &keyed.admin, json!({ "stream": "app/db", "scopes": ["read", "append"] }));
    for (credential, method, status) in
        [(&reader, "GET", 200), (&reader, "POST", 403), (&writer, "GET", 403), (&keyed.admin, "GET", 401)]
    {
        let response = keyed.server.request(method, &format!("{PATH}?access_token={credential}"), &[], b"");
        assert_eq!(response.status, status);
        assert!(!response.text().contains(credential));
    }
    let both = keyed.request(&keyed.admin, "GET", &format!("{PATH}?access_token=ignored"), &[], b"");
    assert_eq!(both.header("cache-control"), Some("private, no-cache"));
}

#[test]
fn open_connection_ends_with_its_token_or_key() {
    let keyed = KeyedServer::start();
    keyed.request(&keyed.admin, "PUT", PATH, &[TEXT], b"x");
    let (id, key) = keyed.key(&json!({ "scopes": ["read"] }));
    for (seconds, code) in [(2, "CREDENTIAL_EXPIRED"), (600, "INVALID_CREDENTIAL")] {
        let token = token(&keyed, &key, json!({ "stream": "app/db", "expires_in_s": seconds }));
        let target = format!("{PATH}?offset=-1&live=sse&access_token={token}");
        let mut events = Events::open(&keyed.server, &target, &[]);
        assert_eq!(events.pair().0, "x");
        if seconds == 600 {
            keyed.manage("DELETE", &format!("/v1/keys/{id}"), &Value::Null);
        }
        assert_eq!(events.rest(), []);
        assert_eq!(keyed.server.request("GET", &target, &[], b"").code(), code);
    }
}

#[test]
fn key_is_removed_thirty_days_after_it_expires() {
    let keyed = KeyedServer::start();
    let [old, recent] = [1, 3].map(|days| keyed.key(&json!({ "scopes": ["read"], "expires_in_s": days * 86_400 })).0);
    keyed.node.advance_clock(32 * 86_400_000);
    let get = |id| keyed.manage("GET", &format!("/v1/keys/{id}"), &Value::Null);
    eventually(|| get(&old).status == 404);
    assert_eq!(value(&get(&recent))["state"], "expired");
}
