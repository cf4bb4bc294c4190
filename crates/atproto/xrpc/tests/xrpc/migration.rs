//! Tests account migration between two servers: the repository import, blobs, and the update of the DID document.

use crate::auth_server::{AuthServer, PASSWORD, audience, error_code};
use crate::identity::is_signed_by_published_key;
use crate::network::{Network, Person, rotation_key, text};
use crate::oauth_client::Client;
use crate::server::COLLECTION;
use crate::wire::{self, Response};
use bytes::Bytes;
use highwater_repo::{Cid, Codec, Commit, Tid, Tree, car, data};
use serde_json::{Value, json};

pub fn upload(home: &AuthServer, person: &Person, method: &str, body: &[u8]) -> Response {
    let headers = [("authorization", &*format!("Bearer {}", person.token)), ("content-type", "text/plain")];
    wire::request_once(home.server.address, "POST", &format!("/xrpc/com.atproto.repo.{method}"), &headers, Some(body))
}

pub fn put(home: &AuthServer, person: &Person, rkey: &str, record: &Value) -> Value {
    home.call_as(
        person,
        "repo.putRecord",
        json!({ "repo": person.did, "collection": COLLECTION, "rkey": rkey, "record": record }),
    )
    .ok()
}

fn export(home: &AuthServer, person: &Person, since: &str) -> Vec<u8> {
    let response = home.call_as(person, &format!("sync.getRepo?did={}&since={since}", person.did), Value::Null);
    assert_eq!(response.status, 200);
    response.body
}

fn status(home: &AuthServer, person: &Person) -> Value {
    home.call_as(person, "server.checkAccountStatus", Value::Null).ok()
}

fn try_migrate_in(from: &AuthServer, to: &AuthServer, person: &Person, did: &str, method: &str) -> Response {
    let query = format!("server.getServiceAuth?aud={}&lxm={method}", audience());
    let token = text(&from.call_as(person, &query, Value::Null).ok()["token"]);
    let input = json!({ "did": did, "handle": "mover.pds.test", "password": PASSWORD, "inviteCode": to.invite() });
    to.call("com.atproto.server.createAccount", &token, Some(input))
}

fn migrate_in(from: &AuthServer, to: &AuthServer, person: &Person) -> Person {
    Person::of(&try_migrate_in(from, to, person, &person.did, "com.atproto.server.createAccount"))
}

fn switch((from, old): (&AuthServer, &Person), (to, new): (&AuthServer, &Person)) {
    let mut wanted = to.call_as(new, "identity.getRecommendedDidCredentials", Value::Null).ok();
    wanted["token"] = from.token(&old.did, "plc-operation").into();
    let signed = from.call_as(old, "identity.signPlcOperation", wanted.clone()).ok();
    assert_eq!(from.call_as(old, "identity.signPlcOperation", wanted).error_code(), error_code(400, "InvalidToken"));
    for (field, wrong) in [
        ("rotationKeys", json!([])),
        ("alsoKnownAs", json!([])),
        ("services", json!({})),
        ("verificationMethods", json!({})),
    ] {
        let mut tampered = signed.clone();
        tampered["operation"][field] = wrong;
        assert_eq!(to.call_as(new, "identity.submitPlcOperation", tampered).status, 400, "{field}");
    }
    assert_eq!(to.call_as(new, "server.activateAccount", json!({})).status, 400, "the document names the old server");
    to.call_as(new, "identity.submitPlcOperation", signed).ok_empty();
    from.call_as(old, "server.deactivateAccount", json!({})).ok_empty();
    to.call_as(new, "server.activateAccount", json!({})).ok_empty();
}

fn servers(network: &Network) -> (AuthServer, AuthServer) {
    (
        network.server(),
        AuthServer::in_directory(tempfile::tempdir().expect("a directory"), "https://new.test", network.services(&[2])),
    )
}

