//! Tests of a PDS that was restored from a backup.
//!
//! Invites, one-time tokens and refresh tokens in the backup must be rejected, because they may have been used since.
//! The PLC directory is not rolled back, so the PDS must catch up with each account's current DID document (handle,
//! signing key and endpoint). Only then does it *announce* the account, by sending its firehose events.

use crate::auth_server::{AuthServer, PASSWORD, error_code};
use crate::identity::is_signed_by_published_key;
use crate::network::{Network, Person, wait_until};
use crate::oauth_client::Client;
use serde_json::{Value, json};
use std::path::Path;
use tempfile::TempDir;

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a directory");
    for entry in std::fs::read_dir(from).expect("a directory").flatten() {
        if entry.path().is_dir() {
            copy(&entry.path(), &to.join(entry.file_name()));
        } else {
            std::fs::copy(entry.path(), to.join(entry.file_name())).expect("a copy");
        }
    }
}

/// Restarts a server, and returns it with a copy of its files that is marked as restored.
pub fn back_up(network: &Network, home: AuthServer) -> (AuthServer, TempDir) {
    let (directory, backup) = (home.server.stop(), tempfile::tempdir().expect("a directory"));
    copy(directory.path(), backup.path());
    std::fs::write(backup.path().join("pds/pds.restored"), "").expect("a marker");
    (network.server_in(directory), backup)
}

/// Asserts that requests for an unannounced account get a retryable 503. The account must never appear deactivated or
/// unknown.
fn assert_waits(home: &AuthServer, person: &Person) {
    let did = &person.did;
    let session = home.try_login(did, PASSWORD).ok();
    assert_eq!((&session["active"], &session["status"]), (&json!(true), &Value::Null));
    assert_eq!(home.operate(did, "check-relay", &json!({ "relay": "https://relay.test" })).ok()["verdict"], "waiting");
    for response in [
        home.post(&home.row(did), &person.token),
        home.server.get(&format!("/xrpc/com.atproto.sync.getRepoStatus?did={did}")),
        home.server.get(&format!("/xrpc/com.atproto.sync.getRepo?did={did}")),
        home.server.get(&format!("/xrpc/com.atproto.repo.describeRepo?repo={did}")),
        home.call_as(person, "server.getServiceAuth?aud=did:web:other.test", Value::Null),
        home.call_as(person, "server.createAppPassword", json!({ "name": "bot" })),
        home.call_as(person, "server.checkAccountStatus", Value::Null),
        home.call_as(person, "repo.importRepo", json!({})),
        home.call("app.bsky.feed.getTimeline", &person.token, None),
    ] {
        assert_eq!(response.error_code(), error_code(503, "NotEnoughResources"));
        assert!(response.header("retry-after").is_some());
    }
}

fn rename(home: &AuthServer, person: &Person, name: &str) {
    home.call_as(person, "identity.updateHandle", json!({ "handle": format!("{name}.pds.test") })).ok_empty();
}

#[test]
fn restore_adopts_swapped_and_reused_handles() {
    let network = Network::start();
    let home = network.server();
    let [ann, ben, cy, di, ed] = ["ann", "ben", "cy", "di", "ed"].map(|name| home.sign_up(name));
    let (home, backup) = back_up(&network, home);
    for (person, name) in [(&ann, "spare"), (&ben, "ann"), (&cy, "ben"), (&ann, "cy"), (&ed, "eddy"), (&di, "ed")] {
        rename(&home, person, name);
    }
    let restored = network.server_in(backup);
    restored.start_upkeep();
    wait_until("the accounts are announced", || restored.unannounced() == 0);
    for Person { did, .. } in [&ann, &ben, &cy, &di, &ed] {
        assert_eq!(restored.row(did).handle, home.row(did).handle);
        assert_eq!(restored.events(did)[3..], ["#identity", "#account", "#sync"]);
    }
    assert_eq!(restored.warnings(), "[]");
}

#[test]
fn handle_that_two_documents_name_is_adopted_once_it_is_free() {
    let network = Network::start();
    let home = network.server();
    let [erin, dave] = ["erin", "dave"].map(|name| home.sign_up(name));
    let (home, backup) = back_up(&network, home);
    home.operate(&dave.did, "erase", &json!({})).ok();
    rename(&home, &erin, "dave");
    let restored = network.server_in(backup);
    restored.start_upkeep();
    wait_until("the accounts are announced", || restored.unannounced() == 0);
    assert_eq!(restored.row(&dave.did).handle.as_str(), "dave.pds.test", "any owner could claim it in a document");
    assert!(restored.warnings().contains(&format!("{} names dave.pds.test", erin.did)), "{}", restored.warnings());
    restored.operate(&dave.did, "erase", &json!({})).ok();
    wait_until("the handle is adopted", || restored.row(&erin.did).handle.as_str() == "dave.pds.test");
    assert_eq!(restored.warnings(), "[]");
}

