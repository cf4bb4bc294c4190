//! Tests one database on several machines: replicas, position tokens, and failover without a restart.

use crate::content::stock;
use crate::fixture::{Server, extension, folder, highwater, text, wait_for};
use crate::session::{Failed, PYTHON, Session, published, uri};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::path::PathBuf;

struct Site {
    folder: tempfile::TempDir,
    server: Server,
    url: String,
}

impl Site {
    /// With a writer whose table holds the number 1.
    fn start() -> (Self, Machine) {
        let folder = folder();
        let server = Server::start(folder.path());
        let site = Self { url: server.url("apps/shop"), folder, server };
        let mut writer = site.open("writer.db", "failover");
        writer.session.all(&["CREATE TABLE t AS SELECT 0 AS n"]);
        writer.set(1);
        (site, writer)
    }

    fn open(&self, name: &str, role: &str) -> Machine {
        let file = self.folder.path().join(name);
        let mut session = Session::python();
        session.open("main", ":memory:").expect("it opens");
        session.value(&format!(r#"SELECT highwater_bind('{}', '{}', '{{"role": "{role}"}}')"#, text(&file), self.url));
        session.open("main", &uri(&file)).expect("it opens");
        session.all(&["PRAGMA busy_timeout = 20000"]);
        Machine { file, session }
    }
}

struct Machine {
    file: PathBuf,
    session: Session,
}

impl Machine {
    /// Returns the commit's token.
    fn set(&mut self, n: u64) -> String {
        self.session.all(&[&format!("UPDATE t SET n = {n}")]);
        self.session.synced(&self.file);
        self.position()
    }

    fn position(&mut self) -> String {
        let token = self.session.value(&format!("SELECT highwater_position('{}')", text(&self.file)));
        token.as_str().expect("a token").to_owned()
    }

    fn read_after(&mut self, token: &str, timeout_ms: u64) -> Result<Value, Failed> {
        self.session.run(&format!("SELECT highwater_wait('{}', '{token}', {timeout_ms})", text(&self.file)))?;
        Ok(self.session.value("SELECT n FROM t"))
    }

    fn follows_to(&mut self, n: u64) {
        wait_for("the commit", || (self.session.value("SELECT n FROM t") == n).then_some(()));
    }

    fn status(&mut self) -> Value {
        self.session.status(&self.file)
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_raw(self.session.pid() as i32).expect("a process ID"), signal).expect("it runs");
    }
}

#[test]
#[first_tier(OneWriter)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn no_process_can_write_a_replica() {
    let (site, mut writer) = Site::start();
    let mut replica = site.open("replica.db", "replica");
    let file = replica.file.clone();
    let mut shell = Session::on(&file);
    for sql in ["UPDATE t SET n = 9", "BEGIN IMMEDIATE", "VACUUM", "PRAGMA user_version = 1"] {
        assert_eq!(shell.run(sql).expect_err(sql).name, "SQLITE_READONLY", "{sql}");
    }
    shell.all(&["CREATE TEMP TABLE scratch AS SELECT n FROM t"]);
    writer.set(2);
    replica.follows_to(2);
    let status = replica.status();
    assert!(status["role"] == "replica" && status["contact_age_ms"].is_u64(), "{status}");
    let promote = || highwater(["db", "exec", "--role", "failover", &site.url, text(&file), "--", "true"]);
    promote().fails(2, &["another role"]);
    shell.finish();
    replica.session.finish();
    highwater(["db", "exec", "--adopt", &site.url, text(&file), "--", "true"]).fails(2, &["is a replica"]);
    highwater(["db", "adopt", text(&file)]).fails(1, &["replica"]);
    assert_eq!(writer.status()["epoch"], 1);
    promote().ok();
    site.open("replica.db", "failover").set(3);
    writer.follows_to(3);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn another_process_follows_when_the_first_is_suspended_or_killed() {
    let (site, mut writer) = Site::start();
    let first = site.open("replica.db", "replica");
    let mut second = site.open("replica.db", "replica");
    first.signal(Signal::STOP);
    writer.set(2);
    second.follows_to(2);
    first.session.kill();
    // It spans several batches and downloads.
    writer.session.all(&["CREATE TABLE large AS SELECT randomblob(9000000)"]);
    writer.set(3);
    second.follows_to(3);
    assert_eq!(second.session.value("PRAGMA integrity_check"), "ok");
    let wal = site.folder.path().join("replica.db-highwater/wal");
    wait_for("a checkpoint", || (wal.metadata().expect("it exists").len() < 1 << 20).then_some(()));
}

#[test]
#[first_tier(OneWriter)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn every_token_gives_a_current_read_or_an_error() {
    let (mut site, mut writer) = Site::start();
    // It polls only twice a second, so the waits do the work.
    let mut reader = site.open("reader.db", "single");
    let beyond = writer.position() + "ffff";
    for (n, token) in (2..).zip(["", "1-1", "-", "é", &beyond, &"9".repeat(100_000)]) {
        writer.set(n);
        assert_eq!(reader.read_after(token, 30_000).expect("a read"), n);
        assert_eq!(writer.read_after(token, 30_000).expect("a read"), n);
    }
    let token = writer.set(10);
    assert_eq!(reader.read_after(&token, 30_000).expect("a read"), 10);

