//! Tests logins, token refresh and expiry, app passwords and login rate limits, with a manual clock.

use crate::auth_server::{AuthServer, PASSWORD, Session, error_code};
use highwater_pds::credentials::{APP_PASSWORDS_MAX, SESSIONS_MAX};
use highwater_pds::lifecycle::{Announce, Change};
use serde_json::json;

const HOUR: u64 = 3_600;

#[test]
fn login_works_by_handle_or_did() {
    let home = AuthServer::new();
    let account = home.account();
    for identifier in [account.handle.as_str(), account.did.as_str(), &account.handle.as_str().to_uppercase()] {
        let response = home.try_login(identifier, PASSWORD);
        assert_eq!(response.header("cache-control"), Some("no-store"), "proxies must not cache tokens");
        let output = response.ok();
        assert_eq!(
            (&output["did"], &output["handle"]),
            (&json!(account.did.as_str()), &json!(account.handle.as_str()))
        );
        assert_eq!((&output["active"], output.get("status")), (&json!(true), None));
        assert_eq!(output["didDoc"]["service"][0]["id"], "#atproto_pds");
        let session = Session::of(&output);
        assert_eq!(home.post(&account, &session.access).status, 200);
        let output = home.call("com.atproto.server.getSession", &session.access, None).ok();
        assert_eq!(output["did"], account.did.as_str());
        let output = home.call("com.atproto.identity.getRecommendedDidCredentials", &session.access, None).ok();
        assert_eq!(output["verificationMethods"]["atproto"], format!("did:key:{}", account.key.public));
        assert_eq!(
            (&output["services"]["atproto_pds"]["endpoint"], output.get("rotationKeys")),
            (&json!("https://pds.test"), None)
        );
        assert_eq!(output.get("accessJwt"), None);
    }
}

/// Regression: a stolen session started a request before a password change, and still created an app password.
#[test]
fn request_fails_if_session_ends_during_its_body() {
    use std::io::{Read, Write};
    let home = AuthServer::new();
    let account = home.account();
    for method in ["com.atproto.server.createAppPassword", "com.atproto.repo.createRecord"] {
        let session = home.login(account.handle.as_str(), PASSWORD);
        let input = match method {
            "com.atproto.repo.createRecord" => {
                json!({ "repo": account.did.as_str(), "collection": "com.example.note", "record": { "text": "late" } })
            }
            _ => json!({ "name": "thief" }),
        };
        let body = input.to_string();
        let mut stream = crate::wire::connect(home.server.address);
        let head = format!(
            "POST /xrpc/{method} HTTP/1.1\r\nhost: pds.test\r\nconnection: close\r\nexpect: 100-continue\r\n\
             content-type: application/json\r\nauthorization: Bearer {}\r\ncontent-length: {}\r\n\r\n",
            session.access,
            body.len()
        );
        stream.write_all(head.as_bytes()).expect("taken");
        // `100 Continue` shows that the token has been checked.
        let mut interim = [0; 25];
        stream.read_exact(&mut interim).expect("a response");
        assert!(interim.starts_with(b"HTTP/1.1 100"), "{}", String::from_utf8_lossy(&interim));
        let closed = home.call("com.atproto.server.deleteSession", &session.refresh, Some(json!({})));
        assert_eq!(closed.status, 200);
        stream.write_all(body.as_bytes()).expect("taken");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("a response");
        assert!(response.contains("ExpiredToken"), "{method}: {response}");
    }
    let names = home
        .server
        .host
        .state(|state| state.named(account.did.as_str()).map(|row| row.credentials.app_passwords.len()));
    assert_eq!(names, Some(0));
}

/// A password change must lock out an attacker immediately, whatever lifetime a token has left.
#[test]
fn password_change_ends_all_sessions() {
    let home = AuthServer::new();
    let account = home.account();
    let sessions: Vec<Session> = (0..3).map(|_| home.login(account.handle.as_str(), PASSWORD)).collect();
    let input = json!({ "did": account.did.as_str(), "password": "another horse" });
    assert_eq!(home.admin("com.atproto.admin.updateAccountPassword", Some(input)).status, 200);
    for session in sessions {
        let response = home.call("com.atproto.server.getSession", &session.access, None);
        assert_eq!(response.error_code(), error_code(400, "ExpiredToken"));
        assert_eq!(home.try_refresh(&session.refresh).error_code(), error_code(400, "ExpiredToken"));
    }
    let open = home.login(account.handle.as_str(), "another horse");
    assert_eq!(home.call("com.atproto.server.getSession", &open.access, None).status, 200);
}

