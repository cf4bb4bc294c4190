//! The admin methods.

use crate::auth_server::{ADMIN, AuthServer, CHEAP, PASSWORD, basic, error_code};
use highwater_pds::Account;
use highwater_pds::lifecycle::Change;
use serde_json::json;

/// An arbitrary admin method.
const STATUS: &str = "com.atproto.admin.getAccountInfos?dids=did:web:none.pds.test";

const METHODS: [(&str, bool); 6] = [
    ("com.atproto.admin.deleteAccount", true),
    ("com.atproto.admin.getAccountInfo", false),
    ("com.atproto.admin.getAccountInfos", false),
    ("com.atproto.admin.getSubjectStatus", false),
    ("com.atproto.admin.updateAccountPassword", true),
    ("com.atproto.admin.updateSubjectStatus", true),
];

#[test]
fn admin_methods_require_the_admin_password() {
    let home = AuthServer::new();
    let account = home.account();
    let session = home.login(account.handle.as_str(), PASSWORD);
    for (method, procedure) in METHODS {
        let input = procedure.then(|| json!({}));
        assert_eq!(home.send(method, &[], input.clone()).error_code(), error_code(401, "AuthMissing"), "{method}");
        assert_eq!(
            home.call(method, &session.access, input.clone()).error_code(),
            error_code(401, "AuthMissing"),
            "{method}"
        );
        for (user, password) in
            [("admin", "wrong"), ("admin", ""), ("root", ADMIN), ("", ADMIN), (account.handle.as_str(), PASSWORD)]
        {
            let response = home.send(method, &[("authorization", &basic(user, password))], input.clone());
            assert_eq!(response.error_code(), error_code(401, "AuthenticationRequired"), "{method} {user} {password}");
        }
        let garbage = home.send(method, &[("authorization", "Basic ////")], input);
        assert_eq!(garbage.error_code(), error_code(401, "AuthenticationRequired"), "{method}");
    }
}

#[test]
fn only_failed_admin_logins_are_rate_limited() {
    let home = AuthServer::with(|options| (options.rates.enabled, options.rates.sessions_per_5_min) = (true, 3), CHEAP);
    for _ in 0..5 {
        assert_eq!(home.admin(STATUS, None).status, 200);
    }
    let guess = || home.send(STATUS, &[("authorization", &basic("admin", "guess"))], None);
    assert_eq!([guess().status, guess().status, guess().status, guess().status], [401, 401, 401, 429]);
    assert_eq!(
        home.admin(STATUS, None).error_code(),
        error_code(429, "RateLimitExceeded"),
        "the limit must cover the right password too, or guessing could continue"
    );
    home.clock.advance_seconds(300);
    assert_eq!(home.admin(STATUS, None).status, 200);
}

/// Regression: an operator who shared an address with a flooding client could not lock its account.
#[test]
fn operator_is_not_limited_by_a_flooding_address() {
    let home = AuthServer::with(|options| (options.rates.enabled, options.rates.requests_per_5_min) = (true, 5), CHEAP);
    let account = home.account();
    let flood = || home.server.get("/xrpc/_health").status;
    while flood() != 429 {}
    let input = json!({
        "subject": { "$type": "com.atproto.admin.defs#repoRef", "did": account.did.as_str() },
        "takedown": { "applied": true },
    });
    assert_eq!(home.admin("com.atproto.admin.updateSubjectStatus", Some(input)).status, 200);
    assert_eq!(flood(), 429);
    let guess = home.send(STATUS, &[("authorization", &basic("admin", "guess"))], None);
    assert_eq!(guess.error_code(), error_code(429, "RateLimitExceeded"), "failed attempts are rate limited");
    assert_eq!(home.send(STATUS, &[], None).status, 429);
    let statuses: Vec<u16> = (0..5).map(|_| home.admin(STATUS, None).status).collect();
    assert_eq!(statuses, [200, 200, 200, 200, 429], "the operator should have a separate rate limit");
}

#[test]
fn only_the_operator_creates_accounts() {
    let home = AuthServer::new();
    let method = "com.atproto.server.createAccount";
    let input = json!({ "handle": "new-bot.pds.test", "password": PASSWORD });
    let response = home.send(method, &[], Some(input.clone()));
    assert_eq!(response.error_code(), error_code(403, "Forbidden"));
    assert!(String::from_utf8_lossy(&response.body).contains("operator"), "the error should mention the operator");
    let output = home.admin(method, Some(input.clone())).ok();
    assert_eq!(output["handle"], "new-bot.pds.test");
    let account = home.row(output["did"].as_str().expect("a DID"));
    assert_eq!(home.post(&account, output["accessJwt"].as_str().expect("a token")).status, 200);
    assert_eq!(home.admin(method, Some(input)).error_code(), error_code(400, "HandleNotAvailable"));
    for (input, name) in [
        (json!({ "handle": "no handle", "password": PASSWORD }), "InvalidHandle"),
        (json!({ "handle": "bot.elsewhere.example", "password": PASSWORD }), "UnsupportedDomain"),
        (json!({ "handle": "a.b.pds.test", "password": PASSWORD }), "UnsupportedDomain"),
        (json!({ "handle": "other.pds.test", "password": "short" }), "InvalidPassword"),
        (json!({ "handle": "other.pds.test" }), "InvalidPassword"),
        (json!({ "handle": "other.pds.test", "password": PASSWORD, "did": "did:web:a.example" }), "IncompatibleDidDoc"),
        (json!({ "password": PASSWORD }), "InvalidRequest"),
    ] {
        assert_eq!(home.admin(method, Some(input.clone())).error_code(), error_code(400, name), "{input}");
    }
    // Names are never reused, even after an erasure.
    home.change(&account, Change::Erase);
    let again = json!({ "handle": "new-bot.pds.test", "password": PASSWORD });
    assert_eq!(home.admin(method, Some(again)).error_code(), error_code(400, "HandleNotAvailable"));
}

