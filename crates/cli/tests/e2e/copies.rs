//! Tests copies of a database that do not own its stream: they cannot change it, and they follow it or say why not.

use crate::fixture::{ProcessOutput, Server, copy_folder, folder, highwater, highwater_with, program, text, wait_for};
use crate::readers::clock_shim;
use crate::session::{Session, bound, published, uri};
use serde_json::Value;
use std::path::{Path, PathBuf};

/// A server, a database that has made a few commits and stays open, and a restored copy of it.
struct Site {
    folder: tempfile::TempDir,
    server: Server,
    url: String,
    live: PathBuf,
    owner: Session,
    copy: PathBuf,
}

impl Site {
    fn start() -> Self {
        let folder = folder();
        let server = Server::start(folder.path());
        let url = server.url("apps/shop");
        let live = bound(folder.path(), &url);
        let mut owner = Session::on(&live);
        owner.all(&["CREATE TABLE t AS SELECT 0 AS n", "UPDATE t SET n = 1"]);
        owner.synced(&live);
        let copy = folder.path().join("copy.db");
        highwater(["db", "restore", &url, text(&copy)]).ok();
        Self { folder, server, url, live, owner, copy }
    }

    fn set(&mut self, n: u64) {
        self.owner.all(&[&format!("UPDATE t SET n = {n}")]);
        self.owner.synced(&self.live);
    }

    fn oldest_commit(&self) -> Value {
        highwater(["db", "history", "--json", &self.url]).json()["oldest"]["commit"].clone()
    }

    /// The status and error code of a request below the stream's URL.
    fn request(&self, method: &str, suffix: &str, options: &[&str]) -> String {
        let mut curl = program("curl");
        curl.args(["-s", "-w", "%{http_code}", "-X", method]).args(options).arg(format!("{}{suffix}", self.url));
        let output = String::from_utf8(curl.output().expect("curl runs").stdout).expect("text");
        let (body, status) = output.split_at(output.len() - 3);
        let code = serde_json::from_str::<Value>(body).unwrap_or_default()["error"]["code"].clone();
        format!("{status} {}", code.as_str().unwrap_or_default())
    }
}

fn read_only(file: &Path) -> Session {
    let mut session = Session::python();
    session.open("main", &format!("{}&mode=ro", uri(file))).expect("it opens");
    session.all(&["PRAGMA busy_timeout = 20000"]);
    session
}