/// Regression: sessions opened during a password change survived it.
#[test]
fn no_session_outlives_its_password() {
    let home = AuthServer::new();
    let account = home.account();
    for round in 0..3 {
        let (old, new) = (format!("horse number {round}"), format!("horse number {}", round + 1));
        let set = |password: &str| {
            let input = json!({ "did": account.did.as_str(), "password": password });
            assert_eq!(home.admin("com.atproto.admin.updateAccountPassword", Some(input)).status, 200);
        };
        set(&old);
        let opened: Vec<Session> = std::thread::scope(|scope| {
            let logins: Vec<_> = (0..8).map(|_| scope.spawn(|| home.try_login(account.did.as_str(), &old))).collect();
            set(&new);
            let responses = logins.into_iter().map(|login| login.join().expect("no panic"));
            responses.filter(|response| response.status == 200).map(|response| Session::of(&response.ok())).collect()
        });
        for session in opened {
            let response = home.call("com.atproto.server.getSession", &session.access, None);
            assert_eq!(response.error_code(), error_code(400, "ExpiredToken"));
        }
    }
}

#[test]
fn unknown_name_and_wrong_password_look_the_same() {
    let home = AuthServer::new();
    let account = home.account();
    let wrong = home.try_login(account.handle.as_str(), "wrong horse");
    assert_eq!(wrong.error_code(), error_code(401, "AuthenticationRequired"));
    let long = "x".repeat(10_000);
    let erased = home.account();
    home.change(&erased, Change::Erase);
    for (identifier, password) in [
        ("nobody.pds.test", PASSWORD),
        ("did:web:nobody.pds.test", PASSWORD),
        ("somebody@example.com", PASSWORD),
        ("", PASSWORD),
        (account.handle.as_str(), ""),
        (account.handle.as_str(), &long),
        (&long, PASSWORD),
        (account.handle.as_str(), "aaaa-aaaa-aaaa-aaaa"),
        (erased.handle.as_str(), PASSWORD),
    ] {
        assert_eq!(home.try_login(identifier, password).body, wrong.body, "{identifier:.20} {password:.20}");
    }
}

/// Otherwise timing would reveal which accounts exist. The password tests check that the dummy hash costs the same.
#[test]
fn unknown_name_also_computes_a_hash() {
    let home = AuthServer::new();
    let account = home.account();
    let computed = || home.server.context.gatekeeper.auth().expect("sessions").hashes_computed();
    for (identifier, password) in [
        (account.handle.as_str(), "wrong horse"),
        ("nobody.pds.test", PASSWORD),
        ("", PASSWORD),
        (account.handle.as_str(), "aaaa-aaaa-aaaa-aaaa"),
    ] {
        let before = computed();
        assert_eq!(home.try_login(identifier, password).status, 401);
        assert_eq!(computed() - before, 1, "{identifier} {password}");
    }
}

/// A client may lose a refresh response, or refresh from two threads at once. Neither may log it out.
#[test]
fn reused_refresh_token_returns_the_same_successor() {
    let home = AuthServer::new();
    let account = home.account();
    let first = home.login(account.handle.as_str(), PASSWORD);
    home.clock.advance_seconds(HOUR);
    let next = Session::of(&home.try_refresh(&first.refresh).ok());
    assert_ne!(next.refresh, first.refresh);
    for seconds in [0, HOUR, HOUR - 1] {
        home.clock.advance_seconds(seconds);
        let again = Session::of(&home.try_refresh(&first.refresh).ok());
        assert_eq!(again.refresh, next.refresh, "the same next token, byte for byte");
        assert_eq!(home.post(&account, &again.access).status, 200, "with a new access token");
    }
    home.clock.advance_seconds(1);
    assert_eq!(home.try_refresh(&first.refresh).error_code(), error_code(400, "ExpiredToken"));
    let newest = Session::of(&home.try_refresh(&next.refresh).ok());
    assert_eq!(home.call("com.atproto.server.deleteSession", &newest.refresh, Some(json!({}))).status, 200);
    for token in [&first.refresh, &next.refresh, &newest.refresh] {
        assert_eq!(home.try_refresh(token).error_code(), error_code(400, "ExpiredToken"), "revoked stays revoked");
    }
    assert_eq!(home.call("com.atproto.server.deleteSession", &newest.refresh, Some(json!({}))).status, 200, "again");
    assert_eq!(
        home.post(&account, &newest.access).error_code(),
        error_code(400, "ExpiredToken"),
        "a logout takes effect immediately"
    );
}