#[test]
fn account_moves_away_and_returns() {
    let network = Network::start();
    let (old, new) = servers(&network);
    let at_old = old.sign_up("alice");
    let blob = upload(&old, &at_old, "uploadBlob", b"a blob").ok()["blob"].clone();
    put(&old, &at_old, "one", &json!({ "file": blob }));
    let rev = text(&put(&old, &at_old, "two", &json!({ "file": blob }))["commit"]["rev"]);
    let at_new = migrate_in(&old, &new, &at_old);
    for _ in 0..2 {
        upload(&new, &at_new, "importRepo", &export(&old, &at_old, "")).ok_empty();
    }
    put(&old, &at_old, "three", &json!({ "text": "late" }));
    upload(&new, &at_new, "importRepo", &export(&old, &at_old, &rev)).ok_empty();
    let counts = |status: Value| {
        json!([status["validDid"], status["indexedRecords"], status["expectedBlobs"], status["importedBlobs"]])
    };
    assert_eq!(counts(status(&new, &at_new)), json!([false, 3, 1, 0]));
    let new = AuthServer::in_directory(new.server.stop(), "https://new.test", network.services(&[2]));
    assert_eq!(new.server.boot.warnings, [""; 0], "an awaited blob is not a lost one");
    assert_eq!(
        new.call_as(&at_new, "repo.listMissingBlobs", Value::Null).ok()["blobs"][0]["cid"],
        blob["ref"]["$link"]
    );
    upload(&new, &at_new, "uploadBlob", b"a blob").ok();
    assert_eq!(new.events(&at_new.did), [""; 0]);
    switch((&old, &at_old), (&new, &at_new));
    assert_eq!(counts(status(&new, &at_new)), json!([true, 3, 1, 1]));
    assert_eq!(new.events(&at_new.did), ["#identity", "#account", "#sync"]);
    let heads = [&old, &new].map(|home| home.row(&at_new.did).head.expect("a head"));
    assert!(heads[0].data == heads[1].data && heads[0].rev < heads[1].rev);
    assert!(is_signed_by_published_key(&network, &new, &at_new.did));
    assert_eq!(old.call_as(&at_old, "server.activateAccount", json!({})).status, 400);
    assert_eq!(upload(&new, &at_new, "importRepo", &export(&old, &at_old, "")).status, 400, "it is active");

    for rkey in ["one", "two"] {
        put(&new, &at_new, rkey, &json!({ "text": "no file" }));
    }
    let back = migrate_in(&new, &old, &at_new);
    upload(&old, &back, "importRepo", &export(&new, &at_new, "")).ok_empty();
    switch((&new, &at_new), (&old, &back));
    assert_eq!(counts(status(&old, &back)), json!([true, 3, 0, 0]));
    assert_eq!(old.row(&back.did).head.map(|head| head.data), new.row(&back.did).head.map(|head| head.data));
    assert!(is_signed_by_published_key(&network, &old, &back.did));
}

#[test]
fn erased_did_can_return() {
    let network = Network::start();
    let (old, new) = servers(&network);
    let at_old = old.sign_up("alice");
    migrate_in(&old, &new, &at_old);
    new.admin("com.atproto.admin.deleteAccount", Some(json!({ "did": at_old.did }))).ok_empty();
    let again = migrate_in(&old, &new, &at_old);
    new.server.host.checkpoint().expect("a checkpoint");
    let new = AuthServer::in_directory(new.server.stop(), "https://new.test", network.services(&[2]));
    assert_eq!(new.try_login("mover.pds.test", PASSWORD).ok()["did"], again.did);
    let listed = new.management_request("GET", "accounts", None).ok();
    let states = Vec::from_iter(listed["accounts"].as_array().expect("a list").iter().map(|row| text(&row["state"])));
    assert_eq!(states, ["deactivated"]);
    assert_eq!(new.server.host.status().accounts.values().sum::<u64>(), 1);
}

#[test]
fn arrival_needs_a_token_of_the_did_for_this_method() {
    let network = Network::start();
    let (old, new) = servers(&network);
    let (alice, bob) = (old.sign_up("alice"), old.sign_up("bob"));
    let method = "com.atproto.server.createAccount";
    assert_eq!(try_migrate_in(&old, &new, &bob, &alice.did, method).status, 401);
    assert_eq!(
        try_migrate_in(&old, &new, &alice, &alice.did, "com.example.other").error_code(),
        error_code(400, "InvalidToken")
    );
    network.edit(&alice.did, |document| {
        document["verificationMethods"]["atproto"] = rotation_key(9).public().did_key().into()
    });
    assert_eq!(try_migrate_in(&old, &new, &alice, &alice.did, method).error_code(), error_code(400, "InvalidToken"));
}

/// The root and blocks of a repository with one record, the commit last.
fn repository(did: &str, record: Value) -> (Cid, Vec<(Cid, Bytes)>) {
    repository_of(did, data::encode(&serde_json::from_value(record).expect("a record")).into())
}

