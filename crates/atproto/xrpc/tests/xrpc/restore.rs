//! A restore revives nothing that was spent, and follows the directory, which was not restored.

use crate::auth_server::{AuthServer, PASSWORD, refused};
use crate::identity::is_signed_by_published_key;
use crate::network::Network;
use crate::oauth_client::Client;
use serde_json::{Value, json};
use std::path::Path;
use std::time::{Duration, Instant};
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
fn back_up(network: &Network, home: AuthServer) -> (AuthServer, TempDir) {
    let (directory, backup) = (home.server.stop(), tempfile::tempdir().expect("a directory"));
    copy(directory.path(), backup.path());
    std::fs::write(backup.path().join("pds/pds.restored"), "").expect("a marker");
    (network.server_in(directory), backup)
}

#[test]
fn restore_voids_invites_tokens_codes_and_oauth_sessions() {
    let network = Network::start();
    let home = network.server();
    let alice = home.sign_up("alice");
    let (invite, reset) = (home.invite(), home.token("alice@mail.test", "reset-password"));
    let client = Client::local(&home, "atproto");
    let (tokens, code, (pushed, _)) = (client.log_in(), client.code(&Value::Null), client.push(&Value::Null));
    let (home, backup) = back_up(&network, home);
    let attempts = |home: &AuthServer| {
        let client = Client::local(home, "atproto");
        [
            client.page(&pushed).status,
            client.refresh(&tokens).status,
            client.proven("/oauth/token", &code).status,
            home.try_sign_up("bob", &invite).status,
            home.send("com.atproto.server.resetPassword", &[], Some(json!({ "token": reset, "password": PASSWORD })))
                .status,
        ]
    };
    assert_eq!(attempts(&home), [200; 5], "a restart keeps them");
    let restored = network.server_in(backup);
    assert_eq!(attempts(&restored), [400; 5]);
    assert_eq!(restored.row(&alice.did).credentials.sessions.len(), 1, "only the password session is left");
}

#[test]
fn restore_follows_the_directory_before_announcing() {
    let network = Network::start();
    let home = network.server();
    let [same, changed, left, resting] = ["same", "changed", "left", "resting"].map(|name| home.sign_up(name));
    home.ask(&resting, "server.deactivateAccount", json!({})).ok_empty();
    let (home, backup) = back_up(&network, home);
    home.ask(&changed, "identity.updateHandle", json!({ "handle": "renamed.pds.test" })).ok_empty();
    home.operate(&changed.did, "rotate-key", &json!({})).ok();
    network.edit(&left.did, |document| document["services"]["atproto_pds"]["endpoint"] = "https://new.test".into());

    network.contents().is_down = true;
    let restored = network.server_in(backup);
    assert_eq!(restored.events(&same.did).len(), 3, "nothing is announced yet");
    assert_eq!(restored.unannounced(), 4);
    assert_eq!(restored.ask(&same, "server.activateAccount", json!({})).refused(), refused(502, "UpstreamFailure"));
    assert_ne!(restored.post(&restored.row(&same.did), &same.token).status, 200);

    network.contents().is_down = false;
    let restored = network.server_in(restored.server.stop());
    restored.server.runtime.spawn(highwater_xrpc::upkeep(restored.server.context.clone()));
    let deadline = Instant::now() + Duration::from_secs(60);
    while [&same, &changed, &left, &resting].iter().any(|person| restored.row(&person.did).position().is_none()) {
        assert!(Instant::now() < deadline, "the accounts were not compared with the directory");
        std::thread::sleep(Duration::from_millis(10));
    }
    for person in [&same, &changed] {
        assert_eq!(restored.events(&person.did)[3..], ["#identity", "#account", "#sync"]);
        assert!(is_signed_by_published_key(&network, &restored, &person.did));
    }
    assert_eq!(restored.unannounced(), 0);
    assert_eq!(restored.row(&changed.did).handle.as_str(), "renamed.pds.test");
    assert_eq!(restored.events(&left.did)[3..], ["#account"]);
    assert!([left, resting].iter().all(|person| restored.row(&person.did).standing.deactivated));
}

#[test]
fn restore_with_the_wrong_rotation_key_waits_for_the_right_one() {
    let network = Network::start();
    let home = network.server();
    let alice = home.sign_up("alice");
    let (home, backup) = back_up(&network, home);
    home.operate(&alice.did, "rotate-key", &json!({})).ok();
    let restored = AuthServer::placed(backup, "https://pds.test", network.services(&[2]));
    assert_eq!(restored.ask(&alice, "server.activateAccount", json!({})).status, 400);
    assert_eq!(restored.unannounced(), 1);
    let restored = network.server_in(restored.server.stop());
    restored.ask(&alice, "server.activateAccount", json!({})).ok_empty();
    assert!(is_signed_by_published_key(&network, &restored, &alice.did));
}
