//! Tests PDS administration: backup and restore, encryption key files, and a PDS that fails to open.

use super::{base, create, get, operate};
use crate::fixture::{Server, folder, highwater, text};
use serde_json::json;
use std::fs;

#[test]
#[first_tier(PdsWritesSurvive)]
fn online_backup_verifies_and_restores_with_a_marker() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    let account = create(&server, &[]);
    account.write(&server, "kept", "kept");
    let backup = folder.path().join("backup");
    operate(&server, &["backup", text(&backup)]);
    let found = highwater(["pds", "verify", text(&backup), "--json"]).json();
    assert_eq!((&found["accounts"], &found["records"]), (&1.into(), &1.into()), "{found}");
    account.write(&server, "lost", "lost");
    highwater(["pds", "backup", text(&backup), "--url", &base(&server)]).fails(1, &["not empty"]);
    server.terminate();
    highwater(["pds", "restore", text(&backup), "--data", text(&server.data)]).fails(1, &["not empty", "move it away"]);
    fs::rename(server.data.join("pds"), folder.path().join("old")).expect("it is moved away");
    highwater(["pds", "restore", text(&backup), "--data", text(&server.data)]).ok();
    server.restart();
    assert_eq!(account.note(&server, "kept").as_deref(), Some("kept"));
    assert_eq!(account.note(&server, "lost"), None);
    let status = operate(&server, &["status"]);
    assert_eq!(status["restore"]["done"], true, "a restore is marked: {status}");
    account.write(&server, "after", "after");
}

#[test]
fn streams_are_served_when_the_pds_fails_to_open() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    let account = create(&server, &[]);
    server.terminate();
    let layout = server.data.join("pds/pds.layout");
    let intact = fs::read(&layout).expect("exists");
    fs::write(&layout, b"something else").expect("the file is overwritten");
    server.restart();
    let (status, reply) = get(&server, "com.atproto.server.describeServer");
    assert_eq!((status, reply["error"].as_str()), (503, Some("PdsUnavailable")), "{reply}");
    assert!(reply["message"].as_str().is_some_and(|why| !why.contains("pds.layout")), "{reply}");
    highwater(["pds", "account", "list", "--url", &base(&server)]).fails(5, &["PDS_UNAVAILABLE", "pds.layout"]);
    highwater(["stream", "create", &server.url("goes/on")]).ok();
    let ready = ureq::get(format!("{}/readyz", base(&server))).call().expect("ready").body_mut().read_to_string();
    assert!(ready.expect("text").contains("PDS is unavailable"), "/readyz should report the unavailable PDS");
    assert!(server.log().contains("pds_not_opened"), "{}", server.log());
    server.terminate();
    fs::write(&layout, intact).expect("the file is restored");
    server.restart();
    account.write(&server, "again", "nothing was changed");
}

#[test]
fn encrypted_directory_needs_its_key_file() {
    let folder = folder();
    let (key, other) = (folder.path().join("pds.key"), folder.path().join("other.key"));
    highwater(["pds", "new-key", text(&key)]).ok();
    highwater(["pds", "new-key", text(&other)]).ok();
    highwater(["pds", "new-key", text(&key)]).fails(2, &["already exists"]);
    let mut server = Server::new(folder.path());
    let with = |key: &std::path::Path| vec!["--pds-encryption-file".to_owned(), text(key).to_owned()];
    server.options = with(&key);
    server.restart();
    let account = create(&server, &[]);
    server.terminate();
    for wrong in [Vec::new(), with(&other)] {
        server.options = wrong;
        server.restart();
        let (status, reply) = get(&server, "com.atproto.server.describeServer");
        assert_eq!(status, 503, "{reply}");
        highwater(["pds", "status", "--url", &base(&server)]).fails(5, &["key"]);
        server.terminate();
    }
    let data = text(&server.data).to_owned();
    let verify = |more: &[&str]| highwater(["pds", "verify", &data].into_iter().chain(more.iter().copied()));
    let unchecked = verify(&["--json"]).json();
    assert_eq!((&unchecked["secrets_checked"], &unchecked["faults"]), (&false.into(), &json!([])), "{unchecked}");
    assert!(verify(&[]).ok().contains("NOT CHECKED"));
    verify(&["--encryption-file", text(&other)]).fails(2, &["encrypted with key"]);
    let checked = verify(&["--encryption-file", text(&key), "--json"]).json();
    assert_eq!((&checked["secrets_checked"], &checked["secrets"]), (&true.into(), &2.into()), "{checked}");
    server.options = with(&key);
    server.restart();
    account.write(&server, "again", "the key is back");
}