    site.server.kill();
    assert_eq!(reader.read_after(&token, 0).expect("it needs no request"), 10);
    assert!(reader.read_after("", 100).expect_err("no server").message.starts_with("wait_timeout"));
    writer.session.all(&["UPDATE t SET n = 11"]);
    assert_eq!(writer.position(), token, "an unsent commit has no token");
    site.server.restart();
    writer.session.synced(&writer.file);
    assert_eq!(reader.read_after("", 30_000).expect("a read"), 11);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn replica_says_why_it_cannot_continue() {
    let (site, mut writer) = Site::start();
    let mut behind = site.open("behind.db", "replica");
    behind.signal(Signal::STOP);
    // The response to its long poll may carry the first of these.
    writer.set(2);
    writer.set(3);
    highwater(["db", "retention", text(&writer.file), "0"]).ok();
    writer.set(4);
    highwater(["db", "snapshot", text(&writer.file)]).ok();
    behind.signal(Signal::CONT);
    let error = behind.read_after("", 30_000).expect_err("it cannot catch up");
    assert!(error.message.contains("retention has removed"), "{error:?}");
    behind.session.finish();

    let mut replica = site.open("behind.db", "replica");
    replica.follows_to(4);
    highwater(["stream", "delete", &site.url, "--yes"]).ok();
    wait_for("the status", || published(&replica.file).filter(|page| page["replication"]["condition"] == "stale"));
    assert!(replica.read_after("", 30_000).expect_err("it is stale").message.starts_with("not_found"));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn replica_names_another_cluster_at_its_address() {
    let (mut site, _writer) = Site::start();
    let mut replica = site.open("replica.db", "replica");
    site.server.kill();
    site.server.data = site.folder.path().join("another");
    site.server.restart();
    let is_named = |page: &Value| page["replication"]["condition"] == "wrong_cluster";
    wait_for("the status", || published(&replica.file).filter(is_named));
    assert!(replica.read_after("", 30_000).expect_err("it is stale").message.starts_with("not_found"));
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn copies_follow_a_restored_stream_once_it_has_a_writer() {
    let (mut site, mut writer) = Site::start();
    let backup = site.folder.path().join("backup");
    highwater(["backup", &crate::pds::base(&site.server), text(&backup)]).ok();
    let token = writer.set(2);
    writer.session.finish();
    site.open("standby.db", "failover").session.finish();
    site.open("replica.db", "replica").session.finish();
    site.server.kill();
    std::fs::remove_dir_all(&site.server.data).expect("removed");
    highwater(["restore", text(&backup), "--data", text(&site.server.data)]).ok();
    site.server.restart();

    // It may be the only copy of the last commit.
    let mut replica = site.open("replica.db", "replica");
    assert!(replica.read_after("", 30_000).expect_err("it is stale").message.starts_with("history"));
    assert_eq!(replica.session.value("SELECT n FROM t"), 2);
    highwater(["db", "rejoin", text(&replica.file)]).fails(1, &["--role failover"]);
    highwater(["db", "rejoin", text(&writer.file)]).ok();
    wait_for("the stop", || (replica.status()["ownership"]["reason"] == "fenced").then_some(()));
    replica.session.finish();

    let mut replica = site.open("replica.db", "replica");
    site.open("standby.db", "failover").set(3);
    assert_eq!(replica.read_after(&token, 30_000).expect("a read"), 3);
    let lost = replica.status()["lost"][0].take();
    assert_eq!(lost["reason"], "history");
    assert_eq!(stock(&PathBuf::from(lost["path"].as_str().expect("a file in lost/")), "SELECT n FROM t"), "2\n");
    let role = std::fs::read_to_string(site.folder.path().join("replica.db-highwater/role.json"));
    assert_eq!(role.expect("a role").trim(), r#""replica""#);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn machines_that_take_turns_need_no_restart_and_are_reported() {
    let (mut site, mut first) = Site::start();
    let mut second = site.open("second.db", "failover");
    let mut other_process = site.open("writer.db", "failover");
    for n in [10, 20, 30] {
        second.set(n);
        // It stepped down on request, so its reads were current.
        other_process.session.synced(&first.file);
        first.follows_to(n);
        other_process.set(n + 1);
        first.set(n + 2);
        second.follows_to(n + 2);
    }
    assert_eq!([&first.status()["takeovers"], &second.status()["takeovers"]], [3, 3]);
    let server = site.url.split("/v1/").next().expect("a URL");
    let output = highwater(["status", "--json", "--url", server]).stdout;
    let status = String::from_utf8_lossy(&output);
    assert!(status.contains("keep taking the database"), "{status}");

    let mut idle = site.open("idle.db", "failover");
    site.server.kill();
    assert_eq!(idle.session.run("UPDATE t SET n = 0").expect_err("no server").name, "SQLITE_BUSY_SNAPSHOT");
    assert_eq!(idle.status()["commits"]["pending"], 0);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn transaction_that_is_open_during_a_takeover_is_rolled_back() {
    let (site, mut first) = Site::start();
    first.session.all(&["BEGIN IMMEDIATE", "UPDATE t SET n = n + 100"]);
    site.open("second.db", "failover").set(2);
    wait_for("the step down", || (first.status()["standby"] == true).then_some(()));
    assert_eq!(first.session.run("COMMIT").expect_err("it read old data").name, "SQLITE_BUSY_SNAPSHOT");
    first.follows_to(2);
}

/// At its first start it is replaced, commits all the same, and waits to be ended.
const REPLACED_APPLICATION: &str = r#"
import sqlite3, subprocess, sys, time
library, uri, highwater, url = sys.argv[1:]
loader = sqlite3.connect(":memory:")
loader.enable_load_extension(True)
loader.load_extension(library)
db = sqlite3.connect(uri, uri=True, isolation_level=None)
(n,) = db.execute("SELECT n FROM t").fetchone()
print(n, flush=True)
if n == 2:
    subprocess.run([highwater, "db", "rollback", url, "--commit", "3", "--yes"], check=True, capture_output=True)
    db.execute("UPDATE t SET n = 99")
    time.sleep(60)
    print("it was not stopped")
"#;

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn exec_restarts_a_replaced_writer_and_keeps_its_unsent_commit() {
    let (site, mut writer) = Site::start();
    writer.set(2);
    writer.session.finish();
    let library = extension();
    let file_uri = uri(&writer.file);
    let exec = ["db", "exec", "--role", "single", "--restart", &site.url, text(&writer.file), "--"];
    // A shell forwards no signal, so the restart has to stop its child.
    let shell = ["sh", "-c", "\"$@\"; exit", "sh"];
    let application =
        [PYTHON, "-c", REPLACED_APPLICATION, text(&library), &file_uri, env!("CARGO_BIN_EXE_highwater"), &site.url];
    assert_eq!(highwater(exec.iter().chain(&shell).chain(&application)).ok(), "2\n1\n");
    let status = published(&writer.file).expect("a status");
    let lost = PathBuf::from(status["lost"][0]["path"].as_str().expect("a file in lost/"));
    assert_eq!(stock(&lost, "SELECT n FROM t"), "99\n");
}

/// A cluster counted claims on the node that received them, and took each skipped epoch for another machine.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn any_node_lists_the_writer_and_none_calls_it_contested() {
    let folder = folder();
    let lab = crate::lab::Lab::start(folder.path());
    lab.healthy();
    let url = |node: u64| format!("{}/v1/stream/apps/shop", lab.url(node));
    let file = crate::session::bound(folder.path(), &url(1));
    for turn in 0..14 {
        highwater(["db", "set-url", text(&file), &url(1 + turn % 2)]).ok();
        let mut session = Session::on(&file);
        session.all(&[&format!("CREATE TABLE t{turn} (n)")]);
        session.synced(&file);
        session.finish();
    }
    highwater(["db", "exec", "--role", "failover", &url(2), text(&file), "--", "true"]).ok();
    let _writer = Session::on(&file);
    for node in 1..=3 {
        let writes =
            || highwater(["db", "list", "--json", &url(node)]).json()["databases"][0]["copies"][0]["writer"] == true;
        wait_for("the writer", || writes().then_some(()));
        let status = highwater(["status", "--json", "--url", lab.url(node)]).stdout;
        assert!(!String::from_utf8_lossy(&status).contains("database_contested"));
        highwater(["db", "branch", &url(node), &format!("apps/branch{node}"), "--commit", "3"]).ok();
    }
}
