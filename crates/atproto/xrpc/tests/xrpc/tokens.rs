//! Tests that invalid session tokens are rejected, and what service auth tokens permit. A service auth token is a
//! short-lived JWT that is signed with an account's key and addressed to one service.

use crate::auth_server::{ADMIN, AuthServer, CHEAP, PASSWORD, audience, auth, error_code};
use highwater_pds::Account;
use highwater_pds::lifecycle::Change;
use highwater_repo::key::{Curve, PublicKey, SigningKey};
use highwater_xrpc::jose::{
    ServiceClaims, ServiceExpected, SessionClaims, SessionKey, TokenScope, mint_service, parse_service,
};
use highwater_xrpc::{Auth, AuthError, AuthOptions, Authenticator};
use serde_json::json;

#[test]
fn missing_or_foreign_token_is_rejected() {
    let home = AuthServer::new();
    let account = home.account();
    let session = home.login(account.handle.as_str(), PASSWORD);
    let method = "com.atproto.server.getSession";
    let missing = error_code(401, "AuthMissing");
    assert_eq!(home.send(method, &[], None).error_code(), missing);
    for value in ["", "Bearer", "Basic YTpi", &session.access] {
        assert_eq!(home.send(method, &[("authorization", value)], None).error_code(), missing, "{value:.10}");
    }
    let as_oauth = format!("DPoP {}", session.access);
    assert_eq!(home.send(method, &[("authorization", &as_oauth)], None).error_code(), error_code(401, "invalid_token"));
    let (header, rest) = session.access.split_once('.').expect("three parts");
    let (payload, signature) = rest.split_once('.').expect("three parts");
    let none = "eyJ0eXAiOiJhdCtqd3QiLCJhbGciOiJub25lIn0";
    let foreign = SessionKey::new([1; 32]).mint(
        &SessionClaims {
            scope: TokenScope::Access,
            subject: account.did.to_string(),
            session: *home.row(account.did.as_str()).credentials.sessions.keys().next().expect("one"),
            generation: 1,
            issued: home.clock.seconds(),
        },
        &audience(),
    );
    for bad in [
        "x".to_owned(),
        "..".to_owned(),
        format!("{none}.{payload}."),
        format!("{none}.{payload}.{signature}"),
        format!("{header}.{payload}."),
        format!("{header}.{payload}.{}", signature.to_lowercase()),
        format!("{}.{payload}.{signature}", "a".repeat(9_000)),
        foreign,
    ] {
        assert_eq!(home.call(method, &bad, None).error_code(), error_code(400, "InvalidToken"), "{bad:.60}");
    }
}

#[test]
fn access_and_refresh_tokens_are_not_interchangeable() {
    let home = AuthServer::new();
    let account = home.account();
    let session = home.login(account.handle.as_str(), PASSWORD);
    let bad = error_code(400, "InvalidToken");
    for method in ["com.atproto.server.getSession", "com.atproto.server.checkAccountStatus"] {
        assert_eq!(home.call(method, &session.refresh, None).error_code(), bad, "{method}");
    }
    assert_eq!(home.post(&account, &session.refresh).error_code(), bad);
    for method in ["com.atproto.server.refreshSession", "com.atproto.server.deleteSession"] {
        assert_eq!(home.call(method, &session.access, Some(json!({}))).error_code(), bad, "{method}");
    }
    for method in ["com.atproto.admin.getAccountInfo?did=did:web:a.example", "com.atproto.admin.getSubjectStatus?did=x"]
    {
        assert_eq!(home.call(method, &session.access, None).error_code(), error_code(401, "AuthMissing"), "{method}");
    }
}

#[test]
fn tokens_survive_a_restart() {
    let home = AuthServer::new();
    let account = home.account();
    let session = home.login(account.handle.as_str(), PASSWORD);
    let again = auth(&home.server.host, CHEAP);
    let (mut head, ()) = axum::http::Request::new(()).into_parts();
    let value = format!("Bearer {}", session.access).parse().expect("a header");
    head.headers.insert("authorization", value);
    let access = again.access(&home.server.context, &head).expect("taken");
    assert_eq!(access.account, account.id);
    assert!(!format!("{again:?}").contains(ADMIN), "nothing of it is written into a log");
}

#[test]
fn undecryptable_session_secret_is_reported() {
    let home = AuthServer::new();
    let secret = highwater_pds::Fact::SessionSecret { sealed: true, secret: vec![1; 73].into() };
    home.server.host.note(secret).wait().expect("recorded");
    let opened = Auth::open(&home.server.host, AuthOptions::default());
    assert!(matches!(opened, Err(AuthError::Secret)), "{opened:?}");
}

fn service_auth(home: &AuthServer, token: &str, query: &str) -> crate::wire::Response {
    home.call(&format!("com.atproto.server.getServiceAuth?{query}"), token, None)
}