/// Regression: a corrupt backup was reported as restored, and the server then could not open it.
#[test]
fn corrupt_backup_is_not_restored() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    let account = create(&server, &[]);
    account.write(&server, "kept", "kept");
    let backup = folder.path().join("backup");
    operate(&server, &["backup", text(&backup)]);
    server.terminate();
    fs::rename(server.data.join("pds"), folder.path().join("old")).expect("it is moved away");
    let before = names(&server.data);
    let files = || fs::read_dir(backup.join("store")).expect("listed").map(|entry| entry.expect("an entry").path());
    let largest = files().max_by_key(|path| path.metadata().expect("a file").len()).expect("a file");
    let intact = fs::read(&largest).expect("read");
    let mut corrupt = intact.clone();
    for byte in corrupt.iter_mut().skip(4096).step_by(64) {
        *byte ^= 1;
    }
    fs::write(&largest, corrupt).expect("corrupt");
    let restore = || highwater(["pds", "restore", text(&backup), "--data", text(&server.data)]);
    restore().fails(4, &["nothing was restored", "corrupt"]);
    assert_eq!(names(&server.data), before);
    fs::write(&largest, intact).expect("intact");
    let restored = restore().ok();
    assert!(restored.contains("all valid"), "{restored}");
    server.restart();
    assert_eq!(account.note(&server, "kept").as_deref(), Some("kept"));
}

fn names(directory: &std::path::Path) -> Vec<std::ffi::OsString> {
    let mut names: Vec<_> =
        fs::read_dir(directory).expect("listed").map(|entry| entry.expect("an entry").file_name()).collect();
    names.sort();
    names
}

/// Regression: with `pds` removed or unmounted, the server silently created an empty PDS.
#[test]
fn lost_accounts_block_startup_until_forgotten() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    create(&server, &[]);
    server.kill();
    let (pds, away) = (server.data.join("pds"), folder.path().join("away"));
    fs::rename(&pds, &away).expect("it is moved away");
    server.restart();
    let (status, reply) = get(&server, "com.atproto.server.describeServer");
    assert_eq!(status, 503, "{reply}");
    highwater(["pds", "status", "--url", &base(&server)]).fails(5, &["records 1 accounts", "pds forget"]);
    highwater(["pds", "forget", "--data", text(&server.data), "--yes"]).fails(5, &["in use"]);
    server.terminate();
    assert!(!pds.exists(), "nothing was created");
    let given_up = highwater(["pds", "forget", "--data", text(&server.data), "--yes"]).ok();
    assert!(given_up.contains("empty PDS"), "{given_up}");
    server.restart();
    let account = create(&server, &[]);
    account.write(&server, "a", "b");
    let status = operate(&server, &["status"]);
    assert!(status["stream"]["newest"].as_u64().is_some_and(|newest| newest > 1_000_000_000_000), "{status}");
    server.terminate();
    highwater(["pds", "forget", "--data", text(&server.data), "--yes"]).fails(1, &["move the directory away"]);
    let marked = ["pds", "mark-restored", "--data", text(&server.data), "--json", "--min-seq"];
    let marked = |seq| highwater(marked.into_iter().chain([seq]));
    assert_eq!(marked("5000000000000").json()["min_seq"], 5_000_000_000_000_u64);
    marked("9007199254740991").fails(2, &["--min-seq", "too large"]);
    highwater(["pds", "mark-restored", "--data", text(&server.data), "--min-rev", "bzzzzzzzzzzzz"])
        .fails(2, &["--min-rev", "ahead of this machine's clock"]);
    server.restart();
    let status = operate(&server, &["status"]);
    assert!(status["stream"]["ceiling"].as_u64().is_some_and(|seq| seq > 6_000_000_000_000), "{status}");
}
