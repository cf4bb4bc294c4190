//! Tests a replicated database when its server or its owning process is killed or frozen.

use crate::content::{assert_same, stock, stock_write};
use crate::fixture::{Server, folder, highwater, text, wait_for};
use crate::session::{Session, bound, published, uri};
use serde_json::Value;
use std::path::Path;

fn restored(folder: &Path, url: &str) -> std::path::PathBuf {
    let copy = folder.join("restored.db");
    highwater(["db", "restore", url, text(&copy)]).ok();
    copy
}

#[test]
#[first_tier(CommitsAreLocal)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn commits_during_an_outage_are_sent_once_afterwards() {
    let folder = folder();
    let mut server = Server::start(folder.path());
    let url = &server.url("apps/outage");
    let file = &bound(folder.path(), url);
    let mut session = Session::on(file);
    session.all(&["CREATE TABLE t (n INTEGER PRIMARY KEY, text TEXT)", "INSERT INTO t VALUES (0, 'before')"]);
    session.synced(file);
    for outage in 1..=3 {
        // Killed while commits are in flight, so that some response is lost.
        for n in 0..40 {
            session.all(&[&format!("INSERT INTO t VALUES ({}, hex(randomblob(200)))", outage * 100 + n)]);
            if n == 20 {
                server.kill();
            }
        }
        let seen = wait_for("the outage to show", || {
            let outage =
                |page: &Value| page["replication"]["condition"] == "retrying" && page["commits"]["pending"] != 0;
            published(file).filter(outage)
        });
        assert_eq!(seen["owner_lives"], true);
        assert_eq!(seen["pid"], session.pid());
        assert!(seen["replication"]["last_error"].as_str().is_some_and(|text| !text.is_empty()), "{seen}");
        server.restart();
        wait_for("the backlog to drain", || {
            let drained = |page: &Value| page["replication"]["condition"].is_null() && page["commits"]["pending"] == 0;
            published(file).filter(drained)
        });
    }
    session.synced(file);
    session.finish();
    let copy = restored(folder.path(), url);
    assert_same(file, &copy);
    assert_eq!(stock(&copy, "SELECT count(*) FROM t"), "121\n");
    highwater(["db", "verify", text(file), url]).ok();
}

/// A frozen server keeps its connections, and responds to the request in flight when it resumes.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn frozen_server_does_not_block_commits() {
    let folder = folder();
    let server = Server::start(folder.path());
    let url = &server.url("apps/paused");
    let file = &bound(folder.path(), url);
    let mut session = Session::on(file);
    session.all(&["CREATE TABLE t (n INTEGER)"]);
    session.synced(file);
    server.pause();
    for n in 0..50 {
        let (_, took) = session.timed(&format!("INSERT INTO t VALUES ({n})")).expect("commits go on");
        assert!(took.as_secs() < 5, "a commit took {took:?}");
    }
    let late = session.run(&format!("SELECT highwater_synced('{}', 300)", file.display())).expect_err("it cannot be");
    assert!(late.message.contains("synced_timeout: ") && late.message.contains("replication continues"), "{late:?}");
    assert_eq!(session.value("SELECT count(*) FROM t"), 50);
    server.resume();
    session.synced(file);
    session.finish();
    assert_same(file, &restored(folder.path(), url));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn next_process_takes_over_from_a_killed_owner() {
    let folder = folder();
    let server = Server::start(folder.path());
    let file = &bound(folder.path(), &server.url("apps/orphan"));
    let mut owner = Session::on(file);
    owner.all(&["CREATE TABLE t (n INTEGER)", "INSERT INTO t VALUES (1)"]);
    wait_for("the owner's status", || published(file).filter(|page| page["owner_lives"] == true));
    owner.kill();
    assert_eq!(published(file).expect("a status")["owner_lives"], false);
    let mut next = Session::on(file);
    assert_eq!(next.value("SELECT count(*) FROM t"), 1);
    next.all(&["INSERT INTO t VALUES (2)"]);
    next.synced(file);
    assert_eq!(next.status(file)["commits"]["pending"], 0);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn stock_write_to_a_closed_file_is_reported_and_kept() {
    let folder = folder();
    let server = Server::start(folder.path());
    let url = &server.url("apps/foreign");
    let file = &bound(folder.path(), url);
    let mut session = Session::on(file);
    session.all(&["CREATE TABLE t (n INTEGER)", "INSERT INTO t VALUES (1)"]);
    session.synced(file);
    session.finish();
    stock_write(file, "INSERT INTO t VALUES (666)");
    let bytes = std::fs::read(file).expect("the file is there");

    let mut session = Session::python();
    let refused = session.open("main", &uri(file)).expect_err("another program wrote");
    for words in ["foreign_write", "was changed by another program while it was closed", "highwater db restore"] {
        assert!(refused.message.contains(words), "{refused:?}");
    }
    let output_text = highwater(["db", "push", text(file)]);
    output_text.fails(1, &["foreign_write", "highwater db restore", "rename this file and bind it"]);
    assert!(std::fs::read(file).expect("the file is there") == bytes, "the file was touched");

    // Both remedies work.
    let copy = restored(folder.path(), url);
    assert_eq!(stock(&copy, "SELECT group_concat(n) FROM t"), "1\n");
    let kept = folder.path().join("kept.db");
    std::fs::rename(file, &kept).expect("it can be moved");
    let other = &server.url("apps/kept");
    highwater(["db", "bind", text(&kept), other]).ok();
    highwater(["db", "push", text(&kept)]).ok();
    assert_eq!(stock(&kept, "SELECT group_concat(n) FROM t"), "1,666\n");
    highwater(["db", "verify", text(&kept), other]).ok();
}
