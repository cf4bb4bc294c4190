//! Tests a server whose data directory was restored from an older copy.
//!
//! `highwater mark-restored` writes a restore marker, which gives streams new incarnation IDs at the next start.
//! Readers and database owners (writers) then learn that the history changed.

use crate::content::stock;
use crate::fixture::{Server, copy_folder, disk_folder, highwater, highwater_with, text, wait_for};
use crate::session::{Session, bound, published};
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};

/// The database's stream.
const DATABASE: &str = "apps/history";

/// Replaces the data directory with an older copy, as an operator would.
fn restore_directory(copy: &Path, data: &Path) {
    fs::remove_dir_all(data).expect("the newer directory is gone");
    copy_folder(copy, data);
}

fn status(server: &Server) -> Value {
    let url = format!("http://127.0.0.1:{}/v1/admin/status", server.port);
    let text = ureq::get(&url).call().expect("it serves").body_mut().read_to_string().expect("it is text");
    let status: Value = serde_json::from_str(&text).expect("the status is JSON");
    status["node"].clone()
}

/// A server with a database that has sent one row, stopped, and a copy of its data directory.
fn server_with_copy(folder: &Path) -> (Server, PathBuf, Session, PathBuf) {
    let mut server = Server::start(folder);
    let file = bound(folder, &server.url(DATABASE));
    let mut owner = Session::on(&file);
    owner.all(&["CREATE TABLE t (n INTEGER)", "INSERT INTO t VALUES (1)"]);
    owner.synced(&file);
    server.terminate();
    let copy = folder.join("backup");
    copy_folder(&server.data, &copy);
    (server, file, owner, copy)
}

/// Inserts `n` until the owner has stopped, and returns its status.
fn insert_until_stopped(owner: &mut Session, file: &Path, n: u32) -> Value {
    wait_for("the owner to stop", || {
        // Waits for a rejection.
        owner.run(&format!("INSERT INTO t VALUES ({n})")).ok();
        published(file).filter(|page| page["ownership"]["state"] == "stopped")
    })
}

/// Without a restore marker, the stream rewound silently, the owner's next write hit a gap, and two owners could both
/// get acknowledgements. With it, the owner stops with `history` before writing to the older stream, and keeps its
/// files.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn owner_stops_after_a_marked_restore() {
    let folder = disk_folder();
    let (mut server, file, mut owner, copy) = server_with_copy(folder.path());
    let url = server.url(DATABASE);
    server.restart();
    owner.all(&["INSERT INTO t VALUES (2)", "INSERT INTO t VALUES (3)"]);
    owner.synced(&file);
    server.kill();
    restore_directory(&copy, &server.data);
    let marked = highwater(["mark-restored", "--data", text(&server.data)]).ok();
    assert!(marked.contains("marked as restored"), "{marked}");
    server.restart();

    assert_eq!(insert_until_stopped(&mut owner, &file, 4)["ownership"]["reason"], "history");
    owner.finish();
    // The stream lacks the owner's later commits, so a restore gives the copy's state.
    let restored = folder.path().join("restored.db");
    highwater(["db", "restore", &url, text(&restored)]).ok();
    assert_eq!(stock(&restored, "SELECT group_concat(n) FROM t"), "1\n");
    // The local file still has every commit, as verifying the stopped database reports.
    let kept: String = stock(&file, "SELECT group_concat(n) FROM t");
    assert!(kept.starts_with("1,2,3,4"), "{kept}");
    let found = highwater(["db", "verify", text(&file), &url, "--json"]);
    found.fails(4, &["differ", "bind a copy", "has every local commit"]);
    let found: Value = serde_json::from_slice(&found.stdout).expect("its findings");
    assert_eq!(found["stopped"], "history", "{found}");
    let kept_file = folder.path().join("kept.db");
    std::fs::copy(&file, &kept_file).expect("it can be copied");
    highwater(["db", "bind", text(&kept_file), &server.url("apps/kept")]).ok();
    highwater(["db", "push", text(&kept_file)]).ok();
    let server_log = server.log();
    assert!(server_log.contains("marked as restored") && server_log.contains("restore complete"), "{server_log}");
    let status = status(&server);
    assert_eq!((&status["history_pending"], &status["looks_restored"]), (&Value::Bool(false), &Value::Bool(false)));
    assert!(!server.data.join("restored").exists(), "the mark is gone once it was acted on");
}