fn repository_of(did: &str, record: Bytes) -> (Cid, Vec<(Cid, Bytes)>) {
    let (cid, mut tree) = (Cid::of(Codec::DagCbor, &record), Tree::new());
    tree.put(&format!("{COLLECTION}/old"), cid, &std::collections::BTreeMap::<Cid, Bytes>::new()).expect("a tree");
    let (root, nodes) = tree.seal();
    let commit =
        Commit::sign(did.parse().expect("a DID"), Tid::new(1_700_000_000_000_000, 0), root, &rotation_key(5)).block();
    (commit.0, [vec![(cid, record)], nodes, vec![commit]].concat())
}

fn archive(root: &Cid, blocks: &[(Cid, Bytes)]) -> Vec<u8> {
    car::archive(root, blocks.iter().map(|(cid, block)| (cid, block)))
}

#[test]
fn import_is_atomic_and_counts_legacy_blobs() {
    let network = Network::start();
    let (old, new) = servers(&network);
    let at_old = old.sign_up("alice");
    let at_new = migrate_in(&old, &new, &at_old);
    let record = json!({ "$type": COLLECTION, "image": { "cid": Cid::of(Codec::Raw, b"legacy").to_string(), "mimeType": "text/plain" } });
    let ((root, blocks), (other_root, other)) =
        (repository(&at_new.did, record.clone()), repository("did:web:other.test", json!({})));
    let (intact, before) = (archive(&root, &blocks), new.row(&at_new.did).head);
    let mut flipped = intact.clone();
    flipped[intact.len() / 2] ^= 1;
    let without = |index: usize| archive(&root, &[&blocks[..index], &blocks[index + 1..]].concat());
    for bad in
        [without(0), archive(&other_root, &other), flipped, intact[..intact.len() - 1].to_vec(), without(2), Vec::new()]
    {
        assert_eq!(upload(&new, &at_new, "importRepo", &bad).error_code(), error_code(400, "InvalidRequest"));
        assert_eq!(new.row(&at_new.did).head, before);
    }
    upload(&new, &at_new, "importRepo", &intact).ok_empty();
    assert_eq!(status(&new, &at_new)["expectedBlobs"], 1);
    upload(&new, &at_new, "uploadBlob", b"legacy").ok();
    switch((&old, &at_old), (&new, &at_new));
    let query = format!("repo={}&collection={COLLECTION}&rkey=old", at_new.did);
    assert_eq!(new.server.query("com.atproto.repo.getRecord", &query).ok()["value"], record);
    put(&new, &at_new, "old", &json!({ "text": "no image" }));
    assert!(new.server.host.state(|state| state.blobs.values().all(|blobs| blobs.0.is_empty())));
}

fn reserve(home: &AuthServer, input: Value) -> Value {
    home.send("com.atproto.server.reserveSigningKey", &[], Some(input)).ok()["signingKey"].clone()
}

#[test]
fn account_that_moves_here_gets_the_key_reserved_for_its_did() {
    let network = Network::start();
    let (old, new) = servers(&network);
    let at_old = old.sign_up("alice");
    let key = reserve(&new, json!({ "did": at_old.did }));
    let new = AuthServer::in_directory(new.server.stop(), "https://new.test", network.services(&[2]));
    assert_eq!(reserve(&new, json!({ "did": at_old.did })), key);
    let at_new = migrate_in(&old, &new, &at_old);
    assert_eq!(reserve(&new, json!({ "did": at_old.did })), key);
    switch((&old, &at_old), (&new, &at_new));
    assert_eq!(network.document(&at_new.did)["verificationMethods"]["atproto"], key);
    assert!(is_signed_by_published_key(&network, &new, &at_new.did));
    assert_eq!(new.send("com.atproto.server.reserveSigningKey", &[], Some(json!({ "did": "x" }))).status, 400);
}

#[test]
fn sign_up_publishes_an_operation_with_a_reserved_key() {
    let network = Network::start();
    let (old, new) = servers(&network);
    let at_old = old.sign_up("alice");
    let wanted = json!({
        "token": old.token(&at_old.did, "plc-operation"),
        "rotationKeys": [rotation_key(2).public().did_key()],
        "verificationMethods": { "atproto": reserve(&new, json!({})) },
        "alsoKnownAs": ["at://mover.pds.test"],
        "services": { "atproto_pds": { "type": "AtprotoPersonalDataServer", "endpoint": "https://new.test" } },
    });
    let operation = old.call_as(&at_old, "identity.signPlcOperation", wanted).ok()["operation"].clone();
    let query = format!("server.getServiceAuth?aud={}&lxm=com.atproto.server.createAccount", audience());
    let (token, code) = (text(&old.call_as(&at_old, &query, Value::Null).ok()["token"]), new.invite());
    let create = |operation: &Value| {
        let input = json!({ "did": at_old.did, "handle": "mover.pds.test", "password": PASSWORD, "inviteCode": code, "plcOp": operation });
        new.call("com.atproto.server.createAccount", &token, Some(input))
    };
    let mut unreserved = operation.clone();
    unreserved["verificationMethods"]["atproto"] = rotation_key(3).public().did_key().into();
    assert_eq!(create(&unreserved).error_code(), error_code(400, "IncompatibleDidDoc"));
    create(&operation).ok();
    let at_new = Person::of(&create(&operation));
    assert_eq!(network.document(&at_new.did), operation);
    new.call_as(&at_new, "server.activateAccount", json!({})).ok_empty();
    assert!(is_signed_by_published_key(&network, &new, &at_new.did));
}

