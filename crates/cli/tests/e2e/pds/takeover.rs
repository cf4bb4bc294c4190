//! `pds takeover` on a small imitation of the reference's files. `cargo xtask pds-takeover` uses the real ones.

use super::{Account, NOTES, base, get, newest};
use crate::fixture::{Server, folder, highwater, text};
use highwater_repo::key::{Curve, SigningKey};
use highwater_repo::{Cid, Codec, Commit, Tid, Tree, Value, data};
use rusqlite::Connection;
use rusqlite::config::DbConfig;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

const DID: &str = "did:web:alice.test";
const BLOB: &[u8] = b"not a picture";
/// A type that this server would not give that content.
const BLOB_TYPE: &str = "image/png; note=a+b";
const ACCOUNTS: &str = "
    CREATE TABLE repo_root (did, rev);
    INSERT INTO kysely_migration VALUES ('002'), ('003'), ('004'), ('005'), ('006'), ('007');
    CREATE TABLE actor (did, handle, createdAt, takedownRef, deactivatedAt);
    CREATE TABLE account (did, email, emailConfirmedAt, invitesDisabled, passwordScrypt);
    CREATE TABLE app_password (did, name, passwordScrypt, privileged, createdAt);
    CREATE TABLE refresh_token (did, id, expiresAt, appPasswordName);
    CREATE TABLE token (did, clientId, clientAuth, parameters, scope, currentRefreshToken, createdAt, updatedAt);
    CREATE TABLE invite_code (code, availableUses, disabled, forAccount, createdBy, createdAt);
    CREATE TABLE invite_code_use (code, usedBy, usedAt);
    INSERT INTO account VALUES ('did:web:alice.test', 'alice@mail.test', NULL, 0,
        '00000000000000000000000000000000:9a02b1ab0630bee82badfbef4b8c8cd7658de521886b048d7377946d877f9b54');
    INSERT INTO actor VALUES ('did:web:alice.test', 'alice.test', '2024-01-01T00:00:00.000Z', NULL, NULL);";
const SEQUENCER: &str = "
    CREATE TABLE repo_seq (seq INTEGER PRIMARY KEY AUTOINCREMENT, did, eventType, event, invalidated, sequencedAt);
    INSERT INTO repo_seq VALUES (41, 'did:web:alice.test', 'identity', x'a0', 0, '2024-01-01T00:00:00.000Z');";
const STORE: &str = "
    CREATE TABLE repo_root (did, cid, rev);
    CREATE TABLE repo_block (cid, content);
    CREATE TABLE record (uri, cid, collection, rkey, repoRev, takedownRef);
    CREATE TABLE record_blob (blobCid, recordUri);
    CREATE TABLE blob (cid, mimeType, size, tempKey, createdAt, takedownRef);
    CREATE TABLE account_pref (id, name, valueJson);";

/// Runs SQL, and leaves the changes in the WAL.
fn execute(path: &Path, sql: &str) -> Connection {
    let connection = Connection::open(path).expect("a database");
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true).expect("an option");
    let start = "PRAGMA journal_mode = WAL; CREATE TABLE IF NOT EXISTS kysely_migration AS SELECT '001' AS name";
    connection.execute_batch(&format!("{start}; {sql}")).expect("valid SQL");
    connection
}

fn rev(seconds: u64) -> Tid {
    Tid::new((1 << 50) + seconds * 1_000_000, 0)
}

