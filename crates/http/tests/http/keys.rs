//! Tests API keys, accounts (tenants) and their plans (quotas and rate limits): authentication, authorization and the
//! management routes.

use crate::hooked::Hooked;
use crate::real::eventually;
use crate::test_node::TestNode;
use crate::wire::{Backend, RawResponse, Server};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

pub const PATH: &str = "/v1/stream/app/db";
pub const TEXT: (&str, &str) = ("content-type", "text/plain");

/// A server with an admin key.
pub struct KeyedServer<B = TestNode> {
    pub node: B,
    pub server: Server,
    pub admin: String,
}

impl KeyedServer {
    pub fn start() -> Self {
        Self::on(TestNode::new())
    }
}

impl<B: Backend + Clone> KeyedServer<B> {
    pub fn on(node: B) -> Self {
        let server = Server::start(node.clone());
        let created = server.request("POST", "/v1/keys", &[], br#"{"scopes":["admin"]}"#);
        let admin = secret(&created);
        Self { node, server, admin }
    }

    /// Sends a request with a key.
    pub fn request(&self, key: &str, method: &str, target: &str, headers: &[(&str, &str)], body: &[u8]) -> RawResponse {
        let bearer = format!("Bearer {key}");
        let headers: Vec<_> = headers.iter().copied().chain([("authorization", bearer.as_str())]).collect();
        self.server.request(method, target, &headers, body)
    }

    /// Sends a management request as the administrator.
    pub fn manage(&self, method: &str, target: &str, body: &Value) -> RawResponse {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        self.request(&self.admin, method, target, &[], body.as_bytes())
    }

    /// Creates a key, and returns its ID and full text.
    pub fn key(&self, settings: &Value) -> (String, String) {
        let created = self.manage("POST", "/v1/keys", settings);
        let key = secret(&created);
        (key[3..15].to_owned(), key)
    }
}

/// Extracts the key from a creation response.
pub fn secret(created: &RawResponse) -> String {
    assert_eq!(created.status, 201, "{}", created.text());
    value(created)["key"].as_str().expect("a key").to_owned()
}

pub fn value(answer: &RawResponse) -> Value {
    serde_json::from_slice(&answer.body).expect("JSON")
}

#[test]
fn the_first_key_closes_an_open_server_at_once() {
    let server = Server::start(TestNode::new());
    assert_eq!(server.request("PUT", PATH, &[TEXT], b"x").status, 201, "open");
    let reader = server.request("POST", "/v1/keys", &[], br#"{"scopes":["read"]}"#);
    assert_eq!(
        reader.status_and_code(),
        (409, "ADMIN_KEY_FIRST".to_owned()),
        "no key could manage the server afterwards"
    );
    let foreign = [("origin", "https://example.com")];
    assert_eq!(
        server.request("POST", "/v1/keys", &foreign, br#"{"scopes":["admin"]}"#).status,
        403,
        "a cross-origin page should not create the first key"
    );

    let created = server.request("POST", "/v1/keys", &[], br#"{"scopes":["admin"],"note":"mine"}"#);
    let admin = format!("Bearer {}", secret(&created));
    for target in [PATH, "/metrics", "/v1/admin/status", "/v1/keys", "/nothing"] {
        let refused = server.request("GET", target, &[], b"");
        assert_eq!(refused.status_and_code(), (401, "INVALID_CREDENTIAL".to_owned()), "{target}");
        assert_eq!(refused.header("www-authenticate"), Some("Bearer realm=\"highwater\""));
        assert_eq!(refused.header("cache-control"), Some("no-store"));
    }
    assert_eq!(server.request("GET", PATH, &[("authorization", &admin)], b"").text(), "x");
    for probe in ["/healthz", "/readyz"] {
        assert_eq!(server.request("GET", probe, &[], b"").status, 200, "{probe} should need no key");
    }
    let preflight = [("origin", "https://example.com"), ("access-control-request-method", "GET")];
    assert_eq!(server.request("OPTIONS", PATH, &preflight, b"").status, 204, "a browser sends this without a key");
    let page = [("authorization", admin.as_str()), ("origin", "https://example.com")];
    assert_eq!(server.request("GET", PATH, &page, b"").header("access-control-allow-origin"), Some("*"));
}

#[test]
fn server_reopens_only_when_the_last_key_is_revoked() {
    let keyed = KeyedServer::start();
    let (id, _) = keyed.key(&json!({ "scopes": ["admin"], "expires_in_s": 10 }));
    keyed.node.advance_clock(11_000);
    let target = format!("/v1/keys/{}", &keyed.admin[3..15]);
    assert_eq!(keyed.manage("DELETE", &target, &Value::Null).status_and_code(), (409, "ADMIN_KEY_LAST".to_owned()));
    assert_eq!(keyed.manage("DELETE", &format!("{target}?last=true"), &Value::Null).status, 200);
    // Only an expired key is left. No request is accepted, and the server is not open.
    let refused = keyed.server.request("GET", "/v1/keys", &[], b"");
    assert_eq!(refused.status_and_code(), (401, "INVALID_CREDENTIAL".to_owned()), "{id} expired, and was not revoked");

    let keyed = KeyedServer::start();
    let target = format!("/v1/keys/{}", &keyed.admin[3..15]);
    assert_eq!(keyed.manage("DELETE", &target, &Value::Null).status_and_code(), (409, "ADMIN_KEY_LAST".to_owned()));
    assert_eq!(keyed.manage("DELETE", &format!("{target}?last=true"), &Value::Null).status, 200);
    assert_eq!(keyed.server.request("PUT", PATH, &[TEXT], b"x").status, 201);
}

#[test]
fn key_is_limited_by_scopes_and_prefixes() {
    let keyed = KeyedServer::start();
    assert_eq!(
        keyed.request(&keyed.admin, "PUT", PATH, &[TEXT], b"x").status,
        201,
        "an administrator may do everything"
    );
    let parts = format!("{PATH}/snapshot/0");
    let requests: [(&str, &str, &[&str]); 7] = [
        ("GET", PATH, &["read"]),
        ("HEAD", PATH, &["read", "append"]),
        ("PUT", PATH, &["create"]),
        ("POST", PATH, &["append"]),
        ("PUT", &parts, &["snapshot"]),
        ("GET", "/metrics", &["metrics"]),
        ("DELETE", PATH, &["delete"]),
    ];
    for scope in ["read", "append", "create", "snapshot", "metrics", "delete"] {
        // The status covers the whole server, so prefixes do not apply to it.
        let (within, beside): (&[&str], &[&str]) = match scope {
            "metrics" => (&[], &[]),
            _ => (&["other", "app"], &["ap", "app/d", "app/db/snapshot"]),
        };
        // A new key each time, because the server delays repeated rejections of one key.
        let key = |prefixes| keyed.key(&json!({ "scopes": [scope], "prefixes": prefixes })).1;
        for (method, target, scopes) in requests {
            let reported = keyed.request(&key(within), method, target, &[TEXT], b"").status;
            assert_eq!(reported != 403, scopes.contains(&scope), "{scope} for {method} {target}: {reported}");
            if target != "/metrics" {
                assert_eq!(
                    keyed.request(&key(beside), method, target, &[TEXT], b"").status,
                    403,
                    "{scope} {method} {target}"
                );
            }
        }
        assert_eq!(
            keyed.request(&key(within), "GET", "/v1/keys", &[], b"").status_and_code(),
            (403, "FORBIDDEN".to_owned())
        );
        assert_eq!(
            keyed.request(&key(within), "POST", "/v1/keys", &[], b"{}").status_and_code(),
            (403, "FORBIDDEN".to_owned())
        );
    }
}

/// Percent-encoding must not bypass a prefix.
#[test]
fn prefix_is_checked_against_the_decoded_path() {
    let keyed = KeyedServer::start();
    let (_, key) = keyed.key(&json!({ "scopes": ["create", "read"], "prefixes": ["app/a b"] }));
    let status = |target: &str| keyed.request(&key, "PUT", target, &[TEXT], b"x").status;
    assert_eq!(status("/v1/stream/app/a%20b/x"), 201);
    assert_eq!(status("/v1/stream/%61pp/a%20b"), 201);
    for around in ["/v1/stream/app/a%20b%2F..%2Fsecret", "/v1/stream/app/a%20b/../secret", "/v1/stream/app/a%20b//x"] {
        assert_eq!(status(around), 400, "{around}");
    }
    assert_eq!(status("/v1/stream/app/a%2520b"), 403);
    assert_eq!(status("/v1/stream/App/a%20b"), 403);
}

#[test]
fn forbidden_path_does_not_reveal_existence() {
    let keyed = KeyedServer::on(Hooked::new());
    keyed.request(&keyed.admin, "PUT", PATH, &[TEXT], b"secret");
    let (_, key) =
        keyed.key(&json!({ "scopes": ["read", "append", "create", "delete", "snapshot"], "prefixes": ["x"] }));
    keyed.node.seen();
    for method in ["GET", "HEAD", "PUT", "POST", "DELETE"] {
        let there = keyed.request(&key, method, PATH, &[TEXT], b"");
        let missing = keyed.request(&key, method, "/v1/stream/app/no", &[TEXT], b"");
        let known = |answer: &RawResponse| {
            let headers = answer.headers.iter().filter(|(name, _)| name != "date").cloned().collect::<Vec<_>>();
            (answer.status, headers, answer.body.clone())
        };
        assert_eq!(known(&there), known(&missing), "{method}");
        assert_eq!(there.status, 403);
    }
    assert_eq!(keyed.node.seen(), [], "no request reached the node");
}

#[test]
fn head_identifies_the_server_only_to_authorized_keys() {
    let keyed = KeyedServer::start();
    let (_, key) = keyed.key(&json!({ "scopes": ["read"], "prefixes": ["app"] }));
    let identity = |answer: &RawResponse| answer.header("ursula-cluster-id").is_some();
    let missing = keyed.request(&key, "HEAD", PATH, &[], b"");
    assert!(
        missing.status == 404 && identity(&missing),
        "the identity distinguishes a deleted stream from another server"
    );
    let elsewhere = keyed.request(&key, "HEAD", "/v1/stream/other/db", &[], b"");
    assert!(elsewhere.status == 403 && !identity(&elsewhere));
    let anonymous = keyed.server.request("HEAD", PATH, &[], b"");
    assert!(anonymous.status == 401 && !identity(&anonymous));
}

#[test]
fn a_secret_is_shown_once() {
    let keyed = KeyedServer::start();
    let (id, key) = keyed.key(&json!({ "scopes": ["read"], "prefixes": ["app"], "note": "the reader of app" }));
    let (listed, one) = (
        keyed.manage("GET", "/v1/keys", &Value::Null).text(),
        keyed.manage("GET", &format!("/v1/keys/{id}"), &Value::Null),
    );
    assert!(listed.contains(&id) && !listed.contains(&key[16..]), "{listed}");
    let reported = value(&one);
    assert_eq!((&reported["scopes"], &reported["prefixes"]), (&json!(["read"]), &json!(["app"])));
    assert_eq!(
        (&reported["state"], &reported["note"], &reported["key"]),
        (&json!("active"), &json!("the reader of app"), &Value::Null)
    );
}

#[test]
fn retried_request_creates_one_key() {
    let keyed = KeyedServer::start();
    let bearer = format!("Bearer {}", keyed.admin);
    let ask = |id: &str, body: &[u8]| {
        keyed.server.request("POST", "/v1/keys", &[("authorization", &bearer), ("request-id", id)], body)
    };
    let first = ask("r-1", br#"{"scopes":["read"]}"#);
    let again = ask("r-1", br#"{"scopes":["read"]}"#);
    assert_eq!((first.status, again.status), (201, 200));
    assert_eq!(value(&first)["id"], value(&again)["id"]);
    assert_eq!(value(&again)["key"], Value::Null, "its secret is shown only once");
    assert_eq!(ask("r-1", br#"{"scopes":["append"]}"#).status_and_code(), (409, "REQUEST_ID_REUSED".to_owned()));
    assert_eq!(ask("r-2", br#"{"scopes":["read"]}"#).status, 201);
    // Regression: each retry recomputed a relative expiry, and so asked for a different key.
    let first = ask("r-3", br#"{"scopes":["read"],"expires_in_s":3600}"#);
    keyed.node.advance_clock(30_000);
    let again = ask("r-3", br#"{"scopes":["read"],"expires_in_s":3600}"#);
    assert_eq!((first.status, again.status), (201, 200));
    assert_eq!(value(&first)["expires_ms"], value(&again)["expires_ms"]);
    let other = ask("r-3", br#"{"scopes":["read"],"expires_in_s":7200}"#);
    assert_eq!(other.status_and_code(), (409, "REQUEST_ID_REUSED".to_owned()));
    assert_eq!(ask("", br#"{"scopes":["read"]}"#).status_and_code(), (400, "INVALID_REQUEST".to_owned()));
}

#[test]
fn invalid_and_expired_credentials_are_distinguished() {
    let keyed = KeyedServer::start();
    let (id, key) = keyed.key(&json!({ "scopes": ["read"], "expires_in_s": 500 }));
    assert_eq!(keyed.request(&key, "GET", PATH, &[], b"").status, 404);
    let other = if &key[40..41] == "0" { "1" } else { "0" };
    let wrong = format!("{}{other}{}", &key[..40], &key[41..]);
    for token in [wrong.as_str(), "hw_", "", "x"] {
        let refused = keyed.request(token, "GET", PATH, &[], b"");
        assert_eq!(refused.status_and_code(), (401, "INVALID_CREDENTIAL".to_owned()), "{token:?}");
        let challenge = refused.header("www-authenticate").unwrap_or_default();
        assert!(challenge.contains("invalid_token"), "{challenge}");
    }
    keyed.node.advance_clock(501_000);
    assert_eq!(keyed.request(&key, "GET", PATH, &[], b"").status_and_code(), (401, "CREDENTIAL_EXPIRED".to_owned()));
    assert_eq!(keyed.request(&wrong, "GET", PATH, &[], b"").status_and_code(), (401, "INVALID_CREDENTIAL".to_owned()));
    let later = keyed.manage("PATCH", &format!("/v1/keys/{id}"), &json!({ "expires_ms": null }));
    assert_eq!((later.status, value(&later)["state"].clone()), (200, json!("active")));
    assert_eq!(keyed.request(&key, "GET", PATH, &[], b"").status, 404, "the key should be valid again");
    assert_eq!(keyed.manage("DELETE", &format!("/v1/keys/{id}"), &Value::Null).status, 200);
    assert_eq!(keyed.request(&key, "GET", PATH, &[], b"").status_and_code(), (401, "INVALID_CREDENTIAL".to_owned()));
    let revoked = keyed.manage("PATCH", &format!("/v1/keys/{id}"), &json!({ "expires_ms": null }));
    assert_eq!(revoked.status_and_code(), (409, "KEY_REVOKED".to_owned()), "revocation should be permanent");
}

/// A server that does not know its keys is not open and accepts no key.
#[test]
fn all_requests_are_rejected_while_keys_are_unknown() {
    let mut keyed = KeyedServer::on(Hooked::new());
    keyed.node.withhold_keys();
    keyed.server = Server::start(keyed.node.clone());
    for key in [keyed.admin.as_str(), "none"] {
        let refused = keyed.request(key, "GET", PATH, &[], b"");
        assert_eq!(refused.status_and_code(), (503, "AUTHENTICATION_UNAVAILABLE".to_owned()));
        assert_eq!(refused.header("retry-after"), Some("1"));
    }
    assert_eq!(keyed.server.request("GET", "/healthz", &[], b"").status, 200);
}

#[test]
fn account_keys_reach_its_buckets_until_revoked() {
    let keyed = KeyedServer::start();
    assert_eq!(keyed.manage("POST", "/v1/accounts", &json!({ "name": "a", "plan": "p" })).status, 404, "no plan yet");
    assert_eq!(keyed.manage("POST", "/v1/plans", &json!({ "name": "p" })).status, 201);
    assert_eq!(
        keyed.manage("POST", "/v1/plans", &json!({ "name": "p" })).status,
        200,
        "repeating the create should succeed"
    );
    let account = json!({ "name": "a", "plan": "p", "buckets": ["app"] });
    assert_eq!(keyed.manage("POST", "/v1/accounts", &account).status, 201);
    let taken = keyed.manage("POST", "/v1/accounts", &json!({ "name": "b", "plan": "p", "buckets": ["app"] }));
    assert_eq!(taken.status_and_code(), (409, "BUCKET_TAKEN".to_owned()));
    let (_, key) = keyed.key(&json!({ "scopes": ["create", "append"], "account": "a" }));
    assert_eq!(keyed.request(&key, "PUT", PATH, &[TEXT], b"x").status, 201);
    assert_eq!(keyed.request(&key, "PUT", "/v1/stream/other/db", &[TEXT], b"x").status, 403);
    assert_eq!(keyed.request(&key, "PUT", "/v1/stream/app", &[TEXT], b"x").status, 403, "a stream without a bucket");

    assert_eq!(keyed.manage("PATCH", "/v1/accounts/a", &json!({ "revoked": true })).status, 200);
    let writer = [TEXT, ("producer-id", "w"), ("producer-epoch", "1"), ("producer-seq", "0")];
    let refused = keyed.request(&key, "POST", PATH, &writer, b"y");
    assert_eq!(refused.status_and_code(), (403, "ACCOUNT_REVOKED".to_owned()));
    let fences = refused.headers.iter().filter(|(name, _)| name.starts_with("producer-")).count();
    assert_eq!(fences, 0, "an authorization error fences no producer");
    assert_eq!(keyed.manage("PATCH", "/v1/accounts/a", &json!({ "revoked": false })).status, 200);
    assert_eq!(keyed.request(&key, "POST", PATH, &[TEXT], b"y").status, 204);
}

#[test]
fn storage_quota_blocks_writes_but_not_deletes() {
    let keyed = KeyedServer::start();
    keyed.manage("POST", "/v1/plans", &json!({ "name": "small", "storage_bytes_max": 1000 }));
    keyed.manage("POST", "/v1/accounts", &json!({ "name": "a", "plan": "small", "buckets": ["app", "logs"] }));
    let (_, key) = keyed.key(&json!({ "scopes": ["create", "append", "read", "delete"], "account": "a" }));
    assert_eq!(keyed.request(&key, "PUT", PATH, &[TEXT], b"x").status, 201);
    for (path, bytes) in [("app/more", 599), ("logs/more", 300), ("strange/more", 9_000)] {
        let created = keyed.request(&keyed.admin, "PUT", &format!("/v1/stream/{path}"), &[TEXT], &vec![b'x'; bytes]);
        assert_eq!(created.status, 201);
    }
    let stored = || value(&keyed.manage("GET", "/v1/accounts/a", &Value::Null))["stored_bytes"].clone();
    eventually(|| stored() == 900);
    for caller in [&key, &keyed.admin] {
        let refused = keyed.request(caller, "POST", PATH, &[TEXT], &[b'x'; 101]);
        assert_eq!(
            refused.status_and_code(),
            (402, "PAYMENT_REQUIRED".to_owned()),
            "every write is charged to the bucket's account"
        );
    }
    assert_eq!(keyed.request(&key, "POST", PATH, &[TEXT], &[b'x'; 100]).status, 204);
    eventually(|| stored() == 1_000);
    assert_eq!(keyed.request(&key, "PUT", "/v1/stream/logs/x", &[TEXT], b"x").status, 402);
    assert_eq!(
        keyed.request(&key, "PUT", "/v1/stream/logs/x", &[TEXT], b"").status,
        201,
        "an empty stream adds nothing"
    );
    assert_eq!(keyed.request(&key, "GET", PATH, &[], b"").status, 200);
    assert_eq!(keyed.request(&key, "DELETE", PATH, &[], b"").status, 204);
    eventually(|| stored() == 899);
    assert_eq!(keyed.manage("PATCH", "/v1/plans/small", &json!({ "storage_bytes_max": null })).status, 200);
    assert_eq!(keyed.request(&key, "PUT", PATH, &[TEXT], &[b'x'; 200]).status, 201, "at once");
}

#[test]
fn rate_limited_account_gets_retry_after() {
    let keyed = KeyedServer::start();
    keyed.manage("POST", "/v1/plans", &json!({ "name": "slow", "requests_per_second": 1, "requests_burst": 3 }));
    keyed.manage("POST", "/v1/accounts", &json!({ "name": "a", "plan": "slow", "buckets": ["app"] }));
    let keys: Vec<_> = (0..2).map(|_| keyed.key(&json!({ "scopes": ["read"], "account": "a" })).1).collect();
    let reported: Vec<RawResponse> = (0..8).map(|n| keyed.request(&keys[n % 2], "GET", PATH, &[], b"")).collect();
    let refused: Vec<&RawResponse> = reported.iter().filter(|answer| answer.status == 429).collect();
    assert!(!refused.is_empty() && reported[0].status == 404, "all keys of an account share its rate");
    for answer in &refused {
        assert_eq!(answer.code(), "RATE_LIMITED");
        let seconds = answer.header("retry-after").and_then(|text| text.parse::<u64>().ok());
        assert!(seconds.is_some_and(|seconds| (1..=2).contains(&seconds)), "{answer:?}");
    }
    assert_eq!(keyed.request(&keyed.admin, "GET", PATH, &[], b"").status, 404, "other accounts are not limited");
}

#[test]
fn bytes_are_metered_as_they_are_read() {
    let keyed = KeyedServer::start();
    keyed.manage("POST", "/v1/plans", &json!({ "name": "thin", "append_bytes_per_second": 1000 }));
    keyed.manage("POST", "/v1/accounts", &json!({ "name": "a", "plan": "thin", "buckets": ["app"] }));
    let (_, key) = keyed.key(&json!({ "scopes": ["create", "append", "read"], "account": "a" }));
    assert_eq!(
        keyed.request(&key, "PUT", PATH, &[TEXT], &[b'x'; 100_000]).status,
        201,
        "one body may exceed the rate limit"
    );
    let refused = keyed.request(&key, "POST", PATH, &[TEXT], b"x");
    assert_eq!(refused.status_and_code(), (429, "RATE_LIMITED".to_owned()));
    let seconds: u64 = refused.header("retry-after").and_then(|text| text.parse().ok()).expect("seconds");
    assert!((90..=100).contains(&seconds), "{seconds}");
    assert_eq!(
        keyed.request(&key, "GET", PATH, &[], b"").status,
        200,
        "reads should not count toward the append limit"
    );
}

#[test]
fn only_unused_accounts_and_plans_are_deleted() {
    let keyed = KeyedServer::start();
    keyed.manage("POST", "/v1/plans", &json!({ "name": "p" }));
    keyed.manage("POST", "/v1/accounts", &json!({ "name": "team", "plan": "p", "buckets": ["app"] }));
    let (id, _) = keyed.key(&json!({ "scopes": ["read"], "account": "team" }));
    let delete = |what: &str| keyed.manage("DELETE", what, &Value::Null);
    let in_use = |what: &str, by: &str| {
        let answer = delete(what);
        assert_eq!(answer.status_and_code(), (409, "IN_USE".to_owned()), "{what}");
        assert!(answer.text().contains(by), "{}", answer.text());
    };
    in_use("/v1/plans/p", "accounts team");
    in_use("/v1/accounts/team", "buckets app");
    keyed.manage("PATCH", "/v1/accounts/team", &json!({ "buckets": [] }));
    in_use("/v1/accounts/team", &id);
    delete(&format!("/v1/keys/{id}"));
    assert_eq!(value(&delete("/v1/accounts/team"))["state"], "deleted");
    assert_eq!(delete("/v1/accounts/team").status_and_code(), (404, "ACCOUNT_NOT_FOUND".to_owned()));
    assert_eq!(value(&delete("/v1/plans/p"))["name"], "p");
    assert_eq!(delete("/v1/plans/p").status_and_code(), (404, "PLAN_NOT_FOUND".to_owned()));
    assert_eq!(
        keyed.request(&keyed.admin, "PUT", "/v1/accounts/team", &[], b"").header("allow"),
        Some("GET, PATCH, DELETE")
    );
}

/// If a whole key is passed as the ID by mistake, its secret must not appear in a response or the log.
#[test]
fn key_passed_as_id_is_not_echoed() {
    let keyed = KeyedServer::start();
    let (_, key) = keyed.key(&json!({ "scopes": ["read"] }));
    for method in ["GET", "DELETE"] {
        let answer = keyed.manage(method, &format!("/v1/keys/{key}"), &Value::Null);
        assert_eq!(answer.status_and_code(), (404, "KEY_NOT_FOUND".to_owned()));
        assert!(!answer.text().contains(&key[16..]), "{}", answer.text());
    }
}

/// Some clients retry every 403 immediately and forever.
#[test]
fn repeated_rejections_are_delayed_without_blocking_others() {
    let keyed = KeyedServer::start();
    let start = Instant::now();
    for _ in 0..6 {
        assert_eq!(keyed.request("wrong", "POST", PATH, &[TEXT], b"x").status, 401);
    }
    // Delays of 100, 200 and 400 ms follow the first three rejections.
    assert!(start.elapsed() >= Duration::from_millis(700), "{:?}", start.elapsed());
    std::thread::scope(|scope| {
        let slow: Vec<_> =
            (0..4).map(|_| scope.spawn(|| keyed.request("wrong", "POST", PATH, &[TEXT], b"x"))).collect();
        assert_eq!(keyed.request(&keyed.admin, "PUT", PATH, &[TEXT], b"x").status, 201);
        assert!(slow.iter().all(|one| !one.is_finished()), "the others still wait while this one was served");
    });
}

/// Closing with unread body bytes causes a reset, which looks like an unknown outcome.
#[test]
fn unauthorized_upload_is_drained() {
    let keyed = KeyedServer::start();
    for (key, status) in [("wrong", 401), (keyed.key(&json!({ "scopes": ["read"] })).1.as_str(), 403)] {
        let answer = keyed.request(key, "POST", PATH, &[TEXT], &vec![b'x'; 8 << 20]);
        assert_eq!(answer.status, status);
        assert_eq!(answer.header("producer-epoch"), None);
    }
}

#[test]
fn authenticated_responses_are_private() {
    let keyed = KeyedServer::start();
    keyed.request(&keyed.admin, "PUT", PATH, &[TEXT], b"x");
    let answer = keyed.request(&keyed.admin, "GET", &format!("{PATH}?offset=0"), &[], b"");
    let cache = answer.header("cache-control").unwrap_or_default();
    assert_eq!(cache, "private, no-cache");
    assert!(answer.header("vary").is_some_and(|vary| vary.contains("authorization")));
}

#[test]
fn invalid_management_request_is_explained() {
    let keyed = KeyedServer::start();
    for (target, body) in [
        ("/v1/keys", json!({ "scopes": ["write"] })),
        ("/v1/keys", json!({ "scopes": [] })),
        ("/v1/keys", json!({ "scopes": ["read"], "prefixes": ["/app"] })),
        ("/v1/keys", json!({ "scopes": ["admin"], "prefixes": ["app"] })),
        ("/v1/keys", json!({ "scopes": ["read"], "expires": 5 })),
        ("/v1/plans", json!({ "name": "A b" })),
        ("/v1/plans", json!({ "name": "p", "storage_byte_max": 5 })),
    ] {
        assert_eq!(
            keyed.manage("POST", target, &body).status_and_code(),
            (400, "INVALID_REQUEST".to_owned()),
            "{target} {body}"
        );
    }
    let huge = json!({ "scopes": ["read"], "note": "x".repeat(600 << 10) });
    assert_eq!(keyed.manage("POST", "/v1/keys", &huge).status_and_code(), (400, "INVALID_REQUEST".to_owned()));
    for (target, code) in [
        ("/v1/keys/nothing", "KEY_NOT_FOUND"),
        ("/v1/keys/000000000000", "KEY_NOT_FOUND"),
        ("/v1/accounts/a", "ACCOUNT_NOT_FOUND"),
        ("/v1/plans/a", "PLAN_NOT_FOUND"),
    ] {
        assert_eq!(keyed.manage("GET", target, &Value::Null).status_and_code(), (404, code.to_owned()), "{target}");
    }
    let wrong = keyed.manage("PUT", "/v1/accounts", &Value::Null);
    assert_eq!((wrong.status, wrong.header("allow")), (405, Some("GET, POST")));
    let known = keyed.manage("GET", "/v1/accounts", &Value::Null);
    assert_eq!((known.status, value(&known)), (200, json!({ "accounts": [] })));
}
