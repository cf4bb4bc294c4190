//! The stored forms of a takeover, and the passwords and tokens that they must keep valid.

use crate::auth_server::{AuthServer, Session};
use crate::network::{rotation_key, text};
use crate::oauth_client::{Client, digest, jwk};
use highwater_host::takeover::Inherited;
use highwater_pds::credentials::{Credentials, Grant};
use highwater_pds::{Micros, StatusFlags};
use highwater_xrpc::takeover;
use serde_json::{Value, json};

#[test]
fn inherited_credentials_match_the_fixture_and_work() {
    let fixture: Value = serde_json::from_str(include_str!("../../golden/takeover-1.json")).expect("JSON");
    let get = |name: &str| text(&fixture[name]);
    let home = AuthServer::new();
    let (host, did) = (&home.server.host, get("did"));
    let created = Micros(host.now().0 - 60_000_000);
    let mut credentials =
        Credentials { password: takeover::password(&get("password")["$scrypt$".len()..]), ..Credentials::default() };
    credentials
        .app_passwords
        .extend(takeover::app_password(&did, &get("app_password"), false, created).map(|kept| ("bot".into(), kept)));
    takeover::add_session(&mut credentials, "first", Grant::Full, created);
    assert_eq!(credentials.password, Some(get("password")));
    assert_eq!(Vec::from_iter(credentials.sessions.keys().map(ToString::to_string)), [get("session")]);
    let app = Client { dpop: rotation_key(4), ..Client::local(&home, "atproto") };
    let key = jwk(&app.dpop);
    let thumbprint = digest(&format!(r#"{{"crv":"secp256k1","kty":"EC","x":{},"y":{}}}"#, key["x"], key["y"]));
    let grant = takeover::oauth_grant(
        &app.id,
        &json!({ "method": "none" }),
        &json!({ "scope": "atproto", "dpop_jkt": thumbprint }),
        None,
    );
    takeover::add_session(&mut credentials, "ref-1", grant.expect("a grant"), created);
    let flags = StatusFlags { activated: true, ..StatusFlags::default() };
    let account = Inherited {
        did: did.parse().expect("a DID"),
        handle: "alice.pds.test".parse().expect("a handle"),
        key: Some(rotation_key(3)),
        created,
        flags,
        credentials,
    };
    host.reveal(host.inherit_account(account).expect("created"), flags, Vec::new()).expect("revealed");
    host.store_values(vec![takeover::token_issuer(host, "old", "did:web:pds.test")]).expect("stored");
    for (name, expected) in fixture["values"].as_object().expect("an object") {
        let stored = host.state(|state| state.values.get(name, created).cloned()).expect("a value");
        assert_eq!(serde_json::from_slice::<Value>(&stored).expect("JSON"), *expected);
    }

    home.clock.advance_seconds(10);
    let old = json!({ "refresh_token": "ref-1" });
    assert_eq!(Client { dpop: rotation_key(5), ..app.clone() }.refresh(&old).status, 400);
    assert_eq!(app.session(&app.refresh(&old).ok()).ok()["did"], did);
    assert_eq!(
        ["abc", "aaaa-bbbb-cccc-dddd", "abd", "aaaa-bbbb-cccc-ddde"]
            .map(|password| home.try_login(&did, password).status),
        [200, 200, 401, 401]
    );
    let status = |token: &str| home.call("com.atproto.server.getSession", &get(token), None).status;
    assert_eq!(["access", "refresh", "other_secret", "issued_later"].map(status), [200, 400, 400, 400]);
    let next = Session::of(&home.try_refresh(&get("refresh")).ok());
    assert_eq!(Session::of(&home.try_refresh(&get("refresh")).ok()), next);
    home.call("com.atproto.server.deleteSession", &next.refresh, Some(json!({}))).ok_empty();
    assert_eq!([status("access"), home.try_refresh(&get("refresh")).status], [400; 2]);
}
