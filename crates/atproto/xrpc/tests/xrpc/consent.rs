//! Tests the OAuth consent page's long scopes, sign-up, and staying signed in.

use crate::auth_server::{AuthServer, PASSWORD};
use crate::network::Network;
use crate::oauth_client::{Client, digest, redirect_params, with};
use crate::wire::Response;
use highwater_pds::lifecycle::Change;
use serde_json::{Value, json};

fn long_scope(name: &str, methods: usize) -> String {
    (0..methods).fold("atproto".to_owned(), |scope, n| format!("{scope} rpc:app.bsky.unspecced.{name}{n:03}?aud=*"))
}

fn html(response: &Response) -> String {
    String::from_utf8_lossy(&response.body).into_owned()
}

/// Logs in with "Stay signed in", and returns the cookie.
fn stay_signed_in(home: &AuthServer) -> String {
    let client = Client::local(home, "atproto");
    let granted = client.decide(&client.push(&Value::Null).0, &json!({ "remember": "on" }));
    let (cookie, attributes) = granted.header("set-cookie").and_then(|all| all.split_once(';')).expect("a cookie");
    assert!(attributes.contains("HttpOnly") && attributes.contains("Secure"), "{attributes}");
    cookie.to_owned()
}

/// Submits the form of a new request without a password, and returns the status.
fn submit(home: &AuthServer, cookie: &str, request: &Value, fields: &Value) -> u16 {
    let client = Client::local(home, "atproto");
    let uri = crate::network::text(&client.push(request).0.json()["request_uri"]);
    let own = json!({ "request_uri": uri, "csrf": digest(&format!("secret {uri}")), "decision": "allow" });
    client.form("/oauth/authorize", &[("cookie", &format!("oauth_csrf=secret; {cookie}"))], &with(own, fields)).status
}

#[test]
fn scope_of_16_kb_survives_a_restart() {
    let network = Network::start();
    let home = network.server();
    home.sign_up("alice");
    let scope = long_scope("getThing", 398);
    assert!(scope.len() > 16_000);
    let (pushed, _) = Client::local(&home, &scope).push(&Value::Null);
    assert!(pushed.body.len() < 1_000);
    let home = network.server_in(home.server.stop());
    let client = Client::local(&home, &scope);
    assert!(html(&client.page(&pushed)).contains("calls 398 methods"));
    assert!(redirect_params(&client.decide(&pushed, &Value::Null)).contains_key("code"));
    assert_eq!(client.refresh(&client.log_in()).ok()["scope"], scope);
    let push = |name: &str, methods| Client::local(&home, &long_scope(name, methods)).push(&Value::Null).0;
    assert_eq!(push("getThing", 420).json()["error"], "invalid_scope");
    let statuses = Vec::from_iter((0..16).map(|n| push(&format!("get{n}"), 90).status));
    assert_eq!(statuses[14..], [201, 503], "one address stores 16");
    assert_eq!(client.push(&Value::Null).0.status, 201, "a stored scope needs no more space");
}

#[test]
fn sign_up_follows_the_rules_of_create_account() {
    let network = Network::start();
    let home = network.server();
    home.sign_up("alice");
    let client = Client::local(&home, "atproto");
    let (pushed, verifier) = client.push(&json!({ "prompt": "create" }));
    assert!(html(&client.page(&pushed)).contains("Invite code"));
    let good = json!({ "decision": "create", "handle": "Carol", "email": "c@mail.test", "invite_code": home.invite() });
    for (name, value) in [
        ("invite_code", ""),
        ("invite_code", "wrong"),
        ("handle", "alice"),
        ("handle", "admin"),
        ("handle", "a b"),
        ("email", "alice@mail.test"),
        ("password", "short"),
    ] {
        let refused = client.decide(&pushed, &with(good.clone(), &json!({ name: value })));
        assert!(refused.status == 403 && html(&refused).contains("Invite code"), "{name} {value}");
    }
    let code = &redirect_params(&client.decide(&pushed, &good))["code"];
    let exchange = json!({ "grant_type": "authorization_code", "code": code, "code_verifier": verifier, "redirect_uri": client.redirect });
    let tokens = client.post_with_proof("/oauth/token", &exchange).ok();
    assert_eq!(client.session(&tokens).ok()["handle"], "carol.pds.test");
    let again = with(good, &json!({ "handle": "dave", "email": "" }));
    assert_eq!(client.decide(&client.push(&Value::Null).0, &again).status, 403, "the invitation is spent");
}

#[test]
fn sign_up_shares_the_rate_limit_of_create_account() {
    let limit = |options: &mut highwater_xrpc::Options| {
        options.rates.enabled = true;
        options.rates.sessions_per_5_min = 1;
    };
    let home = AuthServer::with_options_and_services(limit, |services| services.invite_required = false);
    let client = Client::local(&home, "atproto");
    let create = |name| client.decide(&client.push(&Value::Null).0, &json!({ "decision": "create", "handle": name }));
    assert_eq!([create("carol").status, create("dave").status, home.try_sign_up("erin", "x").status], [303, 403, 429]);
}

#[test]
fn browser_is_signed_in_only_by_choice_and_for_its_account() {
    let network = Network::start();
    let home = network.server();
    let (alice, bob) = (home.sign_up("alice"), home.sign_up("bob"));
    let cookie = stay_signed_in(&home);
    let home = network.server_in(home.server.stop());
    let client = Client::local(&home, "atproto");
    assert_eq!(client.decide(&client.push(&Value::Null).0, &Value::Null).header("set-cookie"), None);
    let own = json!({ "account": alice.did });
    for (request, fields, status) in [
        (Value::Null, own.clone(), 303),
        (json!({ "login_hint": "alice.pds.test" }), own.clone(), 303),
        (json!({ "login_hint": "bob.pds.test" }), own.clone(), 403),
        (json!({ "prompt": "login" }), own.clone(), 403),
        (Value::Null, json!({ "account": bob.did }), 403),
        (Value::Null, with(own, &json!({ "csrf": "wrong" })), 400),
    ] {
        assert_eq!(submit(&home, &cookie, &request, &fields), status, "{request} {fields}");
    }
}

#[test]
fn sign_in_ends() {
    for cause in ["sign-out", "log-out", "revoke-all", "change-password", "two-factor", "lock", "takedown", "age"] {
        let network = Network::start();
        let home = network.server();
        let alice = home.sign_up("alice");
        let cookie = stay_signed_in(&home);
        let allow = || submit(&home, &cookie, &Value::Null, &json!({ "account": alice.did }));
        assert_eq!(allow(), 303);
        match cause {
            "sign-out" => assert_eq!(submit(&home, &cookie, &Value::Null, &json!({ "decision": cause })), 200),
            "lock" => home.change(&home.row(&alice.did), Change::Lock),
            "takedown" => {
                home.change(&home.row(&alice.did), Change::TakeDown);
                home.change(&home.row(&alice.did), Change::Restore);
            }
            "age" => home.clock.advance_seconds(7 * 86_400),
            "two-factor" => {
                let id = home.row(&alice.did).id;
                let factor = highwater_pds::Fact::Private(id, "email.factor".into(), "yes".into());
                home.server.host.fact(id, factor).wait().expect("stored");
            }
            action => {
                let fields = json!({ "identifier": alice.did, "password": PASSWORD, "action": action, "new_password": "a new password" });
                assert_eq!(
                    Client::local(&home, "atproto").form("/account", &[("cookie", &cookie)], &fields).status,
                    200
                );
            }
        }
        assert_eq!(allow(), 403, "{cause}");
    }
}