#[test]
fn concurrent_refreshes_get_the_same_token() {
    let home = AuthServer::new();
    let account = home.account();
    let session = home.login(account.handle.as_str(), PASSWORD);
    let tokens: Vec<String> = std::thread::scope(|scope| {
        let refresh = || Session::of(&home.try_refresh(&session.refresh).ok()).refresh;
        let threads: Vec<_> = (0..8).map(|_| scope.spawn(refresh)).collect();
        threads.into_iter().map(|thread| thread.join().expect("no panic")).collect()
    });
    assert!(tokens.iter().all(|token| *token == tokens[0]), "{tokens:?}");
    assert_eq!(home.row(account.did.as_str()).credentials.sessions.len(), 1);
}

#[test]
fn tokens_last_two_hours_and_ninety_days() {
    let home = AuthServer::new();
    let account = home.account();
    let session = home.login(account.handle.as_str(), PASSWORD);
    home.clock.advance_seconds(2 * HOUR - 1);
    assert_eq!(home.post(&account, &session.access).status, 200);
    home.clock.advance_seconds(1);
    assert_eq!(home.post(&account, &session.access).error_code(), error_code(400, "ExpiredToken"));
    home.clock.advance_seconds(90 * 24 * HOUR - 2 * HOUR);
    assert_eq!(home.try_refresh(&session.refresh).error_code(), error_code(400, "ExpiredToken"));
}

/// A lock must stop a runaway bot whose access token is valid for two more hours.
#[test]
fn lock_suspends_tokens_until_lifted() {
    let home = AuthServer::new();
    let account = home.account();
    let session = home.login(account.handle.as_str(), PASSWORD);
    for (stop, go) in [(Change::Lock, Change::Lift), (Change::TakeDown, Change::Restore)] {
        home.change(&account, stop);
        let cut_off = error_code(401, "AccountTakedown");
        assert_eq!(home.post(&account, &session.access).error_code(), cut_off, "{stop:?}");
        assert_eq!(home.call("com.atproto.server.getSession", &session.access, None).error_code(), cut_off);
        assert_eq!(home.try_refresh(&session.refresh).error_code(), cut_off);
        assert_eq!(home.try_login(account.handle.as_str(), PASSWORD).error_code(), cut_off);
        let wrong = home.try_login(account.handle.as_str(), "wrong horse");
        assert_eq!(
            wrong.error_code(),
            error_code(401, "AuthenticationRequired"),
            "the status is disclosed only with the right password"
        );
        let service = "com.atproto.server.getServiceAuth?aud=did:web:a.example&lxm=com.example.method";
        assert_eq!(home.call(service, &session.access, None).error_code(), cut_off);
        home.change(&account, go);
        assert_eq!(home.post(&account, &session.access).status, 200, "{go:?}");
    }
    home.change(&account, Change::Erase);
    for response in [home.post(&account, &session.access), home.try_refresh(&session.refresh)] {
        assert_eq!(response.error_code(), error_code(400, "ExpiredToken"), "nothing is left of it");
    }
}

/// Regression: one session produced more events in six seconds than a relay accepts from a host in an hour.
#[test]
fn activation_changes_cost_points() {
    let home = AuthServer::with(
        |options| (options.rates.enabled, options.rates.points_per_hour) = (true, 10),
        super::auth_server::CHEAP,
    );
    let account = home.account();
    let session = home.login(account.handle.as_str(), PASSWORD);
    let call_status_method =
        |what: &str| home.call(&format!("com.atproto.server.{what}"), &session.access, Some(json!({})));
    assert_eq!(
        (call_status_method("deactivateAccount").status, call_status_method("activateAccount").status),
        (200, 200)
    );
    let before = home.server.host.status().seq;
    assert_eq!(call_status_method("deactivateAccount").error_code(), error_code(429, "RateLimitExceeded"));
    assert_eq!(home.server.host.status().seq, before, "no event is sent");
    home.clock.advance_seconds(3_600);
    assert_eq!(call_status_method("deactivateAccount").status, 200);
}