#[test]
fn operator_resumes_an_unfinished_move_without_its_password() {
    let network = Network::start();
    let (old, new) = servers(&network);
    let at_old = old.sign_up("alice");
    let at_new = migrate_in(&old, &new, &at_old);
    let mut wanted = new.call_as(&at_new, "identity.getRecommendedDidCredentials", Value::Null).ok();
    wanted["token"] = old.token(&at_old.did, "plc-operation").into();
    new.call_as(&at_new, "identity.submitPlcOperation", old.call_as(&at_old, "identity.signPlcOperation", wanted).ok())
        .ok_empty();
    let resume =
        |from| new.manage("reclaim", &json!({ "did": at_new.did, "from": from, "password": "another password" }));
    assert_eq!(resume("https://other.test").status, 400);
    let token = text(&resume("https://pds.test").ok()["session"]["accessJwt"]);
    new.call("com.atproto.server.activateAccount", &token, Some(json!({}))).ok_empty();
    new.login(&at_new.did, PASSWORD);
    assert_eq!(resume("https://pds.test").status, 409, "the move is finished");
}

#[test]
fn deactivated_account_can_leave() {
    let network = Network::start();
    let (old, new) = servers(&network);
    let at_old = old.sign_up("alice");
    old.call_as(&at_old, "server.deactivateAccount", json!({})).ok_empty();
    let other = "server.getServiceAuth?aud=did:web:other.test&lxm=com.example.other";
    assert_eq!(old.call_as(&at_old, other, Value::Null).error_code(), error_code(401, "AccountDeactivated"));
    let at_new = migrate_in(&old, &new, &at_old);
    upload(&new, &at_new, "importRepo", &export(&old, &at_old, "")).ok_empty();
    switch((&old, &at_old), (&new, &at_new));
    assert!(is_signed_by_published_key(&network, &new, &at_new.did));
}

#[test]
fn oauth_tool_moves_an_account_out() {
    let network = Network::start();
    let (old, new) = servers(&network);
    let did = old.sign_up("alice").did;
    let query = format!("com.atproto.server.getServiceAuth?aud={}&lxm=com.atproto.server.createAccount", audience());
    for too_little in ["atproto transition:generic", "atproto identity:*"] {
        let client = Client::local(&old, too_little);
        assert_eq!(
            client.call(&client.log_in(), &query, Value::Null).error_code(),
            error_code(403, "ScopeMissingError")
        );
    }
    let tool = Client::local(&old, "atproto identity:* rpc:com.atproto.server.createAccount?aud=*");
    let tokens = tool.log_in();
    let deactivate = || tool.call(&tokens, "com.atproto.server.deactivateAccount", json!({}));
    assert_eq!(deactivate().error_code(), error_code(403, "Forbidden"));
    let token = text(&tool.call(&tokens, &query, Value::Null).ok()["token"]);
    let input = json!({ "did": did, "handle": "mover.pds.test", "password": PASSWORD, "inviteCode": new.invite() });
    let at_new = Person::of(&new.call("com.atproto.server.createAccount", &token, Some(input)));
    let mut wanted = new.call_as(&at_new, "identity.getRecommendedDidCredentials", Value::Null).ok();
    wanted["token"] = old.token(&did, "plc-operation").into();
    let signed = tool.call(&tokens, "com.atproto.identity.signPlcOperation", wanted).ok();
    new.call_as(&at_new, "identity.submitPlcOperation", signed).ok_empty();
    deactivate().ok_empty();

    new.manage("repair", &json!({})).ok();
    assert!(new.warnings().contains("account activate"), "a repair must not activate it without a repository");
    assert_eq!(new.operate(&did, "activate", &json!({})).ok()["state"], "active");
    new.operate(&did, "erase", &json!({})).ok();
    assert_eq!(new.manage("recover", &json!({ "did": did })).status, 400, "the old server may have its records");
    assert_eq!(new.manage("recover", &json!({ "did": did, "empty": true })).ok()["state"], "active");
}

