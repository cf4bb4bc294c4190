//! What a moderation service, the administrator and the owner can do about a takedown.

use crate::auth_server::{PASSWORD, Session, audience, basic};
use crate::migration::{put, upload};
use crate::network::{Network, rotation_key, text};
use crate::server::COLLECTION;
use highwater_pds::lifecycle::Change;
use highwater_xrpc::jose::{ServiceClaims, mint_service};
use serde_json::json;

const UPDATE: &str = "com.atproto.admin.updateSubjectStatus";

#[test]
fn moderation_service_has_only_its_own_methods() {
    let network = Network::start();
    let ozone = network.server().sign_up("ozone").did;
    let publish = |id: &str, seed| {
        network
            .edit(&ozone, |document| document["verificationMethods"][id] = rotation_key(seed).public().did_key().into())
    };
    publish("atproto", 5);
    publish("atproto_label", 6);
    let home = crate::auth_server::AuthServer::with_services(|services| {
        *services = network.services(&[1]);
        services.moderation_service = Some(ozone.clone());
    });
    let did = home.sign_up("alice").did;
    let labeler = format!("{ozone}#atproto_labeler");
    let token = |issuer: &str, seed, method: &str, aud: String| {
        let iat = home.clock.seconds();
        mint_service(
            &rotation_key(seed),
            &ServiceClaims { iat, iss: issuer.into(), aud, exp: iat + 60, lxm: Some(method.into()), jti: "1".into() },
        )
    };
    let take_down = |token: String| {
        home.call(UPDATE, &token, Some(json!({ "subject": { "did": did }, "takedown": { "applied": true } }))).status
    };
    for wrong in [
        token(&labeler, 5, UPDATE, audience()),
        token(&did, 5, UPDATE, audience()),
        token(&ozone, 5, "com.example.other", audience()),
        token(&ozone, 5, UPDATE, "did:web:other.test".into()),
    ] {
        assert_eq!(take_down(wrong), 401);
    }
    assert!(!home.row(&did).standing.taken_down);
    assert_eq!([token(&ozone, 5, UPDATE, audience()), token(&labeler, 6, UPDATE, audience())].map(take_down), [200; 2]);
    assert!(home.row(&did).standing.taken_down);
    publish("atproto", 7);
    home.clock.advance_seconds(11);
    for method in ["app.bsky.actor.getPreferences", "com.atproto.admin.getAccountInfo"] {
        home.call(&format!("{method}?did={did}"), &token(&ozone, 7, method, audience()), None).ok();
    }
    let delete = "com.atproto.admin.deleteAccount";
    assert_eq!(home.call(delete, &token(&ozone, 7, delete, audience()), Some(json!({ "did": did }))).status, 401);
}

#[test]
fn admin_sees_what_was_taken_down() {
    let network = Network::start();
    let home = network.server();
    let alice = home.sign_up("alice");
    let did = &alice.did;
    let record = upload(&home, &alice, "uploadBlob", b"a file").ok();
    let cid = text(&record["blob"]["ref"]["$link"]);
    let uri = put(&home, &alice, "a", &record)["uri"].clone();
    for (subject, query) in [
        (json!({ "uri": uri }), format!("repo.getRecord?repo={did}&collection={COLLECTION}&rkey=a")),
        (json!({ "did": did, "cid": cid }), format!("sync.getBlob?did={did}&cid={cid}")),
        (json!({ "did": did }), format!("sync.getRepo?did={did}")),
    ] {
        home.admin(UPDATE, Some(json!({ "subject": subject, "takedown": { "applied": true } }))).ok();
        let method = format!("com.atproto.{query}");
        assert_eq!(home.send(&method, &[("authorization", &basic("admin", "wrong"))], None).status, 400, "{query}");
        assert_eq!(home.admin(&method, None).status, 200, "{query}");
    }
    let method = format!("com.atproto.sync.getRepo?did={did}");
    let rejected = home.send(&method, &[("authorization", &basic("admin", "wrong"))], None).json();
    assert_eq!(rejected["error"], "RepoTakendown");
    assert!(text(&rejected["message"]).contains("password is wrong"), "{rejected}");
}

#[test]
fn owner_of_a_taken_down_account_can_only_appeal_and_export() {
    let network = Network::start();
    network.contents().view = (String::new(), 200, json!({}));
    let home = network.server();
    let (alice, bob) = (home.account(), home.account());
    home.change(&alice, Change::TakeDown);
    home.change(&bob, Change::TakeDown);
    let log_in = |password| {
        home.send(
            "com.atproto.server.createSession",
            &[],
            Some(json!({ "identifier": alice.did.as_str(), "password": password, "allowTakendown": true })),
        )
    };
    assert_eq!([log_in("wrong").status, home.try_login(alice.did.as_str(), PASSWORD).status], [401; 2]);
    let response = log_in(PASSWORD).ok();
    assert_eq!(response["status"], "takendown");
    let Session { access, refresh } = Session::of(&response);
    let export = |did| home.call(&format!("com.atproto.sync.getRepo?did={did}"), &access, None).status;
    assert_eq!([export(&alice.did), export(&bob.did)], [200, 400]);
    home.call("com.atproto.moderation.createReport", &access, Some(json!({}))).ok();
    for refused in
        [home.post(&alice, &access), home.call("app.bsky.feed.getTimeline", &access, None), home.try_refresh(&refresh)]
    {
        assert_eq!(refused.error_code().1, "AccountTakedown");
    }
    home.change(&alice, Change::Lock);
    assert_eq!([export(&alice.did), log_in(PASSWORD).status], [400, 401]);
    home.change(&alice, Change::Lift);
    home.admin(
        "com.atproto.admin.updateAccountPassword",
        Some(json!({ "did": alice.did.as_str(), "password": "another password" })),
    )
    .ok_empty();
    assert_eq!(export(&alice.did), 400);
}