#[test]
fn deactivated_account_can_only_log_in_and_reactivate() {
    let home = AuthServer::new();
    let account = home.account();
    let session = home.login(account.handle.as_str(), PASSWORD);
    home.clock.advance_seconds(5);
    assert_eq!(home.call("com.atproto.server.deactivateAccount", &session.access, Some(json!({}))).status, 200);
    let output = home.try_login(account.handle.as_str(), PASSWORD).ok();
    assert_eq!((&output["active"], &output["status"]), (&json!(false), &json!("deactivated")));
    assert_eq!(home.post(&account, &session.access).error_code(), error_code(400, "RepoDeactivated"));
    let deactivated = error_code(401, "AccountDeactivated");
    let create = json!({ "name": "bot" });
    assert_eq!(
        home.call("com.atproto.server.createAppPassword", &session.access, Some(create)).error_code(),
        deactivated
    );
    let service = "com.atproto.server.getServiceAuth?aud=did:web:a.example&lxm=com.example.method";
    assert_eq!(home.call(service, &session.access, None).error_code(), deactivated);
    let status = home.call("com.atproto.server.checkAccountStatus", &session.access, None).ok();
    assert_eq!(status["activated"], false);
    let info = format!("com.atproto.admin.getAccountInfo?did={}", account.did.as_str().replace('%', "%25"));
    let since = home.server.host.now().to_string();
    home.clock.advance_seconds(5);
    assert_eq!(home.admin(&info, None).ok()["deactivatedAt"], since);
    assert_eq!(home.call("com.atproto.server.activateAccount", &session.access, Some(json!({}))).status, 200);
    assert!(home.admin(&info, None).ok()["deactivatedAt"].is_null());
    assert_eq!(home.post(&account, &session.access).status, 200);
    let status = home.call("com.atproto.server.checkAccountStatus", &session.access, None).ok();
    assert_eq!((&status["activated"], &status["indexedRecords"]), (&json!(true), &json!(1)));
}

#[test]
fn unactivated_or_decommissioned_account_has_no_sessions() {
    let home = AuthServer::new();
    let account = home.new_account(false);
    let handle = account.handle.as_str();
    assert_eq!(home.try_login(handle, PASSWORD).error_code(), error_code(401, "AccountDeactivated"));
    home.change(&account, Change::Activate(Announce::OnActivation));
    let session = home.login(handle, PASSWORD);
    home.change(&account, Change::Decommission);
    assert_eq!(home.post(&account, &session.access).error_code(), error_code(401, "AccountDeactivated"));
    assert_eq!(home.try_login(handle, PASSWORD).error_code(), error_code(401, "AccountDeactivated"));
}

#[test]
fn app_password_logs_in_but_cannot_manage() {
    let home = AuthServer::new();
    let account = home.account();
    let owner = home.login(account.handle.as_str(), PASSWORD);
    let create = |token: &str, name: &str| {
        home.call("com.atproto.server.createAppPassword", token, Some(json!({ "name": name })))
    };
    let created = create(&owner.access, "bot").ok();
    let password = created["password"].as_str().expect("a password");
    assert!(password.len() == 19 && created["privileged"] == false, "{created}");
    assert_eq!(create(&owner.access, "bot").error_code(), error_code(400, "InvalidRequest"), "names are unique");
    for name in ["", "a\nb", &"x".repeat(65)] {
        assert_eq!(create(&owner.access, name).error_code().0, 400);
    }
    let listed = home.call("com.atproto.server.listAppPasswords", &owner.access, None);
    assert_eq!(listed.ok()["passwords"][0]["name"], "bot");
    assert!(!String::from_utf8_lossy(&listed.body).contains(password), "shown once");
    let bot = home.login(account.did.as_str(), password);
    assert_eq!(home.post(&account, &bot.access).status, 200);
    let bad = error_code(400, "InvalidToken");
    assert_eq!(create(&bot.access, "another").error_code(), bad);
    for method in ["deactivateAccount", "activateAccount", "revokeAppPassword"] {
        let input = json!({ "name": "bot" });
        let response = home.call(&format!("com.atproto.server.{method}"), &bot.access, Some(input));
        assert_eq!(response.error_code(), bad, "{method}");
    }
    assert_eq!(home.call("com.atproto.server.listAppPasswords", &bot.access, None).error_code(), bad);
    // Refreshing does not widen the scope.
    let bot = Session::of(&home.try_refresh(&bot.refresh).ok());
    assert_eq!(create(&bot.access, "another").error_code(), bad);
    home.call("com.atproto.server.revokeAppPassword", &owner.access, Some(json!({ "name": "bot" })));
    assert_eq!(home.post(&account, &bot.access).error_code(), error_code(400, "ExpiredToken"));
    assert_eq!(home.try_refresh(&bot.refresh).error_code(), error_code(400, "ExpiredToken"));
    assert_eq!(home.try_login(account.did.as_str(), password).error_code(), error_code(401, "AuthenticationRequired"));
    assert_eq!(home.post(&account, &owner.access).status, 200, "the owner's session stays");
}

