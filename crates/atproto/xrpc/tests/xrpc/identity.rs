//! Tests sign-ups, invite codes, handle changes and key rotation, and the `did:plc` documents that they publish.

use crate::auth_server::{AuthServer, PASSWORD, error_code};
use crate::network::{Network, Person, rotation_key, text, wait_until};
use highwater_repo::Commit;
use highwater_repo::key::PublicKey;
use serde_json::{Value, json};

/// Whether the account's latest commit is signed by the key published in the PLC directory.
pub fn is_signed_by_published_key(network: &Network, home: &AuthServer, did: &str) -> bool {
    let row = home.row(did);
    let blocks = home.server.host.for_owner().blocks(row.id, &[row.head.expect("a head").commit]).expect("the commit");
    let key = PublicKey::parse(&text(&network.document(did)["verificationMethods"]["atproto"])).expect("a key");
    Commit::decode(blocks[0].1.clone()).expect("a commit").verify(&key).is_ok()
}

#[test]
fn sign_up_publishes_a_did_and_then_announces_it() {
    let network = Network::start();
    let home = network.server();
    let alice = home.sign_up("alice");
    let document = network.document(&alice.did);
    assert_eq!(document["rotationKeys"], json!([rotation_key(1).public().did_key()]));
    assert_eq!((&document["prev"], &document["alsoKnownAs"]), (&Value::Null, &json!(["at://alice.pds.test"])));
    assert_eq!(home.events(&alice.did), ["#identity", "#account", "#sync"]);
    assert!(is_signed_by_published_key(&network, &home, &alice.did));
    let session = home.try_login("Alice@Mail.test", PASSWORD).ok();
    assert_eq!((&session["email"], &session["emailConfirmed"]), (&json!("alice@mail.test"), &json!(false)));
    home.post(&home.row(&alice.did), &alice.token).ok();
}

#[test]
fn nothing_is_published_without_a_rotation_key() {
    let network = Network::start();
    let home =
        AuthServer::in_directory(tempfile::tempdir().expect("a directory"), "https://pds.test", network.services(&[]));
    let alice = home.sign_up("alice");
    assert!(alice.did.starts_with("did:web:"));
    home.call_as(&alice, "identity.updateHandle", json!({ "handle": "alicia.pds.test" })).ok_empty();
    assert_eq!(home.row(&alice.did).handle.as_str(), "alicia.pds.test");
    assert!(network.contents().logs.is_empty());
}

#[test]
fn invite_is_spent_once_and_only_by_a_sign_up_that_succeeds() {
    let network = Network::start();
    let home = network.server();
    home.sign_up("taken");
    let code = home.invite();
    assert_eq!(home.try_sign_up("taken", &code).status, 400);
    assert_eq!(home.try_sign_up("bob", "nonsense").error_code(), error_code(400, "InvalidInviteCode"));
    let attempt = &|name: &str| home.try_sign_up(name, &code).status;
    let mut statuses = std::thread::scope(|scope| {
        ["ann", "ben", "cy", "di"]
            .map(|name| scope.spawn(move || attempt(name)))
            .map(|one| one.join().expect("no panic"))
    });
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 400, 400, 400]);
    let disabled = home.invite();
    home.admin("com.atproto.admin.disableInviteCodes", Some(json!({ "codes": [disabled] }))).ok_empty();
    assert_eq!(home.try_sign_up("eve", &disabled).error_code(), error_code(400, "InvalidInviteCode"));
    let home = network.server_in(home.server.stop());
    assert_eq!(home.try_sign_up("eve", &code).error_code(), error_code(400, "InvalidInviteCode"));
    assert_eq!(home.admin("com.atproto.admin.getInviteCodes", None).ok()["codes"].as_array().map(Vec::len), Some(3));
}

#[test]
fn sign_up_survives_a_directory_outage_and_a_lost_response() {
    let network = Network::start();
    let home = network.server();
    let code = home.invite();
    network.contents().is_down = true;
    assert_eq!(home.try_sign_up("alice", &code).error_code(), error_code(502, "UpstreamFailure"));
    assert_eq!(home.events("did:plc:"), [""; 0]);
    let home = network.server_in(home.server.stop());
    network.contents().is_down = false;
    network.contents().loses_responses = true;
    let alice = Person::of(&home.try_sign_up("alice", &code));
    assert_eq!(network.contents().logs[&alice.did].len(), 1);
    assert_eq!(home.events(&alice.did), ["#identity", "#account", "#sync"]);
    assert_eq!(Person::of(&home.try_sign_up("alice", &code)).did, alice.did, "also once the account is active");
    let guess = json!({ "handle": "alice.pds.test", "password": "another password", "inviteCode": code });
    let guessed = home.send("com.atproto.server.createAccount", &[], Some(guess));
    assert_eq!(guessed.error_code(), error_code(400, "InvalidInviteCode"));
    assert_eq!(home.try_sign_up("alice", &home.invite()).status, 400, "another code makes it another request");
}

