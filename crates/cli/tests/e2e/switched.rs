//! Tests a database whose URL now leads to a different server, a recreated stream or an older copy of its stream.

use crate::content::{assert_same, stock};
use crate::fixture::{Server, copy_folder, disk_folder, highwater, text, wait_for};
use crate::session::{Session, bound};
use std::path::Path;

/// Waits until the status shows why the database stopped, or a replication condition other than `retrying`, and returns
/// it.
fn wait_for_problem(session: &mut Session, file: &Path) -> String {
    wait_for("the status to say what is wrong", || {
        let page = session.status(file);
        let text = |pointer: &str| page.pointer(pointer).and_then(|value| value.as_str()).map(str::to_owned);
        text("/ownership/reason").or_else(|| text("/replication/condition").filter(|text| text != "retrying"))
    })
}

/// Guards against a failure reported in libsql: a local database that alternated between two servers lost commits.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn replaced_server_is_reported_and_switching_back_loses_nothing() {
    let folder = disk_folder();
    let mut server = Server::start(folder.path());
    let url = &server.url("apps/switched");
    let file = &bound(folder.path(), url);
    let mut session = Session::on(file);
    session.all(&["CREATE TABLE t (n INTEGER)", "INSERT INTO t VALUES (1)"]);
    session.synced(file);

    server.kill();
    let own = std::mem::replace(&mut server.data, folder.path().join("another"));
    server.restart();
    session.all(&["INSERT INTO t VALUES (2)"]);
    assert_eq!(wait_for_problem(&mut session, file), "wrong_cluster");
    session.all(&["INSERT INTO t VALUES (3)"]);
    highwater(["stream", "head", url]).fails(3, &["404"]);
    highwater(["db", "restore", url, text(&folder.path().join("none.db"))]).fails(3, &["not_found"]);

    server.kill();
    server.data = own;
    server.restart();
    // A blocked process retries every 30 seconds, but a new process tries immediately.
    session.finish();
    highwater(["db", "push", text(file)]).ok();
    let copy = folder.path().join("copy.db");
    highwater(["db", "restore", url, text(&copy)]).ok();
    assert_same(file, &copy);
    assert_eq!(stock(&copy, "SELECT group_concat(n) FROM t"), "1,2,3\n");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn recreated_stream_stops_the_database_and_keeps_its_commits() {
    let folder = disk_folder();
    let server = Server::start(folder.path());
    let url = &server.url("apps/recreated");
    let file = &bound(folder.path(), url);
    let mut session = Session::on(file);
    session.all(&["CREATE TABLE t (n INTEGER)", "INSERT INTO t VALUES (1)"]);
    session.synced(file);
    highwater(["stream", "delete", url, "--yes"]).ok();
    highwater(["stream", "create", url, "--content-type", "application/vnd.ursula.sqlite-vfs.v2"]).ok();
    session.all(&["INSERT INTO t VALUES (2)"]);
    assert_eq!(wait_for_problem(&mut session, file), "recreated");
    assert!(session.run("INSERT INTO t VALUES (3)").is_err(), "a stopped database must not be written");
    session.finish();
    assert_eq!(stock(file, "SELECT group_concat(n) FROM t"), "1,2\n", "nothing is deleted");
    let head = highwater(["stream", "head", url, "--json"]).json();
    assert_eq!(head["next_offset"], 0, "nothing was sent to a stream that is not the database's own");
}

/// Restores the server's directory from an older copy, so that it holds less than it acknowledged.
#[test]
#[first_tier(OneWriter)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rolled_back_server_is_rejected_and_local_files_are_kept() {
    let folder = disk_folder();
    let mut server = Server::start(folder.path());
    let url = &server.url("apps/older");
    let file = &bound(folder.path(), url);
    let mut session = Session::on(file);
    session.all(&["CREATE TABLE t (n INTEGER)", "INSERT INTO t VALUES (1)"]);
    session.synced(file);
    server.terminate();
    let backup = folder.path().join("backup");
    copy_folder(&server.data, &backup);
    server.restart();
    session.all(&["INSERT INTO t VALUES (2)"]);
    session.synced(file);
    server.terminate();
    std::fs::remove_dir_all(&server.data).expect("it can be removed");
    copy_folder(&backup, &server.data);
    server.restart();

    session.all(&["INSERT INTO t VALUES (3)"]);
    assert_eq!(wait_for_problem(&mut session, file), "rejected");
    let page = session.status(file);
    let last_error = page["replication"]["last_error"].as_str().unwrap_or_default();
    assert!(last_error.starts_with("server_lost_data") && last_error.contains("the local files are kept"), "{page}");
    let synced = session.run(&format!("SELECT highwater_synced('{}', 300)", file.display()));
    assert!(synced.expect_err("it is not acknowledged").message.contains("synced_timeout"));
    session.finish();
    // The status page keeps the error after the process has exited.
    let status = highwater(["db", "status", text(file)]).ok();
    assert!(status.contains("rejected") && status.contains("server_lost_data"), "{status}");
    let before = highwater(["stream", "head", url, "--json"]).json();
    highwater(["db", "verify", text(file), url]).fails(1, &["server_lost_data", "keep the local files"]);
    assert_eq!(stock(file, "SELECT group_concat(n) FROM t"), "1,2,3\n", "the file holds every commit");
    let copy = folder.path().join("copy.db");
    highwater(["db", "restore", url, text(&copy)]).ok();
    assert_eq!(stock(&copy, "SELECT group_concat(n) FROM t"), "1\n", "the stream was left alone");
    assert_eq!(highwater(["stream", "head", url, "--json"]).json(), before);
}

/// Nothing is pending, but a push must still verify that the stream holds every commit.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn empty_push_detects_a_rolled_back_stream() {
    let folder = disk_folder();
    let mut server = Server::start(folder.path());
    let url = &server.url("apps/nothing");
    let file = &bound(folder.path(), url);
    let mut session = Session::on(file);
    session.all(&["CREATE TABLE t (n INTEGER)"]);
    session.synced(file);
    server.terminate();
    let backup = folder.path().join("backup");
    copy_folder(&server.data, &backup);
    server.restart();
    session.all(&["INSERT INTO t VALUES (1)"]);
    session.synced(file);
    session.finish();
    assert!(highwater(["db", "push", text(file)]).ok().contains("0 commits (0 B) sent; the stream holds"));
    server.terminate();
    let held = ["db", "push", text(file), "--timeout-s", "1"];
    highwater(held).fails(5, &["unreachable"]);
    std::fs::remove_dir_all(&server.data).expect("it can be removed");
    copy_folder(&backup, &server.data);
    server.restart();
    highwater(held).fails(1, &["server_lost_data", "keep"]);
    highwater(["stream", "delete", url, "--yes"]).ok();
    highwater(held).fails(3, &["not_found"]);
    highwater(["stream", "create", url, "--content-type", "application/vnd.ursula.sqlite-vfs.v2"]).ok();
    highwater(held).fails(1, &["recreated"]);
    assert_eq!(stock(file, "SELECT group_concat(n) FROM t"), "1\n", "the file holds every commit");
}
