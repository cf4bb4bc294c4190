//! Tests moving a replicated database between machines, and `highwater db exec`, which restores or updates the file and
//! then runs a command.
//!
//! The owner is the machine that writes to the database's stream. A standby follows the stream, and its first write
//! takes over and fences (locks out) the previous owner.

use crate::content::{SHELL, assert_same, stock};
use crate::fixture::{
    ProcessOutput, Server, copy_folder, disk_folder, extension, highwater, program, signal, text, wait_for,
};
use crate::session::{PYTHON, Session, bound, published, uri};
use rustix::process::Signal;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;

/// A server, and a database with one acknowledged row on the machine `old`.
struct Site {
    folder: tempfile::TempDir,
    server: Server,
    url: String,
    old: PathBuf,
    new: PathBuf,
}

impl Site {
    fn start() -> (Self, Session) {
        let folder = disk_folder();
        let server = Server::start(folder.path());
        let url = server.url("apps/site");
        let old = bound(folder.path(), &url);
        let mut owner = Session::on(&old);
        owner.all(&["CREATE TABLE t (n)", "INSERT INTO t VALUES (1)"]);
        owner.synced(&old);
        let new = folder.path().join("new.db");
        (Self { folder, server, url, old, new }, owner)
    }

    fn exec(&self, file: &Path, options: &[&str], command: &[&str]) -> ProcessOutput {
        highwater([&["db", "exec", &self.url, text(file)], options, &["--"], command].concat())
    }

    /// Starts the application as a container does.
    fn deploy(&self, file: &Path) -> Session {
        self.exec(file, &["--timeout-s", "2"], &["true"]).ok();
        let mut session = Session::on(file);
        session.all(&["PRAGMA busy_timeout = 20000"]);
        session
    }

    fn restored_rows(&self) -> String {
        let (folder, query) = (disk_folder(), "SELECT group_concat(n) FROM t");
        let copy = folder.path().join("copy.db");
        highwater(["db", "restore", "--detached", &self.url, text(&copy)]).ok();
        stock(&copy, query).trim().to_owned()
    }
}

fn insert(session: &mut Session, file: &Path, n: u64) {
    session.all(&[&format!("INSERT INTO t VALUES ({n})")]);
    session.synced(file);
}

fn copy_database(from: &Path, to: &Path) {
    std::fs::copy(from, to).expect("a copy");
    let directory = |file: &Path| PathBuf::from(format!("{}-highwater", file.display()));
    copy_folder(&directory(from), &directory(to));
}

fn synced_error(session: &mut Session, file: &Path) -> String {
    session.run(&format!("SELECT highwater_synced('{}', 30000)", text(file))).expect_err("it has stopped").message
}

/// A Python program with the bound database open as `db`.
pub fn application(file: &Path, body: &str) -> String {
    format!(
        "import os, signal, sqlite3, time\nloader = sqlite3.connect(':memory:')\nloader.enable_load_extension(True)\n\
         loader.load_extension({:?})\ndb = sqlite3.connect({:?}, uri=True, isolation_level=None)\n{body}",
        text(&extension()),
        uri(file)
    )
}