/// Deactivates the account, and replaces its repository with this one.
fn import(home: &AuthServer, person: &Person, (root, blocks): (Cid, Vec<(Cid, Bytes)>)) -> Response {
    home.call_as(person, "server.deactivateAccount", json!({})).ok_empty();
    upload(home, person, "importRepo", &archive(&root, &blocks))
}

#[test]
fn records_outside_the_data_model_are_imported_and_served() {
    let network = Network::start();
    let home = network.server();
    let alice = home.sign_up("alice");
    let link = |prefix: &[u8]| [&[0xd8, 42, 0x58, 35 + prefix.len() as u8, 0], prefix, &[0x12, 32], &[0; 32]].concat();
    for (value, expected) in [
        (link(&[1, 0x70]), json!({ "$link": format!("bafybei{}", "a".repeat(52)) })),
        (link(&[]), json!({ "$link": "QmNLei78zWmzUdbeRB3CiUfAizWUrbeeZh5K1rhAQKCh51" })),
        (b"\xfb\x3f\xf8\0\0\0\0\0\0".to_vec(), json!(1.5)),
        (b"\x1b\x10\0\0\0\0\0\0\0".to_vec(), json!(1_u64 << 60)),
        (b"\xa2\x61b\x01\x61a\xf7".to_vec(), json!({ "a": null, "b": 1 })),
    ] {
        let record = Bytes::from([b"\xa1\x64blob".as_slice(), &value].concat());
        assert_eq!(import(&home, &alice, repository_of(&alice.did, record.slice(..record.len() - 1))).status, 400);
        import(&home, &alice, repository_of(&alice.did, record)).ok_empty();
        home.call_as(&alice, "server.activateAccount", json!({})).ok_empty();
        let listed =
            home.server.query("com.atproto.repo.listRecords", &format!("repo={}&collection={COLLECTION}", alice.did));
        assert_eq!(listed.ok()["records"][0]["value"]["blob"], expected);
        upload(&home, &alice, "uploadBlob", b"makes the next write look for references").ok();
        put(&home, &alice, "old", &json!({}));
    }
}

#[test]
fn imported_blobs_may_be_large_or_empty() {
    let network = Network::start();
    let home = AuthServer::with_options_and_services(
        |options| options.blob_bytes_max = 10,
        |services| *services = network.services(&[1]),
    );
    let alice = home.sign_up("alice");
    let blobs = [&[7; 100][..], &[]]
        .map(|bytes| json!({ "cid": Cid::of(Codec::Raw, bytes).to_string(), "mimeType": "video/mp4" }));
    import(&home, &alice, repository(&alice.did, json!({ "files": blobs }))).ok_empty();
    assert_eq!(upload(&home, &alice, "uploadBlob", &[8; 100]).error_code().1, "BlobTooLarge");
    upload(&home, &alice, "uploadBlob", &[7; 100]).ok();
    assert_eq!(status(&home, &alice)["importedBlobs"], 2);
    for (blob, bytes) in blobs.iter().zip([100, 0]) {
        let got =
            home.call_as(&alice, &format!("sync.getBlob?did={}&cid={}", alice.did, text(&blob["cid"])), Value::Null);
        assert_eq!((got.status, got.body.len()), (200, bytes));
    }
}

#[test]
fn arriving_account_keeps_a_short_password_and_is_reported_as_deactivated() {
    let network = Network::start();
    let (old, new) = servers(&network);
    let alice = old.sign_up("alice");
    let query = format!("server.getServiceAuth?aud={}&lxm=com.atproto.server.createAccount", audience());
    let token = text(&old.call_as(&alice, &query, Value::Null).ok()["token"]);
    let input = json!({ "did": alice.did, "handle": "mover.pds.test", "password": "abc", "inviteCode": new.invite() });
    new.call("com.atproto.server.createAccount", &token, Some(input)).ok();
    new.login(&alice.did, "abc");
    let query = format!("did={}", alice.did);
    assert_eq!(new.server.query("com.atproto.sync.getRepoStatus", &query).ok()["status"], "deactivated");
    assert_eq!(new.server.query("com.atproto.sync.getRepo", &query).error_code().1, "RepoDeactivated");
}