#[test]
fn service_token_has_the_requested_claims() {
    let home = AuthServer::new();
    let account = home.account();
    let session = home.login(account.handle.as_str(), PASSWORD);
    let now = home.clock.seconds();
    let query = "aud=did:web:video.example%23video&lxm=app.bsky.video.uploadVideo";
    let output = service_auth(&home, &session.access, query).ok();
    let token = parse_service(output["token"].as_str().expect("a token")).expect("a token");
    assert_eq!(token.issuer(), account.did.as_str());
    let expected = ServiceExpected { audience: "did:web:video.example", method: "app.bsky.video.uploadVideo", now };
    let key = PublicKey::parse(&account.key.public).expect("a key");
    let claims = token.verify(&key, &expected).expect("accepted");
    assert_eq!((claims.aud.as_str(), claims.exp), ("did:web:video.example#video", now + 60));
    let any_method =
        |seconds| service_auth(&home, &session.access, &format!("aud=did:web:a.example&exp={}", now + seconds)).status;
    assert_eq!([60, 61].map(any_method), [200, 400]);
    for (exp, good) in [(now, false), (now + 1, true), (now + 3_600, true), (now + 3_601, false), (1, false), (0, true)]
    {
        let response = service_auth(&home, &session.access, &format!("{query}&exp={exp}"));
        match good {
            true => assert_eq!(response.status, 200, "{exp}"),
            false => assert_eq!(response.error_code(), error_code(400, "BadExpiration"), "{exp}"),
        }
    }
    for bad in [
        "",
        "aud=video.example",
        "aud=did:web:a.example%23",
        "aud=did:web:a.example%23a%23b",
        "aud=did:web:a.example&lxm=x",
    ] {
        assert_eq!(service_auth(&home, &session.access, bad).error_code(), error_code(400, "InvalidRequest"), "{bad}");
    }
}

#[test]
fn service_token_cannot_exceed_session_scope() {
    let home = AuthServer::new();
    let account = home.account();
    let owner = home.login(account.handle.as_str(), PASSWORD);
    let app = |name: &str, privileged: bool| {
        let input = json!({ "name": name, "privileged": privileged });
        let created = home.call("com.atproto.server.createAppPassword", &owner.access, Some(input)).ok();
        home.login(account.handle.as_str(), created["password"].as_str().expect("a password"))
    };
    let (plain, privileged) = (app("plain", false), app("privileged", true));
    let status = |session: &crate::auth_server::Session, lxm: &str| {
        let method = if lxm.is_empty() { String::new() } else { format!("&lxm={lxm}") };
        service_auth(&home, &session.access, &format!("aud=did:web:a.example{method}")).status
    };
    for (lxm, statuses) in [
        ("app.bsky.feed.getTimeline", [200, 200, 200]),
        ("chat.bsky.convo.listConvos", [200, 200, 400]),
        ("com.atproto.server.createAccount", [200, 400, 400]),
        ("com.atproto.server.createAppPassword", [400, 400, 400]),
        ("com.atproto.server.deactivateAccount", [400, 400, 400]),
        ("com.atproto.admin.deleteAccount", [400, 400, 400]),
        ("com.atproto.identity.signPlcOperation", [400, 400, 400]),
        ("com.atproto.identity.resolveDid", [200, 200, 200]),
        ("com.atproto.admin.searchAccounts", [200, 200, 200]),
        ("com.atproto.server.getSession", [400, 400, 400]),
        ("Chat.BSKY.convo.listConvos", [200, 200, 400]),
        ("Com.atproto.server.CreateAccount", [200, 400, 400]),
        ("com.atproto.Admin.deleteAccount", [400, 400, 400]),
        ("", [200, 400, 400]),
    ] {
        assert_eq!([&owner, &privileged, &plain].map(|session| status(session, lxm)), statuses, "{lxm}");
    }
}

fn key(home: &AuthServer, account: &Account) -> SigningKey {
    let secret = home.server.host.unseal(account.key.sealed, &account.key.secret).expect("it opens");
    SigningKey::from_secret(account.key.curve, &secret.try_into().expect("32 bytes")).expect("a key")
}

/// A service such as a video transcoder uploads its result with a token from the account.
#[test]
fn service_token_authorizes_only_uploads() {
    let home = AuthServer::new();
    let account = home.account();
    let now = home.clock.seconds();
    let good = ServiceClaims {
        iat: now,
        iss: account.did.to_string(),
        aud: audience(),
        exp: now + 1_800,
        lxm: Some("com.atproto.repo.uploadBlob".into()),
        jti: "1".into(),
    };
    let upload = |token: &str| {
        let authorization = format!("Bearer {token}");
        let headers = [("authorization", authorization.as_str()), ("content-type", "text/plain")];
        crate::wire::request_once(
            home.server.address,
            "POST",
            "/xrpc/com.atproto.repo.uploadBlob",
            &headers,
            Some(b"made"),
        )
    };
    let own = key(&home, &account);
    assert_eq!(upload(&mint_service(&own, &good)).status, 200);
    let other = SigningKey::from_secret(Curve::K256, &[3; 32]).expect("a key");
    let bad = |change: &dyn Fn(&mut ServiceClaims)| {
        let mut claims = good.clone();
        change(&mut claims);
        mint_service(&own, &claims)
    };
    for (token, name) in [
        (mint_service(&other, &good), "InvalidToken"),
        (bad(&|claims| claims.aud = "did:web:other.example".into()), "InvalidToken"),
        (bad(&|claims| claims.lxm = Some("com.atproto.repo.createRecord".into())), "InvalidToken"),
        (bad(&|claims| claims.lxm = None), "InvalidToken"),
        (bad(&|claims| claims.exp = now + 3_700), "InvalidToken"),
        (bad(&|claims| claims.iss = "did:web:other.example".into()), "InvalidToken"),
        (bad(&|claims| claims.exp = now), "ExpiredToken"),
    ] {
        assert_eq!(upload(&token).error_code(), error_code(400, name), "{token}");
    }
    assert_eq!(
        home.post(&account, &mint_service(&own, &good)).error_code(),
        error_code(400, "InvalidToken"),
        "a service token should not authorize a record write"
    );
    home.change(&account, Change::Lock);
    assert_eq!(upload(&mint_service(&own, &good)).error_code(), error_code(401, "AccountTakedown"));
    home.change(&account, Change::Lift);
    assert_eq!(upload(&mint_service(&own, &good)).status, 200);
}
