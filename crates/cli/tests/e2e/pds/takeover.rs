//! `pds takeover` on a small imitation of the reference's files. `cargo xtask pds-takeover` uses the real ones.

use super::{get, newest};
use crate::fixture::{Server, folder, highwater, text};
use highwater_repo::key::{Curve, SigningKey};
use highwater_repo::{Commit, Tid, Tree};
use rusqlite::Connection;
use rusqlite::config::DbConfig;
use sha2::{Digest as _, Sha256};
use std::fs;
use std::path::{Path, PathBuf};

const DID: &str = "did:web:alice.test";
const ACCOUNTS: &str = "
    INSERT INTO kysely_migration VALUES ('002'), ('003'), ('004'), ('005'), ('006'), ('007');
    CREATE TABLE actor (did, handle, createdAt, takedownRef, deactivatedAt);
    CREATE TABLE account (did, email, emailConfirmedAt, invitesDisabled, passwordScrypt);
    CREATE TABLE app_password (did, name, passwordScrypt, privileged, createdAt);
    CREATE TABLE refresh_token (did, id, expiresAt, appPasswordName);
    CREATE TABLE token (did, clientId, clientAuth, parameters, scope, currentRefreshToken, createdAt, updatedAt);
    CREATE TABLE invite_code (code, availableUses, disabled, forAccount, createdBy, createdAt);
    CREATE TABLE invite_code_use (code, usedBy, usedAt);
    INSERT INTO actor VALUES ('did:web:alice.test', 'alice.test', '2024-01-01T00:00:00.000Z', NULL, NULL);";
const SEQUENCER: &str = "
    CREATE TABLE repo_seq (seq INTEGER PRIMARY KEY AUTOINCREMENT, did, eventType, event, invalidated, sequencedAt);
    INSERT INTO repo_seq VALUES (41, 'did:web:alice.test', 'identity', x'a0', 0, '2024-01-01T00:00:00.000Z');";
const STORE: &str = "
    CREATE TABLE repo_root (cid);
    CREATE TABLE repo_block (cid, content);
    CREATE TABLE record (collection, rkey, takedownRef);
    CREATE TABLE blob (cid, mimeType, size, tempKey, createdAt, takedownRef);
    CREATE TABLE account_pref (id, valueJson);";

/// Runs SQL, and leaves the changes in the WAL.
fn execute(path: &Path, sql: &str) -> Connection {
    let connection = Connection::open(path).expect("a database");
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true).expect("an option");
    let start = "PRAGMA journal_mode = WAL; CREATE TABLE IF NOT EXISTS kysely_migration AS SELECT '001' AS name";
    connection.execute_batch(&format!("{start}; {sql}")).expect("valid SQL");
    connection
}

/// Creates one account with the key `[1; 32]`, whose commit is signed by `[signer; 32]`. Returns its store and commit.
fn install(reference: &Path, signer: u8) -> (PathBuf, String) {
    let actor = reference.join(format!("actors/{:02x}/{DID}", Sha256::digest(DID)[0]));
    fs::create_dir_all(&actor).expect("a folder");
    fs::write(actor.join("key"), [1; 32]).expect("a key");
    let env = "# A comment\r\nPDS_HOSTNAME='pds.test'\r\nexport PDS_JWT_SECRET=x\nPDS_BLOBSTORE_DISK_LOCATION=blocks\n\
               PDS_BLOB_UPLOAD_LIMIT=5 # too small\n";
    fs::write(reference.join("pds.env"), env).expect("settings");
    execute(&reference.join("account.sqlite"), ACCOUNTS);
    execute(&reference.join("sequencer.sqlite"), SEQUENCER);
    let (root, nodes) = Tree::new().seal();
    let key = SigningKey::from_secret(Curve::K256, &[signer; 32]).expect("a key");
    let commit = Commit::sign(DID.parse().expect("a DID"), Tid::new(1 << 50, 0), root, &key).block();
    let store = execute(&actor.join("store.sqlite"), &format!("{STORE} INSERT INTO repo_root VALUES ('{}')", commit.0));
    for (cid, block) in nodes.iter().chain([&commit]) {
        store.execute("INSERT INTO repo_block VALUES (?, ?)", (cid.to_string(), &block[..])).expect("a block");
    }
    (actor.join("store.sqlite"), commit.0.to_string())
}

#[test]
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
        server.restart();
        assert_eq!(newest(&server), seq);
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
    execute(&store, "UPDATE repo_block SET content = x'a0' WHERE rowid = 2");
    take_over(&[]).fails(4, &[DID, "--skip-account"]);
    assert!(!data.join("pds").exists());
    take_over(&["--skip-account", DID]).fails(6, &["starting again", "1 accounts"]);
}
