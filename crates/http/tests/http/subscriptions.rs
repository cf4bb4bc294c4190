//! Tests subscriptions, which wake a webhook or a pulling worker when matching streams have new data, beyond what the
//! Durable Streams conformance suite checks. Webhooks point only at these tests' own listeners.

use crate::keys::{TEXT, value};
use crate::real::{RealNode, eventually};
use crate::tenants::{send_as, set_plan, team, used};
use crate::wire::RawResponse;
use base64::Engine as _;
use highwater_http::Network;
use ring::signature::{ED25519, UnparsedPublicKey};
use serde_json::{Value, json};
use std::io::{Read as _, Write as _};
use std::net::TcpListener;

const SUBSCRIPTION: &str = "__ds/subscriptions/s";

struct Receiver(TcpListener);

impl Receiver {
    fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        listener.set_nonblocking(true).expect("nonblocking");
        Self(listener)
    }

    fn settings(&self, origin: &str, pattern: &str) -> Value {
        let url = format!("{origin}:{}/", self.0.local_addr().expect("bound").port());
        json!({ "type": "webhook", "pattern": pattern, "webhook": { "url": url } })
    }

    /// The next notification, checked against the published keys.
    fn take(&self, real: &RealNode, status: u16, response: &str) -> Value {
        let mut accepted = None;
        eventually(|| self.0.accept().map(|(socket, _)| accepted = Some(socket)).is_ok());
        let mut socket = accepted.expect("accepted");
        // After a status line, a request parses as a response.
        let request = RawResponse::try_read(&mut b"HTTP/1.1 200 ".chain(&socket), "POST").expect("a request");
        write!(socket, "HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n{response}").expect("sent");
        let fields = Vec::from_iter(request.header("webhook-signature").expect("signed").split([',', '=']));
        let key = &value(&real.server.request("GET", "/v1/stream/__ds/jwks.json", &[], b""))["keys"][0];
        let decode = |text: &str| base64::engine::general_purpose::URL_SAFE_NO_PAD.decode(text).expect("base64");
        let public = UnparsedPublicKey::new(&ED25519, decode(key["x"].as_str().expect("a key")));
        assert!(
            key["kid"] == fields[3]
                && public.verify(format!("{}.{}", fields[1], request.text()).as_bytes(), &decode(fields[5])).is_ok()
        );
        value(&request)
    }
}

fn fails_with(real: &RealNode, words: &str) {
    eventually(|| value(&real.get(SUBSCRIPTION))["last_error"].as_str().is_some_and(|error| error.contains(words)));
}

