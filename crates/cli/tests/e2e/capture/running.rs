//! Trouble while a database is being captured.

use super::directories::confirm;
use super::gate::Gated;
use super::site::{CREATE, ROWS, Running, Site, insert, write_unclosed};
use crate::content::{SHELL, assert_integrity, stock, stock_write};
use crate::fixture::{highwater, program, signal, text, wait_for};
use rusqlite::Connection;
use rustix::process::Signal;
use std::fs;

fn truncate_wal(connection: &Connection) {
    wait_for("a complete checkpoint", || {
        let is_busy: bool =
            connection.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| row.get(0)).expect("a row");
        (!is_busy).then_some(())
    });
}

#[test]
#[first_tier(ConfirmedWritesSurvive)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn sidecar_joins_a_running_application_and_can_be_killed() {
    let site = Site::empty();
    let application = site.connect();
    application.execute_batch(CREATE).unwrap();
    let capture = site.capture(&[]);
    application.execute_batch(&insert(2)).unwrap();
    drop(capture);
    application.execute_batch(&insert(3)).unwrap();
    truncate_wal(&application);
    let capture = site.capture(&[]);
    application.execute_batch(&insert(4)).unwrap();
    capture.stop();
    assert_eq!(site.restored(ROWS), "1,2,3,4");

    site.sql(&site.path("other.db"), &[], &insert(5)).ok();
    site.sql(&site.file, &[], ROWS).fails(5, &["in_use"]);
    drop(application);
    // A connection that has not read yet holds no lock.
    let _unused = site.connect();
    site.sql(&site.file, &[], ROWS).fails(5, &["in_use"]);
}

#[test]
#[first_tier(ProgramIsUnharmed)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn paused_capture_blocks_no_transaction() {
    let site = Site::start();
    let capture = site.capture(&[]);
    let application = site.connect();
    application.execute_batch("PRAGMA busy_timeout = 0; PRAGMA wal_autocheckpoint = 1").unwrap();
    for n in 0..20 {
        signal(&capture.process, if n % 4 == 0 { Signal::CONT } else { Signal::STOP });
        application.execute_batch(&insert(n)).unwrap();
    }
    signal(&capture.process, Signal::CONT);
    capture.stop();
    assert_eq!(site.restored("SELECT count(*) FROM t"), "21");
}