/// Waits until the status says that the file is stale, and checks that `synced()` fails with the same code.
#[track_caller]
fn assert_stale(session: &mut Session, file: &Path, code: &str) {
    let status = wait_for("the status", || published(file).filter(|page| page["replication"]["condition"] == "stale"));
    assert!(status["replication"]["last_error"].as_str().is_some_and(|error| error.starts_with(code)), "{status}");
    let synced = session.run(&format!("SELECT highwater_synced('{}', 30000)", text(file)));
    assert!(synced.expect_err("it is stale").message.starts_with(code));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn only_the_owner_changes_the_stream() {
    let mut site = Site::start();
    let oldest = site.oldest_commit();
    highwater(["db", "retention", text(&site.copy), "0"]).ok();
    highwater(["db", "snapshot", text(&site.copy)]).fails(1, &["standby"]);
    let mut reader = Session::on(&site.copy);
    assert_eq!(reader.value("SELECT n FROM t"), 1);
    reader.finish();

    highwater(["db", "snapshot", text(&site.live)]).ok();
    let end = highwater(["stream", "head", &site.url, "--json"]).json()["next_offset"].clone();
    let content_type = "Content-Type: application/vnd.ursula.sqlite-vfs.v2";
    let rejected = [
        site.request("PUT", &format!("/retention/{end}"), &[]),
        site.request("PUT", &format!("/retention/{end}"), &["-H", "Highwater-Owner-Epoch: 0"]),
        site.request("PUT", &format!("/snapshot/{end}"), &["-H", "Highwater-Owner-Epoch: 9", "-d", "x"]),
        site.request("DELETE", "/snapshot/parts", &[]),
        site.request("POST", "", &["-H", content_type, "-d", "hello"]),
        site.request("POST", "", &["-H", "Stream-Closed: true"]),
    ];
    assert_eq!(rejected, ["409 NOT_DATABASE_OWNER"; 6]);
    highwater_with(["stream", "append", &site.url], b"hello").fails(2, &["holds a database"]);
    highwater(["stream", "close", &site.url]).fails(1, &["holds a database"]);
    site.set(2);
    assert_eq!(site.oldest_commit(), oldest);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn read_only_copy_follows_until_its_stream_is_deleted_or_recreated() {
    let mut site = Site::start();
    let mut reader = read_only(&site.copy);
    site.set(2);
    wait_for("the copy", || (reader.value("SELECT n FROM t") == 2).then_some(()));

    highwater(["stream", "delete", &site.url, "--yes"]).ok();
    assert_stale(&mut reader, &site.copy, "not_found");
    let listed = highwater(["db", "status", text(site.folder.path())]).ok();
    assert!(
        listed.lines().any(|line| line.contains("copy.db") && line.contains("stale: the file no longer")),
        "{listed}"
    );
    highwater(["db", "bind", text(&site.folder.path().join("other.db")), &site.url]).ok();
    let error = || published(&site.copy)?["replication"]["last_error"].as_str().map(str::to_owned);
    wait_for("the new cause", || error().filter(|error| error.starts_with("recreated")));
    assert_eq!(reader.value("SELECT n FROM t"), 2);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn idle_owner_finds_out_that_another_machine_took_over() {
    let mut site = Site::start();
    let mut successor = Session::on(&site.copy);
    successor.all(&["PRAGMA busy_timeout = 20000", "UPDATE t SET n = 2"]);
    successor.synced(&site.copy);
    assert_stale(&mut site.owner, &site.live, "fenced");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn copy_says_when_the_server_lost_its_commits_and_when_it_was_restored() {
    let mut site = Site::start();
    let backup = site.folder.path().join("backup");
    site.server.terminate();
    copy_folder(&site.server.data, &backup);
    site.server.restart();
    site.set(2);
    let mut reader = Session::on(&site.copy);
    wait_for("the copy", || (reader.value("SELECT n FROM t") == 2).then_some(()));

    site.server.terminate();
    std::fs::remove_dir_all(&site.server.data).expect("it can be removed");
    copy_folder(&backup, &site.server.data);
    site.server.restart();
    assert_stale(&mut reader, &site.copy, "server_lost_data");

    site.server.terminate();
    highwater(["mark-restored", "--data", text(&site.server.data)]).ok();
    site.server.restart();
    let error = || published(&site.copy)?["replication"]["last_error"].as_str().map(str::to_owned);
    wait_for("the new cause", || error().filter(|error| error.starts_with("history")));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn history_outlasts_an_outage_that_is_longer_than_its_window() {
    const TWO_DAYS: &str = "172800";
    let mut site = Site::start();
    let oldest = site.oldest_commit();
    site.server.terminate();
    let shim = clock_shim(site.folder.path());
    site.server.preload = Some(shim.clone());
    site.server.environment = vec![("SHIFT_SECONDS", TWO_DAYS)];
    site.server.restart();
    let mut snapshot = program(env!("CARGO_BIN_EXE_highwater"));
    snapshot.args(["db", "snapshot", text(&site.live)]).env("LD_PRELOAD", &shim).env("SHIFT_SECONDS", TWO_DAYS);
    ProcessOutput::of(&mut snapshot, b"").ok();
    assert_eq!(site.oldest_commit(), oldest);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn adopting_into_a_deleted_database_is_not_retryable() {
    let site = Site::start();
    // The server keeps the path of a deleted database that has a branch, and responds with 410 instead of 404.
    let branch = site.server.url("apps/preview");
    highwater(["db", "branch", &site.url, &branch]).ok();
    for deleted in [&site.url, &branch] {
        highwater(["stream", "delete", deleted, "--yes"]).ok();
        highwater(["db", "exec", "--adopt", &site.url, text(&site.copy), "--", "true"]).fails(1, &["was deleted"]);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn impossible_times_are_usage_errors() {
    let site = Site::start();
    for lifetime in ["0s", "3651d", "soon"] {
        highwater(["db", "branch", &site.url, "apps/preview", "--expires", lifetime]).fails(2, &["--expires"]);
    }
    highwater(["db", "branch", &site.url, "apps/preview", "--expires", "3650d"]).ok();
    highwater(["db", "rollback", &site.url, "--at", "2999-01-01", "--yes"]).fails(2, &["in the future"]);
}