#[test]
fn a_private_address_is_never_dialled_at_registration_or_delivery() {
    let (mut real, receiver) = (RealNode::start(), Receiver::new());
    real.token = real.key(json!({ "scopes": ["admin"] }));
    for origin in ["https://hook.test", "http://hook.test", "http://127.0.0.1", "ftp://hook.test", "no url"] {
        assert_eq!(
            real.send("PUT", SUBSCRIPTION, &[], receiver.settings(origin, "a/*")).code(),
            "WEBHOOK_URL_REJECTED"
        );
    }
    let real = real.restart(&Network::LOOPBACK);
    assert_eq!(real.send("PUT", SUBSCRIPTION, &[], receiver.settings("http://hook.test", "a/*")).status, 201);
    let real = real.restart(&[]);
    real.send("PUT", "a/x", &[TEXT], "data");
    fails_with(&real, "private");
    assert_eq!(receiver.0.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
}

#[test]
fn a_failed_webhook_and_its_key_survive_compaction_and_a_restart() {
    let (real, receiver) = (RealNode::start(), Receiver::new());
    real.send("PUT", "a/x", &[TEXT], "old");
    let mut settings = receiver.settings("http://hook.test", "a/*");
    settings["wake_stream"] = "unused".into();
    assert_eq!(real.send("PUT", SUBSCRIPTION, &[], settings).status, 201);
    let filler = json!({ "streams": Vec::from_iter((0..100).map(|n| format!("{n:01000}"))) });
    eventually(|| {
        assert_eq!(real.send("POST", &format!("{SUBSCRIPTION}/streams"), &[], &filler).status, 204);
        real.server.runtime.block_on(real.node.handle().head("__ds/subscriptions")).unwrap().unwrap().retained.0 > 0
    });
    real.send("POST", "a/x", &[TEXT], "new");
    let (first, keys) = (receiver.take(&real, 500, ""), real.get("__ds/jwks.json").text());
    assert_eq!(first["streams"][0]["acked_offset"], format!("{:020}", 3));
    fails_with(&real, "500");
    eventually(|| value(&real.get("/v1/admin/status"))["subscriptions"]["problems"][0]["state"] == "failing");
    assert!(real.get("/metrics").text().contains("highwater_subscriptions{state=\"failing\"} 1"));
    let mut real = real;
    real.server.stop();
    // Discards an attempt that the shutdown cut off.
    drop(receiver.0.accept());
    let real = real.restart(&[]);
    assert_eq!((receiver.take(&real, 200, r#"{"done":true}"#), real.get("__ds/jwks.json").text()), (first, keys));
    eventually(|| !real.get(SUBSCRIPTION).text().contains(r#""has_pending":true"#));
    assert_eq!(value(&real.get("/v1/admin/streams"))["streams"].as_array().unwrap().len(), 1, "the log is hidden");
}

#[test]
fn a_subscription_has_the_permissions_of_its_key_and_a_callback_needs_only_its_token() {
    let (mut real, receiver) = (RealNode::start().restart(&Network::LOOPBACK), Receiver::new());
    let admin = real.key(json!({ "scopes": ["admin"] }));
    real.token = admin.clone();
    let [owner, other] =
        ["a", "b"].map(|prefix| real.key(json!({ "scopes": ["read", "create", "delete"], "prefixes": [prefix] })));
    real.token = owner.clone();
    let statuses = ["**", "*/x", "ab/*", "a/x*", "a/*", "a/**"]
        .map(|pattern| real.send("PUT", SUBSCRIPTION, &[], receiver.settings("http://hook.test", pattern)).status);
    assert_eq!(statuses, [403, 403, 403, 400, 201, 409]);
    assert_eq!(real.send("POST", &format!("{SUBSCRIPTION}/streams"), &[], json!({ "streams": ["b/x"] })).status, 403);
    real.send("PUT", "a/x", &[TEXT], "data");
    let wake = receiver.take(&real, 200, "");
    assert_eq!(real.server.request("HEAD", "/v1/stream/__ds/jwks.json", &[], b"").status, 401);
    real.token = other;
    assert_eq!(
        [("GET", SUBSCRIPTION), ("DELETE", SUBSCRIPTION), ("POST", "__ds/keys")]
            .map(|(method, path)| real.send(method, path, &[], "").status),
        [403; 3]
    );
    assert_eq!(value(&real.get("__ds/subscriptions")), json!({ "subscriptions": [] }));

    real.token = admin.clone();
    assert_eq!(value(&real.send("POST", "__ds/keys", &[], ""))["keys"].as_array().unwrap().len(), 2);
    let ack = json!({ "wake_id": wake["wake_id"], "generation": 1, "acks": [{ "stream": "a/x", "offset": "4" }], "done": true });
    let callback = |real: &RealNode| real.send("POST", &format!("{SUBSCRIPTION}/callback"), &[], &ack);
    assert_eq!(callback(&real).code(), "TOKEN_INVALID");
    real.token = wake["callback_token"].as_str().map(str::to_owned);
    assert_eq!([real.get(SUBSCRIPTION).status, callback(&real).status, callback(&real).status], [401, 200, 409]);

    real.token = admin;
    assert_eq!(real.send("DELETE", &format!("/v1/keys/{}", &owner.unwrap()[3..15]), &[], "").status, 200);
    real.send("POST", "a/x", &[TEXT], "more");
    fails_with(&real, "revoked");
    assert_eq!(real.send("PUT", SUBSCRIPTION, &[], receiver.settings("http://hook.test", "a/*")).status, 200);
    assert_eq!(receiver.take(&real, 200, "")["generation"], 2);
}

const JSON: (&str, &str) = ("content-type", "application/json");

/// Subscribes to `team/orders/**`, and appends two messages of 8 bytes each.
fn subscribe(real: &RealNode) -> Value {
    real.send("PUT", "team/wakes", &[JSON], "[]");
    let settings = json!({ "type": "pull-wake", "pattern": "team/orders/**", "wake_stream": "team/wakes" });
    assert_eq!(real.send("PUT", SUBSCRIPTION, &[], &settings).status, 201);
    assert_eq!(real.send("PUT", "team/orders", &[JSON], json!([{ "n": 1 }, { "n": 2 }])).status, 201);
    settings
}

fn claim(real: &RealNode, key: &Option<String>) -> Value {
    value(&send_as(real, key, "POST", &format!("/v1/stream/{SUBSCRIPTION}/claim"), json!({ "worker": "w" })))
}

fn ack(real: &RealNode, wake: &Value, offset: &str) -> RawResponse {
    let acks = json!([{ "stream": "team/orders", "offset": offset }]);
    let body = json!({ "wake_id": wake["wake_id"], "generation": wake["generation"], "acks": acks });
    send_as(real, &wake["token"].as_str().map(str::to_owned), "POST", &format!("/v1/stream/{SUBSCRIPTION}/ack"), body)
}

#[test]
fn a_claim_moves_cursors_to_readable_offsets_and_ends_with_its_key() {
    let (mut real, admin) = team(json!({}));
    subscribe(&real);
    let owner = std::mem::replace(&mut real.token, admin);
    let worker = real.key(json!({ "scopes": ["read"], "prefixes": ["team"] }));
    let wake = claim(&real, &worker);
    assert_eq!([ack(&real, &wake, "3").code(), ack(&real, &wake, "99").code()], ["INVALID_OFFSET"; 2]);
    assert_eq!(ack(&real, &wake, "8").status, 200);

    let revoke = |key: &str| assert_eq!(real.send("DELETE", &format!("/v1/keys/{}", &key[3..15]), &[], "").status, 200);
    let worker = worker.expect("a key");
    revoke(&worker);
    assert_eq!(ack(&real, &wake, "16").code(), "INVALID_CREDENTIAL");
    let mut anonymous = wake.clone();
    anonymous["token"] = wake["token"].as_str().expect("a token").replace(&format!("-{}", &worker[3..15]), "").into();
    assert_eq!(ack(&real, &anonymous, "16").code(), "TOKEN_INVALID");
    assert_eq!(value(&real.get(SUBSCRIPTION))["streams"][0]["acked_offset"], format!("{:020}", 8));

    revoke(&owner.expect("a key"));
    eventually(|| value(&real.get("/v1/admin/status"))["subscriptions"]["problems"][0]["state"] == "stopped");
}

#[test]
fn subscriptions_their_links_and_their_tokens_count_against_the_plan() {
    let (real, admin) = team(json!({ "subscriptions_max": 1, "subscription_links_max": 1 }));
    let settings = subscribe(&real);
    assert_eq!(real.send("PUT", "__ds/subscriptions/second", &[], settings).code(), "LIMIT_REACHED");
    let wake = claim(&real, &real.token);
    let link = real.send("POST", &format!("{SUBSCRIPTION}/streams"), &[], json!({ "streams": ["team/x"] }));
    assert_eq!(link.code(), "LIMIT_REACHED");
    real.send("PUT", "team/orders/2", &[TEXT], "data");
    fails_with(&real, "limit");
    set_plan(&real, &admin, json!({ "subscription_links_max": 2 }));
    eventually(|| used(&real, "subscription_links") == 2);

    set_plan(&real, &admin, json!({ "requests_per_second": 0, "requests_burst": 2 }));
    assert_eq!([(); 3].map(|()| ack(&real, &wake, "8").status), [200, 200, 429]);
}