/// Creates one account with the notes `a` and `b`, of which `a` has a blob, and the key `[1; 32]`, whose commit is signed by `[signer; 32]`. Returns its store and commit.
fn install(reference: &Path, signer: u8) -> (PathBuf, String) {
    let actor = reference.join(format!("actors/{:02x}/{DID}", Sha256::digest(DID)[0]));
    fs::create_dir_all(&actor).expect("a folder");
    fs::write(actor.join("key"), [1; 32]).expect("a key");
    let env = "# A comment\r\nPDS_HOSTNAME='pds.test'\r\nexport PDS_JWT_SECRET=x\nPDS_BLOBSTORE_DISK_LOCATION=blocks\n\
               PDS_BLOB_UPLOAD_LIMIT=5 # too small\n";
    fs::write(reference.join("pds.env"), env).expect("settings");
    execute(&reference.join("account.sqlite"), ACCOUNTS);
    execute(&reference.join("sequencer.sqlite"), SEQUENCER);
    let (store, blob) = (execute(&actor.join("store.sqlite"), STORE), Cid::of(Codec::Raw, BLOB));
    fs::create_dir_all(reference.join("blocks").join(DID)).expect("a folder");
    fs::write(reference.join(format!("blocks/{DID}/{blob}")), BLOB).expect("a blob");
    let file =
        json!({ "$type": "blob", "ref": { "$link": blob.to_string() }, "mimeType": BLOB_TYPE, "size": BLOB.len() });
    let (mut tree, mut records) = (Tree::new(), Vec::new());
    for (rkey, record) in [("a", json!({ "text": "a", "file": file })), ("b", json!({ "text": "b" }))] {
        let block = data::encode(&serde_json::from_value::<Value>(record).expect("a record"));
        let cid = Cid::of(Codec::DagCbor, &block);
        tree.put(&format!("{NOTES}/{rkey}"), cid, &BTreeMap::new()).expect("a tree");
        let row = (rkey, cid.to_string(), NOTES, rev(0).to_string());
        store.execute("INSERT INTO record VALUES (?1, ?2, ?3, ?1, ?4, NULL)", row).expect("a record");
        records.push((cid, block.into()));
    }
    let (root, nodes) = tree.seal();
    let key = SigningKey::from_secret(Curve::K256, &[signer; 32]).expect("a key");
    let commit = Commit::sign(DID.parse().expect("a DID"), rev(10), root, &key).block();
    let rows = format!(
        "INSERT INTO repo_root VALUES ('{DID}', '{}', '{}'); INSERT INTO record_blob VALUES ('{blob}', 'a');
         INSERT INTO blob VALUES ('{blob}', '{BLOB_TYPE}', {}, NULL, '2024-01-01T00:00:00.000Z', NULL)",
        commit.0,
        rev(10),
        BLOB.len()
    );
    store.execute_batch(&rows).expect("valid SQL");
    for (cid, block) in nodes.iter().chain(&records).chain([&commit]) {
        store.execute("INSERT INTO repo_block VALUES (?, ?)", (cid.to_string(), &block[..])).expect("a block");
    }
    (actor.join("store.sqlite"), commit.0.to_string())
}