/// An owner cannot know that the restored stream has all its commits. It also stops, and keeps its files.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn owner_stops_after_a_lossless_restore_and_keeps_its_files() {
    let folder = disk_folder();
    let (mut server, file, mut owner, copy) = server_with_copy(folder.path());
    restore_directory(&copy, &server.data);
    highwater(["mark-restored", "--data", text(&server.data)]).ok();
    server.restart();
    assert_eq!(insert_until_stopped(&mut owner, &file, 2)["ownership"]["reason"], "history");
    owner.finish();
    let kept: String = stock(&file, "SELECT group_concat(n) FROM t");
    assert!(kept.starts_with("1,2"), "{kept}");
}

/// A copied directory only causes a warning, because it may be the latest state.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn suspected_restore_warns_until_the_operator_resolves_it() {
    let folder = disk_folder();
    let mut server = Server::start(folder.path());
    let url = server.url("notes");
    highwater(["stream", "create", &url, "--content-type", "text/plain"]).ok();
    let incarnation = |url: &str| highwater(["stream", "head", url, "--json"]).json()["incarnation"].clone();
    let before = incarnation(&url);
    server.terminate();
    assert!(!server.log().contains("looks like a copy"), "{}", server.log());
    let copy = folder.path().join("backup");
    copy_folder(&server.data, &copy);
    restore_directory(&copy, &server.data);
    server.restart();
    assert!(server.log().contains("looks like a copy") && server.log().contains("mark-restored"), "{}", server.log());
    assert_eq!(status(&server)["looks_restored"], true);
    assert_eq!(incarnation(&url), before, "a suspected restore should keep the incarnation ID");
    highwater(["mark-restored", "--data", text(&server.data)]).fails(5, &["in use", "stop it first"]);
    server.terminate();
    highwater(["mark-restored", "--data", text(&server.data), "--moved"]).ok();
    server.restart();
    assert_eq!(status(&server)["looks_restored"], false);
    assert_eq!(incarnation(&url), before, "it was moved, not restored");
    server.terminate();
    highwater(["mark-restored", "--data", text(&server.data)]).ok();
    let again = highwater(["mark-restored", "--data", text(&server.data), "--json"]).json();
    assert_eq!(again["replaced"], true);
    server.restart();
    assert_ne!(incarnation(&url), before);
    let elsewhere = folder.path().join("elsewhere");
    highwater(["mark-restored", "--data", text(&elsewhere)]).fails(3, &["not a data directory"]);
}

/// A plain writer is notified too. Its bytes after the copy's end are lost, and its next append fails if it sends the
/// incarnation ID that it knows.
#[test]
#[first_tier(AppendsAreStoredOnce)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn reader_at_a_lost_offset_is_notified_of_the_new_history() {
    let folder = disk_folder();
    let mut server = Server::start(folder.path());
    let url = server.url("events");
    highwater(["stream", "create", &url, "--content-type", "text/plain"]).ok();
    highwater_with(["stream", "append", &url], b"kept").ok();
    server.terminate();
    let copy = folder.path().join("backup");
    copy_folder(&server.data, &copy);
    server.restart();
    highwater_with(["stream", "append", &url], b" and lost").ok();
    let incarnation = highwater(["stream", "head", &url, "--json"]).json()["incarnation"].clone();
    server.kill();
    restore_directory(&copy, &server.data);
    highwater(["mark-restored", "--data", text(&server.data)]).ok();
    server.restart();
    let long_poll = ureq::get(format!("{url}?offset=4&live=long-poll"))
        .header("stream-incarnation", incarnation.as_str().expect("an incarnation ID"))
        .call();
    assert!(matches!(long_poll, Err(ureq::Error::StatusCode(412))), "{long_poll:?}");
    assert_eq!(highwater(["stream", "read", &url]).ok(), "kept");
}