#[test]
fn restore_voids_invites_tokens_and_codes() {
    let network = Network::start();
    let home = network.server();
    let alice = home.sign_up("alice");
    let (invite, reset) = (home.invite(), home.token("alice@mail.test", "reset-password"));
    let client = Client::local(&home, "atproto");
    let (tokens, code, (pushed, _)) = (client.log_in(), client.code(&Value::Null), client.push(&Value::Null));
    let session = home.login(&alice.did, PASSWORD);
    let (home, backup) = back_up(&network, home);
    let attempts = |home: &AuthServer| {
        let client = Client::local(home, "atproto");
        [
            home.try_refresh(&session.refresh).status,
            client.page(&pushed).status,
            client.refresh(&tokens).status,
            client.post_with_proof("/oauth/token", &code).status,
            home.try_sign_up("bob", &invite).status,
            home.send("com.atproto.server.resetPassword", &[], Some(json!({ "token": reset, "password": PASSWORD })))
                .status,
        ]
    };
    assert_eq!(attempts(&home), [200; 6], "a restart keeps them");
    let restored = network.server_in(backup);
    assert_eq!(attempts(&restored), [400; 6]);
    assert_eq!(restored.row(&alice.did).credentials.sessions.len(), 2, "only the password sessions are left");
    let restored = network.server_in(restored.server.stop());
    assert_eq!(restored.try_refresh(&session.refresh).error_code(), error_code(400, "ExpiredToken"));
    restored.call("com.atproto.server.getSession", &session.access, None).ok();
    restored.try_refresh(&restored.login(&alice.did, PASSWORD).refresh).ok();
    restored.clock.advance_seconds(2 * 3_600);
    restored.login(&alice.did, PASSWORD);
    assert_eq!(
        restored.row(&alice.did).credentials.sessions.len(),
        2,
        "older sessions should end when their access tokens expire"
    );
}

#[test]
fn restore_follows_the_directory_before_announcing() {
    let network = Network::start();
    let home = network.server();
    let [same, changed, left, resting] = ["same", "changed", "left", "resting"].map(|name| home.sign_up(name));
    home.call_as(&resting, "server.deactivateAccount", json!({})).ok_empty();
    let (home, backup) = back_up(&network, home);
    home.call_as(&changed, "identity.updateHandle", json!({ "handle": "renamed.pds.test" })).ok_empty();
    home.operate(&changed.did, "rotate-key", &json!({})).ok();
    network.move_away(&left.did);

    network.contents().is_down = true;
    let restored = network.server_in(backup);
    assert_eq!(restored.events(&same.did).len(), 3, "nothing is announced yet");
    assert_eq!(restored.unannounced(), 4);
    assert_eq!(
        restored.call_as(&same, "server.activateAccount", json!({})).error_code(),
        error_code(502, "UpstreamFailure")
    );
    assert_waits(&restored, &same);
    assert_eq!(restored.try_login(&resting.did, PASSWORD).ok()["status"], "deactivated");

    network.contents().is_down = false;
    let restored = network.server_in(restored.server.stop());
    restored.start_upkeep();
    wait_until("the accounts are announced", || restored.unannounced() == 0);
    for person in [&same, &changed] {
        assert_eq!(restored.events(&person.did)[3..], ["#identity", "#account", "#sync"]);
        assert!(is_signed_by_published_key(&network, &restored, &person.did));
    }
    assert_eq!(restored.row(&changed.did).handle.as_str(), "renamed.pds.test");
    assert_eq!(restored.events(&left.did)[3..], ["#account"]);
    assert!([left, resting].iter().all(|person| restored.row(&person.did).standing.deactivated));
}

/// Regression: only an account that became active got `#identity`, so a new relay never had the others'.
#[test]
fn restore_announces_the_identity_of_inactive_accounts() {
    let network = Network::start();
    let home = network.server();
    let [resting, locked] = ["resting", "locked"].map(|name| home.sign_up(name));
    home.call_as(&resting, "server.deactivateAccount", json!({})).ok_empty();
    home.operate(&locked.did, "lock", &json!({})).ok();
    let (_home, backup) = back_up(&network, home);
    let restored = network.server_in(backup);
    restored.start_upkeep();
    wait_until("the accounts are announced", || restored.unannounced() == 0);
    for person in [resting, locked] {
        assert_eq!(restored.events(&person.did)[4..], ["#identity", "#account"]);
    }
}

#[test]
fn restore_with_the_wrong_rotation_key_waits_for_the_right_one() {
    let network = Network::start();
    let home = network.server();
    let alice = home.sign_up("alice");
    let (home, backup) = back_up(&network, home);
    home.operate(&alice.did, "rotate-key", &json!({})).ok();
    let restored = AuthServer::in_directory(backup, "https://pds.test", network.services(&[2]));
    assert_eq!(restored.call_as(&alice, "server.activateAccount", json!({})).status, 400);
    assert_eq!(restored.unannounced(), 1);
    let restored = network.server_in(restored.server.stop());
    restored.call_as(&alice, "server.activateAccount", json!({})).ok_empty();
    assert!(is_signed_by_published_key(&network, &restored, &alice.did));
}