#[test]
#[first_tier(RelaysAreNotified)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn takeover_announces_only_a_commit_that_it_signs_again() {
    for (signer, seq) in [(1, 41), (2, 42)] {
        let (reference, home) = (folder(), folder());
        let (store, commit) = install(reference.path(), signer);
        let files =
            || ["sqlite", "sqlite-wal", "sqlite-shm"].map(|extension| fs::read(store.with_extension(extension)).ok());
        let before = files();
        let mut server = Server::new(home.path());
        let take_over =
            || highwater(["pds", "takeover", text(reference.path()), "--data", text(&server.data), "--json"]);
        let report = take_over().json();
        take_over().fails(2, &["needs a new data directory"]);
        assert!(files() == before);
        assert!(
            report["dropped_settings"]["PDS_BLOB_UPLOAD_LIMIT"].as_str().is_some_and(|why| why.contains("= 5 is not"))
        );
        server.options = ["--pds-relays", "http://127.0.0.1:9"].map(str::to_owned).to_vec();
        server.restart();
        assert_eq!(newest(&server), seq);
        if signer == 1 {
            assert!(highwater(["status", "--url", &super::base(&server)]).ok().contains("pds_relay_unconfirmed"));
        }
        let (status, head) = get(&server, &format!("com.atproto.sync.getLatestCommit?did={DID}"));
        assert_eq!((status, head["cid"] == commit), (200, signer == 1));
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn takeover_names_what_it_cannot_copy() {
    let (reference, home) = (folder(), folder());
    let (store, _) = install(reference.path(), 1);
    let data = home.path().join("data");
    let take_over =
        |more: &[&str]| highwater([&["pds", "takeover", text(reference.path()), "--data", text(&data)], more].concat());
    take_over(&["--config-dir", text(&reference.path().join("new"))]).fails(2, &["inside the reference"]);
    let accounts = reference.path().join("account.sqlite");
    let running = execute(&accounts, "INSERT INTO kysely_migration VALUES ('008-future')");
    take_over(&[]).fails(5, &["stop the reference"]);
    drop(running);
    take_over(&[]).fails(2, &["account.sqlite", "008-future"]);
    execute(&accounts, "DELETE FROM kysely_migration WHERE name = '008-future'");
    fs::remove_file(store.with_file_name("key")).expect("a key");
    take_over(&[]).fails(4, &[DID, "--skip-account"]);
    assert!(!data.join("pds").exists());
    take_over(&["--skip-account", DID]).fails(6, &["starting again", "1 accounts"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn blob_that_an_unfinished_takeover_left_out_is_copied_once_it_is_back() {
    let (reference, home) = (folder(), folder());
    install(reference.path(), 1);
    let blob = reference.path().join(format!("blocks/{DID}/{}", Cid::of(Codec::Raw, BLOB)));
    fs::remove_file(&blob).expect("a blob");
    // The first attempt fails at its last step, when it writes the settings.
    let dangling = home.path().join("dangling");
    std::os::unix::fs::symlink(home.path().join("missing/settings"), &dangling).expect("a link");
    let mut server = Server::new(home.path());
    let words = ["pds", "takeover", text(reference.path()), "--data", text(&server.data)];
    highwater([&words[..], &["--skip-missing-blobs", "--config-dir", text(&dangling)]].concat())
        .fails(1, &["cannot write the settings"]);
    fs::write(&blob, BLOB).expect("a blob");
    highwater(words).ok();
    server.restart();
    assert_served(&server, true);
}

/// Checks the account's notes, blob and password, and that it can write.
#[track_caller]
fn assert_served(server: &Server, has_second_note: bool) {
    let mut alice = Account::of(&json!({ "did": DID }));
    assert_eq!([alice.note(server, "a").is_some(), alice.note(server, "b").is_some()], [true, has_second_note]);
    let url = format!("{}/xrpc/com.atproto.sync.getBlob?did={DID}&cid={}", base(server), Cid::of(Codec::Raw, BLOB));
    let mut blob = ureq::get(&url).call().expect("the blob");
    assert_eq!(blob.headers()["content-type"], BLOB_TYPE);
    assert_eq!(blob.body_mut().read_to_vec().expect("its bytes"), BLOB);
    let login = json!({ "identifier": "alice@mail.test", "password": "abc" });
    alice = Account::of(&alice.call(server, "com.atproto.server.createSession", &login).1);
    alice.write(server, "c", "c");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn defect_costs_at_most_its_record_and_no_revision() {
    let lose_record = "DELETE FROM repo_block WHERE cid = (SELECT cid FROM record WHERE rkey = 'b')";
    let lose_tree = "DELETE FROM repo_block WHERE cid NOT IN (SELECT cid FROM record UNION SELECT cid FROM repo_root)";
    let imported = format!("UPDATE repo_root SET rev = '{}'", rev(20));
    let listed = format!("INSERT INTO repo_root VALUES ('{DID}', '{}')", rev(20));
    for (file, sql, defect, floor) in [
        ("store", lose_record, Some("com.example.note/b"), 10),
        ("store", lose_tree, None, 10),
        ("store", "DELETE FROM repo_block WHERE cid IN (SELECT cid FROM repo_root)", Some("the 2 records"), 10),
        ("store", "INSERT INTO account_pref VALUES (1, 'feeds', '{')", Some("feeds"), 10),
        ("store", &imported, None, 20),
        ("account", &listed, Some("lacks its latest commits"), 20),
        ("sequencer", "UPDATE repo_seq SET event = x'ff'", Some("event 41"), 10),
    ] {
        let (reference, home) = (folder(), folder());
        let (store, _) = install(reference.path(), 1);
        execute(&if file == "store" { store } else { reference.path().join(format!("{file}.sqlite")) }, sql);
        let mut server = Server::new(home.path());
        let words = ["pds", "takeover", text(reference.path()), "--data", text(&server.data)];
        if let Some(defect) = defect {
            highwater(words).fails(4, &[defect, "--skip-bad-records"]);
            highwater([&words[..], &["--skip-bad-records"]].concat()).fails(6, &["0 accounts, 1 records"]);
        } else {
            highwater(words).ok();
        }
        server.restart();
        let head = get(&server, &format!("com.atproto.sync.getLatestCommit?did={DID}")).1;
        assert!(head["rev"].as_str() >= Some(rev(floor).to_string().as_str()), "{sql}: {head}");
        let newer = get(&server, &format!("com.atproto.sync.listBlobs?did={DID}&since={}", rev(5))).1;
        assert_eq!(newer["cids"], json!([]), "{sql}");
        assert_served(&server, sql != lose_record);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn skipped_account_is_added_to_the_running_server() {
    let (reference, home) = (folder(), folder());
    install(reference.path(), 1);
    let (mut server, directory) = (Server::new(home.path()), text(reference.path()));
    highwater(["pds", "takeover", directory, "--data", text(&server.data), "--skip-account", DID]).fails(6, &[]);
    server.restart();
    super::create(&server, &[]);
    let (before, url) = (newest(&server), base(&server));
    let add = || highwater(["pds", "account", "takeover", directory, DID, "--url", &url, "--json"]);
    assert_eq!(add().json()["records"], 2);
    assert!(newest(&server) > before);
    server.kill();
    server.restart();
    assert_served(&server, true);
    add().fails(1, &["already has an account"]);
    assert!(Account::of(&json!({ "did": DID })).note(&server, "c").is_some());
}
