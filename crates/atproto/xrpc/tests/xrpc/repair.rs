//! Tests that disagreements between accounts and their DID documents are reported and repaired.

use crate::auth_server::{AuthServer, PASSWORD};
use crate::identity::is_signed_by_published_key;
use crate::network::{Network, rotation_key, text};
use crate::restore::back_up;
use serde_json::json;

#[test]
fn wrong_settings_after_a_restore_change_nothing() {
    let network = Network::start();
    let home = network.server();
    let [same, rotated] = ["same", "rotated"].map(|name| home.sign_up(name).did);
    let (home, mut directory) = back_up(&network, home);
    home.operate(&rotated, "rotate-key", &json!({})).ok();
    let published = network.contents().logs.clone();
    for keys in [&[][..], &[1], &[2]] {
        let wrong = AuthServer::in_directory(directory, "https://wrong.test", network.services(keys));
        wrong.check_identities();
        assert!(
            wrong.warnings().contains("2 of 2") && wrong.warnings().contains("pds.public_url"),
            "{}",
            wrong.warnings()
        );
        wrong.manage("repair", &json!({})).ok();
        directory = wrong.server.stop();
    }
    assert_eq!(network.contents().logs, published);
    let restored = network.server_in(directory);
    restored.check_identities();
    for did in [same, rotated] {
        assert_eq!(restored.events(&did)[3..], ["#identity", "#account", "#sync"]);
    }
    assert_eq!(restored.warnings(), "[]");
}

#[test]
fn change_of_address_leaves_departed_accounts_alone() {
    let network = Network::start();
    let home = network.server();
    let [active, resting, left] = ["active", "resting", "left"].map(|name| home.sign_up(name));
    home.call_as(&resting, "server.deactivateAccount", json!({})).ok_empty();
    network.move_away(&left.did);
    let moved = AuthServer::in_directory(home.server.stop(), "https://second.test", network.services(&[1]));
    for from in ["https://new.test", " pds.test/"] {
        moved.manage("repair", &json!({ "from": from })).ok();
    }
    for (person, url, is_deactivated) in [
        (&active, "https://second.test", false),
        (&resting, "https://second.test", true),
        (&left, "https://new.test", true),
    ] {
        assert_eq!(network.document(&person.did)["services"]["atproto_pds"]["endpoint"], url);
        assert_eq!(moved.row(&person.did).standing.deactivated, is_deactivated);
    }
    assert_eq!(moved.events(&active.did)[3..], ["#identity"]);
    assert_eq!(moved.warnings(), "[]");
}

#[test]
fn one_repair_settles_keys_and_handles() {
    let network = Network::start();
    let home = network.server();
    let [keyed, renamed, greedy] = ["keyed", "renamed", "greedy"].map(|name| home.sign_up(name).did);
    home.check_identities();
    network.edit(&keyed, |document| {
        document["verificationMethods"]["atproto"] = rotation_key(9).public().did_key().into()
    });
    network.edit(&renamed, |document| document["alsoKnownAs"] = json!(["at://free.pds.test"]));
    network.edit(&greedy, |document| document["alsoKnownAs"] = json!(["at://keyed.pds.test"]));
    home.clock.advance_seconds(6 * 3_600);
    home.check_identities();
    let warnings = home.warnings();
    assert!(warnings.contains(&keyed) && warnings.contains("2 of 3"), "{warnings}");
    home.manage("repair", &json!({ "dry_run": true })).ok();
    assert_eq!(home.warnings(), warnings);
    home.manage("repair", &json!({})).ok();
    assert!(is_signed_by_published_key(&network, &home, &keyed));
    assert_eq!(home.row(&renamed).handle.as_str(), "free.pds.test");
    assert_eq!(network.document(&greedy)["alsoKnownAs"], json!(["at://greedy.pds.test"]));
    assert_eq!(home.manage("repair", &json!({})).ok(), json!({ "checked": 3, "accounts": [], "cursor": null }));
    assert_eq!(home.warnings(), "[]");
}

#[test]
fn account_newer_than_the_backup_is_recovered() {
    let network = Network::start();
    let (home, backup) = back_up(&network, network.server());
    let [ann, ben, left] = ["ann", "ben", "left"].map(|name| home.sign_up(name).did);
    network.move_away(&left);
    let restored = network.server_in(backup);
    let recovered = restored.manage("recover", &json!({ "did": ann, "email": "ann@mail.test" })).ok();
    let session = restored.login("ann@mail.test", &text(&recovered["password"]));
    restored.post(&restored.row(&ann), &session.access).ok();
    let input =
        json!({ "did": ben, "handle": "benny.pds.test", "password": PASSWORD, "inviteCode": restored.invite() });
    assert_eq!(restored.send("com.atproto.server.createAccount", &[], Some(input.clone())).status, 401);
    assert_eq!(restored.admin("com.atproto.server.createAccount", Some(input)).ok()["active"], true);
    assert!([&ann, &ben].iter().all(|did| is_signed_by_published_key(&network, &restored, did)));
    for did in [&ann, &left, "nonsense"] {
        assert_eq!(restored.manage("recover", &json!({ "did": did, "empty": true })).status, 400, "{did}");
    }
}