#[test]
#[first_tier(OneWriter)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn standby_follows_without_claiming_and_its_first_write_takes_over() {
    let (site, mut old) = Site::start();
    let mut new = site.deploy(&site.new);
    let mut reader = Session::on(&site.new);
    reader.all(&["BEGIN", "SELECT * FROM t"]);

    // More frames than one region of the wal-index holds, and a new schema.
    old.all(&["CREATE TABLE large AS SELECT zeroblob(18000000) AS b"]);
    insert(&mut old, &site.old, 2);
    wait_for("the standby", || (new.value("SELECT count(*) FROM t") == 2).then_some(()));
    assert_eq!(new.value("SELECT length(b) FROM large"), 18_000_000);
    assert_eq!(reader.value("SELECT count(*) FROM t"), 1, "an open transaction keeps its snapshot");
    reader.finish();

    // What a health check does.
    new.all(&["BEGIN IMMEDIATE", "SELECT * FROM t", "COMMIT"]);
    new.synced(&site.new);
    // A dry run that is too large for SQLite's cache.
    new.all(&["BEGIN IMMEDIATE", "CREATE TABLE dry AS SELECT zeroblob(5000000)", "ROLLBACK"]);
    assert_eq!(new.status(&site.new)["standby"], true);
    old.all(&["DROP TABLE large", "VACUUM"]);
    insert(&mut old, &site.old, 3);

    insert(&mut new, &site.new, 4);
    assert!(synced_error(&mut old, &site.old).starts_with("fenced"));
    assert_eq!(new.value("PRAGMA integrity_check"), "ok");
    assert_eq!(site.restored_rows(), "1,2,3,4");
    new.finish();
    highwater(["db", "verify", text(&site.new), &site.url]).ok();
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn transaction_that_missed_a_commit_is_rolled_back_and_can_be_repeated() {
    let (site, mut old) = Site::start();
    let mut new = site.deploy(&site.new);
    new.all(&["BEGIN IMMEDIATE", "INSERT INTO t VALUES (99)"]);
    insert(&mut old, &site.old, 2);
    assert_eq!(new.run("COMMIT").expect_err("it read an old state").name, "SQLITE_BUSY_SNAPSHOT");
    insert(&mut new, &site.new, 3);
    assert_eq!(site.restored_rows(), "1,2,3");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn killed_standby_continues() {
    let (site, mut old) = Site::start();
    let mut new = site.deploy(&site.new);
    insert(&mut old, &site.old, 2);
    wait_for("the standby", || (new.value("SELECT count(*) FROM t") == 2).then_some(()));
    new.kill();
    insert(&mut old, &site.old, 3);
    insert(&mut site.deploy(&site.new), &site.new, 4);
    assert_eq!(site.restored_rows(), "1,2,3,4");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn standby_commits_locally_during_an_outage() {
    let (mut site, old) = Site::start();
    old.finish();
    let mut new = site.deploy(&site.new);
    site.server.kill();
    wait_for("the status", || new.status(&site.new)["replication"]["last_error"].as_str().map(drop));
    new.all(&["INSERT INTO t VALUES (2)"]);
    site.exec(&site.old, &["--timeout-s", "1"], &["true"]).ok();
    site.exec(&site.old, &["--timeout-s", "1", "--adopt"], &["false"]).fails(5, &["the command was not run"]);
    site.server.restart();
    new.synced(&site.new);
    assert_eq!(site.restored_rows(), "1,2");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn standby_of_an_active_owner_does_not_commit_during_an_outage() {
    let (mut site, mut old) = Site::start();
    let mut new = site.deploy(&site.new);
    insert(&mut old, &site.old, 2);
    wait_for("the standby", || (new.value("SELECT count(*) FROM t") == 2).then_some(()));
    insert(&mut old, &site.old, 3);
    site.server.kill();
    assert_eq!(
        new.run("INSERT INTO t VALUES (99)").expect_err("a possibly stale standby should not commit").name,
        "SQLITE_BUSY_SNAPSHOT"
    );
    site.server.restart();
    wait_for("the takeover", || new.run("INSERT INTO t VALUES (4)").ok());
    new.synced(&site.new);
    assert_eq!(site.restored_rows(), "1,2,3,4");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn old_volume_that_starts_during_an_outage_catches_up_after_it() {
    let (mut site, old) = Site::start();
    old.finish();
    insert(&mut site.deploy(&site.new), &site.new, 2);
    site.server.kill();
    let mut old = site.deploy(&site.old);
    site.server.restart();
    wait_for("the standby", || (old.value("SELECT count(*) FROM t") == 2).then_some(()));
    insert(&mut old, &site.old, 3);
    assert_eq!(site.restored_rows(), "1,2,3");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn old_volume_catches_up_by_replay_and_after_retention_by_restore() {
    let (site, old) = Site::start();
    old.finish();
    let mut expected = "1".to_owned();
    for (n, file) in (2..).zip([&site.new, &site.old, &site.new, &site.old]) {
        let mut session = site.deploy(file);
        assert_eq!(session.value("SELECT group_concat(n) FROM t"), expected);
        insert(&mut session, file, n);
        assert_eq!(session.status(file)["lost"], serde_json::json!([]));
        session.finish();
        expected += &format!(",{n}");
        if n == 4 {
            highwater(["db", "retention", text(file), "0"]).ok();
            highwater(["db", "snapshot", text(file)]).ok();
        }
    }
    assert_eq!(site.restored_rows(), "1,2,3,4,5");
    highwater(["db", "snapshot", text(&site.new)]).fails(1, &["fenced", "another machine"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn fenced_file_keeps_unsent_commits_and_continues() {
    let (site, mut old) = Site::start();
    let mut new = site.deploy(&site.new);
    insert(&mut new, &site.new, 2);
    old.all(&["INSERT INTO t VALUES ('unsent')"]);
    assert!(synced_error(&mut old, &site.old).starts_with("fenced"));
    old.finish();

    let restart = site.exec(&site.old, &[], &["true"]);
    assert!(restart.status == 0 && restart.stderr.contains("1 local commit(s)"), "{}", restart.stderr);
    insert(&mut new, &site.new, 3);
    insert(&mut site.deploy(&site.old), &site.old, 4);
    assert_eq!(site.restored_rows(), "1,2,3,4");
    assert_eq!(published(&site.old).expect("a status")["lost"][0]["commit"], 4);
    let exported = highwater(["db", "export-lost", "--json", text(&site.old)]).json();
    assert_eq!(exported["lost"], 1);
    assert_eq!(
        stock(Path::new(exported["path"].as_str().expect("a path")), "SELECT group_concat(n) FROM t"),
        "1,unsent\n"
    );
}

/// A copy of the project's directory, such as for a test run, has the same lineage (commit log ID) as the owner.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn synced_on_a_copy_of_the_owners_files_fences_nothing() {
    let (site, mut old) = Site::start();
    old.all(&["PRAGMA wal_checkpoint(TRUNCATE)"]);
    copy_database(&site.old, &site.new);
    site.deploy(&site.new).synced(&site.new);
    insert(&mut old, &site.old, 2);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn copy_whose_pending_commit_the_owner_has_sent_fences_nothing() {
    let (site, mut old) = Site::start();
    old.all(&["PRAGMA wal_checkpoint(TRUNCATE)"]);
    site.server.pause();
    old.all(&["INSERT INTO t VALUES (2)"]);
    old.run(&format!("SELECT highwater_synced('{}', 1000)", text(&site.old))).expect_err("the server is paused");
    copy_database(&site.old, &site.new);
    site.server.resume();
    old.synced(&site.old);
    Session::on(&site.new).synced(&site.new);
    insert(&mut old, &site.old, 3);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn machines_that_start_together_on_an_empty_stream_are_all_standbys() {
    let (mut site, _old) = Site::start();
    site.url = site.server.url("apps/empty");
    let files = ["a.db", "b.db", "c.db"].map(|name| site.folder.path().join(name));
    std::thread::scope(|scope| {
        for file in &files {
            scope.spawn(|| site.exec(file, &[], &["true"]).ok());
        }
    });
    let [mut writer, readers @ ..] = files.each_ref().map(|file| Session::on(file));
    writer.all(&["PRAGMA busy_timeout = 20000", "CREATE TABLE t AS SELECT 1 AS n"]);
    writer.synced(&files[0]);
    for mut reader in readers {
        wait_for("the standby", || reader.run("SELECT n FROM t").ok());
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn exec_warns_if_the_stream_is_gone() {
    let (site, old) = Site::start();
    old.finish();
    highwater(["stream", "delete", "--yes", &site.url]).ok();
    site.exec(&site.old, &[], &["false"]).fails(1, &["deleted or recreated"]);
    site.exec(&site.old, &["--adopt"], &["true"]).fails(1, &["deleted or recreated"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn exec_forwards_a_signal_and_sends_what_the_command_left() {
    let (mut site, old) = Site::start();
    old.finish();
    // The default action of SIGTERM skips the extension's exit handler, as uvicorn's graceful stop does.
    let body = "print(flush=True)\ninput()\ndb.execute('INSERT INTO t VALUES (2)')\nprint(flush=True)\ntime.sleep(60)";
    let script = application(&site.old, body);
    let mut command = program(env!("CARGO_BIN_EXE_highwater"));
    command.args(["db", "exec", &site.url, text(&site.old), "--", PYTHON, "-c", &script]).stdout(Stdio::piped());
    let mut exec = command.stdin(Stdio::piped()).spawn().expect("it starts");
    let mut output = BufReader::new(exec.stdout.take().expect("piped"));
    // Without a server, `db exec` would wait ten seconds before it starts the command.
    output.read_line(&mut String::new()).expect("the command starts");
    site.server.kill();
    exec.stdin.take().expect("piped").write_all(b"\n").expect("the command reads");
    output.read_line(&mut String::new()).expect("the command commits");
    signal(&exec, Signal::TERM);
    site.server.restart();
    assert_eq!(exec.wait().expect("it ends").code(), Some(143));
    assert_eq!(site.restored_rows(), "1,2");

    site.exec(&site.old, &[], &["sh", "-c", "exit 7"]).fails(7, &[]);
    site.exec(&site.old, &[], &["no-such-program"]).fails(127, &["cannot run no-such-program"]);
    site.server.kill();
    let script = application(&site.old, "db.execute('INSERT INTO t VALUES (3)')\nos._exit(0)");
    site.exec(&site.old, &["--timeout-s", "1"], &[PYTHON, "-c", &script]).fails(5, &["1 pending", "db push"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn exec_adopts_the_changes_of_stock_sqlite() {
    let (site, mut old) = Site::start();
    site.exec(&site.new, &["--adopt"], &[SHELL, text(&site.new), "SELECT * FROM t"]).ok();
    insert(&mut old, &site.old, 2);

    let leaves_its_wal = format!(
        "import os, sqlite3\ndb = sqlite3.connect({:?})\n\
         db.executescript('ALTER TABLE t ADD y; INSERT INTO t (n) VALUES (3); PRAGMA cache_size = 2; BEGIN;')\n\
         db.execute('INSERT INTO t VALUES (4, zeroblob(500000))')\nos._exit(0)",
        text(&site.new)
    );
    site.exec(&site.new, &["--adopt"], &[PYTHON, "-c", &leaves_its_wal]).ok();
    assert_eq!(site.restored_rows(), "1,2,3");

    let leaves_a_hot_journal = format!(
        "import os, sqlite3\ndb = sqlite3.connect({:?})\n\
         db.executescript('PRAGMA journal_mode = DELETE; UPDATE t SET y = randomblob(90000); PRAGMA cache_size = 2')\n\
         db.execute('UPDATE t SET n = 0, y = zeroblob(200000)')\nos._exit(9)",
        text(&site.new)
    );
    site.exec(&site.new, &["--adopt"], &[PYTHON, "-c", &leaves_a_hot_journal]).fails(9, &["adopted"]);
    assert_eq!(site.restored_rows(), "1,2,3");
    assert_eq!(
        stock(&site.new, "SELECT sum(length(y)), integrity_check FROM t, pragma_integrity_check"),
        "270000|ok\n"
    );
    highwater(["db", "verify", text(&site.new), &site.url]).ok();
    site.exec(&site.new, &[], &[SHELL, text(&site.new), "DELETE FROM t"]).fails(1, &["foreign_write", "db adopt"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn fork_is_a_database_of_its_own() {
    let (site, mut old) = Site::start();
    let fork = site.server.url("apps/fork");
    highwater(["stream", "fork", &site.url, &fork]).ok();
    let files = ["a.db", "b.db", "c.db"].map(|name| site.folder.path().join(name));
    for (n, file) in (10..).zip(&files[..2]) {
        highwater(["db", "restore", &fork, text(file)]).ok();
        insert(&mut Session::on(file), file, n);
    }
    insert(&mut old, &site.old, 2);
    highwater(["db", "restore", &fork, text(&files[2])]).ok();
    assert_eq!(stock(&files[2], "SELECT group_concat(n) FROM t"), "1,10,11\n");
    highwater(["db", "snapshot", text(&files[1])]).ok();
    assert_same(&files[1], &files[2]);
    assert_eq!(site.restored_rows(), "1,2");

    highwater(["db", "retention", text(&site.old), "0"]).ok();
    highwater(["db", "snapshot", text(&site.old)]).ok();
    let trimmed = site.server.url("apps/trimmed");
    highwater(["stream", "fork", &site.url, &trimmed]).ok();
    highwater(["db", "restore", &trimmed, text(&site.new)]).fails(1, &["rejected", "fork"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn failed_bind_leaves_no_stream_and_no_directory() {
    let folder = disk_folder();
    let server = Server::start(folder.path());
    let (url, file) = (server.url("apps/text"), folder.path().join("notes.txt"));
    std::fs::write(&file, "not a database").expect("a file");
    highwater(["db", "bind", text(&file), &url]).fails(1, &["nothing was changed"]);
    highwater(["db", "bind", "--page-size", "1000", text(&folder.path().join("a.db")), &url]).fails(2, &["page_size"]);
    highwater(["stream", "head", &url]).fails(3, &[]);
    let names = std::fs::read_dir(folder.path()).expect("a directory").flatten().map(|entry| entry.file_name());
    assert_eq!(names.filter(|name| name.to_string_lossy().contains("-highwater")).count(), 0);
}
