//! Tests several processes that share one replicated database, and `highwater db adopt`, which replicates changes that
//! were made without the SQLite extension.

use crate::content::{assert_same, stock, stock_write};
use crate::fixture::{
    ProcessOutput, Server, disk_folder, extension, free_port, highwater, program, script, text, wait_for,
};
use crate::session::{PYTHON, Session, bound, published, uri};
use std::path::Path;

fn scenario(name: &str, file: &Path) -> String {
    ProcessOutput::of(program(PYTHON).arg(script("processes.py")).arg(name).arg(extension()).arg(file), b"").ok()
}

fn assert_replicated(file: &Path, url: &str) {
    let folder = disk_folder();
    let copy = folder.path().join("copy.db");
    highwater(["db", "restore", "--detached", url, text(&copy)]).ok();
    assert!(std::fs::read(file).expect("the file") == std::fs::read(copy).expect("the copy"), "the restore differs");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn workers_killed_at_random_lose_no_synced_row_and_the_restore_equals_the_file() {
    let folder = disk_folder();
    let server = Server::start(folder.path());
    let url = &server.url("apps/app");
    let file = &bound(folder.path(), url);

    highwater(["db", "retention", text(file), "0"]).ok();
    let (synced, rows) = (scenario("kills", file), stock(file, "SELECT key FROM t"));
    assert_replicated(file, url);
    let rows = std::collections::BTreeSet::from_iter(rows.lines());
    assert!(!synced.is_empty() && synced.lines().all(|key| rows.contains(key)));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_connection_per_request_keeps_one_epoch_and_its_commits_survive_exit_outage_and_crash() {
    let folder = disk_folder();
    let mut server = Server::start(folder.path());
    let url = &server.url("apps/app");
    let file = &bound(folder.path(), url);

    let pending = || published(file).expect("a status")["commits"]["pending"].clone();
    scenario("requests", file);
    assert_eq!(pending(), 0);
    assert_replicated(file, url);
    server.kill();
    assert_eq!(scenario("outage", file), "SQLITE_INTERRUPT\n");
    assert_eq!(pending(), 51);
    server.restart();
    scenario("read", file);
    assert_eq!(pending(), 0);
    assert_replicated(file, url);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn processes_share_locks_status_the_backlog_limit_and_a_new_address() {
    let folder = disk_folder();
    let mut server = Server::start(folder.path());
    let url = &server.url("apps/app");
    let file = &bound(folder.path(), url);

    let (mut first, mut second) = (Session::on(file), Session::on(file));
    first.all(&["CREATE TABLE t (n)", "BEGIN IMMEDIATE", "INSERT INTO t VALUES (1)"]);
    assert_eq!(second.run("INSERT INTO t VALUES (2)").expect_err("locked").name, "SQLITE_BUSY");
    first.all(&["COMMIT"]);
    second.synced(file);
    assert_eq!((&first.status(file)["processes"], &first.status(file)["role"]), (&2.into(), &"owner".into()));

    first.all(&["PRAGMA wal_checkpoint"]);
    highwater(["db", "verify", text(file), url]).ok();
    for command in ["push", "snapshot"] {
        highwater(["db", command, text(file)]).ok();
    }

    server.kill();
    first.all(&["PRAGMA highwater_max_pending_bytes = 10", "VACUUM"]);
    assert_eq!(second.run("INSERT INTO t VALUES (2)").expect_err("the backlog is full").name, "SQLITE_FULL");
    first.all(&["PRAGMA highwater_max_pending_bytes = 0"]);
    second.all(&["INSERT INTO t VALUES (2)"]);

    server.port = free_port();
    server.restart();
    let (moved, other) = (&server.url("apps/app"), &server.url("apps/other"));
    highwater(["stream", "create", other]).ok();
    highwater(["db", "set-url", text(file), other]).fails(1, &["other_stream"]);
    highwater(["db", "set-url", text(file), moved]).ok();
    second.synced(file);
    first.finish();
    second.finish();
    assert_replicated(file, moved);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_stock_write_is_reported_and_adopted_on_the_same_stream() {
    let folder = disk_folder();
    let server = Server::start(folder.path());
    let url = &server.url("apps/app");
    let file = &bound(folder.path(), url);

    let mut session = Session::on(file);
    session.all(&["CREATE TABLE t (n)"]);
    session.finish();
    stock_write(file, "PRAGMA journal_mode = PERSIST; INSERT INTO t VALUES (zeroblob(9000))");
    assert_eq!(published(file).expect("a status")["ownership"]["reason"], "foreign_write");
    assert!(Session::python().open("main", &uri(file)).expect_err("changed").message.contains("db adopt"));
    assert_eq!(highwater(["db", "adopt", "--json", text(file)]).json()["commit"], 3);
    assert_replicated(file, url);

    let mut session = Session::on(file);
    session.all(&["CREATE TABLE only_in_the_log (n)"]);
    session.kill();
    stock_write(file, "UPDATE t SET n = randomblob(9000)");
    highwater(["db", "adopt", text(file)]).fails(1, &["commits_missing", "--commit 4"]);
    assert_eq!(highwater(["db", "adopt", "--force", "--json", text(file)]).json()["commit"], 5);
    assert_replicated(file, url);

    // These two changes touch only a page that the log would overwrite.
    for rolled_back in [false, true] {
        let mut session = Session::on(file);
        session.all(&["INSERT INTO t VALUES ('unwanted')"]);
        session.kill();
        if rolled_back {
            std::fs::write(file, std::fs::read(file).expect("the state before")).expect("copied back");
        } else {
            stock_write(file, "INSERT INTO t VALUES ('stock')");
            assert!(Session::python().open("main", &uri(file)).expect_err("changed").message.contains("foreign_write"));
        }
        highwater(["db", "adopt", "--force", text(file)]).ok();
        assert_eq!(stock(file, "SELECT n FROM t WHERE typeof(n) = 'text'"), "stock\n");
        assert_replicated(file, url);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn a_reset_stops_every_process_and_the_discarded_commits_can_be_exported() {
    let folder = disk_folder();
    let server = Server::start(folder.path());
    let url = &server.url("apps/app");
    let file = &bound(folder.path(), url);

    let (mut first, mut second) = (Session::on(file), Session::on(file));
    first.all(&["CREATE TABLE t (n)"]);
    first.synced(file);
    highwater(["db", "export-lost", text(file)]).fails(3, &["no reset"]);
    let rival = &folder.path().join("rival.db");
    highwater(["db", "restore", url, text(rival)]).ok();
    let mut successor = Session::on(rival);
    successor.all(&["CREATE TABLE other (n)"]);
    successor.synced(rival);
    first.all(&["INSERT INTO t VALUES ('lost')"]);
    wait_for("the reset", || second.run("SELECT * FROM t").err());
    first.finish();
    second.kill();
    let lost = highwater(["db", "export-lost", "--json", text(file)]).json();
    assert_eq!((&lost["reason"], &lost["lost"]), (&"fenced".into(), &1.into()));
    assert_eq!(stock(&folder.path().join("app.lost.db"), "SELECT n FROM t"), "lost\n");
    assert_same(file, &folder.path().join("app.lost.db"));
    highwater(["db", "export-lost", text(file)]).fails(1, &["exists"]);
}