/// Regression: after a burst, a checkpoint reported busy, and a copy of the file then lacked a commit.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn checkpoints_finish_beside_a_quick_writer_that_capture_keeps_up_with() {
    let site = Site::start();
    let capture = site.capture(&[]);
    let application = site.connect();
    application.execute_batch("PRAGMA busy_timeout = 0; PRAGMA synchronous = OFF").unwrap();
    // Too few frames in all for capture to fall behind, however little CPU it gets.
    for n in 0..400 {
        application.execute_batch(&format!("UPDATE t SET n = {n}")).unwrap();
        std::thread::sleep(std::time::Duration::from_micros(500));
    }
    let is_busy: bool = application.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| row.get(0)).unwrap();
    assert!(!is_busy);
    capture.stop();
    assert_eq!(site.restored(ROWS), "399");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn overlapping_deploy_stops_the_old_command_and_keeps_its_commit() {
    let site = Site::start();
    let old = site.capture(&["--", "sh", "-c", "sleep 600; true"]);
    let new = Running::ready(&mut site.command(&site.path("new.db"), &[]));
    stock_write(&site.file, &insert(2));
    old.ends(1, "fenced");
    stock_write(&site.path("new.db"), &insert(3));
    new.stop();
    assert_eq!(site.sql(&site.file, &[], ROWS).ok(), "1,3\n");
    assert_eq!(site.lost_rows(), ["1,2"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn replaced_file_stops_the_command_and_is_not_damaged() {
    let site = Site::start();
    let other = site.path("other.db");
    for (n, how) in (10..).zip(["rename", "overwrite", "app.db-wal", "app.db-shm"]) {
        let capture = site.capture(&["--", "sleep", "600"]);
        let application = site.connect();
        application.execute_batch(&format!("UPDATE t SET n = {n}")).unwrap();
        let application = how.starts_with("app").then_some(application);
        site.wait_for_rows(&n.to_string());
        stock_write(&other, "CREATE TABLE IF NOT EXISTS u AS SELECT 'other'");
        match how {
            "rename" => fs::rename(&other, &site.file).unwrap(),
            "overwrite" => drop(fs::copy(&other, &site.file).unwrap()),
            name => fs::remove_file(site.path(name)).unwrap(),
        }
        if how == "app.db-shm" {
            // This connection gets a wal-index of its own.
            stock_write(&site.file, ROWS);
        }
        capture.ends(1, "file_replaced");
        drop(application);
        if !how.starts_with("app") {
            let found: String = site.connect().query_row("SELECT * FROM u", [], |row| row.get(0)).unwrap();
            assert_eq!(found, "other", "{how}");
        }
        assert_integrity(&site.file);
        assert_eq!(site.sql(&site.file, &[], ROWS).ok(), format!("{n}\n"), "{how}");
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn exclusive_locking_works_unless_it_hides_which_writes_are_committed() {
    let site = Site::start();
    let exclusive = "PRAGMA busy_timeout = 0; PRAGMA locking_mode = EXCLUSIVE; INSERT INTO t VALUES (2)";
    site.sql(&site.file, &[], exclusive).ok();
    site.sql(&site.file, &[], "PRAGMA busy_timeout = 0; PRAGMA journal_mode = DELETE").ok();
    assert_eq!(site.restored(ROWS), "1,2");
    let application = site.connect();
    application.execute_batch(&format!("PRAGMA journal_mode = MEMORY; {exclusive}")).unwrap();
    site.sql(&site.file, &["--timeout-s", "0"], ROWS).fails(5, &["exclusive_lock"]);
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn start_names_the_lock_that_it_waits_for() {
    let site = Site::empty();
    site.sql(&site.file, &[], CREATE).ok();
    let other = site.connect();
    other.execute_batch("BEGIN EXCLUSIVE").unwrap();
    let mut capture = Running::spawn(&mut site.command(&site.file, &[]));
    capture.wait_for("waiting for another process to release its exclusive lock");
    other.execute_batch(&format!("{}; COMMIT", insert(2))).unwrap();
    capture.wait_for("highwater: capturing");
    site.wait_for_rows("1,2");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn checkpoints_finish_during_an_outage_with_a_full_backlog() {
    let mut site = Site::start();
    let mut capture = site.capture(&["--max-pending-bytes", "1"]);
    site.server.kill();
    let application = site.connect();
    application.execute_batch(&insert(2)).unwrap();
    wait_for("a full backlog", || (site.status()["commits"]["pending"] == 1).then_some(()));
    // Too large to wait in memory.
    application.execute_batch("CREATE TABLE big AS SELECT zeroblob(9000000) AS b").unwrap();
    capture.wait_for("backlog_full");
    truncate_wal(&application);
    application.execute_batch(&insert(3)).unwrap();
    site.server.restart();
    capture.wait_for("capture has resumed");
    site.wait_for_rows("1,2,3");
    assert_eq!(site.restored("SELECT length(b) FROM big"), "9000000");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn capture_resumes_after_a_full_disk() {
    let site = Site::start();
    let flag = site.path("full");
    let mut capture =
        Running::ready(site.command(&site.file, &[]).env("LD_PRELOAD", site.faults()).env("FULL_FLAG", &flag));
    fs::write(&flag, "").unwrap();
    let application = site.connect();
    application.execute_batch("INSERT INTO t VALUES (2); CREATE TABLE big AS SELECT randomblob(3000000) AS b").unwrap();
    capture.wait_for("disk_full");
    truncate_wal(&application);
    fs::remove_file(flag).unwrap();
    capture.wait_for("capture has resumed");
    capture.stop();
    assert_eq!(site.restored("SELECT length(b), (SELECT sum(n) FROM t) FROM big"), "3000000|3");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn large_commits_are_streamed_and_get_a_snapshot() {
    let site = Site::start();
    highwater(["db", "retention", text(&site.file), "0"]).ok();
    let capture = site.capture(&[]);
    // The first run may have found the new database between two of its commits.
    let first = site.status()["commits"]["logged"].as_u64().unwrap();
    let application = site.connect();
    // After an early reset, a comparison would log these commits as one, which is too small for a snapshot.
    application.execute_batch("PRAGMA wal_autocheckpoint = 0").unwrap();
    application.execute_batch("CREATE TABLE big AS SELECT randomblob(9000000) AS b").unwrap();
    application.execute_batch("UPDATE big SET b = randomblob(9000000); DELETE FROM big; VACUUM").unwrap();
    wait_for("each commit", || (site.status()["commits"]["logged"] == first + 4).then_some(()));
    truncate_wal(&application);
    wait_for("a snapshot", || site.status()["snapshot"]["commit"].as_u64().filter(|commit| *commit > first + 1));
    drop(application);
    capture.stop();
    highwater(["db", "verify", text(&site.file), &site.url]).ok();
    highwater(["db", "restore", "--commit", "1", &site.url, text(&site.path("first.db"))]).fails(1, &["retained"]);
    assert_eq!(stock(&site.file, ROWS), "1\n");
}

#[test]
#[first_tier(ResponsesWait)]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn nothing_is_logged_until_the_wal_is_synced() {
    let site = Site::start();
    let flag = site.path("failing");
    let mut capture =
        Running::ready(site.command(&site.file, &[]).env("LD_PRELOAD", site.faults()).env("SYNC_FLAG", &flag));
    let before = site.status()["commits"]["logged"].clone();
    fs::write(&flag, "").unwrap();
    write_unclosed(&site.file, &insert(2));
    capture.wait_for("Input/output error");
    assert_eq!(site.status()["commits"]["logged"], before);
    fs::remove_file(flag).unwrap();
    site.wait_for_rows("1,2");
}

/// SQLite 3.40 commits this transaction without checksums. A checkpoint that trusted only checksums would drop it.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn rollback_to_a_savepoint_after_a_spill_loses_no_commit() {
    let site = Site::start();
    let spilled = |n| {
        format!(
            "PRAGMA cache_size = 1; BEGIN; SAVEPOINT s; INSERT INTO t VALUES (zeroblob(100000)), (zeroblob(100000));
             UPDATE t SET n = randomblob(100000) WHERE rowid = last_insert_rowid(); ROLLBACK TO s; {}; COMMIT",
            insert(n)
        )
    };
    let capture = site.capture(&[]);
    stock_write(&site.file, &spilled(2));
    site.wait_for_rows("1,2");
    write_unclosed(&site.file, &[insert(3), spilled(4), insert(5), spilled(6)].join(";"));
    assert!(!capture.stop().contains("cannot"));
    assert_eq!(stock(&site.file, ROWS), "1,2,3,4,5,6\n");
    assert_eq!(site.restored(ROWS), "1,2,3,4,5,6");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn named_file_can_go_from_any_journal_mode_to_any_other() {
    const MODES: [&str; 5] = ["WAL", "DELETE", "PERSIST", "MEMORY", "OFF"];
    let site = Site::start();
    let gated = Gated::start(&site, &[]);
    let application = site.connect();
    for (from, to) in MODES.into_iter().flat_map(|from| MODES.map(|to| (from, to))) {
        for sql in [format!("PRAGMA journal_mode = {from}"), format!("PRAGMA journal_mode = {to}"), insert(2)] {
            application.execute_batch(&sql).unwrap();
            confirm(&gated);
        }
    }
    assert_eq!(site.restored("SELECT count(*) FROM t"), "26");
}

/// SQLite deletes the super-journal, which commits, and then each database's journal.
#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn attached_transaction_of_a_killed_writer_is_replicated_whole() {
    let site = Site::empty();
    fs::create_dir(site.path("data")).unwrap();
    let [a, b] = ["data/a.db", "data/b.db"].map(|name| site.path(name));
    stock_write(&a, CREATE);
    stock_write(&b, CREATE);
    let gated = Gated::of(|gate| Running::ready(&mut site.protect("data/", gate)));
    let attach = format!("ATTACH '{}' AS b", b.display());
    for (deletions, rows) in [("1", "2\n"), ("2", "3\n")] {
        stock_write(&a, &attach);
        let sql = format!("{attach}; BEGIN; UPDATE main.t SET n = n + 1; UPDATE b.t SET n = n + 1; COMMIT");
        program(SHELL).arg(&a).arg(sql).env("LD_PRELOAD", site.faults()).env("KILL_AT", deletions).status().unwrap();
        assert!(site.path("data/b.db-journal").exists());
        confirm(&gated);
        let copies = site.path(deletions);
        highwater(["db", "restore", "--detached", &site.url, &format!("{}/", copies.display())]).ok();
        assert_eq!(["a.db", "b.db"].map(|name| stock(&copies.join(name), ROWS)), [rows; 2]);
    }
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn named_file_that_is_back_before_capture_looks_is_not_replaced() {
    let site = Site::start();
    let gated = Gated::start(&site, &[]);
    signal(&gated.capture.process, Signal::STOP);
    stock_write(&site.file, ROWS);
    fs::rename(&site.file, site.path("away.db")).unwrap();
    stock_write(&site.path("away.db"), &insert(2));
    fs::rename(site.path("away.db"), &site.file).unwrap();
    signal(&gated.capture.process, Signal::CONT);
    confirm(&gated);
    assert_eq!(site.restored(ROWS), "1,2");
}

#[test]
#[cfg_attr(not(feature = "system-tools"), ignore = "needs system tools; `cargo xtask test` runs it")]
fn free_pages_that_a_killed_transaction_has_written_are_replicated() {
    let site = Site::empty();
    let fill = "WITH RECURSIVE c (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c WHERE i < 50) \
        INSERT INTO t SELECT randomblob(3000) FROM c";
    stock_write(&site.file, &format!("{CREATE}; {fill}; DELETE FROM t WHERE rowid > 1"));
    let capture = site.capture(&[]);
    let spill = format!("PRAGMA cache_size = 1; BEGIN; {fill}");
    program(SHELL).args([text(&site.file), &spill, ".system kill -9 $PPID"]).status().unwrap();
    assert!(site.path("app.db-journal").exists());
    capture.stop();
    highwater(["db", "verify", text(&site.file), &site.url]).ok();
    assert_eq!(site.restored(ROWS), "1");
}