fn subject(account: &Account) -> serde_json::Value {
    json!({ "$type": "com.atproto.admin.defs#repoRef", "did": account.did.as_str() })
}

#[test]
fn admin_can_take_down_restore_and_erase() {
    let home = AuthServer::new();
    let account = home.account();
    let did = account.did.as_str();
    let info = home.admin(&format!("com.atproto.admin.getAccountInfo?did={did}"), None).ok();
    assert_eq!((&info["did"], &info["handle"]), (&json!(did), &json!(account.handle.as_str())));
    let infos =
        home.admin(&format!("com.atproto.admin.getAccountInfos?dids={did}&dids=did:web:none.pds.test"), None).ok();
    assert_eq!(infos["infos"].as_array().map(Vec::len), Some(1));
    let update = |takedown: bool| {
        let input = json!({ "subject": subject(&account), "takedown": { "applied": takedown, "ref": "1" } });
        home.admin("com.atproto.admin.updateSubjectStatus", Some(input)).ok()
    };
    let status = || home.admin(&format!("com.atproto.admin.getSubjectStatus?did={did}"), None).ok();
    let repo = || home.server.query("com.atproto.sync.getRepoStatus", &format!("did={did}")).ok();
    assert_eq!(update(true), status());
    assert_eq!((&status()["takedown"]["applied"], &repo()["status"]), (&json!(true), &json!("takendown")));
    update(false);
    assert_eq!((&status()["takedown"]["applied"], repo()["active"].as_bool()), (&json!(false), Some(true)));
    let record = json!({ "subject": { "$type": "com.atproto.repo.strongRef", "uri": "at://x/y/z", "cid": "x" }, "takedown": { "applied": true } });
    assert_eq!(home.admin("com.atproto.admin.updateSubjectStatus", Some(record)).error_code().0, 400);
    let session = home.login(account.handle.as_str(), PASSWORD);
    let input = json!({ "did": did, "password": "another horse" });
    assert_eq!(home.admin("com.atproto.admin.updateAccountPassword", Some(input)).status, 200);
    assert_eq!(
        home.post(&account, &session.access).error_code(),
        error_code(400, "ExpiredToken"),
        "a password change should end existing sessions"
    );
    assert_eq!(home.try_login(account.handle.as_str(), PASSWORD).status, 401);
    home.login(account.handle.as_str(), "another horse");
    assert_eq!(home.admin("com.atproto.admin.deleteAccount", Some(json!({ "did": did }))).status, 200);
    assert_eq!(repo()["status"], "deleted");
    let unknown = json!({ "did": "did:web:none.pds.test" });
    assert_eq!(
        home.admin("com.atproto.admin.deleteAccount", Some(unknown)).error_code(),
        error_code(400, "RepoNotFound")
    );
}

#[test]
fn takedown_stores_its_reference_and_validates_input() {
    let home = AuthServer::new();
    let did = home.account().did.to_string();
    let update = |takedown, deactivated| {
        let input = json!({ "subject": { "did": did }, "takedown": takedown, "deactivated": deactivated });
        home.admin("com.atproto.admin.updateSubjectStatus", Some(input)).status
    };
    let status = |more| home.admin(&format!("com.atproto.admin.getSubjectStatus?did={did}{more}"), None);
    for takedown in
        [json!({ "applied": true, "ref": "case-7" }), json!({ "applied": false }), json!({ "applied": true })]
    {
        assert_eq!(update(takedown.clone(), None), 200);
        assert_eq!(status("").ok()["takedown"], takedown);
    }
    assert_eq!(update(json!({ "applied": true }), Some(json!({ "applied": false }))), 400);
    assert_eq!([status("&blob=a").status, status("&uri=a").status], [400, 400]);
    let reserved = json!({ "handle": "Admin.pds.test", "password": "long enough" });
    assert_eq!(
        home.admin("com.atproto.server.createAccount", Some(reserved)).error_code(),
        error_code(400, "HandleNotAvailable")
    );
}