#[test]
fn account_with_disabled_invites_gets_no_new_codes() {
    let network = Network::start();
    let home = network.server();
    let did = home.sign_up("alice").did;
    let admin = |method: &str, input: Value| home.admin(&format!("com.atproto.{method}"), Some(input));
    let create = || admin("server.createInviteCode", json!({ "useCount": 1, "forAccount": did }));
    let info = || home.admin(&format!("com.atproto.admin.getAccountInfo?did={did}"), None).ok();
    let earlier = text(&create().ok()["code"]);
    admin("admin.disableAccountInvites", json!({ "account": did, "note": "spam" })).ok_empty();
    assert_eq!((&info()["invitesDisabled"], &info()["inviteNote"]), (&json!(true), &json!("spam")));
    assert_eq!(create().error_code(), error_code(400, "InvalidRequest"));
    assert_eq!(admin("server.createInviteCodes", json!({ "useCount": 1, "forAccounts": [did] })).status, 400);
    home.try_sign_up("bob", &earlier).ok();
    admin("admin.enableAccountInvites", json!({ "account": did })).ok_empty();
    assert_eq!(info()["invitesDisabled"], false);
    create().ok();
    assert_eq!(home.send("com.atproto.admin.disableAccountInvites", &[], Some(json!({ "account": did }))).status, 401);
}

#[test]
fn absent_or_wrong_rotation_key_is_reported() {
    let network = Network::start();
    let mut home = network.server();
    home.sign_up("alice");
    for (keys, warning) in [(&[][..], "pds.plc_rotation_key_file is not set"), (&[2], "1 of 1 DID documents")] {
        home = AuthServer::in_directory(home.server.stop(), "https://pds.test", network.services(keys));
        home.start_upkeep();
        wait_until("the status warns", || home.warnings().contains(warning));
    }
}

#[test]
fn handle_change_keeps_foreign_entries_and_can_be_repeated() {
    let network = Network::start();
    let home = network.server();
    let (alice, bob) = (home.sign_up("alice"), home.sign_up("bob"));
    let labeler = json!({ "type": "AtprotoLabeler", "endpoint": "https://labeler.test" });
    network.edit(&alice.did, |document| {
        document["services"]["atproto_labeler"] = labeler.clone();
        document["alsoKnownAs"] = json!(["https://alice.test", "at://alice.pds.test"]);
    });
    let change = |person, handle: &str| home.call_as(person, "identity.updateHandle", json!({ "handle": handle }));
    assert_eq!(change(&alice, "bob.pds.test").error_code(), error_code(400, "HandleNotAvailable"));
    assert_eq!(change(&alice, "unverified.test").error_code(), error_code(400, "InvalidRequest"));
    change(&alice, "Alicia.pds.test").ok_empty();
    change(&alice, "alicia.pds.test").ok_empty();
    let document = network.document(&alice.did);
    assert_eq!(document["alsoKnownAs"], json!(["https://alice.test", "at://alicia.pds.test"]));
    assert_eq!((&document["services"]["atproto_labeler"], network.contents().logs[&alice.did].len()), (&labeler, 3));
    assert_eq!(home.events(&alice.did)[3..], ["#identity", "#identity"]);
    change(&bob, "alice.pds.test").ok_empty();
    let home = network.server_in(home.server.stop());
    assert_eq!(home.try_login("alice.pds.test", PASSWORD).ok()["did"], bob.did);
}

#[test]
fn key_rotation_signs_again_and_replaces_a_retired_rotation_key() {
    let network = Network::start();
    let home = network.server();
    let alice = home.sign_up("alice");
    let before = home.row(&alice.did).key;
    let home = AuthServer::in_directory(home.server.stop(), "https://pds.test", network.services(&[2, 1]));
    home.post(&home.row(&alice.did), &alice.token).ok();
    home.operate(&alice.did, "rotate-key", &json!({})).ok();
    assert_ne!(home.row(&alice.did).key, before);
    assert_eq!(network.document(&alice.did)["rotationKeys"], json!([rotation_key(2).public().did_key()]));
    assert_eq!(home.events(&alice.did)[4..], ["#identity", "#sync"]);
    home.post(&home.row(&alice.did), &alice.token).ok();
    assert!(is_signed_by_published_key(&network, &home, &alice.did));
}

#[test]
fn zone_itself_is_a_handle_only_by_proof_or_the_operator() {
    let home = AuthServer::new();
    let alice = home.sign_up("alice");
    let unproven = home.call_as(&alice, "identity.updateHandle", json!({ "handle": "pds.test" })).json();
    assert!(text(&unproven["message"]).contains("_atproto.pds.test"), "{unproven}");
    let input = json!({ "handle": "pds.test", "password": PASSWORD, "inviteCode": home.invite() });
    assert_eq!(home.send("com.atproto.server.createAccount", &[], Some(input)).status, 400);
    let did = text(&home.manage("accounts", &json!({ "handle": "pds.test" })).ok()["did"]);
    assert_eq!(home.server.query("com.atproto.identity.resolveHandle", "handle=pds.test").ok()["did"], did);
    assert_eq!(home.server.get("/.well-known/atproto-did").body, did.as_bytes());
}