#[test]
fn app_passwords_and_sessions_are_limited() {
    let home = AuthServer::new();
    let account = home.account();
    let owner = home.login(account.handle.as_str(), PASSWORD);
    let mut last = String::new();
    for number in 0..=APP_PASSWORDS_MAX {
        let input = json!({ "name": format!("bot {number}") });
        let created = home.call("com.atproto.server.createAppPassword", &owner.access, Some(input));
        assert_eq!(created.status, if number < APP_PASSWORDS_MAX { 200 } else { 400 });
        last = created.json()["password"].as_str().map_or(last, str::to_owned);
    }
    home.clock.advance_seconds(1);
    let owner = Session::of(&home.try_refresh(&owner.refresh).ok());
    home.clock.advance_seconds(1);
    let oldest = home.login(account.handle.as_str(), &last);
    home.clock.advance_seconds(1);
    for _ in 0..SESSIONS_MAX {
        home.login(account.handle.as_str(), &last);
    }
    assert_eq!(home.row(account.did.as_str()).credentials.sessions.len(), SESSIONS_MAX);
    home.post(&account, &owner.access).ok();
    assert_eq!(
        home.post(&account, &oldest.access).error_code(),
        error_code(400, "ExpiredToken"),
        "the bot's least recently refreshed session should be evicted"
    );
}

#[test]
fn logins_are_limited_per_address_and_name() {
    let home = AuthServer::with(
        |options| (options.rates.enabled, options.rates.sessions_per_5_min) = (true, 3),
        super::auth_server::CHEAP,
    );
    let account = home.account();
    for _ in 0..3 {
        assert_eq!(home.try_login(account.handle.as_str(), "wrong horse").status, 401);
    }
    let response = home.try_login(account.handle.as_str(), PASSWORD);
    assert_eq!(response.error_code(), error_code(429, "RateLimitExceeded"));
    assert_eq!(home.try_login("nobody.pds.test", PASSWORD).status, 401, "another name");
    home.clock.advance_seconds(300);
    assert_eq!(home.try_login(account.handle.as_str(), PASSWORD).status, 200);
}

/// Regression: varying the identifier's spelling bypassed the limit.
#[test]
fn login_limit_ignores_identifier_spelling() {
    let limited = |options: &mut highwater_xrpc::Options| {
        options.rates.enabled = true;
        options.rates.sessions_per_5_min = 4;
    };
    let home = AuthServer::with(limited, super::auth_server::CHEAP);
    let (account, other) = (home.account(), home.account());
    let handle = account.handle.as_str();
    for name in [handle, &handle.to_uppercase(), &format!("@{handle}"), account.did.as_str()] {
        assert_eq!(home.try_login(name, "wrong horse").status, 401, "{name}");
    }
    for name in [handle, &format!("@@{}", handle.to_uppercase()), account.did.as_str()] {
        assert_eq!(home.try_login(name, PASSWORD).error_code(), error_code(429, "RateLimitExceeded"), "{name}");
    }
    for name in ["nobody.pds.test", "@nobody.pds.test", "NOBODY.pds.test", "@@nobody.PDS.test"] {
        assert_eq!(home.try_login(name, PASSWORD).status, 401, "{name}");
    }
    assert_eq!(
        home.try_login("nobody.pds.test", PASSWORD).status,
        429,
        "otherwise the response would reveal which accounts exist"
    );
    assert_eq!(home.try_login(other.handle.as_str(), PASSWORD).status, 200, "another account");
}

/// Regression: an address could use many names to keep the CPUs busy hashing.
#[test]
fn logins_are_limited_per_address_overall() {
    let limited = |options: &mut highwater_xrpc::Options| {
        options.rates.enabled = true;
        options.rates.sessions_per_5_min = 2;
    };
    let home = AuthServer::with(limited, super::auth_server::CHEAP);
    let account = home.account();
    for number in 0..20 {
        assert_eq!(home.try_login(&format!("nobody{number}.pds.test"), PASSWORD).status, 401);
    }
    assert_eq!(home.try_login(account.handle.as_str(), PASSWORD).error_code(), error_code(429, "RateLimitExceeded"));
    home.clock.advance_seconds(300);
    assert_eq!(home.try_login(account.handle.as_str(), PASSWORD).status, 200);
}
